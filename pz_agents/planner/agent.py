"""The agent that plays with a trained planner."""

import shlex
from functools import partial
from pathlib import Path

from pz_agents.acting.actor import ActorAgent
from pz_agents.acting.policy_files import policy_folder, read_settings
from pz_agents.config import parse_settings
from pz_agents.planner.actor import PlannerActor
from pz_agents.planner.policy import Policy
from pz_agents.planner.policy_head import TextPrior
from pz_agents.planner.settings import PlannerSettings
from pz_agents.worldmodel.texts import Texts
from pz_envs.errors import ConfigError


class PlannerAgent(ActorAgent):
    """Plays with the critic and the world model that a run of the planner saved.

    Args:
        folder: of a run, finished or not, or of its policy.
        search: as the setting; None: the search whose size is given, or that of training.
        simulations: of MCTS; None: as in training; 1: no search.
        expansions: most new edges of a best-first search; None: as in training.
        slots: most episodes alive at once.

    Raises:
        ConfigError: ``folder`` holds no trained planner, or an argument is out of range.
        DataError: what is there cannot be read.
    """

    text_prior: TextPrior | None = None
    """Set by a subclass with a pretrained model, before the networks are built."""

    def __init__(
        self,
        *,
        folder: str,
        search: str | None = None,
        simulations: int | None = None,
        expansions: int | None = None,
        slots: int = 64,
    ) -> None:
        if slots < 1:
            raise ConfigError(f"slots must be at least 1; got {slots}")
        place = policy_folder(Path(folder))
        stored = read_settings(place)
        if not isinstance(stored, PlannerSettings):
            raise ConfigError(
                f"the run in {folder} is of {stored.algorithm}, not of the planner. To play it: "
                + shlex.join(["pz-agents", "eval", "--model", str(folder)])
            )
        if search is None and simulations is not None:
            search = "mcts"
        elif search is None and expansions is not None and stored.search == "mcts":
            search = "model"
        changes = {"search": search, "simulations": simulations, "expansions": expansions}
        values = stored.model_dump() | {key: new for key, new in changes.items() if new is not None}
        settings = parse_settings(type(stored), values, "the planner's arguments")
        policy, texts = Policy(settings, self.text_prior), Texts()
        policy.load(place)
        super().__init__(texts, partial(self._actor_of, policy, settings, slots), slots=slots)

    def _actor_of(
        self, policy: Policy, settings: PlannerSettings, slots: int, env: str
    ) -> PlannerActor:
        return self._new_actor(policy, settings, slots)

    def _new_actor(self, policy: Policy, settings: PlannerSettings, slots: int) -> PlannerActor:
        return PlannerActor(policy, self._texts, settings, slots=slots, explore=False)
