"""Holds collected episodes back for some steps before they enter the replay (`off_policy`)."""

import itertools
import sys
from collections import deque
from collections.abc import Mapping, Sequence
from typing import Any

from pz_agents.acting.origin import Origin
from pz_agents.worldmodel.replay import Replay, ReplaySettings, Segment
from pz_agents.worldmodel.texts import Texts


class DelayedBatches:
    """A queue of batches of episodes. A batch comes out after ``delay`` later ones went in."""

    def __init__(self, texts: Texts, delay: int) -> None:
        self._texts, self._delay = texts, delay
        self._batches: deque[Sequence[Segment]] = deque()

    def push(self, batch: Sequence[Segment]) -> Sequence[Segment]:
        """Add a batch and return the one that is due; it is empty while the queue fills."""
        self._batches.append(batch)
        return self._batches.popleft() if len(self._batches) > self._delay else ()

    def pop_due(self) -> Sequence[Segment]:
        """Take out the batch that the next ``push`` would return; the delay must be 1 or more."""
        return self._batches.popleft() if len(self._batches) >= self._delay else ()

    def state(self) -> dict[str, Any]:
        """Return the waiting batches as tensors and plain values."""
        replay = self._empty_replay()
        for segment in itertools.chain.from_iterable(self._batches):
            replay.add(segment)
        return {
            "segments": replay.state(),
            "margins": [segment.origin.plain() for segment in replay.segments],
            "sizes": [len(batch) for batch in self._batches],
        }

    def load_state(self, state: Mapping[str, Any], renamed: Mapping[str, str] = {}) -> None:
        """Replace the waiting batches by those that ``state`` returned, of ``renamed`` games."""
        replay = self._empty_replay()
        origins = [Origin.of(*origin).rename(renamed) for origin in state["margins"]]
        replay.load_state(state["segments"], origins)
        segments = iter(replay.segments)
        self._batches = deque(list(itertools.islice(segments, size)) for size in state["sizes"])

    def _empty_replay(self) -> Replay:
        return Replay(self._texts, ReplaySettings(capacity=sys.maxsize))
