"""Tells whether code has used the global generator of ``random`` or NumPy.

Episodes that run at once in one process share these, so a game must not draw from them.
"""

import random
from collections.abc import Mapping

import numpy as np

OWN_GENERATOR = "Give the environment its own generator, e.g. random.Random(seed)"


def read_states() -> dict[str, object]:
    """Return the state of each global generator, by the name of its module."""
    _, keys, *position = np.random.get_state()  # noqa: NPY002
    return {"random": random.getstate(), "numpy.random": (np.asarray(keys).tobytes(), position)}


def describe_use(before: Mapping[str, object]) -> str | None:
    """Return which generator was used since ``read_states`` gave ``before``; None if none was."""
    for name, state in read_states().items():
        if state != before[name]:
            return (
                f"uses the global generator of `{name}`. Episodes that run at once share it, so a "
                "seed does not decide its episode"
            )
    return None
