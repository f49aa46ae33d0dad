"""The agent that plays a stored run of the planner, or of PriorZero with the model of text."""

import math
import shlex
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

from pz_agents.acting.actor import ActorAgent, BaseActor
from pz_agents.acting.policy_files import policy_folder, read_settings
from pz_agents.acting.root_prior import RootPrior
from pz_agents.config import parse_settings
from pz_agents.migrate import upgrade_planner_agent
from pz_agents.planner.distill.state import read_player
from pz_agents.planner.guided.learned_prior import as_text_prior
from pz_agents.planner.guided.settings import GuidedPlannerSettings
from pz_agents.planner.guided.weights import WEIGHTS_FILE, PriorWeights
from pz_agents.planner.players import build_lone_prior, build_search
from pz_agents.planner.policy import Policy
from pz_agents.planner.settings import PlannerSettings
from pz_agents.planner.warm_start.actor import WarmPrior, warn_of_mode
from pz_agents.planner.warm_start.policy import WarmPolicy
from pz_agents.training._run_files import read_json
from pz_agents.worldmodel.texts import Texts
from pz_envs.errors import ConfigError

if TYPE_CHECKING:
    from pz_agents.prompting.agents import ZeroShot


class _Mode(NamedTuple):
    """Who plays.

    asks_model: the language model's own scores are the prior, and not a warm start's or a head's.
    alone: the prior plays without a search. weight: the prior's; None: the run's.
    """

    asks_model: bool = False
    alone: bool = False
    weight: float | None = None


_MODES = {
    "both": _Mode(),
    "prior": _Mode(alone=True),
    "llm": _Mode(asks_model=True, alone=True),
    "wm": _Mode(weight=0.0),
}
_TAUGHT_MODES = {"guided": _Mode(asks_model=True), "teacher": _Mode()}
"""The further modes of a run whose warm start has taught a language model."""


class PlannerAgent(ActorAgent):
    """Plays with the critic, the world model and the prior that a run saved.

    A warm start that the search has not beaten plays alone, unless an argument asks for a search:
    by its kind, its size, a ``prior_weight``, or ``mode=wm``.

    Args:
        folder: of a run, finished or not, or of its policy.
        mode: ``both``: the player that the run found best; ``wm``: the search without the prior;
            ``prior``: the prior alone; ``llm``: the command that the language model scores highest.
            With a taught model also ``teacher``: the agent without the model, and ``guided``: the
            search with the model as its prior.
        prior_weight: in place of the weight that the run measured; with 0 no prior is asked.
        search: as the setting; None: the search whose size is given, or that of training.
        simulations: of MCTS; None: as in training; 1: no search.
        expansions: most new edges of a best-first search; None: as in training.
        slots: most episodes alive at once.

    Raises:
        ConfigError: ``folder`` holds no trained planner, or an argument is out of range.
        DataError: what is there cannot be read.
    """

    _prior: RootPrior | None = None
    _weights: PriorWeights | None = None
    _is_alone = False

    def __init__(
        self,
        *,
        folder: str,
        mode: str = "both",
        prior_weight: float | None = None,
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
        if isinstance(stored, GuidedPlannerSettings):
            row = _find_mode(stored, place, mode)
            has_size = simulations not in (None, 1) or expansions is not None
            must_search = has_size or search not in (None, "none")
            self._load_prior(stored, place, row, prior_weight, must_search=must_search)
            search = "none" if row.alone else search
        elif mode not in ("both", "wm") or prior_weight is not None:
            raise ConfigError(f"the run in {folder} is of {stored.algorithm}, and has no prior")
        settings = _change_search(stored, search, simulations, expansions)
        policy = Policy(settings, as_text_prior(self._prior))
        policy.load(place)
        super().__init__(Texts(), partial(self._actor_of, policy, settings, slots), slots=slots)

    def __setstate__(self, state: dict[str, Any]) -> None:
        vars(self).update(upgrade_planner_agent(state, WarmPrior))

    def _load_prior(
        self,
        stored: GuidedPlannerSettings,
        place: Path,
        mode: _Mode,
        weight: float | None,
        *,
        must_search: bool,
    ) -> None:
        """Load the prior of ``mode``, with its ``weight`` or, without one, that of the run."""
        weight = weight if mode.weight is None else mode.weight
        must_search |= weight is not None
        is_warm = stored.warm_start is not None and not (mode.asks_model and stored.language)
        if weight is None and stored.warm_start and not is_warm:
            weight = stored.prior_weights[0]
        elif weight is None:
            weight = read_json(place / WEIGHTS_FILE)["best"]
        if not 0 <= weight < math.inf:
            raise ConfigError(f"prior_weight is a number from 0; got {weight}")
        self._weights, self._is_alone = PriorWeights((weight,)), mode.alone
        if is_warm:
            warm_policy = WarmPolicy.load(place)
            self._prior = WarmPrior(warm_policy)
            self._is_alone |= warm_policy.plays_alone and not must_search
        else:
            from pz_agents.planner.guided.opening import load_model_prior

            self._prior = load_model_prior(
                stored, place, alone=mode.asks_model, is_asked=mode.alone or weight > 0
            )

    def _actor_of(
        self, policy: Policy, settings: PlannerSettings, slots: int, env: str
    ) -> BaseActor:
        if self._is_alone and self._prior is not None:
            return build_lone_prior(policy, self._texts, settings, self._prior, slots=slots)
        return build_search(policy, self._texts, settings, self._prior, self._weights, slots=slots)


def load_planner(*, folder: str, mode: str = "both", **kwargs: Any) -> PlannerAgent | ZeroShot:
    """Return a run's ``PlannerAgent``; with ``mode=zeroshot``, that agent with its taught model."""
    policy = policy_folder(Path(folder))
    if mode == "zeroshot" and getattr(read_settings(policy), "has_both_priors", False):
        from pz_agents.planner.distill.student import load_zeroshot

        kwargs.pop("slots", None)
        return load_zeroshot(policy, **kwargs)
    return PlannerAgent(folder=folder, mode=mode, **kwargs)


def _find_mode(stored: GuidedPlannerSettings, place: Path, name: str) -> _Mode:
    """Return the row of the mode ``name``. With a taught model, ``both`` is the best player."""
    modes, names = _MODES, [*_MODES]
    if stored.has_both_priors:
        modes, names = _MODES | _TAUGHT_MODES, [*_MODES, *_TAUGHT_MODES, "zeroshot"]
        name = read_player(place) if name == "both" else name
    if name not in modes:
        raise ConfigError(f"mode is {', '.join(names)}; got `{name}`")
    if stored.language is None:
        warn_of_mode(name)
    return modes[name]


def _change_search(
    stored: PlannerSettings, search: str | None, simulations: int | None, expansions: int | None
) -> PlannerSettings:
    """Return a stored run's settings with another search. A size alone selects its kind."""
    if search is None and simulations is not None:
        search = "mcts"
    elif search is None and expansions is not None and stored.search == "mcts":
        search = "model"
    changes = {"search": search, "simulations": simulations, "expansions": expansions}
    values = stored.model_dump() | {key: new for key, new in changes.items() if new is not None}
    return parse_settings(type(stored), values, "the planner's arguments")
