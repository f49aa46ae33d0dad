"""Fast matrix products for a network whose weights stay in 16 bits, on any CPU.

Torch emulates a type that the CPU has no instructions for, several times slower than float32.
Activations and the KV cache keep the weights' type, as in transformers.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any

import torch
from torch import Tensor
from torch.nn.functional import linear, scaled_dot_product_attention
from torch.overrides import TorchFunctionMode

from pz_agents.cpu.features import has_bfloat16, has_fast_integers
from pz_agents.models._cpu import is_enabled
from pz_agents.models.network.float32 import HALF_TYPES, widen

if TYPE_CHECKING:
    from pz_agents.models._cpu.network import Linear

_PRODUCTS = {scaled_dot_product_attention, torch.matmul, torch.bmm, torch.addmm, Tensor.matmul}

_DECODED_ROWS = range(2, 65)
"""For so many rows, oneDNN is faster with the weights on the left, where it does not pack them."""

_WIDENED_BLOCK = 2**20
"""Weights that are converted to float32 at a time, so that they stay in the CPU's cache."""

_ROUNDED_BLOCK = 2**22
"""Weights that are rounded to integers at a time, which bounds the temporary memory."""


class HalfProducts(TorchFunctionMode):
    """Within this context, products of 16-bit tensors are computed in the CPU's fastest way.

    That is bfloat16 where the CPU has it; else 16-bit integers on x86; else float32.

    Args:
        release: gives back the memory of mapped weights, which integers then replace. None: the
            weights are not mapped, and no copy of them is kept.
    """

    def __init__(self, release: Callable[[], None] | None) -> None:
        super().__init__()
        self._emulated = (torch.float16,) if has_bfloat16() else HALF_TYPES
        self._release = release if has_fast_integers() and is_enabled() else None
        self._integers: dict[Tensor, list[Linear]] = {}

    def __torch_function__(
        self,
        func: Callable[..., Any],
        types: Any,
        args: Sequence[Any] = (),
        kwargs: Mapping[str, Any] | None = None,
    ) -> Any:
        """Call ``func``, or a faster equivalent of it."""
        kwargs = kwargs or {}
        if func is linear and not kwargs and args[1].dtype in HALF_TYPES:
            return self._linear(*args)
        if func in _PRODUCTS and args and args[0].dtype in self._emulated:
            options = {name: widen(value) for name, value in kwargs.items()}
            return func(*widen(args), **options).to(args[0].dtype)
        return func(*args, **kwargs)

    def _linear(self, inputs: Tensor, weight: Tensor, bias: Tensor | None = None) -> Tensor:
        rows = inputs.reshape(-1, inputs.shape[-1])
        if weight.dtype not in self._emulated:
            if bias is not None or len(rows) not in _DECODED_ROWS:
                return linear(inputs, weight, bias)
            out = (weight @ rows.T.contiguous()).T.contiguous()
        elif blocks := self._integer_blocks(weight):
            array = rows.float().contiguous().numpy()
            out = torch.cat([torch.from_numpy(block(array)) for block in blocks], 1)
        elif len(rows) == 1:  # torch has a fast kernel for a matrix times a vector
            return linear(inputs, weight, bias)
        else:
            rows, parts = rows.float(), _split_rows(weight, _WIDENED_BLOCK)
            out = torch.cat([linear(rows, part.float()) for part in parts], 1)
        if bias is not None:
            out += bias
        return out.to(inputs.dtype).view(*inputs.shape[:-1], len(weight))

    def _integer_blocks(self, weight: Tensor) -> list[Linear]:
        """Return the rows of ``weight`` as integer layers; none if it cannot be replaced."""
        if self._release is None or not isinstance(weight, torch.nn.Parameter):
            return []
        if weight not in self._integers:
            from pz_agents.models._cpu.network import Linear

            blocks = []
            for part in _split_rows(weight, _ROUNDED_BLOCK):
                blocks.append(Linear(part.float(), torch.zeros(len(part)), integers=True))
                self._release()
            self._integers[weight] = blocks
        return self._integers[weight]


def _split_rows(weight: Tensor, entries: int) -> tuple[Tensor, ...]:
    """Return blocks of about so many entries, with whole panels of rows."""
    return torch.split(weight, 64 * max(entries // weight.shape[1] // 64, 1))
