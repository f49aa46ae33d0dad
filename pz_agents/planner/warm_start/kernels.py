"""The warm start's forward pass and its AdaGrad step, compiled.

A table [SIZE, 2] has each weight beside its sum of squared gradients. Commands' features come
first, and then the hashed products of a command's feature and a state's. ``scratch`` [BUCKETS] is
all zeros between calls.
"""

import numpy as np
from numpy.typing import NDArray

from pz_agents.cpu.kernel_cache import compile_kernel
from pz_agents.planner.warm_start.features import BUCKETS, CROSSED

Table = NDArray[np.float32]
Buckets = NDArray[np.int32]
Floats = NDArray[np.float64]

_PRODUCTS = 2**22
SIZE = BUCKETS + _PRODUCTS

PRODUCT_SCALE = 0.1
"""A command has far more products than features, so each counts less. Tuned on ALFWorld."""

_MULTIPLIER = 2654435761
"""Of Knuth's multiplicative hash."""

_MIN_GRADIENT = 1e-3
"""Smaller gradients are skipped: most commands of a long list are unlikely."""


@compile_kernel()
def softmax_in_place(logits: Floats) -> None:
    """Turn ``logits`` [A] into probabilities, of which none is 0."""
    highest, total = -np.inf, 0.0
    for logit in logits:
        highest = max(highest, logit)
    for row in range(len(logits)):
        logits[row] = np.exp(logits[row] - highest) + 1e-30
        total += logits[row]
    for row in range(len(logits)):
        logits[row] /= total


@compile_kernel()
def find_quantile(probs: Floats, level: float) -> int:
    """Return the first index at which the sum of ``probs`` reaches ``level``, or else the last."""
    total = 0.0
    for index in range(len(probs)):
        total += probs[index]
        if total >= level:
            break
    return index


@compile_kernel()
def _find_product(feature: int, other: int) -> int:
    return BUCKETS + ((feature * _MULTIPLIER + other) & (_PRODUCTS - 1))


@compile_kernel()
def compute_policy(
    table: Table, commands: Buckets, state: Buckets, logits: Floats, scratch: Floats
) -> None:
    """Add the learned terms to ``logits`` [A], and turn them into probabilities."""
    for row in range(len(commands)):
        for column in range(commands.shape[1]):
            feature = commands[row, column]
            logits[row] += table[feature, 0]
            if column < CROSSED:
                if scratch[feature] == 0:  # commands of one shape share this sum
                    total = 0.0
                    for other in state:
                        total += table[_find_product(feature, other), 0]
                    scratch[feature] = total
                logits[row] += PRODUCT_SCALE * scratch[feature]
    for row in range(len(commands)):
        for column in range(CROSSED):
            scratch[commands[row, column]] = 0
    softmax_in_place(logits)


@compile_kernel()
def _ascend(table: Table, index: int, gradient: float, rate: float) -> None:
    table[index, 1] += gradient * gradient
    table[index, 0] += rate * gradient / np.sqrt(1.0 + table[index, 1])


@compile_kernel()
def adagrad_step(
    table: Table, commands: Buckets, state: Buckets, gradients: Floats, rate: float, scratch: Floats
) -> None:
    """Ascend an objective, given its ``gradients`` [A] with respect to the logits."""
    for row in range(len(commands)):
        for column in range(commands.shape[1]):
            scratch[commands[row, column]] += gradients[row]
    for row in range(len(commands)):
        for column in range(commands.shape[1]):
            feature = int(commands[row, column])
            gradient = scratch[feature]
            scratch[feature] = 0
            if feature and abs(gradient) > _MIN_GRADIENT:
                _ascend(table, feature, gradient, rate)
                if column < CROSSED:
                    for other in state:
                        index = _find_product(feature, other)
                        _ascend(table, index, gradient, rate)
