"""The agent that plays with a trained world model, also in games that it was not trained on."""

from pathlib import Path
from typing import Any, get_args

from pz_agents.acting.actor import ActorAgent, BaseActor, Mode
from pz_agents.acting.policy_files import load_weights, policy_folder
from pz_agents.acting.root_prior import RootPrior
from pz_agents.algorithms import find_trainer
from pz_agents.config import parse_settings
from pz_agents.planner.warm_start.actor import WarmActor, WarmPrior, warn_of_mode
from pz_agents.planner.warm_start.policy import WarmPolicy
from pz_agents.unizero.base_method import make_method
from pz_agents.unizero.policy_files import make_world_model, read_policy
from pz_agents.unizero.root import make_root_policy
from pz_agents.unizero.settings import LatentSettings
from pz_agents.worldmodel.network import device_names
from pz_envs.errors import ConfigError


class TrainedAgent(ActorAgent):
    """Plays with the world model that a run saved. A subclass may add a prior.

    The world model is on the run's `device` where this machine has it, else on the CPU.

    Args:
        folder: of a run, finished or not, or of its policy.
        mode: ``both``: as in the run's evaluations; ``wm``: the search without a prior; ``llm`` or
            ``prior``: the command that the language model, or the warm start, scores highest.
        simulations: of each search; None: as many as in training; 1: the policy head alone.
            With more, the search plays even if it has not beaten the warm start.
        slots: most episodes alive at once.
        reader, root_policy: where the run has parts of yours, their names from here.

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
    ) -> None:
        if slots < 1:
            raise ConfigError(f"slots must be at least 1; got {slots}")
        if mode not in (*get_args(Mode), "prior"):
            raise ConfigError(f"priorzero: mode is {', '.join(get_args(Mode))}; got `{mode}`")
        self._open(
            policy_folder(Path(folder)),
            mode=mode,
            simulations=simulations,
            slots=slots,
            reader=reader,
            root_policy=root_policy,
        )

    def _open(
        self,
        policy: Path,
        *,
        mode: str,
        simulations: int | None,
        slots: int,
        reader: str,
        root_policy: str,
    ) -> None:
        settings, self._commands = read_policy(policy)
        if settings.warm_start:
            warn_of_mode(mode)
        mode = "llm" if mode == "prior" else mode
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
        self._model, texts = make_world_model(settings)
        load_weights(self._model, policy)
        self._model.eval()
        self._method = make_method(settings)
        self._method.load_policy(policy)
        self._most, self._alone = slots, mode == "llm"
        self._prior = self._load_prior(settings, policy, mode)
        self._warm_policy = None
        if settings.warm_start and mode != "wm":
            self._warm_policy = WarmPolicy.load(policy)
            self._warm_policy.plays_alone &= simulations in (None, 1)
            self._prior = WarmPrior(self._warm_policy)
        if self._prior is None and mode == "llm":
            raise ConfigError(f"the run in {policy.parent} has no language model; take mode=wm")
        super().__init__(texts, self._actor_of, slots=slots)

    def _open_text_model(self, settings: Any, policy: Path, **options: Any) -> None:
        """Take the planner's actors, for a run with `world_model=text`."""
        agent = find_trainer(settings).player(policy, **options)
        super().__init__(agent._texts, agent._make_actor, slots=options["slots"])

    def _load_prior(self, settings: LatentSettings, policy: Path, mode: str) -> RootPrior | None:
        """Return the prior that plays in ``mode``; UniZero has none."""
        return None

    def _actor_of(self, env: str) -> BaseActor:
        """Return who plays a game; a game that was not trained on has no commands yet."""
        if self._warm_policy and (self._alone or self._warm_policy.plays_alone):
            return WarmActor(self._warm_policy, self._texts, self._method.settings, self._most)
        moved = (stored for stored in self._commands if _has_moved(stored, env))
        commands = self._commands.get(env) or self._commands.get(next(moved, env), ())
        return self._method.actor(
            self._model,
            self._texts,
            slots=self._most,
            explore=False,
            commands=[self._texts.intern(command) for command in commands],
            prior=self._prior,
            alone=self._alone,
        )


def _has_moved(stored: str, env: str) -> bool:
    """Return whether the id ``stored`` is of a file that is gone, and ``env`` has its name."""
    file = Path(stored.rpartition(":")[0])
    return file.suffix == ".py" and not file.exists() and Path(stored).name == Path(env).name
