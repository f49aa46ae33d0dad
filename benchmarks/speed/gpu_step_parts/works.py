"""What every contender is asked to do, and what it reports of a step."""

import resource
import sys
import time
import zlib
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

BETA = 0.01
"""The weight of the KL to the initial model, as in pz's recipe."""

TEMPLATE = "chat"
"""pz's prompt template. It only appends to a conversation, so an episode is one row, as in TRL."""


@dataclass(frozen=True, slots=True)
class Work:
    """A step's episodes: ``groups`` x ``group_size``, of ``turns`` replies of at most ``tokens``.

    With ``is_unequal``, a reply of random weights has the same chance to end at each token.
    """

    name: str
    env: str
    turns: int
    tokens: int
    groups: int = 12
    group_size: int = 8
    is_unequal: bool = False

    @property
    def end_chance(self) -> float:
        """The chance at which about 2 % of the unequal replies reach the limit."""
        return min(4 / self.tokens, 0.5)


WORKS = {
    work.name: work
    for work in (
        Work("countdown", "pz/Countdown-v0", turns=1, tokens=512),
        Work("alfworld", "pz/ALFWorld-v0", turns=10, tokens=64),
        Work("unequal", "pz/Countdown-v0", turns=1, tokens=2048, is_unequal=True),
    )
}


@dataclass(frozen=True, slots=True)
class Episode:
    """The task and the sizes of a played episode.

    Attributes:
        seed: the environment's.
        prompt: the ids of the first prompt.
        replies: the number of tokens of each reply.
        length: the number of tokens in its training row, prompts included.
    """

    seed: int
    prompt: tuple[int, ...]
    replies: tuple[int, ...]
    length: int


@dataclass(frozen=True, slots=True)
class Step:
    """A measured step. Times are wall seconds, and ``memory`` is in bytes."""

    work: str
    began: float
    sampling: float
    learning: float
    memory: int
    episodes: Sequence[Episode]
    remark: str = ""


@dataclass(frozen=True, slots=True)
class Job:
    """What one process does.

    Attributes:
        contender: a name of ``gpu_step.py``'s table.
        works: they are done in this order.
        steps: the steps of each work, with the warm-up.
        model: the model's folder.
        unequal_model: the folder from which pz samples unequal replies.
        folder: for the trainer's output.
        played: by work, the episodes of pz's steps, which TRL repeats.
        settings: further settings of pz.
        profile: pz takes one more step, under the profilers.
        trl_tokens: the most tokens in a micro-batch of TRL.
        trl_engine_memory: the share of the card that TRL gives to vLLM.
    """

    contender: str
    works: Sequence[Work]
    steps: int
    model: Path
    unequal_model: Path
    folder: Path
    played: Mapping[str, Sequence[Sequence[Episode]]]
    settings: Mapping[str, Any]
    profile: bool
    trl_tokens: int
    trl_engine_memory: float


Report = Callable[[Step | str | None], None]
"""Takes a step, a text to print, or None when the job is done. After None the process is killed."""


def hash_replies(completion_ids: Sequence[Sequence[int]], **_: Any) -> list[float]:
    """Return rewards that differ within a group, so that every row is trained on."""
    return [zlib.crc32(repr(ids).encode()) / 2**32 for ids in completion_ids]


def read_clock() -> float:
    """Return the time at which the card has finished all that it was given."""
    import torch

    if torch.cuda.is_initialized():
        torch.cuda.synchronize()
    return time.time()


def read_memory() -> int:
    """Return the bytes that all processes hold on the card; without one, this one's peak RSS."""
    import torch

    if not torch.cuda.is_available():
        peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
        return peak if sys.platform == "darwin" else peak * 1024
    free, total = torch.cuda.mem_get_info()
    return max(total - free, torch.cuda.max_memory_reserved())
