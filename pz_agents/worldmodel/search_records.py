"""The record of a searched turn. The replay keeps it as it was, whatever the targets become."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, NamedTuple

import numpy as np
import torch
from numpy.typing import NDArray

_EMPTY = np.zeros(0, np.int32)


class SearchRecord(NamedTuple):
    """What the search saw in a turn with A commands. What a turn lacks is empty.

    llm_scores: [A] the language model's log-probs.
    policy: [A] the world model's probabilities.
    prior: [A] the root's probabilities, as they were searched with.
    visits: [A] counts. q_values: [A], 0 for a command without a visit.
    head_advantages: [A] the advantage head's, up to a constant.
    is_sampled: [A] True, if the game had no list and the model wrote the commands in this turn.
    reply_ids: there, the tokens of R replies with their thoughts.
    reply_lengths, reply_commands, reply_log_probs: [R] their tokens, command's index and log-prob.
    """

    llm_scores: NDArray[Any] = _EMPTY
    policy: NDArray[Any] = _EMPTY
    prior: NDArray[Any] = _EMPTY
    visits: NDArray[Any] = _EMPTY
    q_values: NDArray[Any] = _EMPTY
    head_advantages: NDArray[Any] = _EMPTY
    is_sampled: NDArray[Any] = _EMPTY
    reply_ids: NDArray[Any] = _EMPTY
    reply_lengths: NDArray[Any] = _EMPTY
    reply_commands: NDArray[Any] = _EMPTY
    reply_log_probs: NDArray[Any] = _EMPTY


NO_SEARCH = SearchRecord()


def pack_records(records: Sequence[SearchRecord]) -> dict[str, torch.Tensor]:
    """Return each field of all records as one flat tensor, and beside it their lengths."""
    packed = {}
    for name in SearchRecord._fields:
        arrays = [getattr(record, name) for record in records]
        if filled := [array for array in arrays if len(array)]:
            packed[f"search/{name}"] = torch.from_numpy(np.concatenate(filled))
            packed[f"search/{name}/sizes"] = torch.tensor(list(map(len, arrays)))
    return packed


def unpack_records(packed: Mapping[str, torch.Tensor], count: int) -> Iterator[SearchRecord]:
    """Yield the ``count`` records of ``pack_records``. Before format 8, all are empty."""
    columns = {}
    for name in SearchRecord._fields:
        if f"search/{name}" in packed:
            ends = packed[f"search/{name}/sizes"].numpy().cumsum()
            columns[name] = np.split(packed[f"search/{name}"].numpy(), ends[:-1])
    for turn in range(count):
        yield SearchRecord(**{name: column[turn] for name, column in columns.items()})
