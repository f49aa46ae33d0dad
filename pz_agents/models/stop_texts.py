"""Where a stop text ends a reply. Every sampler, and all that cuts a reply, follows this rule.

A stop text holds for the answer: it does not end a thought, and white space does not end an answer
that has not begun. Only a stop text with a thought's tag in it, such as ``</think>``, holds there.
"""

import bisect
from collections.abc import Callable, Sequence
from typing import NamedTuple

import numpy as np

from pz_agents.types import Ids
from pz_envs._thoughts import drop_thoughts, find_answer_spans

_MARGIN = 8
"""Tokens without text of their own that may be among those of a stop text."""

_LONGEST_TAG = 32
"""Most tokens of what ends a thought."""


class Stop(NamedTuple):
    """A stop text, and where it begins in a reply."""

    start: int
    text: str


def find_stop(text: str, stops: Sequence[str], anywhere: bool = False) -> Stop | None:
    """Return the first of ``stops`` that ends the reply ``text``; None if none does.

    With ``anywhere``, thoughts and leading white space are text like any other.
    """
    present = [stop for stop in stops if stop in text]
    if not present:
        return None
    spans = find_answer_spans(text)
    found = []
    for stop in present:
        has_begun = not stop.isspace()
        is_global = anywhere or drop_thoughts(stop).text != stop
        for start, end in [(0, len(text))] if is_global else spans:
            if not (has_begun or is_global):
                start = end - len(text[start:end].lstrip())
                has_begun = start < end
            if (index := text.find(stop, start, end)) >= 0:
                found.append(Stop(index, stop))
                break
    return min(found, default=None)


def cut_at_stop(text: str, stops: Sequence[str], anywhere: bool = False) -> str:
    """Return a reply up to its stop text, without leading white space that holds one."""
    stop = find_stop(text, stops, anywhere)
    text = text[: stop.start] if stop else text
    lead = text[: len(text) - len(text.lstrip())]
    return text.lstrip() if any(stop in lead for stop in stops) else text


def has_answer(text: str) -> bool:
    """Return whether a reply has more than thoughts and white space."""
    return bool(drop_thoughts(text).text.strip())


class StopRule:
    """The stop texts of one reply, applied to its token ids.

    Args:
        stops: the texts.
        anywhere: see ``find_stop``.
        decode: returns the text of ids.
        opening: what the prompt has written of the reply: ``<think>``, or nothing.
    """

    def __init__(
        self, stops: Sequence[str], anywhere: bool, decode: Callable[[Ids], str], opening: str = ""
    ) -> None:
        self._stops, self._anywhere = stops, anywhere
        self._decode, self._opening = decode, opening
        # A token has a byte of text or more, but for marks and parts of characters.
        self._tail = max((len(stop.encode()) for stop in stops), default=0) + _MARGIN
        self._opened = self._open_until = 0

    def find(self, ids: Ids) -> Stop | None:
        """Return the stop text that ends the reply ``ids``; None if there is none."""
        return find_stop(self._read(ids), self._stops, self._anywhere) if self._stops else None

    def count_tokens(self, ids: Ids) -> int | None:
        """Return how many of ``ids`` it takes until a stop text is complete; None: none is."""
        if (first := self.find(ids)) is None:
            return None

        def has_stop(count: int) -> bool:
            text = self._read(ids[:count])[first.start :]
            return any(stop in text for stop in self._stops)

        return bisect.bisect_left(range(len(ids)), True, key=has_stop)

    def ends(self, tokens: Sequence[int] | Ids) -> bool:
        """Return whether the last token completes a stop text. Call it after each token."""
        if not self._stops:
            return False
        tail = self._decode(np.asarray(tokens[-self._tail :], np.int32))
        if not any(stop in tail for stop in self._stops):
            return False
        ids = np.asarray(tokens, np.int32)
        # What is known to be the middle of a thought is not decoded again at each of its lines.
        resume = max(self._open_until - self._tail - _LONGEST_TAG, self._opened)
        text = self._read(np.concatenate([ids[: self._opened], ids[resume:]]))
        if find_stop(text, self._stops, self._anywhere):
            return True
        if drop_thoughts(text).open_thought:
            self._opened, self._open_until = self._opened or len(ids), len(ids)
        else:
            self._opened = self._open_until = 0
        return False

    def _read(self, ids: Ids) -> str:
        return self._opening + self._decode(ids)
