"""pz's fast kernels for CUDA cards: Triton, ``torch.compile`` and CUDA graphs.

Each has a plain twin in torch. A sampler or a learner compares the two before its first pass, and
takes the plain one if they differ or the fast one cannot be built.

This file decides whether they are tried. It does not import Triton.
"""

import logging
from collections.abc import Callable
from importlib.util import find_spec
from typing import Any

import torch

from pz_agents.models._cpu import is_switched_off

LEAST_COMPILED = 5 * 10**7
"""Weights from which on a network's layers are compiled; a smaller one ends its run sooner."""

_logger = logging.getLogger(__name__)


def has_kernels(device: torch.device) -> bool:
    """Return whether the fast kernels may be tried: with Triton, on Ampere or a later card."""
    if device.type != "cuda" or is_switched_off() or find_spec("triton") is None:
        return False
    return torch.cuda.get_device_capability(device) >= (8, 0)


def is_worth_compiling(network: Any) -> bool:
    """Return whether ``network`` is so large that compiled layers earn back their start."""
    return sum(map(torch.numel, network.parameters())) >= LEAST_COMPILED


def prove(kernels: str, measure_error: Callable[[], float], most: float) -> bool:
    """Return whether fast kernels can be built and agree with plain ones; warn if they do not.

    Args:
        kernels: their name in the warning.
        measure_error: runs both kinds, and returns how far their results are apart.
        most: the largest error that rounding explains.
    """
    try:
        if (error := measure_error()) <= most:
            return True
        cause = f"they differ from a plain pass by {error:.2g}, and rounding explains {most:.2g}"
    except Exception as failure:  # compilers and drivers raise errors of any kind
        _logger.debug("%s failed", kernels, exc_info=True)
        cause = f"{type(failure).__name__}: {str(failure).strip().partition('\n')[0]}"
    _logger.warning("%s are not used, so this run is slower. The cause: %s", kernels, cause)
    return False
