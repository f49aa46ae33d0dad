"""A vector of ``LANES`` float32 numbers as a type of numba, with the operations the kernels need.

Numba's own loops neither keep a tile of sums in registers nor vectorize ``exp``. These vectors are
LLVM's, so they compile for any CPU. Memory is given as a contiguous array or as an address, and an
offset counts numbers. No bounds are checked.
"""

import math
from collections.abc import Callable
from typing import Any

from pz_envs.errors import require

numba = require("numba", "pz-agents[search]")
ir = require("llvmlite.ir", "pz-agents[search]")
_registry = require("numba.core.registry", "pz-agents[search]")
_extending = require("numba.extending", "pz-agents[search]")

# These features are part of the key of numba's cache, so cached code always has the same width.
FEATURES = _registry.cpu_target.target_context.codegen().magic_tuple()[2]

LANES = 32 if "+avx512f" in FEATURES else 16
"""Numbers in a vector: two registers on x86."""

_LEAST_EXPONENT = -60.0  # below it exp gives 0, so that no product is subnormal and slow
_MOST_EXPONENT = 80.0
_CACHE_LINE = 16  # float32 numbers

_INT32, _FLOAT = ir.IntType(32), ir.FloatType()
_FLOATS, _INTEGERS = ir.VectorType(_FLOAT, LANES), ir.VectorType(_INT32, LANES)


class _VectorType(numba.types.Type):  # type: ignore[name-defined,misc]
    def __init__(self) -> None:
        super().__init__(name="pz_vector")


@_extending.register_model(_VectorType)
class _VectorModel(_extending.models.PrimitiveModel):  # type: ignore[name-defined,misc]
    def __init__(self, manager: Any, kind: Any) -> None:
        super().__init__(manager, kind, _FLOATS)


_VECTOR = _VectorType()


def _operation(result: Any) -> Callable[[Callable[..., Any]], Any]:
    """Return a decorator that makes a function of numba from one that writes LLVM code.

    The decorated function gets the builder and the arguments; an array arrives as a pointer.
    """

    def decorate(write: Callable[..., Any]) -> Any:
        def generate(context: Any, builder: Any, signature: Any, arguments: Any) -> Any:
            values = [
                context.make_array(kind)(context, builder, value).data
                if isinstance(kind, numba.types.Array)
                else value
                for kind, value in zip(signature.args, arguments, strict=True)
            ]
            value = write(builder, *values)
            return context.get_dummy_value() if value is None else value

        # Numba reads the number of arguments from the function's signature.
        typers: list[Callable[..., Any]] = [
            lambda _, a: (result(a), generate),
            lambda _, a, b: (result(a, b), generate),
            lambda _, a, b, c: (result(a, b, c), generate),
        ]
        typer = typers[write.__code__.co_argcount - 2]
        typer.__name__ = write.__name__
        return _extending.intrinsic(typer)

    return decorate


def _locate(builder: Any, memory: Any, offset: Any, kind: Any = _FLOATS) -> Any:
    if isinstance(memory.type, ir.IntType):
        memory = builder.inttoptr(memory, _FLOAT.as_pointer())
    return builder.bitcast(builder.gep(memory, [offset]), kind.as_pointer())


def _spread(builder: Any, number: Any) -> Any:
    first = builder.insert_element(_FLOATS(None), number, _INT32(0))
    return builder.shuffle_vector(first, first, _INTEGERS(None))


def _constant(number: float) -> Any:
    return _FLOATS([number] * LANES)


def _multiply_add(builder: Any, left: Any, right: Any, addend: Any) -> Any:
    kind, name = ir.FunctionType(_FLOATS, [_FLOATS] * 3), f"llvm.fmuladd.v{LANES}f32"
    function = numba.core.cgutils.get_or_insert_function(builder.module, kind, name)
    return builder.call(function, [left, right, addend])


def _larger(builder: Any, left: Any, right: Any) -> Any:
    return builder.select(builder.fcmp_ordered(">", left, right), left, right)


def _fold(builder: Any, vector: Any, combine: Callable[[Any, Any], Any]) -> Any:
    """Return all lanes combined into one number, always in the same order."""
    while (half := vector.type.count // 2) > 0:
        lanes = ir.VectorType(_INT32, half)
        halves = (lanes(list(range(first, first + half))) for first in (0, half))
        vector = combine(*(builder.shuffle_vector(vector, vector, part) for part in halves))
    return builder.extract_element(vector, _INT32(0))


@_operation(numba.int64)
def address(builder: Any, memory: Any, offset: Any) -> Any:
    """Return the address of the number at ``offset``."""
    return builder.ptrtoint(_locate(builder, memory, offset), ir.IntType(64))


@_operation(_VECTOR)
def load(builder: Any, memory: Any, offset: Any) -> Any:
    """Return the ``LANES`` numbers from ``offset`` on."""
    return builder.load(_locate(builder, memory, offset), align=4)


@_operation(_VECTOR)
def load_repeated(builder: Any, memory: Any, offset: Any) -> Any:
    """Return the number at ``offset`` in every lane."""
    return _spread(builder, builder.load(_locate(builder, memory, offset, _FLOAT)))


@_operation(numba.void)
def store(builder: Any, memory: Any, offset: Any, vector: Any) -> None:
    """Write a vector from ``offset`` on."""
    builder.store(vector, _locate(builder, memory, offset), align=4)


@_operation(numba.void)
def store_number(builder: Any, memory: Any, offset: Any, number: Any) -> None:
    """Write one float32 number."""
    builder.store(number, _locate(builder, memory, offset, _FLOAT))


@_operation(numba.void)
def prefetch(builder: Any, memory: Any, offset: Any) -> None:
    """Ask the CPU to bring a vector into its cache."""
    byte = ir.IntType(8)
    kind = ir.FunctionType(ir.VoidType(), [byte.as_pointer(), _INT32, _INT32, _INT32])
    function = numba.core.cgutils.get_or_insert_function(builder.module, kind, "llvm.prefetch.p0")
    for lane in range(0, LANES, _CACHE_LINE):
        line = _locate(builder, memory, builder.add(offset, offset.type(lane)), byte)
        builder.call(function, [line, _INT32(0), _INT32(3), _INT32(1)])


@_operation(_VECTOR)
def repeat(builder: Any, number: Any) -> Any:
    """Return a float in every lane."""
    return _spread(builder, number if number.type == _FLOAT else builder.fptrunc(number, _FLOAT))


@_operation(_VECTOR)
def add(builder: Any, left: Any, right: Any) -> Any:
    """Return left + right."""
    return builder.fadd(left, right)


@_operation(_VECTOR)
def multiply(builder: Any, left: Any, right: Any) -> Any:
    """Return left * right."""
    return builder.fmul(left, right)


@_operation(_VECTOR)
def divide(builder: Any, left: Any, right: Any) -> Any:
    """Return left / right."""
    return builder.fdiv(left, right)


@_operation(_VECTOR)
def multiply_add(builder: Any, left: Any, right: Any, addend: Any) -> Any:
    """Return left * right + addend."""
    return _multiply_add(builder, left, right, addend)


@_operation(_VECTOR)
def maximum(builder: Any, left: Any, right: Any) -> Any:
    """Return the larger number of each lane."""
    return _larger(builder, left, right)


@_operation(_VECTOR)
def where_equal(builder: Any, left: Any, right: Any, vector: Any) -> Any:
    """Return ``vector`` in the lanes where left equals right, and 0 in the others."""
    return builder.select(builder.fcmp_ordered("==", left, right), vector, _constant(0.0))


@_operation(numba.float32)
def sum_lanes(builder: Any, vector: Any) -> Any:
    """Return the sum of all lanes."""
    return _fold(builder, vector, builder.fadd)


@_operation(numba.float32)
def max_lane(builder: Any, vector: Any) -> Any:
    """Return the largest of all lanes."""
    return _fold(builder, vector, lambda left, right: _larger(builder, left, right))


@_operation(_VECTOR)
def exp(builder: Any, vector: Any) -> Any:
    """Return e^x as 2^n e^r, with n an integer and Taylor's series for the small rest r."""
    is_small = builder.fcmp_ordered("<", vector, _constant(_LEAST_EXPONENT))
    most = _constant(_MOST_EXPONENT)
    vector = builder.select(builder.fcmp_ordered(">", vector, most), most, vector)
    # Adding 1.5 * 2^23 rounds to an integer, which then stands in the lowest bits.
    rounder = _constant(1.5 * 2**23 + 127)
    shifted = _multiply_add(builder, vector, _constant(1 / math.log(2)), rounder)
    rest = _multiply_add(builder, builder.fsub(shifted, rounder), _constant(-math.log(2)), vector)
    series = _constant(1 / math.factorial(6))
    for power in range(5, -1, -1):
        series = _multiply_add(builder, series, rest, _constant(1 / math.factorial(power)))
    scale = builder.shl(builder.bitcast(shifted, _INTEGERS), _INTEGERS([23] * LANES))
    result = builder.fmul(series, builder.bitcast(scale, _FLOATS))
    return builder.select(is_small, _constant(0.0), result)
