"""The language model of a run with a warm start, and what the phases in ``phases.py`` share.

Such a run has three players: the *teacher*, which is the agent that learned without the model; the
model alone; and the search with the model as its prior. A trial decides between the first two: the
run's last one. The search with the model takes over if it clearly leads on that trial's tasks.
"""

import shutil
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from pz_agents.acting.actor import BaseActor, PriorActor
from pz_agents.acting.collector import Collector, Played
from pz_agents.acting.policy_files import find_start, read_settings
from pz_agents.models import open_model
from pz_agents.planner.actor import PlannerActor
from pz_agents.planner.distill.state import GUIDED, TeachingState
from pz_agents.planner.distill.trial import find_words
from pz_agents.planner.guided.settings import GuidedPlannerSettings
from pz_agents.planner.guided.weights import PriorWeights
from pz_agents.planner.players import build_search
from pz_agents.planner.policy import Policy
from pz_agents.planner.warm_start.policy import WarmPolicy
from pz_agents.planner.warm_start.state import WarmStart
from pz_agents.policy_records.play import read_play_record
from pz_agents.priors.guide import Guide
from pz_agents.priors.language import OwnPromptPrior, load_own_prior
from pz_agents.priors.model_files import FOLDER, trained_model
from pz_agents.prompting.agents import ZeroShot
from pz_agents.prompting.conversation import NATIVE
from pz_agents.rollout.evaluate import evaluate
from pz_agents.training._run_files import read_json, write_json
from pz_agents.types import Trajectory
from pz_agents.worldmodel.texts import Texts

_WORDS_FILE = "known_words.json"
_TUTOR_FOLDER = "tutor"


class Student:
    """Holds the language model and the results of its trials, and knows the best player.

    Args:
        guide: the language model, as it was before any teaching.
        game: the run's only game.
        policy: the planner's networks, for the search with the model.

    Attributes:
        prior_trainer: holds the model and its prior, and trains it unless it is frozen.
        known_words: of the episodes that any player has learned from, for the trials.
        tutor: a linear policy that was fitted to hindsight labels, if the model imitates one.
    """

    def __init__(
        self,
        settings: GuidedPlannerSettings,
        resumed: Path | None,
        *,
        guide: Guide,
        game: Collector,
        policy: Policy,
        warm_start: WarmStart,
    ) -> None:
        self.settings, self.game, self.warm_start = settings, game, warm_start
        assert guide.trainer is not None
        self._policy, self._guide = policy, guide
        trainer = self.prior_trainer = guide.trainer
        self.state = TeachingState.read(resumed / "policy") if resumed else TeachingState()
        if not resumed and not settings.steps_without_model:
            self.state.end_step(0, next_phase="teaching")
        self.known_words: set[str] = set()
        if resumed and (resumed / _WORDS_FILE).is_file():
            self.known_words.update(read_json(resumed / _WORDS_FILE)["words"])
        self.tutor: WarmPolicy | None = None
        if resumed and self.state.has_tutor:
            self.tutor = WarmPolicy.load(resumed / _TUTOR_FOLDER)
        start = find_start(settings)
        self._inherited = trained_model(start) if start else None
        if self._inherited:
            trainer.prior = load_own_prior(str(self._inherited), trainer.model)
        if resumed and self.state.is_taught:
            guide.load(resumed)
        guide.publish()

    def note_words(self, episodes: Sequence[Played]) -> None:
        """Record the words of episodes that a player learns from."""
        self.known_words |= find_words(p for episode in episodes for p in episode.positions)

    def build_guided(self, *, explore: bool) -> PlannerActor:
        """Build the actor that searches with the model as its prior."""
        settings, prior = self.settings, self.prior_trainer.prior
        parts = self._policy, Texts(), settings, prior, PriorWeights(settings.prior_weights[:1])
        return build_search(*parts, slots=settings.slots, explore=explore)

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
            reason = ": the search with it had no lead" if state.outcomes[GUIDED] else ""
            caveats.append(f"The language model plays alone{reason}.")
        elif state.player == "teacher":
            caveats.append("The run's agent plays without the language model, which gave no lead.")
            caveats += self.warm_start.list_caveats()
        return caveats

    def save(self, folder: Path) -> None:
        """Write the phase, and a model that differs from `language.model`."""
        self.state.write(folder / "policy")
        write_json(folder / _WORDS_FILE, {"words": sorted(self.known_words)})
        if self.tutor and self.state.has_tutor:
            (folder / _TUTOR_FOLDER).mkdir()
            self.tutor.save(folder / _TUTOR_FOLDER)
        if self.state.is_taught:
            self._guide.save(folder)
        elif self._inherited:
            shutil.copytree(self._inherited, folder / FOLDER / "model", dirs_exist_ok=True)


def load_zeroshot(policy: Path, **kwargs: Any) -> ZeroShot:
    """Return the agent ``zeroshot`` with the language model of a stored ``policy``."""
    language = read_settings(policy).language
    # To write commands, an untaught model needs the rules and the list.
    template = NATIVE if language.template == "brief" else language.template
    spec = str(trained_model(policy) or language.model)
    recorded = read_play_record(spec).agent_kwargs(evaluation=True)
    return ZeroShot(open_model(spec), **{"template": template, **recorded, **kwargs})
