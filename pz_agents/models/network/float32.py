"""Runs a bfloat16 or float16 network in float32 without a float32 copy of its weights."""

from collections.abc import Callable, Mapping, Sequence
from typing import Any

import torch
from torch.overrides import TorchFunctionMode

HALF_TYPES = (torch.bfloat16, torch.float16)


class Float32Mode(TorchFunctionMode):
    """Within this context, each call of torch gets its 16-bit tensors and types as float32.

    A weight is converted for one call and then dropped. Nothing may be changed in place, so this is
    for passes without gradient.
    """

    def __torch_function__(
        self,
        func: Callable[..., Any],
        types: Any,
        args: Sequence[Any] = (),
        kwargs: Mapping[str, Any] | None = None,
    ) -> Any:
        """Call ``func`` with float32 arguments."""
        kwargs = kwargs or {}
        if getattr(func, "__name__", "") == "__get__":  # an attribute, such as a shape
            return func(*args, **kwargs)
        return func(*map(widen, args), **{name: widen(value) for name, value in kwargs.items()})


def widen(value: Any) -> Any:
    """Return ``value`` with float32 in place of its 16-bit tensors and types."""
    if isinstance(value, torch.Tensor):
        return value.float() if value.dtype in HALF_TYPES else value
    if isinstance(value, torch.dtype):
        return torch.float32 if value in HALF_TYPES else value
    return type(value)(map(widen, value)) if type(value) in (list, tuple) else value
