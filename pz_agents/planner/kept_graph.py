"""The graph of a game without chance, kept between episodes: it is fixed, or its states recur.

It is the empirical model of all episodes. Value iteration gives untried commands an optimistic
value, as in R-max, so episodes walk to them by the best known way. Two states may look alike, and
then a value is a mean over both. So a fixed game's best episode is kept as well, to be played
again. With many starts the graph must be free of such states, and its ways to a win are kept.
"""

import hashlib
import statistics
import zlib
from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from functools import cached_property
from itertools import accumulate

import numpy as np

from pz_agents.planner.graph import LOSS_DISCOUNT
from pz_agents.planner.profile import Profile
from pz_agents.planner.reader.memory import State
from pz_agents.planner.reader.tokens import Tokens
from pz_agents.planner.replay import Episode, View

Key = tuple[Tokens, frozenset[str], int]
"""A node: the instruction with the observation, its commands, and how many gains came before it."""

KnownWins = dict[str, tuple[str, int]]
"""By ``hash_key``: the first command of the best way to a win, and the last turn to set out."""

Route = list[tuple[int, str]]
"""The checksum of the observation, and the command, for each turn."""

_Step = tuple[int, float, int]
"""The row of a command in its state, the reward, and the next node."""

_END, _WIN, _UNSURE = -1, -2, -3
"""What a command may lead to in place of a node."""

_MIN_REPEATING, _DIVERGING_EPISODES = 12, 0.02
"""So many episodes must begin as an earlier one did, and at most this share may then differ."""

_SAMPLED_EPISODES, _MIN_RECURRING = 32, 0.5
"""States recur if earlier episodes have shown this share of the latest episodes' states."""


def make_key(state: State, commands: Iterable[str], gains: int) -> Key:
    """Return the node of a state."""
    return state.instruction + state.observation, frozenset(commands), gains


def hash_key(key: Key) -> str:
    """Return the name of a node in a stored policy."""
    tokens, commands, gains = key
    text = ascii((tokens, sorted(commands), int(gains)))
    return hashlib.blake2b(text.encode(), digest_size=8).hexdigest()


def list_keys(episode: Episode, view: View) -> list[Key]:
    """Return the nodes of an episode's turns, and of its last state unless the game has ended."""
    states = episode.states(view)[: len(episode.observations) - episode.terminated]
    gains = accumulate((reward > 0 for reward in episode.rewards), initial=0)
    return list(map(make_key, states, episode.lists, gains))


def do_states_recur(episodes: Sequence[Episode], view: View) -> bool:
    """Return whether most states of the latest episodes were known. No graph is built for this."""
    earlier, latest = episodes[:-_SAMPLED_EPISODES], episodes[-_SAMPLED_EPISODES:]
    states = {state[:2] for episode in latest for state in episode.states(view)[:-1]}
    new = states.difference(state[:2] for episode in earlier for state in episode.states(view))
    return len(new) <= (1 - _MIN_RECURRING) * len(states)


def checksum(observation: str) -> int:
    """Return the number by which a route knows an observation."""
    return zlib.crc32(observation.encode(errors="replace"))


def is_fixed(episodes: Sequence[Episode]) -> bool:
    """Return whether all episodes began alike, and the same commands nearly always did the same."""
    if len({(episode.instruction, episode.observations[0]) for episode in episodes}) > 1:
        return False
    results: dict[tuple[int, str], tuple[int, str, float]] = {}
    repeating = diverging = 0
    for episode in episodes:
        node = -1
        repeating += (node, episode.commands[0]) in results
        for step in zip(episode.commands, episode.observations[1:], episode.rewards, strict=True):
            node, *result = results.setdefault((node, step[0]), (len(results), *step[1:]))
            if tuple(result) != step[1:]:
                diverging += 1
                break
    return repeating >= _MIN_REPEATING and diverging <= _DIVERGING_EPISODES * repeating


def find_best_route(episodes: Sequence[Episode]) -> Route:
    """Return the shortest of the best episodes; one that was not won, up to its last gain."""

    def count_turns(episode: Episode) -> int:
        gains = [turn for turn, reward in enumerate(episode.rewards, 1) if reward > 0]
        has_costs = min(episode.rewards[:-1], default=0) < 0
        return len(episode.commands) if episode.won or has_costs else max(gains, default=0)

    best = max(episodes, key=lambda e: (e.won, round(sum(e.rewards), 6), -count_turns(e)))
    steps = zip(map(checksum, best.observations), best.commands, strict=False)
    return list(steps)[: count_turns(best)]


class KeptGraph:
    """The Q-values of every state that the episodes have shown, at two levels of optimism.

    At level 0 an untried command is worth a usual gain; at level 1, more than any return.

    Args:
        max_states: for a game with many starts. It keeps the latest episodes that fit. 0: all.

    Attributes:
        is_deterministic: whether a command has had one result in a state, in nearly all episodes.
    """

    def __init__(
        self, episodes: Sequence[Episode], view: View, profile: Profile, max_states: int = 0
    ) -> None:
        self._nodes: dict[Key, int] = {}
        self._rows: list[dict[str, int]] = []
        self._size, self._profile = 0, profile
        self._longest = max(len(episode.commands) for episode in episodes)
        self._steps: Counter[_Step] = Counter()
        self._results: dict[int, int] = {}
        self.has_many_starts = max_states > 0
        paths = []
        for episode in reversed(episodes) if max_states else episodes:
            if len(self) + len(episode.observations) > max_states > 0:
                break
            paths.append((self._list_steps(episode, view), episode.won))
        if self.has_many_starts:
            self._drop_timeouts(paths)
        diverging = sum(self._add_steps(steps, won=won) for steps, won in paths)
        self.is_deterministic = bool(paths) and diverging <= _DIVERGING_EPISODES * len(paths)

    def __len__(self) -> int:
        """Return the number of states."""
        return len(self._rows)

    def find_values(self, key: Key, level: int) -> dict[str, float] | None:
        """Return the Q-value of each command; None in a state that was never shown."""
        if key not in self._nodes:
            return None
        rows = self._rows[self._nodes[key]]
        return {command: float(self._values[level][row]) for command, row in rows.items()}

    def find_wins(self) -> KnownWins:
        """Return the states whose best way over tried commands ends in a win."""
        profile = self._profile
        q = self._iterate(profile.low - self._longest * (profile.high - profile.low))
        commands = [max(rows, key=lambda name: q[rows[name]]) for rows in self._rows]
        parents = defaultdict(list)
        for node, command in enumerate(commands):
            parents[self._results.get(self._rows[node][command], _END)].append(node)
        keys, level = list(self._nodes), parents[_WIN]
        wins: KnownWins = {}
        for turn in reversed(range(self._longest)):
            wins |= {hash_key(keys[node]): (commands[node], turn) for node in level}
            level = [parent for node in level for parent in parents[node]]
        return wins

    @cached_property
    def _values(self) -> list[np.ndarray]:
        usual_gain = statistics.median([gain for _, gain, _ in self._steps if gain > 0] or [0])
        return list(map(self._iterate, (usual_gain, 2 * self._profile.high - self._profile.low)))

    def _list_steps(self, episode: Episode, view: View) -> list[_Step]:
        path = [*map(self._add, list_keys(episode, view)), _END]
        rows = [self._rows[node][name] for node, name in zip(path, episode.commands, strict=False)]
        return list(zip(rows, episode.rewards, path[1:], strict=False))

    def _drop_timeouts(self, paths: Sequence[tuple[list[_Step], bool]]) -> None:
        """Drop a defeat in the last turn if its command went on at other times: a hidden clock."""
        continued = {row for steps, _ in paths for row, _, child in steps if child != _END}
        for steps, won in paths:
            row, _, child = steps[-1]
            if len(steps) == self._longest and child == _END and not won and row in continued:
                steps.pop()

    def _add_steps(self, steps: Sequence[_Step], *, won: bool) -> bool:
        """Add an episode's steps; return whether one had another result than before."""
        self._steps.update(steps)
        diverges = False
        for turn, (row, _, child) in enumerate(steps, 1):
            result = _WIN if won and turn == len(steps) else child
            if self._results.setdefault(row, result) != result:
                self._results[row], diverges = _UNSURE, True
        return diverges

    def _add(self, key: Key) -> int:
        if key not in self._nodes:
            self._nodes[key] = len(self._rows)
            self._rows.append({name: n for n, name in enumerate(sorted(key[1]), self._size)})
            self._size += len(key[1])
        return self._nodes[key]

    def _iterate(self, untried: float) -> np.ndarray:
        """Return the Q-value of every row."""
        steps, discount = self._steps, self._profile.discount
        rows, rewards, children = map(np.array, zip(*steps, strict=True))
        counts = np.array(list(steps.values()), float)
        totals = np.bincount(rows, counts, self._size)
        starts = [min(own.values()) for own in self._rows]
        values = q = np.zeros(len(self._rows) + 1)
        for _ in range(2 * self._longest):
            ahead = values * np.where(values > 0, discount, max(discount, LOSS_DISCOUNT))
            sums = np.bincount(rows, counts * (rewards + ahead[children]), self._size)
            q = np.where(totals > 0, sums / np.maximum(totals, 1), untried)
            values = np.append(np.maximum.reduceat(q, starts), 0.0)
        return q
