"""Training rows as bytes, for learner ranks: all that networks and losses need of them."""

import io
import json
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

import numpy as np
from numpy.typing import NDArray

from pz_agents.algorithms.rows import TrainRow
from pz_agents.learner.divergence import pack_targets, unpack_targets
from pz_agents.models._token_masks import read_masks, write_masks

FIELDS = {"ids": np.int32, "mask": np.bool_, "log_probs": np.float32, "advantages": np.float32}
"""The arrays [L] of every row."""

MARKS = ("imitated", "quoted", "stale")
"""The arrays [L] that a row may lack."""

_EXTRA = "extra."


def pack_rows(rows: Sequence[TrainRow], **arrays: Any) -> bytes:
    """Serialize the fields of rows that networks and losses read, and further arrays."""
    for name, kind in FIELDS.items():
        arrays[name] = np.concatenate([np.empty(0, kind), *(getattr(row, name) for row in rows)])
    arrays["allowed"] = np.concatenate([np.empty((0, 2), np.int32), *(row.allowed for row in rows)])
    arrays["allowed_lengths"] = [len(row.allowed) for row in rows]
    arrays["choices"] = np.bytes_(json.dumps([row.choices for row in rows]))
    masks = write_masks(mask for row in rows for mask in row.token_masks.values())
    arrays["token_masks"] = np.bytes_(json.dumps([masks, [[*row.token_masks] for row in rows]]))
    arrays |= pack_targets(rows) | _pack_optional(rows)
    buffer = io.BytesIO()
    np.savez(buffer, lengths=[len(row.ids) for row in rows], **arrays)
    return buffer.getvalue()


def unpack_rows(packed: bytes) -> tuple[list[TrainRow], dict[str, NDArray[Any]]]:
    """Return the rows and the further arrays; what ``pack_rows`` left out of a row is empty."""
    with np.load(io.BytesIO(packed)) as file:
        arrays = dict(file)
    lengths, nothing = arrays.pop("lengths"), np.empty(0, np.int32)
    columns = [split_array(arrays.pop(name), lengths) for name in FIELDS]
    columns.append(split_array(arrays.pop("allowed"), arrays.pop("allowed_lengths")))
    choices = [
        tuple((start, tuple(map(tuple, replies))) for start, replies in turns)
        for turns in json.loads(arrays.pop("choices").item())
    ]
    rows = [
        TrainRow(
            ids, mask, log_probs, nothing, nothing, advantages, "", "", allowed=pairs, choices=turns
        )
        for ids, mask, log_probs, advantages, pairs, turns in zip(*columns, choices, strict=True)
    ]
    written, positions = json.loads(arrays.pop("token_masks").item())
    masks = iter(read_masks(written))
    rows = [
        replace(row, token_masks={position: next(masks) for position in masked})
        for row, masked in zip(rows, positions, strict=True)
    ]
    return unpack_targets(_unpack_optional(rows, arrays), arrays), arrays


def _pack_optional(rows: Sequence[TrainRow]) -> dict[str, NDArray[Any]]:
    """Return the rows' ``extra`` and ``MARKS``, with zeros for a row that lacks one."""
    columns: dict[str, list[Any]] = {name: [getattr(row, name) for row in rows] for name in MARKS}
    for name in dict.fromkeys(name for row in rows for name in row.extra):
        columns[_EXTRA + name] = [row.extra.get(name) for row in rows]
    packed = {}
    for name, column in columns.items():
        if any(values is not None for values in column):
            pairs = zip(rows, column, strict=True)
            packed[name] = np.concatenate(
                [np.zeros_like(row.mask) if values is None else values for row, values in pairs]
            )
    return packed


def _unpack_optional(rows: list[TrainRow], arrays: dict[str, NDArray[Any]]) -> list[TrainRow]:
    """Return ``rows`` with what ``_pack_optional`` put into ``arrays``; take that out of them."""
    lengths = np.array([len(row.ids) for row in rows])
    for name in [name for name in arrays if name in MARKS or name.startswith(_EXTRA)]:
        pairs = zip(rows, split_array(arrays.pop(name), lengths), strict=True)
        if name in MARKS:
            marks: Any = [(row, {name: values}) for row, values in pairs]
            rows = [replace(row, **mark) for row, mark in marks]
        else:
            key = name.removeprefix(_EXTRA)
            rows = [replace(row, extra={**row.extra, key: values}) for row, values in pairs]
    return rows


def split_array(values: NDArray[Any], lengths: NDArray[Any]) -> list[NDArray[Any]]:
    """Return the arrays of these ``lengths`` that lie in ``values`` one after another."""
    return np.split(values, np.cumsum(lengths)[:-1]) if len(lengths) else []
