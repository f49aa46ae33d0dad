"""What the planner measures of its game in the replay, in place of settings."""

import statistics
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from itertools import chain
from typing import Any

from pz_agents.planner.reader.display import split_display
from pz_agents.planner.reader.memory import State
from pz_agents.planner.reader.tokens import (
    TOKENIZER,
    Tokenizer,
    Tokens,
    split_sentences,
    tokenize_line,
)
from pz_agents.planner.replay import Episode, View
from pz_agents.planner.tuning import Tuning

MAX_CANDIDATES = 48
"""Most commands that the critic is asked about in an imagined state."""

_RECENT_EPISODES = 128
_EARLY_EPISODES = 64
_RARE = 0.1
_RARE_WINS = 0.25
"""Below this win rate, the best quarter of the episodes has defeats among it."""

_LIST_COVERAGE = 0.95
_MESSAGE_CONFLICTS = 0.02
_OTHER_RESULTS = {"list": 0.1, "observation": 0.33}
"""The share of repeated commands that may have another result in the same situation."""


@dataclass(frozen=True, slots=True)
class Profile:
    """The measurements.

    common, remembers, drops_messages: see ``View``.
    has_chance: whether a state without memory may have several results of a command.
    low, high: the range of discounted returns, with a margin.
    candidates: the commands that an imagined state may list; empty: those of the state before.
    needs: the words that a state must have for a candidate to be offered there.
    knows_lists: whether one of these ways covers nearly all lists.
    turns: the mean length of an episode.
    is_sparse: whether wins are rare and rewards no guide.
    win_rate: of the recent episodes.
    lacks_gains: whether positive rewards are rare.
    is_dense: whether rewards differ from turn to turn.
    reward_scale: the mean size of the rewards before an episode's last step; 0: there are none.
    situation: with memory, what tells that a repeated command will do the same again: the same
        `list` of commands, the same `observation`, or nothing.
    no_search: why the world model is not searched; empty if it is.
    drops_credit: whether a defeat earns nothing; see ``partial_credit.py``.
    """

    common: tuple[Tokens, ...] = ()
    remembers: bool = False
    drops_messages: bool = False
    has_chance: bool = False
    discount: float = 0.9
    low: float = 0.0
    high: float = 1.0
    candidates: tuple[str, ...] = ()
    needs: Mapping[str, Sequence[str]] = field(default_factory=dict)
    knows_lists: bool = False
    turns: float = 1.0
    is_sparse: bool = False
    lacks_gains: bool = False
    is_dense: bool = False
    reward_scale: float = 0.0
    situation: str = ""
    no_search: str = ""
    drops_credit: bool = False
    win_rate: float = 0.0

    @classmethod
    def of(cls, plain: Mapping[str, Any]) -> Profile:
        """Return the profile that was stored as ``plain``."""
        common, candidates = tuple(map(tuple, plain["common"])), tuple(plain["candidates"])
        return cls(**{**plain, "common": common, "candidates": candidates})

    @property
    def is_deterministic(self) -> bool:
        """Whether a command is taken to have one result in each observation."""
        return not (self.remembers or self.has_chance)

    @property
    def has_rare_wins(self) -> bool:
        """Whether too few episodes are won for the best ones to be all wins."""
        return self.win_rate < _RARE_WINS

    @property
    def can_imagine(self) -> bool:
        """Whether the world model may be searched."""
        return self.knows_lists and self.turns > 1 and not (self.remembers or self.no_search)

    def normalize(self, value: float) -> float:
        """Return a return as a share of the range, from 0 to 1."""
        return min(max((value - self.low) / (self.high - self.low), 0.0), 1.0)

    def find_candidates(self, state: State) -> tuple[str, ...]:
        """Return the commands that ``state`` may list, as far as its text tells."""
        if not self.needs:
            return self.candidates
        words = {*state.instruction, *state.observation}
        fitting = [name for name in self.candidates if words.issuperset(self.needs[name])]
        return tuple(fitting[:MAX_CANDIDATES])


def measure_profile(episodes: Sequence[Episode], view: View, tuning: Tuning) -> Profile:
    """Return the profile of the game that ``episodes`` were played in."""
    gains = [
        max(turn for turn, reward in enumerate(episode.rewards, 1) if reward > 0)
        for episode in episodes
        if max(episode.rewards) > 0
    ]
    horizon = max(tuning.min_horizon, tuning.horizon_factor * statistics.median(gains or [0]))
    discount = 1 - 1 / horizon
    lows, highs = zip(*(episode.return_range(discount) for episode in episodes), strict=True)
    low, high = min(lows), max(highs)
    margin = 0.05 * (high - low)
    recent = episodes[-_RECENT_EPISODES:]
    early = [abs(reward) for episode in episodes for reward in episode.rewards[:-1] if reward]
    few, is_dense = _RARE * len(recent), _has_dense_rewards(episodes)
    turns = statistics.fmean(len(episode.commands) for episode in recent)
    lists = None if view.remembers else _find_candidates(episodes, view, tuning.known_commands)
    return Profile(
        common=view.common,
        remembers=view.remembers,
        drops_messages=view.drops_messages,
        discount=discount,
        low=low - margin if low else 0.0,
        high=high + (margin or 1.0),
        candidates=tuple(lists or ()),
        needs=lists if lists and any(lists.values()) else {},
        knows_lists=lists is not None,
        turns=turns,
        is_sparse=turns > 1 and not is_dense and sum(episode.won for episode in recent) < few,
        lacks_gains=sum(max(episode.rewards) > 0 for episode in recent) < few,
        win_rate=statistics.fmean(episode.won for episode in recent),
        is_dense=is_dense,
        reward_scale=statistics.fmean(early or [0]),
        situation=_find_situation(recent) if view.remembers else "",
    )


def _has_dense_rewards(episodes: Sequence[Episode]) -> bool:
    """Return whether, before the last turn, a quarter of the rewards differ from the usual one."""
    rewards = (episode.rewards[:-1] for episode in episodes[:_EARLY_EPISODES])
    counts = Counter(round(reward, 6) for reward in chain.from_iterable(rewards))
    return max(counts.values(), default=0) < 0.75 * counts.total()


def find_common_sentences(
    episodes: Sequence[Episode], tokenizer: Tokenizer = TOKENIZER
) -> tuple[Tokens, ...]:
    """Return the sentences that the instruction of every episode has."""
    first, *others = dict.fromkeys(episode.instruction for episode in episodes)
    common = split_sentences(tokenizer.text(first))
    for instruction in others:
        sentences = split_sentences(tokenizer.text(instruction))
        common = tuple(sentence for sentence in common if sentence in sentences)
    return common


def are_messages_idle(episodes: Sequence[Episode]) -> bool:
    """Return whether every observation has a display, and its messages tell nothing more.

    That is so if all episodes begin with the same messages, and a step between the same two
    displays always comes with the same ones.
    """
    seen: dict[Any, tuple[str, ...]] = {}
    repeats = conflicts = 0
    for episode in episodes[-_RECENT_EPISODES:]:
        before = None
        for turn in range(len(episode.observations) - episode.terminated):
            shown = split_display(episode.observations[turn], tuple(episode.lists[turn]))
            step = (before, episode.commands[turn - 1], shown.tokens) if turn else None
            repeats += step in seen
            differs = seen.setdefault(step, shown.messages) != shown.messages
            if shown.lines < 3 or (differs and not turn):
                return False
            conflicts, before = conflicts + differs, shown.tokens
    return conflicts <= _MESSAGE_CONFLICTS * repeats


def _find_situation(episodes: Sequence[Episode]) -> str:
    """Return ``Profile.situation``, from the commands that were repeated without progress."""
    for name, most in _OTHER_RESULTS.items():
        repeats = others = 0
        for episode in episodes:
            situations = map(frozenset, episode.lists) if name == "list" else episode.observations
            results: dict[tuple[object, ...], str] = {}
            steps = zip(situations, episode.commands, episode.highs, strict=False)
            for step, after in zip(steps, episode.observations[1:], strict=True):
                repeats += step in results
                others += results.get(step, after) != after
                results[step] = after
        if others < most * repeats:
            return name
    return ""


def _find_candidates(
    episodes: Sequence[Episode], view: View, most: int
) -> dict[str, list[str]] | None:
    """Return the candidates with the words that they need; None if they miss too many lists."""
    recent = episodes[-4 * _RECENT_EPISODES :]
    lists = [[*map(frozenset, e.lists[: len(e.lists) - e.terminated])] for e in recent]
    if all(len(set(own)) == 1 for own in lists):
        return {}
    counts = Counter(chain.from_iterable(lists))
    uses: Counter[str] = Counter()
    for listed, count in counts.items():
        uses.update(dict.fromkeys(listed, count))
    frequent = sorted(sorted(uses), key=lambda command: -uses[command])

    def cover(commands: set[str]) -> bool:
        fitting = (n for listed, n in counts.items() if listed <= commands)
        return sum(fitting) >= _LIST_COVERAGE * counts.total()

    if cover(set(frequent[:MAX_CANDIDATES])):
        return {command: [] for command in sorted(frequent[:MAX_CANDIDATES])}
    if not cover(set(frequent[:most])) or max(map(len, counts)) > MAX_CANDIDATES:
        return None
    needs = {command: set(tokenize_line(command)[:-1]) for command in frequent[:most]}
    for episode, own in zip(recent, lists, strict=True):
        for state, listed in set(zip(episode.states(view), own, strict=False)):
            words = {*state.instruction, *state.observation}
            for command in listed & needs.keys():
                needs[command] &= words
    if sum(not words for words in needs.values()) > MAX_CANDIDATES // 2:
        return None
    return {command: sorted(words) for command, words in needs.items()}
