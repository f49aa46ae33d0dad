"""The episodes that were played, as plain text, and their steps."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, fields
from functools import cached_property
from itertools import accumulate, chain
from typing import Any, NamedTuple

from pz_agents.planner.graph import discount_for
from pz_agents.planner.reader.memory import History, State
from pz_agents.planner.reader.tokens import (
    TOKENIZER,
    Tokenizer,
    Tokens,
    split_sentences,
    tokenize,
)
from pz_agents.planner.world_model import Transition


class View(NamedTuple):
    """How the texts of an episode become states: the arguments of ``History``."""

    common: tuple[Tokens, ...] = ()
    remembers: bool = False
    drops_messages: bool = False
    revealed_tokens: int = 0
    tokenizer: Tokenizer = TOKENIZER

    def begin(self, instruction: str) -> History:
        """Return the history of a new episode."""
        return History(instruction, **self._asdict())


@dataclass(eq=False)
class Episode:
    """L turns: [L + 1] observations and lists, [L] commands and rewards.

    losses: [L] the world model's last loss at each step.
    env, seed: the game's id and what decided the episode; stored since format 9, as is the next.
    search: [L] the ``describe_root`` of each turn. Nothing learns from it.
    """

    instruction: str
    observations: list[str]
    lists: list[Sequence[str]]
    commands: list[str] = field(default_factory=list)
    rewards: list[float] = field(default_factory=list)
    losses: list[float] = field(default_factory=list)
    terminated: bool = False
    won: bool = False
    env: str | None = None
    seed: int | None = None
    search: list[dict[str, list[float]] | None] = field(default_factory=list)

    def __post_init__(self) -> None:
        """Begin without cached states."""
        self._states: tuple[View, list[State]] | None = None

    def plain(self) -> dict[str, Any]:
        """Return the constructor's arguments."""
        return {entry.name: getattr(self, entry.name) for entry in fields(self)}

    def keep_states(self, view: View, states: list[State]) -> None:
        """Cache the states that it has in ``view``."""
        self._states = view, states

    def states(self, view: View) -> list[State]:
        """Return the [L + 1] states of the finished episode."""
        if self._states is None or self._states[0] != view:
            history = view.begin(self.instruction)
            states = [history.observe(self.observations[0], self.lists[0])]
            for turn, command in enumerate(self.commands, 1):
                history.add_command(command, self.rewards[turn - 1])
                states.append(history.observe(self.observations[turn], self.lists[turn]))
            self._states = view, states
        return self._states[1]

    def transitions(self, view: View) -> Iterator[Transition]:
        """Yield the steps between its states; ``view`` has no memory."""
        states = self.states(view)
        afters = [*states[1:-1], None if self.terminated else states[-1]]
        return map(Transition, states, self.commands, self.rewards, afters)

    def words(self, view: View) -> set[str]:
        """Return the distinct tokens of all its texts."""
        lists = map(view.tokenizer.commands, set(map(tuple, self.lists)))
        texts = map(tokenize, {self.instruction, *self.observations})
        shown = {state.observation for state in self.states(view)} if view.drops_messages else ()
        return {"<gain>", "<loss>"}.union(*texts, *shown, *set(chain.from_iterable(lists)))

    def return_range(self, discount: float) -> tuple[float, float]:
        """Return the lowest and the highest discounted return from any of its turns."""
        value = low = high = 0.0
        for reward in reversed(self.rewards):
            value = reward + discount_for(value, discount) * value
            low, high = min(low, value), max(high, value)
        return low, high

    @cached_property
    def highs(self) -> list[float]:
        """[L + 1] the highest return so far. A gain that makes up for a loss is no progress."""
        totals = accumulate(self.rewards, initial=0.0)
        return [round(high, 6) for high in accumulate(totals, max)]

    @cached_property
    def changes_lists(self) -> bool:
        """Whether one observation came with different lists of commands."""
        shown = self.observations[: len(self.observations) - self.terminated]
        return len(set(zip(shown, map(frozenset, self.lists), strict=False))) > len(set(shown))

    @cached_property
    def new_sentences(self) -> list[list[Tokens]]:
        """[L] the sentences that each step showed for the first time in the episode."""
        seen = set(split_sentences(tokenize(self.instruction)))
        new = []
        for observation in self.observations[: len(self.observations) - self.terminated]:
            sentences = split_sentences(tokenize(observation))
            new.append([sentence for sentence in sentences if sentence not in seen])
            seen.update(sentences)
        return new[1:] + [[]] * self.terminated


@dataclass(frozen=True, slots=True)
class Steps:
    """The steps of some episodes.

    places: the newest episode and turn of each.
    contradictions: how often the same observation had another result of a command, or another list.
    timeout: the length at which the game ends an episode without showing a clock; 0: none.
    longest: the length of the longest episode.
    """

    transitions: list[Transition]
    places: list[tuple[Episode, int]]
    contradictions: int
    timeout: int
    longest: int

    def is_timeout(self, episode: Episode) -> bool:
        """Return whether an episode's last step tells nothing about its command."""
        is_full = episode.terminated and len(episode.commands) == self.timeout
        return is_full and episode.rewards[-1] <= 0

    def is_real_end(self, episode: Episode) -> bool:
        """Return whether something else than a turn limit ended an episode."""
        return episode.terminated and (episode.won or len(episode.commands) < self.longest)


def find_steps(episodes: Sequence[Episode], view: View, *, distinct: bool = True) -> Steps:
    """Return the steps of ``episodes``; ``distinct``: only the newest of a command in a state."""
    longest = max(len(episode.commands) for episode in episodes)
    steps = [
        (step, (episode, turn))
        for episode in episodes
        for turn, step in enumerate(episode.transitions(view))
    ]
    continued = {step[:2] for step, _ in steps if step.after is not None}
    last = [step for step, (_, turn) in steps if turn + 1 == longest]
    has_clock = all(step.after is None for step in last) and any(
        step.reward <= 0 and step[:2] in continued for step in last
    )
    kept = []
    newest: dict[tuple[Any, ...], tuple[Transition, tuple[Episode, int]]] = {}
    contradictions = sum(episode.changes_lists for episode in episodes)
    for step, place in steps:
        if has_clock and place[1] + 1 == longest and step.reward <= 0:
            continue
        earlier, _ = newest.get(step[:2], (step, place))
        size = max(abs(earlier.reward), abs(step.reward))
        contradictions += (
            earlier.after != step.after or abs(earlier.reward - step.reward) > size / 2
        )
        newest[step[:2]] = step, place
        kept.append((step, place))
    kept = list(newest.values()) if distinct else kept
    return Steps(
        [step for step, _ in kept],
        [place for _, place in kept],
        contradictions,
        longest if has_clock else 0,
        longest,
    )
