"""The episodes that were played, as plain text, and what they show about the game."""

from __future__ import annotations

import statistics
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, fields
from functools import cached_property
from itertools import chain
from typing import Any

from pz_agents.planner.graph import discount_for
from pz_agents.planner.world_model import Transition
from pz_agents.reader.memory import History, State
from pz_agents.reader.tokens import Tokens, split_sentences, tokenize, tokenize_line

_MAX_CANDIDATES = 48
_RECENT_EPISODES = 128


@dataclass(frozen=True, slots=True)
class Profile:
    """What the planner has measured of its game, in place of settings.

    common: the sentences that every instruction has.
    remembers: whether states have a memory.
    low, high: the range of discounted returns, with a margin.
    candidates: the commands that an imagined state may list; empty: those of the state before.
    knows_lists: whether either way covers nearly all lists.
    turns: the mean length of an episode.
    is_sparse: whether wins are rare, so that exploration seeks new sentences.
    lacks_gains: whether positive rewards are rare.
    reward_scale: the mean size of the rewards before an episode's last step; 0: there are none.
    """

    common: tuple[Tokens, ...] = ()
    remembers: bool = False
    discount: float = 0.9
    low: float = 0.0
    high: float = 1.0
    candidates: tuple[str, ...] = ()
    knows_lists: bool = False
    turns: float = 1.0
    is_sparse: bool = False
    lacks_gains: bool = False
    reward_scale: float = 0.0

    def normalize(self, value: float) -> float:
        """Return a return as a share of the range, from 0 to 1."""
        return min(max((value - self.low) / (self.high - self.low), 0.0), 1.0)


@dataclass(eq=False)
class Episode:
    """L turns: [L + 1] observations and lists, [L] commands and rewards.

    losses: [L] the world model's last loss at each step.
    """

    instruction: str
    observations: list[str]
    lists: list[Sequence[str]]
    commands: list[str] = field(default_factory=list)
    rewards: list[float] = field(default_factory=list)
    losses: list[float] = field(default_factory=list)
    terminated: bool = False
    won: bool = False

    def __post_init__(self) -> None:
        """Begin without cached states."""
        self._states: dict[tuple[tuple[Tokens, ...], bool], list[State]] = {}

    def plain(self) -> dict[str, Any]:
        """Return the constructor's arguments."""
        return {entry.name: getattr(self, entry.name) for entry in fields(self)}

    def states(self, common: tuple[Tokens, ...], *, remembers: bool) -> list[State]:
        """Return the [L + 1] states of the finished episode."""
        if (common, remembers) not in self._states:
            history = History(self.instruction, common, remembers=remembers)
            states = [history.observe(self.observations[0], self.lists[0])]
            for turn, command in enumerate(self.commands, 1):
                history.add_command(command, self.rewards[turn - 1])
                states.append(history.observe(self.observations[turn], self.lists[turn]))
            self._states[common, remembers] = states
        return self._states[common, remembers]

    def transitions(self, common: tuple[Tokens, ...]) -> Iterator[Transition]:
        """Yield the steps between its states without memory."""
        states = self.states(common, remembers=False)
        afters = [*states[1:-1], None if self.terminated else states[-1]]
        return map(Transition, states, self.commands, self.rewards, afters)

    def words(self) -> set[str]:
        """Return the distinct tokens of all its texts."""
        commands = map(tokenize_line, set(chain.from_iterable(self.lists)))
        texts = map(tokenize, {self.instruction, *self.observations})
        return {"<gain>", "<loss>"}.union(*texts, *commands)

    def return_range(self, discount: float) -> tuple[float, float]:
        """Return the lowest and the highest discounted return from any of its turns."""
        value = low = high = 0.0
        for reward in reversed(self.rewards):
            value = reward + discount_for(value, discount) * value
            low, high = min(low, value), max(high, value)
        return low, high

    @cached_property
    def changes_lists(self) -> bool:
        """Whether one observation came with different lists of commands."""
        shown = self.observations[: len(self.observations) - self.terminated]
        return len(set(zip(shown, map(frozenset, self.lists), strict=False))) > len(set(shown))

    @cached_property
    def news(self) -> list[list[Tokens]]:
        """[L] the sentences that each step showed for the first time in the episode."""
        seen: set[Tokens] = set()
        news = []
        for observation in self.observations[: len(self.observations) - self.terminated]:
            sentences = split_sentences(tokenize(observation))
            news.append([sentence for sentence in sentences if sentence not in seen])
            seen.update(sentences)
        return news[1:] + [[]] * self.terminated


@dataclass(frozen=True, slots=True)
class Steps:
    """The distinct steps of some episodes.

    places: the newest episode and turn of each.
    contradictions: how often the same observation had another result of a command, or another list.
    timeout: the length at which the game ends an episode without showing a clock; 0: none.
    """

    transitions: list[Transition]
    places: list[tuple[Episode, int]]
    contradictions: int
    timeout: int

    def is_timeout(self, episode: Episode) -> bool:
        """Return whether an episode's last step tells nothing about its command."""
        is_full = episode.terminated and len(episode.commands) == self.timeout
        return is_full and episode.rewards[-1] <= 0


def find_steps(episodes: Sequence[Episode], common: tuple[Tokens, ...]) -> Steps:
    """Return the distinct steps of ``episodes``, and whether the observation explains them."""
    longest = max(len(episode.commands) for episode in episodes)
    steps = [
        (step, (episode, turn))
        for episode in episodes
        for turn, step in enumerate(episode.transitions(common))
    ]
    continued = {step[:2] for step, _ in steps if step.after is not None}
    last = [step for step, (_, turn) in steps if turn + 1 == longest]
    has_clock = all(step.after is None for step in last) and any(
        step.reward <= 0 and step[:2] in continued for step in last
    )
    distinct: dict[tuple[Any, ...], tuple[Transition, tuple[Episode, int]]] = {}
    contradictions = sum(episode.changes_lists for episode in episodes)
    for step, place in steps:
        if has_clock and place[1] + 1 == longest and step.reward <= 0:
            continue
        earlier, _ = distinct.get(step[:2], (step, place))
        size = max(abs(earlier.reward), abs(step.reward))
        contradictions += (
            earlier.after != step.after or abs(earlier.reward - step.reward) > size / 2
        )
        distinct[step[:2]] = step, place
    return Steps(
        [step for step, _ in distinct.values()],
        [place for _, place in distinct.values()],
        contradictions,
        longest if has_clock else 0,
    )


def find_common_sentences(episodes: Sequence[Episode]) -> tuple[Tokens, ...]:
    """Return the sentences that the instruction of every episode has."""
    first, *others = dict.fromkeys(episode.instruction for episode in episodes)
    common = split_sentences(tokenize(first))
    for instruction in others:
        sentences = split_sentences(tokenize(instruction))
        common = tuple(sentence for sentence in common if sentence in sentences)
    return common


def measure_profile(
    episodes: Sequence[Episode], common: tuple[Tokens, ...], *, remembers: bool
) -> Profile:
    """Return the profile of the game that ``episodes`` were played in.

    The discount is 1 - 1 / horizon. The horizon is 1.5 times the median turn of an episode's last
    gain, and at least 10.
    """
    gains = [
        max(turn for turn, reward in enumerate(episode.rewards, 1) if reward > 0)
        for episode in episodes
        if max(episode.rewards) > 0
    ]
    discount = 1 - 1 / max(10, 1.5 * statistics.median(gains or [0]))
    lows, highs = zip(*(episode.return_range(discount) for episode in episodes), strict=True)
    low, high = min(lows), max(highs)
    margin = 0.05 * (high - low)
    recent = episodes[-_RECENT_EPISODES:]
    early = [abs(reward) for episode in episodes for reward in episode.rewards[:-1] if reward]
    few = 0.1 * len(recent)
    turns = statistics.fmean(len(episode.commands) for episode in recent)
    candidates, knows_lists = ((), False) if remembers else _find_candidates(episodes)
    return Profile(
        common=common,
        remembers=remembers,
        discount=discount,
        low=low - margin if low else 0.0,
        high=high + (margin or 1.0),
        candidates=candidates,
        knows_lists=knows_lists,
        turns=turns,
        is_sparse=turns > 1 and sum(episode.won for episode in recent) < few,
        lacks_gains=sum(max(episode.rewards) > 0 for episode in recent) < few,
        reward_scale=statistics.fmean(early or [0]),
    )


def _find_candidates(episodes: Sequence[Episode]) -> tuple[tuple[str, ...], bool]:
    """Return ``Profile.candidates`` and ``Profile.knows_lists``."""
    lists = [
        [frozenset(listed) for listed in episode.lists[: len(episode.lists) - episode.terminated]]
        for episode in episodes[-4 * _RECENT_EPISODES :]
    ]
    if all(len(set(own)) == 1 for own in lists):
        return (), True
    counts = Counter(chain.from_iterable(lists))
    uses: Counter[str] = Counter()
    for listed, count in counts.items():
        uses.update(dict.fromkeys(listed, count))
    frequent = sorted(sorted(uses), key=lambda command: -uses[command])[:_MAX_CANDIDATES]
    covered = sum(count for listed, count in counts.items() if listed.issubset(frequent))
    return (tuple(sorted(frequent)), True) if covered >= 0.95 * counts.total() else ((), False)
