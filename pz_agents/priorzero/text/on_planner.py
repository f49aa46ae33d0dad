"""The settings, actors and agent of PriorZero over text: a prior guides the planner's search.

    score(a) = the planner's score(a) + w log((1 - e) prior(a) + e / A)

The state lists A commands, and e is small. The prior is of one of two sorts:

- One that reads the situation: softmax(s / prior_temperature) of the model's zero-shot scores, or
  of PriorZero's head (``situation_prior.py``). It is asked at the root only, and there it also
  decides which edges the search expands.
- The planner's learned prior (``learned_prior.py``); it counts unless a plan decides. The policy
  head adds to its logits what the state and the past tell, and decides which edges are expanded.

The run measures the weight w, so a prior that misleads is turned off: PriorZero in validation tasks
(``validated_search.py``), and the planner by discounted return (``prior_weights.py``). A planner
that `is_plain` measures it by undiscounted return, and its prior leaves the edges alone.
"""

import statistics
from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Annotated, Any, ClassVar, Literal, Self

import numpy as np
from pydantic import BeforeValidator, Field, NonNegativeFloat, model_validator

from pz_agents.acting.actor import Position, PriorActor
from pz_agents.acting.policy_files import policy_folder, read_settings
from pz_agents.acting.root_prior import ActionScores
from pz_agents.acting.warm_start.settings import OptionalWarmStart
from pz_agents.learner.workload import USED_TURNS, Workload
from pz_agents.models import KINDS, open_model, untrainable
from pz_agents.models.protocol import LanguageModel
from pz_agents.planner.actor import PlannerActor, Play
from pz_agents.planner.agent import PlannerAgent
from pz_agents.planner.policy import Policy
from pz_agents.planner.prior import TextPrior
from pz_agents.planner.profile import Profile
from pz_agents.planner.replay import Episode
from pz_agents.planner.settings import PlannerSettings
from pz_agents.priorzero.model_files import trained_model
from pz_agents.priorzero.prior import (
    AUTO,
    LanguagePrior,
    LanguageSettings,
    make_prior,
)
from pz_agents.priorzero.settings import PriorZeroSettings, check_engines, place_learner
from pz_agents.priorzero.text.learned_prior import LearnedPrior, has_situation_head
from pz_agents.priorzero.text.prior_weights import PriorWeights, discounted_returns
from pz_agents.priorzero.text.short_look import choose_kind
from pz_agents.priorzero.text.situation_prior import SituationPrior
from pz_agents.priorzero.text.teaching import (
    TeachingPhases,
    TeachingSettings,
    load_own_prior,
)
from pz_agents.priorzero.text.trial import MAX_TASKS, TASKS
from pz_agents.search.mcts import softmax
from pz_agents.search.tree import Floats
from pz_agents.training._run_files import read_json
from pz_agents.training.settings import FleetSettings, RankSettings, TrainSettings
from pz_agents.worldmodel.texts import Texts
from pz_envs.errors import ConfigError

_UNIFORM_SHARE, _LEARNED_UNIFORM_SHARE = 0.05, 0.001
"""Mixed into the prior, so that no command is ruled out. A learned one ranks unlikely ones too."""

_FAILURE_PENALTY = 10.0
"""Nats that a learned prior takes from a command for each time it has failed in this episode."""

WEIGHTS_FILE = "prior_weights.json"
_MODES = ("both", "prior", "llm", "wm")


class GuidedPlannerSettings(FleetSettings, RankSettings, PlannerSettings):
    """The planner's settings, and a language model as its prior."""

    own_algorithm: ClassVar[str] = "priorzero-planner"

    reads_hidden_states: ClassVar[bool] = False

    algorithm: str = "priorzero-planner"
    """The training algorithm."""

    variant: Literal["plain", "text"] = "plain"
    """`text`: the defaults are those of `priorzero` for new tasks that its model does not know."""

    world_model: Literal["text"] = "text"
    """The planner's world model of `text`. With `latent`, `priorzero` takes UniZero's."""

    language: Annotated[
        LanguageSettings | None, BeforeValidator(lambda value: None if value == "none" else value)
    ] = LanguageSettings(model="mini", kind="own")
    """The language model, and how it is asked; `none`: the warm start is the prior."""

    warm_start: OptionalWarmStart = None
    """A prior that learns from rewards in the first steps. A language model then waits, and is
    taught at the end of the run."""

    teaching: TeachingPhases = TeachingPhases()
    """The language model's steps in a run with a `warm_start`."""

    max_env_steps: int = Field(default=0, ge=0)
    """End the run after the step in which `env_steps` reaches this; 0: only `steps` ends it."""

    prior_temperature: float = Field(default=2.0, gt=0, allow_inf_nan=False)
    """The prior is the softmax of the language model's scores at this temperature."""

    prior_weights: tuple[NonNegativeFloat, ...] = Field(default=(1.0, 0.0, 0.2, 5.0), min_length=1)
    """The weights of the prior's log-probs that training episodes try. The one with the best
    discounted returns plays; before any episode, the first. With `variant=text` the lowest plays,
    unless another clearly leads it in validation tasks."""

    language_learner: TeachingSettings | None = None
    """How the language model is fine-tuned on the planner's episodes; None: it stays as it is."""

    @property
    def trains_language(self) -> bool:
        """Whether the language model learns at all."""
        return self.language_learner is not None

    @property
    def has_both_priors(self) -> bool:
        """Whether a language model follows a warm start; see ``phases.py``."""
        return self.warm_start is not None and self.language is not None

    @property
    def validates_prior(self) -> bool:
        """Whether validation tasks decide the prior's weight; see ``validated_search.py``."""
        return self.variant == "text" and self.warm_start is None

    @property
    def seeks_wins(self) -> bool:
        """Whether rare wins are sought: by a run with a warm start, and by PriorZero's MCTS."""
        return self.warm_start is not None or self.search == "mcts"

    @property
    def steps_without_model(self) -> int:
        """The most steps that the warm start and its search get."""
        if not self.has_both_priors:
            return self.steps
        teaching = self.teaching.steps if self.trains_language else 1
        return max(self.steps - teaching - self.teaching.guided_steps, 0)

    @property
    def guide(self) -> LanguageSettings:
        """How the language model is asked, in runs that have one."""
        assert self.language is not None
        return self.language.as_asked()

    def prior(self, model: LanguageModel) -> LanguagePrior:
        """Return the prior that asks ``model``."""
        return make_prior(model, self.guide)

    def training(self) -> TrainSettings:
        """Return the settings of the language model's learner and engines."""
        learner = self.language_learner.for_updater() if self.language_learner else {}
        return place_learner(self, learner, keeps_weights=not self.trains_language)

    def workload(self) -> Workload | None:
        """Return the model's workload; None unless a local model follows a warm start."""
        if not self._has_local_model:
            return None
        return Workload(
            self.training().model_copy(update={"max_turns": self.max_turns}),  # a row is an episode
            is_frozen=not self.trains_language,
            names=PriorZeroSettings.learner_names,
            slots=min(self.slots, self.teaching.guided_episodes),
            keeps_rounded=True,
        )

    @property
    def model_turns(self) -> float:
        """The assumed turns of a model that follows a warm start, if no phase ends early."""
        phases = self.teaching
        episodes = TASKS * phases.trial + phases.guided_steps * phases.guided_episodes
        if not self.smoke_run and (phases.trial or self.trains_language):
            episodes += MAX_TASKS
        return episodes * max(USED_TURNS * self.max_turns, 1)

    @property
    def _has_local_model(self) -> bool:
        return self.has_both_priors and self.guide.model.partition(":")[0] not in KINDS

    @model_validator(mode="after")
    def _check_prior(self) -> Self:
        if self.language_learner and not self.language:
            raise ConfigError("`language_learner` needs a language model. Name one with --model")
        if not (self.warm_start or self.language):
            raise ConfigError(
                "this run has neither a language model nor a `warm_start`. For the world model of "
                "text without a prior, take --algorithm planner with warm_start=none"
            )
        return self

    @model_validator(mode="after")
    def _check_both_priors(self) -> Self:
        if not self.has_both_priors:
            if self.engines or self.sharded or self.teaching != TeachingPhases():
                raise ConfigError(
                    "with the world model of text, `teaching`, engines and learner ranks need both "
                    "a language model and a `warm_start`"
                )
        elif self.guide.is_learned or self.guide.kind == AUTO:
            raise ConfigError(f"language.kind={self.guide.kind} needs warm_start=none")
        elif len(self.games) > 1:
            raise ConfigError("a warm start teaches a language model one game. Leave `envs` out")
        elif self.trains_language and not self._has_local_model:
            raise ConfigError(f"{untrainable(self.guide.model)}, or set language_learner=null")
        elif self.language_learner and not self.language_learner.sft_weight:
            raise ConfigError(
                "a warm start teaches by SFT. Set language_learner.sft_weight above 0"
            )
        elif self.teaching.random_weights and (self.teaching.trial or not self.trains_language):
            raise ConfigError(
                "`teaching.random_weights` needs a `language_learner` and teaching.trial=false"
            )
        check_engines(self, has_local_model=self._has_local_model)
        return self

    @model_validator(mode="after")
    def _check_teaching(self) -> Self:
        if self.trains_language and len(self.games) > 1:
            raise ConfigError("`language_learner` teaches one game. Leave `envs` out")
        if self.language and self.language.propose == "always":
            raise ConfigError("the planner takes no proposals. Take --algorithm priorzero")
        return self


class GuidedPlannerActor(PlannerActor):
    """Adds weighted zero-shot scores to the planner's. The other arguments are the planner's.

    Attributes:
        returns: the weight and the return of each training episode that has ended.
    """

    def __init__(
        self,
        policy: Policy,
        texts: Texts,
        settings: GuidedPlannerSettings,
        weights: PriorWeights,
        **kwargs: Any,
    ) -> None:
        super().__init__(policy, texts, settings, **kwargs)
        self._weights, self._temperature = weights, settings.prior_temperature
        self._drawn: dict[int, float] = {}
        self.returns: list[tuple[float, float]] = []

    def begin(self, position: Position, turns: int, stream: np.random.Generator) -> None:
        """Also draw the prior's weight in a training episode."""
        super().begin(position, turns, stream)
        self._drawn[position.slot] = self._weights.draw(stream)

    def finish(self, position: Position) -> None:
        """Also note the episode's return."""
        super().finish(position)
        discount = 1.0 if self._policy.is_plain else self._policy.profile.discount
        value = discounted_returns(self.finished[-1].episode.rewards, discount)[0]
        if self.finished[-1].exploration.is_by_scores:
            self.returns.append((self._drawn[position.slot], value))

    def ask_prior(
        self, positions: Sequence[Position], streams: Sequence[np.random.Generator]
    ) -> list[ActionScores]:
        """Return the prior's weighted log-probs. It is not asked where it could change nothing."""
        weights = self._weigh(positions)
        asked = [n for n, weight in enumerate(weights) if weight and len(positions[n].commands) > 1]
        answers = super().ask_prior([positions[n] for n in asked], [streams[n] for n in asked])
        opinions = [ActionScores()] * len(positions)
        for number, answer in zip(asked, answers, strict=True):
            opinions[number] = answer
            if answer.scores is not None:
                scores = weights[number] * _smoothed_log(softmax(answer.scores / self._temperature))
                opinions[number] = replace(answer, scores=scores)
                if not self._policy.is_plain:
                    self._guide_search(positions[number], scores)
        return opinions

    def _guide_search(self, position: Position, scores: Floats) -> None:
        """Let the search expand a root's edges by the product of the policy and the prior."""
        node, commands = self._plays[position.slot].node, position.moment.commands
        policy = _smoothed_log(np.array([node.prior.get(command, 0.0) for command in commands]))
        node.root_prior = dict(zip(commands, softmax(policy + scores).tolist(), strict=True))

    def _weigh(self, positions: Sequence[Position]) -> list[float]:
        best = self._weights.best
        return [self._drawn.get(position.slot, best) for position in positions]


class LearnedPriorActor(GuidedPlannerActor):
    """Adds the weighted log-probs of a ``learned`` prior; ``alone``: it plays by them alone."""

    def __init__(self, *args: Any, learned: TextPrior, alone: bool = False, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self._learned, self._is_alone = learned, alone

    def ask_prior(
        self, positions: Sequence[Position], streams: Sequence[np.random.Generator]
    ) -> list[ActionScores]:
        """Return the prior's weighted log-probs, less the penalties for failures."""
        if not positions:
            return []
        plays = [self._plays[position.slot] for position in positions]
        lists = [position.moment.commands for position in positions]
        log_probs = self._learned([play.node.state for play in plays], lists).double().numpy()
        rows = np.split(log_probs, np.cumsum([*map(len, lists)])[:-1])
        weights = [1.0] * len(plays) if self._is_alone else self._weigh(positions)
        opinions = []
        for play, commands, row, weight in zip(plays, lists, rows, weights, strict=True):
            scores = _smoothed_log(softmax(row), _LEARNED_UNIFORM_SHARE)
            failures = _count_failures(play.episode, commands, self._policy.profile)
            opinions.append(ActionScores(weight * (scores - _FAILURE_PENALTY * failures)))
        return opinions

    def score_commands(self, play: Play, commands: Sequence[str], opinion: ActionScores) -> Floats:
        """Return [A] the scores of the commands at the root. Training samples by them."""
        if self._is_alone and opinion.scores is not None:
            return opinion.scores
        has_plan = play.node.is_searched and self._policy.profile.is_deterministic
        return super().score_commands(play, commands, ActionScores() if has_plan else opinion)


class GuidedPlannerAgent(PlannerAgent):
    """Plays a trained planner with its prior. The other arguments are those of ``PlannerAgent``.

    Args:
        folder: of a run of ``priorzero-planner``, or of its policy.
        prior_weight: in place of the weight that the run measured; with 0 the model is not asked
            for scores.
        mode: ``both``: the search with the prior; ``prior``: the prior alone; ``llm``: the command
            that the language model scores highest, with the weights that the run has taught it;
            ``wm``: the search without the prior.

    Raises:
        ConfigError: the run is of another algorithm, the weight is negative, or the mode unknown.
    """

    def __init__(
        self,
        *,
        folder: str,
        prior_weight: float | None = None,
        mode: str = "both",
        **kwargs: Any,
    ) -> None:
        if mode == "wm":
            mode, prior_weight = "both", 0.0
        place = policy_folder(Path(folder))
        stored = read_settings(place)
        if not isinstance(stored, GuidedPlannerSettings):
            raise ConfigError(f"the run in {folder} is of {stored.algorithm}, and has no prior")
        if mode not in _MODES:
            raise ConfigError(f"mode is {', '.join(_MODES)}; got `{mode}`")
        state = read_json(place / WEIGHTS_FILE)
        if prior_weight is None:
            prior_weight = state["best"]
        if not 0 <= prior_weight < np.inf:
            raise ConfigError(f"prior_weight is a number from 0; got {prior_weight}")
        self._weights, self._mode = PriorWeights((prior_weight,)), mode
        self._load_prior(stored, place, state)
        kwargs |= {"search": "none"} if mode != "both" else {}
        super().__init__(folder=folder, **kwargs)

    def _load_prior(self, stored: GuidedPlannerSettings, place: Path, state: Any) -> None:
        self._prior: LanguagePrior | LearnedPrior | None = None
        mode = self._mode
        language, taught = resolve_language(stored, state), trained_model(place)
        if mode == "llm" or (taught and language.kind == "own"):
            self._prior = load_own_prior(str(taught or language.model))
        elif language.is_learned:
            head = build_head(stored, language, place)
            head.load_policy(place)
            if head.reads_situation:
                self._prior = head
            else:
                self.text_prior = head
        elif self._weights.best or mode == "prior":
            self._prior = make_prior(open_model(language.model), language)

    def _new_actor(self, policy: Policy, settings: Any, slots: int) -> Any:
        if self._prior and self._mode != "both":
            return PriorActor(self._texts, settings, slots, self._prior)
        given = policy, self._texts, settings, self._weights
        if learned := self.text_prior:
            alone = self._mode != "both"
            return LearnedPriorActor(
                *given, slots=slots, explore=False, learned=learned, alone=alone
            )
        return GuidedPlannerActor(*given, slots=slots, explore=False, prior=self._prior)


def resolve_language(
    settings: GuidedPlannerSettings, state: dict[str, Any] | None
) -> LanguageSettings:
    """Return the prior's settings; `auto` becomes the kind in ``state``, or a new choice."""
    language = settings.language
    assert language is not None
    if language.kind != AUTO:
        return language
    kind = state["kind"] if state else choose_kind(language, settings)
    return language.model_copy(update={"kind": kind})


def build_head(
    settings: GuidedPlannerSettings, language: LanguageSettings, policy: Path | None
) -> LearnedPrior:
    """Build an untrained head: one like that in ``policy``, or without it that of a new run."""
    reads_situation = has_situation_head(policy) if policy else settings.variant == "text"
    return SituationPrior(language) if reads_situation else LearnedPrior(language)


def _smoothed_log(prior: Floats, share: float = _UNIFORM_SHARE) -> Floats:
    return np.log((1 - share) * prior + share / len(prior))


def _count_failures(episode: Episode, commands: Sequence[str], profile: Profile) -> Floats:
    """Return [A] how often each command gained nothing in this situation, or lost in any.

    Where every turn has a cost, only a higher one than usual is a loss.
    """
    situations: Sequence[object] = episode.observations
    if profile.situation == "list":
        situations = [*map(frozenset, episode.lists)]
    usual = min(statistics.median(episode.rewards or [0]), 0)
    failures = Counter(
        command
        for situation, command, reward in zip(
            situations, episode.commands, episode.rewards, strict=False
        )
        if reward < usual or (reward <= 0 and situation == situations[-1])
    )
    return np.array([failures[command] for command in commands], float)
