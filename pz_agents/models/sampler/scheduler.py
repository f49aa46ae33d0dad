"""Decides which tokens a runner reads together, to sample replies and to score candidates.

What several texts begin with alike is read once, and so is what an earlier call has left in the
cache. A reply that ends makes room for the next. If the cache fills up, the youngest replies wait.
They keep their tokens: drawn again in another batch, they could end sooner, and bias the lengths.
"""

import math
import threading
from collections import deque
from collections.abc import Iterator, Sequence
from enum import Enum, auto
from itertools import islice, pairwise
from typing import NamedTuple

import numpy as np
import torch
from numpy.typing import NDArray

from pz_agents.models._scoring import ScoreRequest
from pz_agents.models.hidden_states import HiddenStates, first_tokens
from pz_agents.models.sampler.forest import grow_forest
from pz_agents.models.sampler.pages import EMPTY, NO_IDS, PagePool, Text
from pz_agents.models.sampler.replies import Reply
from pz_agents.models.sampler.runner import NO_LAYERS, Decoder, Drawn, Pass, Runner, States
from pz_agents.runtime.deadline import check_deadline
from pz_agents.types import Ids, shared_length

_HEADROOM = 256
"""A reply begins when all live ones have room for so many more tokens."""

_RECENT_PROMPTS = 64
"""The fewest texts that are kept although no conversation is known to go on from them. After a
larger call, two for each of its requests are: so many episodes may be alive."""

_FEWEST_STEPS = 4
"""A decoder takes so many steps at once, or one for each so many tokens that the replies have.
Steps behind a reply's end are wasted."""


class Reuse(Enum):
    """What stays in the cache for later calls, whose last bits it may change."""

    CONVERSATIONS = auto()
    """Only whole conversations whose request ``goes_on``; equal calls are rounded alike."""
    PROMPTS = auto()
    """Any beginning of those, and of the latest prompts that were scored."""
    REPLIES = auto()
    """Also the latest replies with their prompts."""


class _Reading(NamedTuple):
    """The longer ``texts`` of R rows, and the row ``sources`` [R] of ``states`` at their ends."""

    texts: list[Text]
    states: States
    sources: list[int]


class Sampler:
    """Samples and scores with a ``runner``, in a KV cache that grows up to ``cache_bytes``.

    Calls from several threads take turns.
    """

    def __init__(self, runner: Runner, cache_bytes: int, reuse: Reuse = Reuse.PROMPTS) -> None:
        self.runner, self._reuse = runner, reuse
        self._pool = PagePool(runner.page_tokens, cache_bytes // runner.page_bytes)
        self._waiting: deque[Reply] = deque()
        self._running: list[Reply] = []
        self._recent: deque[Text] = deque()
        self._most_recent = _RECENT_PROMPTS
        self._lock = threading.Lock()

    def clear(self, most_bytes: float = math.inf) -> None:
        """Forget what was read. The cache's memory is freed if it exceeds ``most_bytes``."""
        with self._lock:
            self._pool.clear()
            self._recent.clear()
            self._most_recent = _RECENT_PROMPTS
            if self._pool.size * self.runner.page_bytes > most_bytes:
                self.runner.allocate(0)

    def generate(self, replies: Sequence[Reply]) -> None:
        """Sample each reply to its end."""
        for reply in replies:
            reply.unread = np.asarray(reply.request.prompt_ids, np.int32)
        with self._lock:
            self._most_recent = max(self._most_recent, 2 * len(replies))
            self._waiting = deque(sorted(replies, key=lambda reply: reply.unread.tobytes()))
            try:
                self._admit()
                while self._running:
                    check_deadline()
                    self._step()
            finally:
                self._waiting, self._running = deque(), []

    def _step(self) -> None:
        """Sample a token of each running reply, or several; replace those that end."""
        decoder, steps = self.runner.decoder, 1
        if decoder and all(len(reply.unread) == 1 for reply in self._running):
            steps = _count_steps(self._running, decoder)
            self._extend_replies(self._decode(decoder, steps))
        else:
            self._extend_replies(self._read_and_draw())
        ended = [reply for reply in self._running if reply.finish]
        self._running = [reply for reply in self._running if not reply.finish]
        for reply in ended:
            if reply.request.goes_on:
                self._pool.keep(reply.text)
            elif self._reuse is Reuse.REPLIES:
                self._keep_briefly(reply.text)
        if ended:
            self._admit()
        else:
            self._preempt(steps)

    def _read_and_draw(self) -> Drawn:
        rows = self._running
        texts, states, sources = self._read([r.text for r in rows], [r.unread for r in rows])
        for reply, text in zip(rows, texts, strict=True):
            reply.text = text
            if self._waiting and not reply.tokens:  # others may have the same prompt
                self._keep_briefly(text)
        return self.runner.sample(states.final, sources, rows)

    def _decode(self, decoder: Decoder, steps: int) -> Drawn:
        rows, pool, unknown = self._running, self._pool, np.zeros(steps, np.int32)
        pool.reserve(len(rows) * pool.pages_for(steps), (reply.text for reply in rows))
        texts = [pool.extend(reply.text, unknown) for reply in rows]
        self._prepare_pages()
        drawn = decoder.decode(texts, rows, steps)
        for reply, text, tokens in zip(rows, texts, drawn.tokens, strict=True):
            text.ids[-steps:] = [reply.unread[0], *tokens[:-1]]
            reply.text = text
        return drawn

    def _extend_replies(self, drawn: Drawn) -> None:
        """Append the drawn tokens. A reply's text ends before those that it has yet to read."""
        for reply, tokens, log_probs in zip(self._running, *drawn, strict=True):
            last = len(reply.tokens) + len(tokens) - 1
            reply.extend(tokens, log_probs)
            reply.append_forced()
            reply.unread = np.array(reply.tokens[last:], np.int32)
            if (wasted := last + 1 - len(reply.tokens)) > 0:
                reply.text = self._pool.cut(reply.text, len(reply.text.ids) - wasted)

    def _admit(self) -> None:
        """Begin as many waiting replies as fit; one always does."""
        if not self._waiting:
            return
        pool, running, before = self._pool, self._running, NO_IDS
        room = pool.capacity - pool.count_pages(reply.text for reply in running)
        room -= sum(pool.pages_for(min(reply.room, _HEADROOM)) for reply in running)
        while self._waiting and len(running) < self.runner.most_rows:
            reply = self._waiting[0]
            ids = reply.unread
            own = len(ids) - shared_length(before, ids)
            room -= pool.pages_for(own + min(reply.room, _HEADROOM))
            if room < 0 and running:
                break
            reply.text, before = pool.match(ids, whole=self._reuse is Reuse.CONVERSATIONS), ids
            reply.unread = ids[len(reply.text.ids) :]
            running.append(self._waiting.popleft())

    def _preempt(self, steps: int) -> None:
        """Let the youngest replies wait until the others have room for so many more tokens."""
        pool, running = self._pool, self._running
        while len(running) > 1 and not pool.has_free(need := len(running) * pool.pages_for(steps)):
            if pool.count_pages(reply.text for reply in running) + need <= pool.capacity:
                return
            reply = running.pop()
            self._keep_briefly(reply.text)
            reply.text, reply.unread = EMPTY, np.concatenate([reply.text.ids, reply.unread])
            self._waiting.appendleft(reply)

    def score(self, requests: Sequence[ScoreRequest], *, layers: bool) -> Iterator[HiddenStates]:
        """Yield the log-probs of each request's candidates, and with ``layers`` their states."""
        for group in self._group_requests(requests):
            with self._lock:
                self._most_recent = max(self._most_recent, 2 * len(requests))
                scored = self._score_group(group, layers)
            yield from scored

    def _score_group(self, group: Sequence[ScoreRequest], layers: bool) -> list[HiddenStates]:
        prompts = [np.asarray(ids, np.int32) for ids, _ in group]
        reads_anew = self._reuse is Reuse.CONVERSATIONS
        kept = [EMPTY if reads_anew else self._pool.match(ids) for ids in prompts]
        additions = [ids[len(text.ids) :] for ids, text in zip(prompts, kept, strict=True)]
        texts, ends, sources = self._read(kept, additions, layers=layers)
        for text in texts:
            self._keep_briefly(text)
        forest = grow_forest([candidates for _, candidates in group])
        nodes = States(ends.final[:0], np.empty((0, 3, ends.layers.shape[-1]), np.float32))
        if len(forest.ids):
            nodes = self.runner.read_forest(texts, forest, layers=layers)
        states = torch.cat([ends.final[sources], nodes.final])
        log_probs = self.runner.pick(states, forest.sources, forest.targets)
        bounds = np.cumsum([0, *(len(ids) for _, listed in group for ids in listed)]).tolist()
        parts = (log_probs[start:end] for start, end in pairwise(bounds))
        scores = [list(islice(parts, len(candidates))) for _, candidates in group]
        if not layers:
            return [HiddenStates(listed, NO_LAYERS, NO_LAYERS) for listed in scores]
        counts = np.cumsum([sum(map(len, listed)) for listed in scores])
        predicting = np.split(forest.sources - len(group), counts[:-1])
        return [
            HiddenStates(listed, last, nodes.layers[np.delete(own, first_tokens(listed))])
            for listed, last, own in zip(scores, ends.layers[sources, -1], predicting, strict=True)
        ]

    def read_states(self, prefix: Ids, candidates: Sequence[Ids]) -> NDArray[np.float32]:
        """Return ``HiddenStates.tokens`` after the last layer, without the cost of the head."""
        forest = grow_forest([candidates])
        with self._lock:
            texts = self._read([EMPTY], [np.asarray(prefix, np.int32)]).texts
            nodes = self.runner.read_forest(texts, forest, layers=True)
        return nodes.layers[:, -1].take(forest.sources[forest.sources > 0] - 1, axis=0)

    def _group_requests(self, requests: Sequence[ScoreRequest]) -> Iterator[list[ScoreRequest]]:
        """Yield consecutive requests whose prompts fit the cache, and their nodes a pass."""
        group: list[ScoreRequest] = []
        pages = nodes = 0
        for prompt, candidates in requests:
            sizes = self._pool.pages_for(len(prompt)), sum(map(len, candidates))
            pages, nodes = pages + sizes[0], nodes + sizes[1]
            if group and (pages > self._pool.capacity or nodes > self.runner.most_nodes):
                yield group
                group, (pages, nodes) = [], sizes
            group.append((prompt, candidates))
        if group:
            yield group

    def _keep_briefly(self, text: Text) -> None:
        """Keep ``text`` as one of the latest; a later prompt often begins like it."""
        if self._reuse is Reuse.CONVERSATIONS:
            return
        self._pool.keep(text)
        self._recent.append(text)
        while len(self._recent) > self._most_recent:
            self._pool.forget(self._recent.popleft())

    def _read(self, texts: list[Text], additions: list[Ids], *, layers: bool = False) -> _Reading:
        """Read ids, at least one, behind each text; in one pass, unless a page must be copied."""
        pool, texts, sources = self._pool, list(texts), [0] * len(texts)
        ends = [len(text.ids) + len(ids) for text, ids in zip(texts, additions, strict=True)]
        pending: list[tuple[Text, Ids, bool]] = []
        results: list[States] = []
        count = 0

        def read_pending() -> None:
            if pending:
                results.append(
                    self.runner.read(Pass.of(*zip(*pending, strict=True)), layers=layers)
                )
                pending.clear()

        for groups, parts in _plan_reading(texts, additions):
            pool.reserve(sum(pool.pages_for(len(ids)) for ids in parts), texts)
            longer = [
                pool.extend(texts[rows[0]], ids) for rows, ids in zip(groups, parts, strict=True)
            ]
            if pool.copies:
                read_pending()
            self._prepare_pages()
            for rows, text, ids in zip(groups, longer, parts, strict=True):
                is_wanted = False
                for row in rows:
                    texts[row], sources[row] = text, count
                    is_wanted |= len(text.ids) == ends[row]
                pending.append((text, ids, is_wanted))
                count += is_wanted
        read_pending()
        finals, stacks = zip(*results, strict=True)
        return _Reading(texts, States(torch.cat(finals), np.concatenate(stacks)), sources)

    def _prepare_pages(self) -> None:
        copies, self._pool.copies = self._pool.copies, []
        self.runner.allocate(self._pool.size)
        if copies:
            self.runner.copy_pages(copies)


def _count_steps(replies: Sequence[Reply], decoder: Decoder) -> int:
    """Return how many tokens of each reply the decoder samples before their ends are decided."""
    if any(reply.constraint or reply.is_truncated for reply in replies):
        return 1
    steps = max(min(len(reply.tokens) for reply in replies) // _FEWEST_STEPS, _FEWEST_STEPS)
    return min(steps, decoder.most_steps, *(reply.room for reply in replies))


def _plan_reading(
    texts: Sequence[Text], additions: Sequence[Ids]
) -> Iterator[tuple[list[list[int]], list[Ids]]]:
    """Yield the levels of the trie of ``additions``, each as groups of rows and the ids of each.

    Rows with the same text read what their additions share as one group. The caller puts the longer
    texts into ``texts`` before it asks for the next level.
    """
    unread = dict(enumerate(additions))
    while unread:
        alike: dict[tuple[int, int, int], list[int]] = {}
        for row, ids in unread.items():
            text = texts[row]
            last_page = text.pages.item(-1) if len(text.pages) else -1
            alike.setdefault((last_page, len(text.ids), ids.item(0)), []).append(row)
        groups, parts = [*alike.values()], []
        for first, *others in groups:
            ids = unread[first]
            if len(ids) > 1:
                ids = ids[: min((shared_length(ids, unread[row]) for row in others), default=None)]
            parts.append(ids)
        yield groups, parts
        unread = {
            row: unread[row][len(ids) :]
            for rows, ids in zip(groups, parts, strict=True)
            for row in rows
            if len(unread[row]) > len(ids)
        }
