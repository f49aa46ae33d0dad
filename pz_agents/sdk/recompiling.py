"""Compiles the functions of a stored object again, where another version of Python pickled it.

A pickle has the object's values, which any Python reads, and its functions as bytecode, which only
its own Python runs. So each function takes its code from its source file, which is compiled and not
run. A script's function must still have the names and texts that it was stored with.
"""

from collections.abc import Callable, Iterator
from pathlib import Path
from types import CodeType, FunctionType, ModuleType
from typing import Any, NamedTuple

from pz_envs._records.splits import warn_once
from pz_envs.errors import ConfigError


class StoredCode(NamedTuple):
    """The arguments of ``types.CodeType``, as cloudpickle stores them from Python 3.11 on."""

    co_argcount: int
    co_posonlyargcount: int
    co_kwonlyargcount: int
    co_nlocals: int
    co_stacksize: int
    co_flags: int
    co_code: bytes
    co_consts: tuple[Any, ...]
    co_names: tuple[str, ...]
    co_varnames: tuple[str, ...]
    co_filename: str
    co_name: str
    co_qualname: str
    co_firstlineno: int
    co_linetable: bytes
    co_exceptiontable: bytes
    co_freevars: tuple[str, ...]
    co_cellvars: tuple[str, ...]


class Recompiler(NamedTuple):
    """Stands in for cloudpickle's makers of code and functions.

    Attributes:
        origin: begins each error, and says which Python stored which file.
        find_script: returns where a script of the pickle is now.
        import_module: returns a module by the name that it has in the pickle.
    """

    origin: str
    find_script: Callable[[Path], Path]
    import_module: Callable[[str], ModuleType]

    def replace_maker(self, name: str, maker: Any) -> Any:
        """Return the replacement for cloudpickle's function ``name``, or ``maker`` itself."""
        if name == "_builtin_type":
            return lambda kind: StoredCode if kind == "CodeType" else maker(kind)
        return self._make_function if name == "_make_function" else maker

    def _make_function(
        self, stored: StoredCode, variables: dict[str, Any], *arguments: Any
    ) -> FunctionType:
        is_script = variables.get("__name__") == "__main__"
        if is_script:
            file = self.find_script(Path(variables.get("__file__", "the notebook")))
        else:  # a library may have changed, so its function needs today's variables too
            module = self.import_module(variables["__name__"])
            variables |= vars(module) | variables
            file = Path(str(module.__file__))
        try:
            source = compile(file.read_bytes(), file, "exec", dont_inherit=True)
        except OSError, SyntaxError:
            raise self._refuse(f"{file} cannot be compiled") from None
        key = (stored.co_qualname, stored.co_freevars)
        codes = [code for code in _walk(source) if (code.co_qualname, code.co_freevars) == key]
        if is_script:
            codes = [code for code in codes if _list_words(code) == _list_words(stored)]
        if len(codes) > 1:
            codes = [code for code in codes if code.co_firstlineno == stored.co_firstlineno]
        if len(codes) != 1:
            raise self._refuse(f"`{stored.co_qualname}` is not found again in {file}")
        if is_script:
            warn_once(f"a new Python takes the stored functions of {file} as they are there now")
        return FunctionType(codes[0], variables, *arguments)

    def _refuse(self, cause: str) -> ConfigError:
        return ConfigError(f"{self.origin}, and {cause}. Run the script or notebook again")


def _walk[Code: (CodeType, StoredCode)](code: Code) -> Iterator[Code]:
    """Yield ``code``, and that of the functions and classes in it."""
    yield code
    for constant in code.co_consts:
        if isinstance(constant, type(code)):
            yield from _walk(constant)


def _list_words(function: Any) -> set[Any]:
    """Return a function's names, texts and floats, which no version of Python compiles away."""
    words: set[Any] = set()
    for code in _walk(function):
        names = (*code.co_names, *code.co_varnames, *code.co_freevars, *code.co_cellvars)
        words |= {name for name in names if not name.startswith(("__", "."))}
        words |= {" ".join(text.split()) for text in code.co_consts if isinstance(text, str)}
        words |= {number for number in code.co_consts if isinstance(number, float)}
    return words
