"""The tokens that a grammar allowed at one position, in the form that a sample keeps.

A token mask has one bit a token, lowest bit first, compressed with zlib; tokens past its end are
banned. Most masks take under a kilobyte, and equal ones share one object. A learner that reads them
needs neither the tokenizer nor the llguidance version that sampled.
"""

import base64
import zlib
from collections.abc import Iterable, Mapping, Sequence
from functools import lru_cache
from typing import Any

import numpy as np
from numpy.typing import NDArray


@lru_cache(maxsize=512)
def compress_mask(bits: bytes) -> bytes:
    """Return the token mask of llguidance's bitmask."""
    return zlib.compress(bits, 1)


def mask_bits(mask: bytes) -> NDArray[np.uint8]:
    """Return the bitmask [V / 8] of a token mask."""
    return np.frombuffer(zlib.decompress(mask), np.uint8)


def write_masks(masks: Iterable[bytes]) -> dict[str, Any]:
    """Return token masks as JSON data, with each distinct one once."""
    numbers: dict[bytes, int] = {}
    order = [numbers.setdefault(mask, len(numbers)) for mask in masks]
    return {"distinct": [base64.b64encode(mask).decode() for mask in numbers], "order": order}


def read_masks(written: Mapping[str, Sequence[Any]]) -> tuple[bytes, ...]:
    """Return the token masks that ``write_masks`` was given."""
    distinct = [base64.b64decode(text) for text in written["distinct"]]
    return tuple(distinct[number] for number in written["order"])
