"""The settings of a language model that learns over text, and how it is shown a stored episode.

``TeachingSettings`` is the section `language_learner`, and ``TeachingPhases`` the section
`teaching`. The learning itself is in ``phases.py`` after a warm start, and in
``guided/fine_tuning.py`` without one.
"""

from collections.abc import Iterator
from typing import Self

from pydantic import Field, field_validator, model_validator

from pz_agents.acting.root_prior import GameKind, PriorInput
from pz_agents.config import Settings
from pz_agents.planner.replay import Episode
from pz_agents.priors.training.settings import LanguageLearnerSettings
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

    stop_early: bool = False
    """Whether the teaching ends once the model plays as well as its teacher in a trial."""

    guided_steps: int = Field(default=8, ge=0)
    """Steps after the teaching, in which the model is the prior of the search."""

    guided_episodes: int = Field(default=4, ge=2)
    """Episodes of such a step. Half of them measure whether this search plays best."""

    random_weights: bool = False
    """A control: the model begins with random weights in place of its own."""


def list_states(episode: Episode, game: GameKind) -> Iterator[PriorInput]:
    """Yield the state of each turn, as a prior sees it."""
    lists = tuple(map(tuple, episode.lists))
    past = tuple(zip(episode.observations, episode.commands, episode.rewards, strict=False))
    for turn, (observation, _, _) in enumerate(past):
        shown = observation, episode.instruction, lists[turn], past[:turn]
        yield PriorInput(*shown, turn=turn, past_lists=lists[:turn], game=game)
