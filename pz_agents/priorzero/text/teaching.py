"""The planner teaches a language model, with PriorZero's learner (``language.py``).

SFT imitates the lessons that the policy head takes too: the best recent episodes, without loops
and detours. The policy gradient takes the played commands of all recent episodes. The model is
asked as the agent ``zeroshot`` asks it, so the result plays alone.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator, Sequence
from itertools import chain, islice
from pathlib import Path
from typing import Self

import numpy as np
from pydantic import Field, field_validator, model_validator

from pz_agents.acting.root_prior import GameKind, PriorInput
from pz_agents.config import Settings
from pz_agents.errors import ModelError
from pz_agents.models import load_model, starting_model
from pz_agents.models.protocol import LanguageModel
from pz_agents.planner.graph import Node
from pz_agents.planner.lessons import RECENT_EPISODES, SelfImitation
from pz_agents.planner.policy import Policy
from pz_agents.planner.replay import Episode
from pz_agents.policy_records.play import write_play_record
from pz_agents.priorzero.model_files import FOLDER
from pz_agents.priorzero.own_prompt import OwnPrompt
from pz_agents.priorzero.prior import Decision, LanguageSettings, OwnPromptPrior
from pz_agents.priorzero.settings import LanguageLearnerSettings
from pz_agents.priorzero.text.prior_weights import discounted_returns
from pz_agents.prompting.conversation import find_template


class TeachingSettings(LanguageLearnerSettings):
    """How the language model is fine-tuned on the planner's episodes."""

    learning_rate: float = Field(default=1e-4, gt=0, allow_inf_nan=False)
    """Learning rate of the optimizer."""

    kl: float = Field(default=0.0, ge=0)
    """Weight of the k3 estimate of the KL to the initial model."""

    rft_weight: float = Field(default=0.1, ge=0)
    """Weight of the policy gradient on the played command's tokens; 0 leaves it out."""

    updates: int = Field(default=4, ge=1)
    """Most optimizer steps in a training step. After a warm start they share its episodes, and
    `microbatch`, `accumulate`, `first_step` and the policy gradient are not used."""

    first_step: int = Field(default=1, ge=1)
    """The training step from which on the model learns."""

    template: str | None = None
    """The prompt template: `chat`, `brief` or `compact`; None: the one that fits the model."""

    @field_validator("template")
    @classmethod
    def _check_template(cls, name: str | None) -> str | None:
        return name and find_template(name).name

    @model_validator(mode="after")
    def _refuse_unused(self) -> Self:
        if self.critic == "heads" or self.linear_decay:
            raise ValueError(
                "critic=heads and linear_decay are priorzero's; the planner has neither"
            )
        return self


class TeachingPhases(Settings):
    """The last steps of a run that has both a warm start and a language model."""

    steps: int = Field(default=16, ge=1)
    """Steps in which the model imitates the best episodes of the agent that learned without it."""

    tokens_per_step: int = Field(default=6000, ge=1)
    """The tokens of these episodes in a step, about; fewer if `episodes_per_step` give no more."""

    hindsight_episodes: int = Field(default=0, ge=0)
    """Episodes in each of the three rounds that fit a tutor to hindsight labels; 0: no tutor.
    The model learns a tutor's probabilities, in episodes with mistakes."""

    trial: bool = True
    """Whether the model first plays a few training tasks, and is taught only if it plays worse."""

    fair_trial: bool = False
    """Whether a trial after the teaching chooses the run's agent, on training tasks with new words.
    Where too few have any, a pretrained model gets the ties. An untaught model gets it too."""

    stop_early: bool = False
    """Whether the teaching ends once the model plays as well as its teacher in a `fair_trial`."""

    guided_steps: int = Field(default=8, ge=0)
    """Steps after the teaching, in which the model is the prior of the search."""

    guided_episodes: int = Field(default=4, ge=2)
    """Episodes of such a step. Half of them measure whether this search plays best."""

    random_weights: bool = False
    """A control: the model begins with random weights in place of its own."""

    @model_validator(mode="after")
    def _check_stop(self) -> Self:
        if self.stop_early and not self.fair_trial:
            raise ValueError("`teaching.stop_early` needs teaching.fair_trial=true")
        return self


class FineTuner:
    """Holds the language model ``spec``, and trains it in place.

    Attributes:
        prior: scores commands with the newest weights.
        first_step: the training step from which on it is to learn.

    Raises:
        ModelError: the model's weights are not here to be trained.
    """

    def __init__(self, spec: str, settings: TeachingSettings, seed: int) -> None:
        from pz_agents.priorzero.language import LanguageLearner

        model = load_model(starting_model(spec))
        self.prior = load_own_prior(spec, model)
        self.prior.writer = OwnPrompt(model, spec, settings.template)
        self._settings, self.first_step = settings, settings.first_step
        self._learner = LanguageLearner(model, settings, seed=seed, reduction="sum")

    def learn(
        self,
        replay: Sequence[Episode],
        policy: Policy,
        game: GameKind,
        random: np.random.Generator,
    ) -> dict[str, float]:
        """Take a training step's updates on recent episodes of ``game``, and return the metrics."""
        settings, recent = self._settings, replay[-RECENT_EPISODES:]
        imitation = SelfImitation(recent, remembers=policy.profile.remembers)
        drawn = (recent[number] for number in random.permutation(len(recent)))
        turns = chain.from_iterable(self._decisions(one, imitation, policy, game) for one in drawn)
        decisions = [*islice(turns, settings.updates * settings.microbatch * settings.accumulate)]
        return {f"train/{name}": value for name, value in self._learner.learn(decisions).items()}

    def save(self, folder: Path) -> None:
        """Write the model, with how it plays, and its optimizer into a checkpoint's folder."""
        (folder / FOLDER).mkdir()
        self._learner.save(folder / FOLDER)
        write_play_record(folder / FOLDER / "model", self.prior.writer.record)

    def load(self, folder: Path) -> None:
        """Go on from ``save``."""
        self._learner.load(folder / FOLDER)

    def _decisions(
        self, episode: Episode, imitation: SelfImitation, policy: Policy, game: GameKind
    ) -> Iterator[Decision]:
        """Yield the turns that have a lesson or an advantage, while a prompt fits."""
        settings, prior = self._settings, self.prior
        lessons = imitation.select_targets(episode) if settings.sft_weight else {}
        advantages = episode.rewards
        if settings.critic == "world_model":
            advantages = _estimate_advantages(episode, policy)
        for turn, moment in enumerate(list_states(episode, game)):
            commands, played = moment.commands, episode.commands[turn]
            if len(commands) < 2 or not (turn in lessons or settings.rft_weight * advantages[turn]):
                continue
            try:
                prefix = prior.prefix(moment)
            except ModelError:
                return
            targets = np.array([command == lessons.get(turn) for command in commands], float)
            place = commands.index(played)
            yield prior.decision(prefix, prior.replies(moment), targets, place, advantages[turn])


def list_states(episode: Episode, game: GameKind) -> Iterator[PriorInput]:
    """Yield the state of each turn, as a prior sees it."""
    lists = tuple(map(tuple, episode.lists))
    past = tuple(zip(episode.observations, episode.commands, episode.rewards, strict=False))
    for turn, (observation, _, _) in enumerate(past):
        shown = observation, episode.instruction, lists[turn], past[:turn]
        yield PriorInput(*shown, turn=turn, past_lists=lists[:turn], game=game)


def load_own_prior(spec: str, model: LanguageModel | None = None) -> OwnPromptPrior:
    """Return the prior that asks the model ``spec`` as it plays; ``model``: if it is loaded."""
    settings = LanguageSettings(model=spec, kind="own", reduction="sum", history=sys.maxsize)
    return OwnPromptPrior(model or load_model(spec), settings)


def _estimate_advantages(episode: Episode, policy: Policy) -> list[float]:
    """Return [L] each turn's discounted return minus the critic's value of its state."""
    shown = zip(episode.states(policy.view), episode.lists[:-1], strict=False)
    nodes = [Node(state, tuple(listed), is_real=True) for state, listed in shown]
    policy.evaluate(nodes)
    returns = discounted_returns(episode.rewards, policy.profile.discount)
    return [value - max(node.q.values()) for value, node in zip(returns, nodes, strict=True)]
