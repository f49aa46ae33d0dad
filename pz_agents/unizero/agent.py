"""The agent that plays with a trained world model, also in games that it was not trained on."""

from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any, get_args

from pz_agents.acting.actor import ActorAgent, BaseActor, Mode
from pz_agents.acting.policy_files import load_weights, policy_folder, read_settings
from pz_agents.algorithms import find_trainer
from pz_agents.config import parse_settings
from pz_agents.methods import TEXT_PRIORZERO
from pz_agents.migrate import upgrade_latent_agent
from pz_agents.unizero.base_method import make_method
from pz_agents.unizero.players import build_actor
from pz_agents.unizero.policy_files import make_world_model, read_policy
from pz_agents.unizero.root import make_root_policy
from pz_agents.unizero.settings import LatentSettings
from pz_agents.unizero.warm_start import WarmActor, load_warm_policy
from pz_agents.worldmodel.network import device_names
from pz_envs.errors import ConfigError

if TYPE_CHECKING:  # UniZero imports no engines and no learner ranks
    from pz_agents.priors.guide import Guide

_MODES: dict[str, Mode] = {"both": "both", "wm": "wm", "llm": "llm", "prior": "llm"}
"""The mode of ``players.py`` that each value of the agent's ``mode`` stands for."""


class LatentAgent(ActorAgent):
    """Plays with the latent world model that a run saved.

    The world model is on the run's `device` where this machine has it, else on the CPU.

    Args:
        folder: of a run, finished or not, or of its policy.
        mode: ``both``: as in the run's evaluations; ``wm``: the search without a prior; ``llm`` or
            ``prior``: the command that the language model, or the warm start, scores highest.
        simulations: of each search; None: as many as in training; 1: the policy head alone.
            With more, the search plays even if it has not beaten the warm start.
        slots: most episodes alive at once.
        reader, root_policy: where the run has parts of yours, their names from here.
        open_guide: opens the run's language model; None: it plays without one.

    Raises:
        ConfigError: there is nothing trained in ``folder``, an argument is out of range, or there
            is no language model to play alone.
        DataError: what is there cannot be read.
    """

    def __init__(
        self,
        *,
        folder: str,
        mode: str = "both",
        simulations: int | None = None,
        slots: int = 64,
        reader: str = "",
        root_policy: str = "",
        open_guide: Callable[[LatentSettings, Path, Mode], Guide | None] | None = None,
    ) -> None:
        if slots < 1:
            raise ConfigError(f"slots must be at least 1; got {slots}")
        if mode not in _MODES:
            raise ConfigError(f"priorzero: mode is {', '.join(get_args(Mode))}; got `{mode}`")
        self._mode = _MODES[mode]
        policy = policy_folder(Path(folder))
        settings, self._commands = read_policy(policy)
        settings = _change_settings(settings, policy, simulations, reader, root_policy)
        self._model, texts = make_world_model(settings)
        load_weights(self._model, policy)
        self._model.eval()
        self._method = make_method(settings)
        self._method.load_policy(policy)
        self._guide = open_guide(settings, policy, self._mode) if open_guide else None
        self._warm_policy = None
        if settings.warm_start and mode != "wm":
            self._warm_policy = load_warm_policy(policy, mode, simulations)
        if self._mode == "llm" and not (self._guide or self._warm_policy):
            raise ConfigError(f"the run in {policy.parent} has no language model; take mode=wm")
        super().__init__(texts, self._actor_of, slots=slots)

    def __setstate__(self, state: dict[str, Any]) -> None:
        from pz_agents.priors.guide import Guide

        vars(self).update(upgrade_latent_agent(state, Guide))

    def _actor_of(self, env: str) -> BaseActor:
        """Build the actor of the game ``env``; one that was not trained on has no commands yet."""
        warm_policy, slots = self._warm_policy, self._max_open_episodes
        if warm_policy and (self._mode == "llm" or warm_policy.plays_alone):
            return WarmActor(warm_policy, self._texts, self._method.settings, slots)
        moved = (stored for stored in self._commands if _has_moved(stored, env))
        commands = self._commands.get(env) or self._commands.get(next(moved, env), ())
        return build_actor(
            self._mode,
            self._method,
            self._model,
            self._texts,
            commands=[self._texts.intern(command) for command in commands],
            slots=slots,
            guide=self._guide,
            warm_policy=warm_policy,
        )


def load_unizero(*, folder: str, simulations: int | None = None, slots: int = 64) -> Any:
    """Plays the most visited command of each search, without a language model.

    A run of PriorZero with the world model of text plays as with ``mode=wm``.
    """
    policy = policy_folder(Path(folder))
    settings = read_settings(policy)
    if settings.own_algorithm != TEXT_PRIORZERO:
        return LatentAgent(folder=folder, simulations=simulations, slots=slots)
    return find_trainer(settings).player(policy, mode="wm", simulations=simulations, slots=slots)


def _change_settings(
    settings: LatentSettings, policy: Path, simulations: int | None, reader: str, root_policy: str
) -> LatentSettings:
    """Return a stored run's settings with the agent's arguments, and a device of this machine."""
    parts = {
        "reader": reader or settings.reader,
        "root_policy": root_policy or settings.root_policy,
    }
    settings = settings.model_copy(update=parts)
    make_root_policy(settings)  # a missing file is reported now, and not in the first episode
    if simulations is not None and settings.tasks:
        raise ConfigError(
            f"the run in {policy.parent} searches to `tasks.depth`; leave `simulations` out"
        )
    if simulations is not None:
        values = settings.model_dump()
        values["search"]["simulations"] = simulations
        settings = parse_settings(type(settings), {**values, "preset": ""}, "simulations")
    if settings.device not in ("auto", *device_names()):
        settings = settings.model_copy(update={"device": "cpu"})
    return settings


def _has_moved(stored: str, env: str) -> bool:
    """Return whether the id ``stored`` is of a file that is gone, and ``env`` has its name."""
    file = Path(stored.rpartition(":")[0])
    return file.suffix == ".py" and not file.exists() and Path(stored).name == Path(env).name
