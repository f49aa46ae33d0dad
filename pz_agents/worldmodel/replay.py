"""What the world model remembers: segments of play, drawn by priority, as batches of windows.

A segment is an episode with the policy's target at each step. A window begins at any step; its
horizon, and the steps after it that targets need, may run past the end of the episode, where they
are not alive. Priorities belong to the first step of a window and really change what is drawn and
how much it weighs (Schaul et al. 2016): P(i) ~ p_i^alpha, w_i ~ (N P(i))^-beta / max.
"""

import itertools
from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, fields, replace
from typing import Any, NamedTuple

import numpy as np
import torch
from numpy.typing import NDArray
from pydantic import Field

from pz_agents.config import Settings
from pz_agents.worldmodel.search_records import (
    NO_SEARCH,
    SearchRecord,
    pack_records,
    unpack_records,
)
from pz_agents.worldmodel.texts import Bags, Texts
from pz_envs.errors import ConfigError


class ReplaySettings(Settings):
    """How much is kept and how it is drawn."""

    capacity: int = Field(default=300_000, ge=1)
    """Most steps that are kept; whole episodes are forgotten, oldest first."""

    horizon: int = Field(default=10, ge=1)
    """Steps of a window that are learned from."""

    alpha: float = Field(default=0.6, ge=0, le=1)
    """How much priorities matter; 0 draws all windows alike."""

    beta: float = Field(default=0.4, ge=0, le=1)
    """How far importance weights correct the bias of priorities; 1 corrects all of it."""


@dataclass(frozen=True, slots=True, eq=False)
class Segment:
    """One episode as it was searched and played, its texts by number (``Texts.intern``).

    observations: [L + 1] state texts, the last one after the last action.
    actions: [L] commands played; rewards: [L].
    lists: [L] the commands that were admissible at each step.
    policy_target: [L] of the same lengths: the shares of the visits, unless a method renews them.
    terminated: whether the episode ended of itself; when it was only cut off, the value of the last
        observation still counts.
    weight: factor of all its windows.
    origin: what whoever plays wants to know of it later.
    log_priors: [L] likewise, what the policy head's logits were added to; empty: nothing.
    keeps_list: [L] whether the same commands were listed after the step; only with ``log_priors``.
    values: [L] value targets in place of n-step returns, in all segments or none. Not saved.
    searches: [L] what each step's search saw; may be empty.
    advantages: [L] of the played commands by the value head, normalized; in all segments or none.
    """

    observations: tuple[int, ...]
    actions: tuple[int, ...]
    rewards: tuple[float, ...]
    lists: tuple[tuple[int, ...], ...]
    policy_target: tuple[NDArray[np.float64], ...]
    terminated: bool
    weight: float = 1.0
    origin: Any = None
    log_priors: tuple[NDArray[np.float64], ...] = ()
    keeps_list: tuple[bool, ...] = ()
    values: tuple[float, ...] = ()
    searches: tuple[SearchRecord, ...] = ()
    advantages: tuple[float, ...] = ()

    def played_at(self, turn: int) -> int:
        """Return the index of a turn's played command in its list."""
        return self.lists[turn].index(self.actions[turn])

    def search_at(self, turn: int) -> SearchRecord:
        """Return the record of a turn's search."""
        return self.searches[turn] if self.searches else NO_SEARCH


@dataclass(frozen=True, slots=True, eq=False)
class Batch:
    """B windows of T = H + ``td_steps`` steps, of which the first H are learned from.

    Distinct texts stand once; windows refer to them by place.

    observations, actions: the distinct texts. An empty action stands in after the last one.
    observation_at, action_at: [B, T] places in them.
    rewards: [B, T]; alive: [B, T] 1 where the step's action was played.
    ends: [B] the place of the last observation of the episode, which may lie beyond the window.
    terminated: [B] whether the episode ended of itself.
    policy_row, policy_action, policy_share: [P] for every command of every learned step: which
        step (b * H + t), which action text, which share of the visits.
    weights: [B] a window's weight.
    policy_prior: [P] the segments' ``log_priors``, or [0] where they have none.
    keeps_list: [B, T] 1 where a segment says so.
    values: [B, H] the segments' value targets, or [0, H] where they have none.
    """

    observations: Bags | torch.Tensor
    actions: Bags
    observation_at: torch.Tensor
    action_at: torch.Tensor
    rewards: torch.Tensor
    alive: torch.Tensor
    ends: torch.Tensor
    terminated: torch.Tensor
    policy_row: torch.Tensor
    policy_action: torch.Tensor
    policy_share: torch.Tensor
    weights: torch.Tensor
    policy_prior: torch.Tensor
    keeps_list: torch.Tensor
    values: torch.Tensor = field(default_factory=lambda: torch.zeros(0))

    def to(self, device: torch.device) -> Batch:
        """Return the same batch on ``device``."""
        return Batch(*(getattr(self, part.name).to(device) for part in fields(self)))


class Drawn(NamedTuple):
    """A batch, and which windows it is made of, to give their priorities back."""

    batch: Batch
    windows: Sequence[tuple[int, int]]


class Replay:
    """Segments with a priority for each step."""

    def __init__(self, texts: Texts, settings: ReplaySettings | None = None) -> None:
        self.settings = settings or ReplaySettings()
        self._texts = texts
        self._segments: deque[Segment] = deque()
        self._priorities: deque[NDArray[np.float64]] = deque()
        self._forgotten = 0
        self._favoured: Sequence[Segment] = ()
        self._favoured_share = 0.0
        self._favoured_priorities: Sequence[NDArray[np.float64]] = ()

    def __len__(self) -> int:
        """Return how many steps are remembered."""
        return sum(len(segment.actions) for segment in self._segments)

    @property
    def segments(self) -> Sequence[Segment]:
        """What is remembered, oldest first."""
        return self._segments

    def add(self, segment: Segment) -> None:
        """Remember an episode; its windows get the highest priority there is.

        Raises:
            ConfigError: the segment is empty, or its parts are of different lengths.
        """
        steps = len(segment.actions)
        lengths = {len(segment.rewards), len(segment.lists), len(segment.policy_target)}
        if steps == 0 or lengths != {steps} or len(segment.observations) != steps + 1:
            raise ConfigError(
                f"a segment of {steps} actions needs as many rewards, lists and visits, and "
                f"one observation more; got {len(segment.rewards)}, {len(segment.lists)}, "
                f"{len(segment.policy_target)} and {len(segment.observations)}"
            )
        highest = max((float(values.max()) for values in self._priorities), default=1.0)
        self._segments.append(segment)
        self._priorities.append(np.full(steps, highest))
        size = len(self)
        while len(self._segments) > 1 and size > self.settings.capacity:
            size -= len(self._segments.popleft().actions)
            self._priorities.popleft()
            self._forgotten += 1

    def favour(self, segments: Sequence[Segment], share: float) -> None:
        """Draw ``share`` of every batch from these episodes. They are not saved with the rest."""
        self._favoured, self._favoured_share = segments, share if segments else 0.0
        self._favoured_priorities = ()

    def prioritise_favoured(self, priorities: Sequence[NDArray[np.float64]]) -> None:
        """Draw the favoured episodes' steps by these priorities, each as the last of its window."""
        self._favoured_priorities = priorities

    def whole_episodes(self, segments: Sequence[Segment]) -> Batch:
        """Return a batch with one window for each episode, from its first step to its last."""
        longest = max(len(segment.actions) for segment in segments)
        return self._batch([(x, 0) for x in segments], 0, np.ones(len(segments)), longest)

    def renew_targets(self, renew: Callable[[Segment], Segment]) -> None:
        """Replace each episode by what ``renew`` makes of it: the same turns with new targets."""
        self._segments = deque(map(renew, self._segments))

    def forget_texts(self) -> None:
        """Drop the texts that no stored episode has. All others get new numbers."""
        rows = (row for one in self._segments for row in (one.observations, *one.lists))
        renumber = self._texts.keep_only(itertools.chain.from_iterable(rows)).__getitem__
        self._segments = deque(
            replace(
                segment,
                observations=tuple(map(renumber, segment.observations)),
                actions=tuple(map(renumber, segment.actions)),
                lists=tuple(tuple(map(renumber, listed)) for listed in segment.lists),
            )
            for segment in self._segments
        )

    def state(self) -> dict[str, torch.Tensor]:
        """Return everything that is remembered, as flat tensors."""
        segments = self._segments

        def flat(values: Iterable[Iterable[float]], kind: type) -> torch.Tensor:
            return torch.from_numpy(np.fromiter(itertools.chain.from_iterable(values), kind))

        state = {
            "steps": torch.tensor(
                [len(segment.actions) for segment in segments], dtype=torch.int64
            ),
            "terminated": torch.tensor(
                [segment.terminated for segment in segments], dtype=torch.bool
            ),
            "weights": torch.tensor([segment.weight for segment in segments], dtype=torch.float64),
            "observations": flat((segment.observations for segment in segments), np.int64),
            "actions": flat((segment.actions for segment in segments), np.int64),
            "rewards": flat((segment.rewards for segment in segments), np.float64),
            "counts": flat((map(len, segment.lists) for segment in segments), np.int64),
            "lists": flat((listed for segment in segments for listed in segment.lists), np.int64),
            "visits": flat(
                (shares for segment in segments for shares in segment.policy_target), np.float64
            ),
            "priorities": flat(self._priorities, np.float64),
            "forgotten": torch.tensor(self._forgotten),
        }
        if priors := [row for segment in segments for row in segment.log_priors]:
            state["log_priors"] = flat(priors, np.float64)
            state["keeps_list"] = flat((segment.keeps_list for segment in segments), np.bool_)
        if any(segment.advantages for segment in segments):
            state["advantages"] = flat((segment.advantages for segment in segments), np.float64)
        records = [one.search_at(turn) for one in segments for turn in range(len(one.actions))]
        return state | pack_records(records)

    def load_state(self, state: Mapping[str, torch.Tensor], origins: Iterable[Any] = ()) -> None:
        """Remember what ``state`` returned, and nothing else; it has no origins, so give them."""
        self._segments.clear()
        self._priorities.clear()
        numbers = {name: iter(value.tolist()) for name, value in state.items() if value.ndim}
        remaining = iter(origins)
        records = unpack_records(state, len(state["actions"]))

        def take(name: str, count: int) -> tuple[Any, ...]:
            return tuple(itertools.islice(numbers[name], count))

        for steps in state["steps"].tolist():
            counts = take("counts", steps)
            with_prior = counts if "log_priors" in state else ()
            self._segments.append(
                Segment(
                    observations=take("observations", steps + 1),
                    actions=take("actions", steps),
                    rewards=take("rewards", steps),
                    lists=tuple(take("lists", count) for count in counts),
                    policy_target=tuple(np.array(take("visits", count)) for count in counts),
                    terminated=take("terminated", 1)[0],
                    weight=take("weights", 1)[0],
                    origin=next(remaining, None),
                    log_priors=tuple(np.array(take("log_priors", count)) for count in with_prior),
                    keeps_list=take("keeps_list", steps) if with_prior else (),
                    searches=tuple(itertools.islice(records, steps)),
                    advantages=take("advantages", steps) if "advantages" in state else (),
                )
            )
            self._priorities.append(np.array(take("priorities", steps)))
        self._forgotten = int(state["forgotten"])

    def locate(self, steps: NDArray[np.int64]) -> list[tuple[int, int]]:
        """Return the segment of each step, by place, and where it is in there."""
        ends = np.cumsum([len(segment.actions) for segment in self._segments])
        owners = np.searchsorted(ends, steps, side="right")
        starts = steps - np.concatenate([[0], ends[:-1]])[owners]
        return list(zip(owners.tolist(), starts.tolist(), strict=True))

    def probabilities(self) -> NDArray[np.float64]:
        """Return the chance of each window: [steps], in the order in which they came."""
        raised = np.concatenate(list(self._priorities)) ** self.settings.alpha
        shares: NDArray[np.float64] = raised / raised.sum()
        return shares

    def draw(self, windows: int, td_steps: int, random: np.random.Generator) -> Drawn:
        """Return a batch of windows, drawn with replacement.

        Args:
            windows: how many.
            td_steps: steps beyond the horizon that the value targets need.
            random: decides the draw.

        Raises:
            ConfigError: nothing is remembered yet.
        """
        if not self._segments:
            raise ConfigError("the replay is empty; play before learning")
        chances = self.probabilities()
        favoured = min(round(windows * self._favoured_share), windows - 1)
        chosen = random.choice(len(chances), size=windows - favoured, p=chances)
        weights = (len(chances) * chances[chosen]) ** -self.settings.beta
        places = self.locate(chosen)
        factors = np.array([self._segments[owner].weight for owner, _ in places])
        starts = [(self._segments[owner], start) for owner, start in places]
        starts += self._draw_favoured(favoured, random)
        weights = np.concatenate([weights / weights.max() * factors, np.ones(favoured)])
        batch = self._batch(starts, td_steps, weights)
        return Drawn(batch, [(owner + self._forgotten, start) for owner, start in places])

    def update(self, drawn: Drawn, priorities: torch.Tensor) -> None:
        """Set the priorities of the windows of ``drawn``; forgotten ones are passed over."""
        values = zip(drawn.windows, priorities[: len(drawn.windows)].tolist(), strict=True)
        for (owner, start), priority in values:
            if owner >= self._forgotten:
                self._priorities[owner - self._forgotten][start] = priority

    def _draw_favoured(self, count: int, random: np.random.Generator) -> list[tuple[Segment, int]]:
        """Return windows; without priorities, each step of an episode is in equally many."""
        if self._favoured_priorities:
            reach, chances = self.settings.horizon - 1, np.concatenate(self._favoured_priorities)
            every = [(x, max(n - reach, 0)) for x in self._favoured for n in range(len(x.actions))]
            return [every[n] for n in random.choice(len(every), count, p=chances / chances.sum())]
        windows = []
        for _ in range(count):
            segment = self._favoured[int(random.integers(len(self._favoured)))]
            start = random.integers(1 - self.settings.horizon, len(segment.actions))
            windows.append((segment, max(int(start), 0)))
        return windows

    def _batch(
        self,
        places: Sequence[tuple[Segment, int]],
        td_steps: int,
        weights: NDArray[np.float64],
        horizon: int = 0,
    ) -> Batch:
        horizon = horizon or self.settings.horizon
        length = horizon + td_steps
        shape = (len(places), length)
        # Distinct texts and their places, in the order in which they come.
        seen: defaultdict[int, int] = defaultdict(itertools.count().__next__)
        played: defaultdict[int, int] = defaultdict(itertools.count().__next__)
        observation_at, action_at = np.zeros(shape, np.int64), np.zeros(shape, np.int64)
        rewards, alive = np.zeros(shape, np.float32), np.zeros(shape, np.float32)
        nothing = self._texts.intern("")
        rows: list[int] = []
        commands: list[int] = []
        shares: list[NDArray[np.float64]] = []
        log_priors, keeps_list = [np.zeros(0)], np.zeros(shape, np.float32)
        values = np.zeros((len(places) if places[0][0].values else 0, horizon), np.float32)
        for number, (segment, start) in enumerate(places):
            if targets := segment.values[start : start + horizon]:
                values[number, : len(targets)] = targets
            for step in range(length):
                at = start + step
                last = min(at, len(segment.actions))
                observation_at[number, step] = seen[segment.observations[last]]
                if at >= len(segment.actions):
                    action_at[number, step] = played[nothing]
                    continue
                action_at[number, step] = played[segment.actions[at]]
                rewards[number, step] = segment.rewards[at]
                alive[number, step] = 1.0
                if step < horizon:
                    listed = segment.lists[at]
                    rows += [number * horizon + step] * len(listed)
                    commands += map(played.__getitem__, listed)
                    shares.append(segment.policy_target[at])
                    if segment.log_priors:
                        log_priors.append(segment.log_priors[at])
                        keeps_list[number, step] = segment.keeps_list[at]
        return Batch(
            observations=self._texts.states(list(seen)),
            actions=self._texts.bags(list(played)),
            observation_at=torch.from_numpy(observation_at),
            action_at=torch.from_numpy(action_at),
            rewards=torch.from_numpy(rewards),
            alive=torch.from_numpy(alive),
            ends=torch.tensor([len(segment.actions) - start for segment, start in places]),
            terminated=torch.tensor([segment.terminated for segment, _ in places]),
            policy_row=torch.from_numpy(np.array(rows, np.int64)),
            policy_action=torch.from_numpy(np.array(commands, np.int64)),
            policy_share=torch.from_numpy(np.concatenate(shares).astype(np.float32)),
            weights=torch.from_numpy(weights.astype(np.float32)),
            policy_prior=torch.from_numpy(np.concatenate(log_priors).astype(np.float32)),
            keeps_list=torch.from_numpy(keeps_list),
            values=torch.from_numpy(values),
        )
