"""The language model of a run with a warm start, and what the phases in ``phases.py`` share.

Such a run has three players: the *teacher*, which is the agent that learned without the model; the
model alone; and the search with the model as its prior. A trial decides between the first two: the
run's last one. The search with the model takes over if it clearly leads on that trial's tasks.
"""

import contextlib
import shutil
from collections.abc import Sequence
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any, Literal

from pz_agents.acting.actor import BaseActor, PriorActor
from pz_agents.acting.collector import Collector, Played
from pz_agents.acting.comparison import MIN_LEAD_Z, Validation, is_clear_lead
from pz_agents.acting.policy_files import find_start, read_part
from pz_agents.models import starting_model
from pz_agents.planner.distill.imitation import ImitationTrainer, write_random_model
from pz_agents.planner.distill.settings import load_own_prior
from pz_agents.planner.distill.trial import STOP_Z, find_leads, find_words
from pz_agents.planner.guided.actor import GuidedPlannerActor
from pz_agents.planner.guided.settings import GuidedPlannerSettings
from pz_agents.planner.guided.weights import PriorWeights
from pz_agents.planner.policy import Policy
from pz_agents.planner.warm_start.policy import WarmPolicy
from pz_agents.planner.warm_start.state import WarmStart
from pz_agents.priors.language import OwnPromptPrior
from pz_agents.priors.model_files import FOLDER, first_model, trained_model
from pz_agents.priors.training.trainer import PriorTrainer, start_engines, start_ranks
from pz_agents.prompting.agents import ZeroShot
from pz_agents.rollout.evaluate import evaluate
from pz_agents.runtime import Runtime
from pz_agents.training._run_files import read_json, write_json
from pz_agents.types import Trajectory
from pz_agents.worldmodel.texts import Texts

STATE_FILE = "teaching.json"
_WORDS_FILE = "known_words.json"
_TUTOR_FOLDER = "tutor"
_RANDOM_START = "random-start"

_PhaseName = Literal["without model", "teaching", "guided"]


@dataclass(slots=True)
class TeachingState:
    """Where a run is, and what its trials have found. The fields' names are stored.

    began: the last step before this phase. done: the last step that was learned.
    trial: the last trial's result, in words.
    leader: the better player of the trial, as a ``mode`` of the agent.
    outcomes: of the leader as ``prior``, and of the search with the model as ``search``.
    seeds: of the tasks of these outcomes.
    has_caught_up: a trial has ended the teaching, as the model plays as well as its teacher.
    """

    phase: _PhaseName = "without model"
    began: int = 0
    done: int = 0
    trial: str = ""
    is_taught: bool = False
    leader: Literal["teacher", "llm"] = "teacher"
    outcomes: Validation = field(default_factory=Validation)
    seeds: list[int] = field(default_factory=list)
    has_caught_up: bool = False
    has_tutor: bool = False

    @classmethod
    def read(cls, policy: Path) -> TeachingState:
        """Return the state that a policy's folder holds."""
        stored = read_part(policy, STATE_FILE)
        stored["outcomes"] = Validation.of(stored["outcomes"])
        return cls(**stored)

    def end_step(self, step: int, next_phase: _PhaseName | None = None) -> None:
        """Record that ``step`` was learned, and that ``next_phase`` begins after it."""
        self.done = step
        if next_phase:
            self.phase, self.began = next_phase, step

    @property
    def player(self) -> str:
        """The ``mode`` that plays best."""
        # The networks may have memorised the few tasks that a model has lost in a tie.
        z = STOP_Z if self.seeds and self.leader == "llm" else MIN_LEAD_Z
        return "guided" if is_clear_lead(find_leads(self.outcomes), z) else self.leader


def read_player(policy: Path) -> str:
    """Return the ``mode`` that the run of a stored policy has found best."""
    return TeachingState.read(policy).player


class Student:
    """Holds the language model and the results of its trials, and knows the best player.

    Args:
        game: the run's only game.
        policy: the planner's networks, for the search with the model.
        stack: ends the engines and the learner ranks, which live on ``runtime``.

    Attributes:
        prior_trainer: holds the model and its prior, and trains it unless it is frozen.
        known_words: of the episodes that any player has learned from, for the trials.
        tutor: a linear policy that was fitted to hindsight labels, if the model imitates one.
    """

    def __init__(
        self,
        settings: GuidedPlannerSettings,
        folder: Path,
        resumed: Path | None,
        *,
        game: Collector,
        policy: Policy,
        warm_start: WarmStart,
        runtime: Runtime | None,
        stack: contextlib.ExitStack,
    ) -> None:
        self.settings, self.game, self.warm_start = settings, game, warm_start
        self._policy = policy
        self.state = TeachingState.read(resumed / "policy") if resumed else TeachingState()
        if not resumed and not settings.steps_without_model:
            self.state.end_step(0, next_phase="teaching")
        self.known_words: set[str] = set()
        if resumed and (resumed / _WORDS_FILE).is_file():
            self.known_words.update(read_json(resumed / _WORDS_FILE)["words"])
        self.tutor: WarmPolicy | None = None
        if resumed and self.state.has_tutor:
            self.tutor = WarmPolicy.load(resumed / _TUTOR_FOLDER)
        self._start_model(folder, resumed, runtime, stack)

    def _start_model(
        self,
        folder: Path,
        resumed: Path | None,
        runtime: Runtime | None,
        stack: contextlib.ExitStack,
    ) -> None:
        settings: Any = self.settings
        start = find_start(settings)
        spec = settings.language.model
        source = starting_model(spec) if settings.trains_language else spec
        has_adapter = settings.trains_language and bool(settings.training().lora_rank)
        source = first_model(source, start, folder, resumed=bool(resumed), has_adapter=has_adapter)
        self._inherited = trained_model(start) if start else None
        if settings.teaching.random_weights:
            if not resumed:
                write_random_model(source, folder / _RANDOM_START, settings.seed)
            source = str(folder / _RANDOM_START)
        engines = start_engines(settings, source, runtime, stack)  # vLLM measures the free memory
        kind = ImitationTrainer if settings.trains_language else PriorTrainer
        trainer = self.prior_trainer = kind(settings, source, engines)
        trainer.connect(start_ranks(settings, folder, runtime, stack))
        if self._inherited:
            trainer.prior = load_own_prior(str(self._inherited), trainer.model)
        if resumed and self.state.is_taught:
            trainer.load(resumed)
        trainer.publish()

    def note_words(self, episodes: Sequence[Played]) -> None:
        """Record the words of episodes that a player learns from."""
        self.known_words |= find_words(p for episode in episodes for p in episode.positions)

    def build_guided(self, *, explore: bool) -> GuidedPlannerActor:
        """Build the actor that searches with the model as its prior."""
        settings, prior = self.settings, self.prior_trainer.prior
        parts = self._policy, Texts(), settings, PriorWeights(settings.prior_weights[:1])
        return GuidedPlannerActor(*parts, slots=settings.slots, explore=explore, prior=prior)

    def choose_player(self, search: BaseActor) -> BaseActor:
        """Return the best player's actor. ``search`` has the warm start as its prior."""
        if self.state.player == "teacher":
            return self.warm_start.choose_player(search)
        self.prior_trainer.prior.clear_caches()
        if self.state.player == "guided":
            return self.build_guided(explore=False)
        return PriorActor(Texts(), self.settings, self.settings.slots, self.prior_trainer.prior)

    def play_model_alone(self, numbers: Sequence[int]) -> list[Trajectory]:
        """Let a taught model write its commands in held-out episodes."""
        if not self.state.is_taught:
            return []
        game, prior = self.game, self.prior_trainer.prior
        assert isinstance(prior, OwnPromptPrior)
        agent = ZeroShot(prior.model, **prior.writer.record.agent_kwargs(evaluation=True))
        how: dict[str, Any] = {"concurrency": self.settings.slots, "kept": game.held_out}
        return list(evaluate(agent, game.evaluation, numbers, **how).episodes)

    def list_caveats(self) -> list[str]:
        """Return the trial's result, and which player the run's agent is."""
        state = self.state
        caveats = [state.trial] if state.trial else []
        if state.player == "llm":
            reason = ": the search with it had no lead" if state.outcomes.search else ""
            caveats.append(f"The language model plays alone{reason}.")
        elif state.player == "teacher":
            caveats.append("The run's agent plays without the language model, which gave no lead.")
            caveats += self.warm_start.list_caveats()
        return caveats

    def save(self, folder: Path) -> None:
        """Write the phase, and a model that differs from `language.model`."""
        write_json(folder / "policy" / STATE_FILE, asdict(self.state))
        write_json(folder / _WORDS_FILE, {"words": sorted(self.known_words)})
        if self.tutor and self.state.has_tutor:
            (folder / _TUTOR_FOLDER).mkdir()
            self.tutor.save(folder / _TUTOR_FOLDER)
        if self.state.is_taught:
            self.prior_trainer.save(folder)
        elif self._inherited:
            shutil.copytree(self._inherited, folder / FOLDER / "model", dirs_exist_ok=True)
