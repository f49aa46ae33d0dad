"""The agent of a run in which the warm start has taught a language model."""

from pathlib import Path
from typing import Any

from pz_agents.acting.actor import PriorActor
from pz_agents.acting.policy_files import policy_folder, read_settings
from pz_agents.models import open_model
from pz_agents.planner.distill.settings import load_own_prior
from pz_agents.planner.distill.student import read_player
from pz_agents.planner.guided.actor import GuidedPlannerActor
from pz_agents.planner.guided.from_rewards import WarmPlannerAgent
from pz_agents.planner.policy import Policy
from pz_agents.policy_records.play import read_play_record
from pz_agents.priors.model_files import trained_model
from pz_agents.prompting.agents import ZeroShot
from pz_agents.prompting.conversation import NATIVE
from pz_envs.errors import ConfigError

_MODES = ("both", "guided", "teacher", "zeroshot", "llm", "prior", "wm")


class TaughtPlannerAgent(WarmPlannerAgent):
    """Plays such a run. It takes the arguments of ``WarmPlannerAgent``, and further modes.

    Args:
        mode: ``teacher``: the agent without the model; ``guided``: the search with the model as its
            prior; ``llm``: the listed command that the model scores highest; ``both``: the one of
            these three that the run has found best.
    """

    def __init__(self, *, folder: str, mode: str = "both", **kwargs: Any) -> None:
        if mode not in _MODES:
            raise ConfigError(f"mode is {', '.join(_MODES)}; got `{mode}`")
        policy = policy_folder(Path(folder))
        if mode == "both":
            mode = read_player(policy)
        self._model_prior = None
        if mode in ("guided", "llm"):
            settings = read_settings(policy)
            kwargs.setdefault("prior_weight", settings.prior_weights[0])
            if taught := trained_model(policy):
                self._model_prior = load_own_prior(str(taught))
            else:
                self._model_prior = settings.prior(open_model(settings.language.model))
        super().__init__(
            folder=folder, mode="both" if mode in ("guided", "teacher") else mode, **kwargs
        )

    def _new_actor(self, policy: Policy, settings: Any, slots: int) -> Any:
        if self._model_prior is None:
            return super()._new_actor(policy, settings, slots)
        if self._mode == "llm":
            return PriorActor(self._texts, settings, slots, self._model_prior)
        parts = policy, self._texts, settings, self._weights
        return GuidedPlannerActor(*parts, slots=slots, explore=False, prior=self._model_prior)


def load_taught_player(folder: Path, **kwargs: Any) -> TaughtPlannerAgent | ZeroShot:
    """Return the run's agent; with ``mode=zeroshot``, that agent with the language model."""
    if kwargs.get("mode") != "zeroshot":
        return TaughtPlannerAgent(folder=str(folder), **kwargs)
    kwargs = {name: value for name, value in kwargs.items() if name not in ("mode", "slots")}
    policy = policy_folder(folder)
    settings = read_settings(policy)
    language, template = settings.language, settings.language.template
    if template == "brief":
        template = NATIVE  # to write commands, an untaught model needs the rules and the list
    spec = str(trained_model(policy) or language.model)
    recorded = read_play_record(spec).agent_kwargs(evaluation=True)
    return ZeroShot(open_model(spec), **{"template": template, **recorded, **kwargs})
