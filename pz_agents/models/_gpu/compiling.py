"""Compiles decoder layers, for the sampler and for the learner.

All layers and all numbers of tokens share their graphs. The plain twins are the layers themselves.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cache
from typing import Any

import torch
import torch._dynamo
import torch.fx.experimental._config as shape_config

_DYNAMO = {
    # Policy, reference and critic, with and without gradient or adapter, each have their graphs.
    "recompile_limit": 64,
    # Scales and epsilons are constants, and not inputs from the host.
    "specialize_float": True,
    # Otherwise nothing would notice that the adapter of a sharded layer is switched off.
    "skip_fsdp_guards": False,
}


@contextmanager
def configure_compiler() -> Iterator[None]:
    """Set meanwhile what ``compile_once``'s functions are compiled with."""
    # Duck shapes would tie the number of nodes to any width that it first happens to equal.
    shapes = shape_config.patch(use_duck_shape=False)  # type: ignore[attr-defined]
    with torch._dynamo.config.patch(_DYNAMO), shapes:
        yield


def run_layer(layer: Any, *args: Any, **kwargs: Any) -> Any:
    """Return what the ``forward`` of a decoder layer's class does, by compiled graphs."""
    return compile_once(_run_layer, False)(layer, *args, **kwargs)


def _run_layer(layer: Any, *args: Any, **kwargs: Any) -> Any:
    return type(layer).forward(layer, *args, **kwargs)


@cache
def compile_once(function: Callable[..., Any], is_one_graph: bool) -> Callable[..., Any]:
    """Return ``function`` compiled for any number of tokens."""
    return torch.compile(function, dynamic=True, fullgraph=is_one_graph)
