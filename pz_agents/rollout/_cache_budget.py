"""Keeps the conversations of the live episodes within an engine's prefix cache.

An engine evicts the tokens that were used longest ago. If the live conversations do not fit, each
is evicted just before its next turn, and nearly every prompt is computed again. So a new episode
starts only when there is room for the length that earlier episodes reached. If the conversations
outgrow the cache all the same, the newest episodes are paused until others have ended.
"""

from collections import deque
from collections.abc import Collection
from typing import Any
from weakref import WeakKeyDictionary

from pz_agents.rollout.episode import LiveEpisode

CACHE_SHARE = 0.9
"""The share of the cache that live episodes may fill. The rest is for blocks that are half full."""

_REMEMBERED_EPISODES = 256

_final_lengths: WeakKeyDictionary[Any, deque[int]] = WeakKeyDictionary()
"""For each model, the tokens of the last episodes that ended. They outlive one rollout."""


class CacheBudget:
    """Decides which episodes may start and which must pause.

    Args:
        model: its ``cache_tokens`` is the size of the cache. Without it nothing is limited.

    Attributes:
        paused: the episodes that must not take their next turn yet, and since when.
    """

    def __init__(self, model: Any) -> None:
        self._capacity = CACHE_SHARE * getattr(model, "cache_tokens", 0)
        self._lengths: deque[int] = deque(maxlen=_REMEMBERED_EPISODES)
        if self._capacity:
            self._lengths = _final_lengths.setdefault(model, self._lengths)
        self.paused: dict[LiveEpisode, float] = {}

    def has_room(self, episodes: Collection[LiveEpisode]) -> bool:
        """Return whether another episode may start beside the live ``episodes``."""
        if not self._capacity or not episodes:
            return True
        expected = self._expected_tokens()
        reserved = sum(max(_next_tokens(live), expected) for live in episodes)
        return not self.paused and reserved + expected <= self._capacity

    def update(self, episodes: Collection[LiveEpisode], now: float) -> None:
        """Pause or resume some of the live ``episodes``, given oldest first. One always runs."""
        if not self._capacity:
            return
        running = [live for live in episodes if live not in self.paused]
        used = sum(map(_next_tokens, running))
        while used > self._capacity and len(running) > 1:
            self.paused[running[-1]] = now
            used -= _next_tokens(running.pop())
        if not self.paused:
            return
        expected = self._expected_tokens()
        reserved = sum(max(_next_tokens(live), expected) for live in running)
        for live in [live for live in episodes if live in self.paused]:
            reserved += max(_next_tokens(live), expected)
            if running and reserved > self._capacity:
                break
            live.began += now - self.paused.pop(live)  # a pause does not count as its time
            running.append(live)

    def record_end(self, live: LiveEpisode) -> None:
        """Note how long an episode has become."""
        self.paused.pop(live, None)
        if live.steps:
            # An episode of one turn never comes back to its tokens, so it needs no room.
            self._lengths.append(_tokens(live, -1) if len(live.steps) > 1 else 0)

    def _expected_tokens(self) -> float:
        return sum(self._lengths) / max(len(self._lengths), 1)


def _next_tokens(live: LiveEpisode) -> int:
    """Return the tokens that an episode will have after its next turn, if it grows as before."""
    last = _tokens(live, -1)
    return last + max(last - _tokens(live, -2), 0) if len(live.steps) > 1 else last


def _tokens(live: LiveEpisode, index: int) -> int:
    sample = live.steps[index].sample if live.steps else None
    return 0 if sample is None else len(sample.prompt_ids) + len(sample.token_ids)
