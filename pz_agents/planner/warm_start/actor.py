"""The warm start at play: as the prior of a search, and as an actor of its own."""

import logging
import sys
from collections.abc import Mapping, Sequence
from types import SimpleNamespace
from typing import Any

import numpy as np

from pz_agents.acting.actor import RANDOM_PLAY, BaseActor, Choice, Position
from pz_agents.acting.choice_notes import WARM_START_NOTE, describe_parts
from pz_agents.acting.root_prior import ActionScores, PriorInput
from pz_agents.acting.settings import PlaySettings
from pz_agents.planner.warm_start.features import LOOP_NATS, EpisodeReader, TurnFeatures
from pz_agents.planner.warm_start.instruction import Instruction
from pz_agents.planner.warm_start.kernels import find_quantile
from pz_agents.planner.warm_start.learner import SampledTurn
from pz_agents.planner.warm_start.policy import WarmPolicy
from pz_agents.search.tree import Floats
from pz_agents.worldmodel.texts import Texts

_NO_TARGET = np.zeros(0)

_logger = logging.getLogger(__name__)


def warn_of_mode(mode: str) -> None:
    """Warn if an agent whose only prior is the warm start is asked for its language model."""
    if mode == "llm":
        _logger.warning(
            "mode=llm plays the warm start, a linear policy: this run has no language model. "
            "For a run with one, train with --model"
        )


class WarmPrior:
    """A ``RootPrior``. It keeps a reader for each slot, so that a turn is read only once."""

    settings = SimpleNamespace(history=sys.maxsize, reasoning=False)

    def __init__(self, policy: WarmPolicy) -> None:
        self._policy = policy
        self._readers: dict[int, tuple[EpisodeReader, PriorInput]] = {}

    @property
    def policy(self) -> WarmPolicy:
        """The linear policy that gives the scores."""
        return self._policy

    def score_actions(self, moments: Sequence[PriorInput]) -> list[ActionScores]:
        """Return the log-probs of each state's commands; uniform ones if it is no prior."""
        if not self._policy.is_prior:
            sizes = (len(state.commands) for state in moments)
            return [ActionScores(np.full(size, -np.log(size))) for size in sizes]
        return [ActionScores(np.log(self.predict(state))) for state in moments]

    def predict(self, state: PriorInput) -> Floats:
        """Return the probabilities [A] of a state's commands."""
        _, features = self.read(state)
        if self._policy.loop_trial.penalizes:
            return self._policy.predict(features, penalizes=True)
        # Sampling leaves a loop after about 1 / p turns. This lets greedy play do the same.
        probs = self._policy.predict(features, penalizes=False) / (1 + features.penalty / LOOP_NATS)
        return probs / float(probs.sum())

    def read(self, state: PriorInput) -> tuple[EpisodeReader, TurnFeatures]:
        """Return a state's reader and features. Turns that nobody asked about are read first."""
        known = self._readers.get(state.slot)
        if known and _continues(state, known[1]):
            reader, done = known[0], known[1].turn
            _, command, gain = state.history[done]
            reader.play(command, gain)
        else:
            reader = EpisodeReader(Instruction(state.instruction, self._policy.boilerplates))
            done = -1
        for turn in range(done + 1, state.turn):
            observation, command, gain = state.history[turn]
            reader.read(observation, state.past_lists[turn])
            reader.play(command, gain)
        self._readers[state.slot] = reader, state
        return reader, reader.read(state.observation, state.commands)

    def clear_caches(self) -> None:
        """Drop the readers."""
        self._readers.clear()


def _continues(state: PriorInput, earlier: PriorInput) -> bool:
    """Return whether the episode of ``state`` went through ``earlier``."""
    turn = earlier.turn
    return (
        state.turn > turn
        and state.instruction == earlier.instruction
        and state.history[:turn] == earlier.history
        and state.history[turn][0] == earlier.observation
        and state.past_lists[: turn + 1] == (*earlier.past_lists, earlier.commands)
    )


class WarmActor(BaseActor):
    """Plays the warm start's likeliest command, without a search."""

    def __init__(
        self, policy: WarmPolicy, texts: Texts, settings: PlaySettings, slots: int
    ) -> None:
        super().__init__(texts, settings, slots, WarmPrior.settings.history)
        self._policy, self._prior = policy, WarmPrior(policy)

    def position(
        self, slot: int, observation: str, info: Mapping[str, Any], before: int | None
    ) -> Position:
        """Add a turn to the slot's episode. Texts get numbers only once they are played."""
        return Position(
            slot, 0, (), before, self._build_prior_input(slot, observation, info, before)
        )

    def choose(
        self, positions: Sequence[Position], rngs: Sequence[np.random.Generator]
    ) -> list[Choice]:
        """Return a command for each position."""
        return list(map(self._choose, (position.prior_input for position in positions), rngs))

    def _choose(self, state: PriorInput, rng: np.random.Generator) -> Choice:
        probs = self._prior.predict(state)
        played = int(rng.choice(np.flatnonzero(probs == probs.max())))
        notes = describe_parts(state, ActionScores(), {WARM_START_NOTE: probs}, [played])
        notes |= {"no_search": "the warm start plays alone", "imagined_steps": 0}
        return Choice(self._texts.intern(state.commands[played]), _NO_TARGET, 0.0, notes=notes)


class SamplingActor(WarmActor):
    """Plays the warm start's training episodes. A choice's ``root`` is its ``SampledTurn``."""

    plays_inline = True

    def __init__(
        self, policy: WarmPolicy, texts: Texts, settings: PlaySettings, slots: int
    ) -> None:
        super().__init__(policy, texts, settings, slots)
        self._penalizes = [True] * slots
        self._is_random = [False] * slots

    def begin(self, position: Position, turns: int, rng: np.random.Generator) -> None:
        """Draw whether the episode penalizes repeats, and whether it is played at random."""
        self._penalizes[position.slot] = self._policy.loop_trial.draw(rng)
        self._is_random[position.slot] = rng.random() < self.random_share

    def _choose(self, state: PriorInput, rng: np.random.Generator) -> Choice:
        reader, features = self._prior.read(state)
        penalizes = self._penalizes[state.slot]
        probs = self._policy.predict(features, penalizes=penalizes)
        is_random = self._is_random[state.slot]
        played = int(rng.integers(len(probs))) if is_random else find_quantile(probs, rng.random())
        command = reader.describe(state.commands[played])
        turn = SampledTurn(
            features=features,
            penalizes=penalizes,
            played=played,
            probability=float(probs[played]),
            goal_shape=command.shape if command.target else "",
        )
        number = self._texts.intern(state.commands[played])
        statistics = {RANDOM_PLAY: float(is_random)} if self.random_share else {}
        return Choice(number, _NO_TARGET, 0.0, statistics=statistics, root=turn)
