"""`learn`: trains an agent by its own methods ``learn``, ``save`` and ``load``.

The run's state is the folder that the agent saved last. A step plays a batch with that state
frozen (``sdk/frozen.py``), gives the episodes to a fresh copy in the order of their tasks, and
saves that copy. So neither the concurrency nor a resume changes what is learned.

There are three sets of tasks. Steps play training tasks. `eval_episodes` plays validation tasks,
which are set aside from those, and picks the best checkpoint. The verdict plays test tasks,
but only after the last step, so that none can reach the saved agent. Where the agent's copies share
a memory, its first and its last state each play them in a new process.
"""

import contextlib
import logging
import shutil
import sys
import tempfile
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any, ClassVar, NamedTuple

import numpy as np
import pydantic

from pz_agents._user_code import is_pz_module
from pz_agents.cluster.registrations import name_registrations, register_games
from pz_agents.errors import AgentError
from pz_agents.models import open_model
from pz_agents.policy_records.evaluation import evaluation_of_settings
from pz_agents.policy_records.trained_tasks import episode_key
from pz_agents.rollout import EpisodeSpec, run_episodes, store
from pz_agents.rollout.capacity import capacity_kwargs
from pz_agents.rollout.episode import KeptSlots, MakeEnv
from pz_agents.rollout.evaluate import evaluate, summarize
from pz_agents.rollout.evaluation import Evaluation
from pz_agents.rollout.set_aside import set_tasks_aside
from pz_agents.runtime import open_runtime
from pz_agents.sdk.agent_state import seed_global_generators
from pz_agents.sdk.frozen import FrozenAgent, Learner, check_learns, check_takes_model
from pz_agents.sdk.learning import call_method, read_stats, save_learner
from pz_agents.sdk.loading import BUILT_IN, is_program, load_object
from pz_agents.sdk.object_names import name_of
from pz_agents.sdk.round_trip import describe_lost, hash_attributes, list_lost
from pz_agents.sdk.sharing import SHARED, SharingWatch
from pz_agents.training import checkpoint
from pz_agents.training._run_files import read_config_json, read_json, write_json
from pz_agents.training.run_notes import RolloutSample
from pz_agents.training.settings import RunSettings
from pz_agents.training.trainer import Trainer
from pz_agents.training.user_functions import call_metrics, load_function
from pz_agents.types import Trajectory
from pz_envs import catalog
from pz_envs.datasets import hash_content
from pz_envs.errors import ConfigError
from pz_envs.seeding import derive_seed

_AGENT = "agent"
"""The folder in a policy that the agent writes."""
_START = ".start"
"""The folder in a run that has the agent's first state."""

_LOGGED = ("reward", "success", "score_norm", "turns", "truncated", "cut_replies", "failed")
_SEEDS = 2**30
"""Environment seeds stay below those of evaluations."""
_TEST_SECONDS = 7 * 24 * 3600.0
"""Test episodes have no time limit of their own, but a call to another process needs one."""

_logger = logging.getLogger(__name__)


class LearnSettings(RunSettings):
    """Settings of an agent that learns by itself."""

    own_algorithm: ClassVar[str] = "learn"

    free: ClassVar[frozenset[str]] = RunSettings.free - {"eval_episodes"} | {"concurrency"}

    agent: str = pydantic.Field(default="own-examples", min_length=1)
    """The agent, with the methods `learn`, `save` and `load`: a name or `./file.py:Name`."""

    agent_kwargs: Mapping[str, Any] = {}
    """Keyword arguments of the agent."""

    model: str | None = None
    """The agent's language model, local or behind an API. Its weights are not trained."""

    start_from: str | None = None
    """A run of `learn`, whose saved agent this run begins with; `--from` sets it."""

    episodes_per_step: int = pydantic.Field(default=16, ge=1)
    """Episodes of one batch, which `learn` gets together."""

    eval_episodes: int = pydantic.Field(default=0, ge=0)
    """Validation episodes, which pick the best checkpoint. Their tasks are set aside from the
    training tasks, a fifth of them at most."""

    concurrency: int = pydantic.Field(default=32, ge=1)
    """Episodes alive at once."""


class _State(NamedTuple):
    """The agent's saved ``folder``, and what the run has played until then."""

    folder: Path
    episodes: int = 0
    env_steps: int = 0


class LearnTrainer(Trainer):
    """Plays batches with a frozen agent, and lets it learn between them."""

    Settings: ClassVar[Any] = LearnSettings
    EVALUATION_CHANGES_STATE: ClassVar[bool] = False
    KEEPS_REPLIES: ClassVar[bool] = True  # they are the agent's whole experience

    def __init__(self, settings: LearnSettings, folder: Path, resumed: Path | None) -> None:
        self.settings, self._start = settings, folder / _START
        self._shares_memory = False
        self._learner = _load_learner(settings.resolved())
        if torch := sys.modules.get("torch"):
            torch.set_num_threads(settings.threads)
        self._states = tempfile.TemporaryDirectory(prefix="pz-states-")
        if resumed:
            run = read_json(resumed / "run.json")
            self._state = _State(self._copy(resumed), run["episodes"], run["env_steps"])
            self._first_hash = run["first_hash"]
            self._shares_memory = run.get("shares_memory", False)
        else:
            start = settings.start_from
            first = self._copy(Path(start)) if start else self._save(self._learner.blank)
            self._state, self._first_hash = _State(first), hash_content(first)
        self._before = self._initial = self._state
        with self._learner.restore(self._state.folder, training=False):
            pass  # a `load` that cannot read what `save` wrote fails here, once
        commands = getattr(self._learner.blank, "needs_admissible_commands", False) or None
        sized = capacity_kwargs(catalog.find(settings.env), 2 * settings.concurrency)
        kwargs = {"admissible_commands": commands, **sized, **settings.env_kwargs}
        self._make_env: MakeEnv = lambda env: catalog.make_env(env, purpose="train", **kwargs)
        self._set_aside = set_tasks_aside(self._make_env, settings.env, settings.eval_episodes)
        done = checkpoint.step_of(resumed) if resumed else 0
        # The second step shows what the first `learn` shared, and the last what began late.
        is_users = not is_pz_module(type(self._learner.blank).__module__)
        self._checked_steps = {done + 1, done + 2, settings.steps} if is_users else set()
        self._watch: SharingWatch | None = None
        decode = getattr(self._learner.model, "decode", str)
        self._sample = RolloutSample(folder, done, settings.steps, decode)
        self._kept = KeptSlots()
        self._played: list[Trajectory] = []
        self._validated: list[Trajectory] = []

    @staticmethod
    def check(settings: Any, *, plays: bool = True) -> None:
        """Raise where the game, the agent or `eval_metrics` is missing, or the model is unused."""
        catalog.find(settings.env)
        target = load_object(settings.agent)
        if settings.model:
            check_takes_model(settings.agent, settings.model)
        if settings.agent in BUILT_IN or is_program(settings.agent):  # a user's may add methods
            check_learns(settings.agent, target)
        if settings.eval_metrics:
            load_function(settings.eval_metrics)

    @staticmethod
    def player(folder: Path, agent: Any = None, **kwargs: Any) -> FrozenAgent:
        """Return the frozen agent of a run. ``agent`` replaces its code; ``kwargs`` go to it."""
        policy = _find_policy(folder)
        settings = read_config_json(policy / "config.json")
        kwargs.pop("slots", None)  # a copy is made for each episode
        settings["agent_kwargs"] |= kwargs
        if agent is not None:
            settings["agent"] = agent if isinstance(agent, str) else name_of(agent)
        return _load_learner(settings).freeze(policy / _AGENT)

    def collect(self, step: int) -> None:
        """Play the step's batch of training tasks."""
        if self._before not in (self._state, self._initial):
            shutil.rmtree(self._before.folder)
        self._before = self._state
        seeds = []
        for number in range(self.settings.episodes_per_step):
            draw = derive_seed(self.settings.seed, "collect", step, number) % _SEEDS
            seeds.append(self._set_aside.avoid(draw))
        self._played = self._play(f"step{step}", seeds, training=True)
        if all(episode.status == "failed" for episode in self._played):
            raise AgentError(f"all episodes of step {step} failed: {self._played[0].error}")

    def learn(self, step: int) -> dict[str, float]:
        """Let a fresh copy of the agent learn from the episodes that did not fail, and save it."""
        whole = [episode for episode in self._played if episode.status != "failed"]
        episodes = self._state.episodes + len(whole)
        env_steps = self._state.env_steps + sum(len(episode.steps) for episode in whole)
        metrics = _measure(self._played) | {"episodes": episodes, "env_steps": env_steps}
        metrics["reward_std"] = float(np.std([episode.reward for episode in whole]))
        metrics["sampled_tokens"] = sum(episode.sampled_tokens for episode in self._played)
        if is_checked := step in self._checked_steps:
            self._check_sharing()
        with (
            seed_global_generators(self.settings.seed, "learn", step),
            self._learner.restore(self._state.folder, training=True) as agent,
        ):
            before = hash_attributes(agent) if is_checked else {}
            stats = call_method(agent, "learn", whole, self._learner.name)
            self._state = _State(self._save(agent), episodes, env_steps)
            learned = hash_attributes(agent) if is_checked else {}
        if learned != before:
            self._check_round_trip(before, learned)
        self._sample.add(step, self._played, ())
        return metrics | read_stats(stats, "agent")

    def evaluate(self) -> tuple[dict[str, float], float]:
        """Play the validation tasks, the same ones every time."""
        seeds = [derive_seed("validation", n) % _SEEDS for n in range(self.settings.eval_episodes)]
        tasks, count, _ = self._set_aside
        if count:
            seeds = [seed - seed % tasks + n % count for n, seed in enumerate(seeds)]
        self._validated = self._play("validation", seeds, training=False)
        own = self.settings.eval_metrics
        figures = (call_metrics(own, self._validated) if own else {}) | _measure(self._validated)
        score = figures.get(catalog.find(self.settings.env).metric, figures["reward"])
        return {f"eval_{name}": value for name, value in figures.items()}, score

    def play_held_out(self, numbers: Sequence[int]) -> list[Trajectory]:
        """Play test tasks with the frozen agent."""
        return self._play_tests(self._state.folder, numbers)

    def list_evaluations(self, settings: Any) -> list[Evaluation]:
        """Return how the test tasks are played."""
        return [evaluation_of_settings(settings.resolved(), env=catalog.find(settings.env).id)]

    def keep_start(self) -> bool:
        """Copy the agent's first state into the run's folder."""
        shutil.rmtree(self._start, ignore_errors=True)
        shutil.copytree(self._state.folder, self._start)
        return True

    def play_start(self, numbers: Sequence[int]) -> list[Trajectory]:
        """Play test tasks with the agent's first state."""
        is_kept = self._start.is_dir() and hash_content(self._start) == self._first_hash
        return self._play_tests(self._start, numbers) if is_kept else []

    def list_caveats(self) -> list[str]:
        """Return a sentence if the copies share a memory."""
        shared = "The agent's copies share a memory: one test episode can teach another."
        return [shared] if self._shares_memory else []

    def save(self, folder: Path) -> None:
        """Write the agent's folder and the settings as the policy, and the counters."""
        state = self._state
        shutil.copytree(state.folder, folder / "policy" / _AGENT)
        write_json(folder / "policy/config.json", self.settings.resolved(), indent=1)
        counters = {"episodes": state.episodes, "env_steps": state.env_steps}
        facts = {"first_hash": self._first_hash, "shares_memory": self._shares_memory}
        write_json(folder / "run.json", {**counters, **facts})

    def close(self) -> None:
        """Close the environments, and delete the states that no checkpoint has."""
        self._kept.close()
        self._states.cleanup()

    def learned_tasks(self) -> Iterable[str]:
        """Return the keys of the tasks of the last batch."""
        return map(episode_key, self._played)

    def evaluated_tasks(self) -> Iterable[str]:
        """Return the keys of the validation tasks."""
        return map(episode_key, self._validated)

    def explain_no_update(self) -> str:
        """Return a hint if the agent saves what it saved at the start."""
        is_same = hash_content(self._state.folder) == self._first_hash
        return "The agent's `learn` changed nothing that its `save` writes" if is_same else ""

    def can_interrupt(self) -> bool:
        """Return True: learning changes only a copy."""
        return True

    def undo_step(self) -> bool:
        """Go back to the state that played the last batch."""
        self._state = self._before
        return True

    def _check_sharing(self) -> None:
        if not self._shares_memory and self._watch and self._watch.finds_sharing():
            self._shares_memory = True
            _logger.warning(SHARED)

    def _check_round_trip(self, before: Mapping[str, int], learned: Mapping[str, int]) -> None:
        with self._learner.restore(self._state.folder, training=True) as loaded:
            if lost := list_lost(before, learned, loaded):
                raise AgentError(describe_lost(lost))

    def _play_tests(self, state: Path, numbers: Sequence[int]) -> list[Trajectory]:
        settings = self.settings
        if not self._shares_memory:
            return _play_tests(self._learner.freeze(state), settings, numbers)
        kwargs = {"values": settings.resolved(), "registered": name_registrations(settings)}
        with contextlib.closing(open_runtime("local")) as runtime:
            [handle] = runtime.spawn(f"{__name__}:_Tester", kwargs=kwargs)
            call = runtime.call(handle, "play", str(state), list(numbers), timeout=_TEST_SECONDS)
            return list(map(store.decode, call.result()))

    def _play(self, name: str, seeds: Sequence[int], *, training: bool) -> list[Trajectory]:
        """Play tasks of the training split, and return the episodes in the order of ``seeds``."""
        settings = self.settings
        agent = self._learner.freeze(self._state.folder, training=training)
        specs = [EpisodeSpec(f"{name}/{n}", settings.env, s) for n, s in enumerate(seeds)]
        if training and self._watch is None:
            self._watch = SharingWatch(agent)
        limits = evaluation_of_settings(settings.resolved()).limits
        options: dict[str, Any] = {
            "limits": limits,
            "seed": settings.seed,
            "concurrency": settings.concurrency,
        }
        with seed_global_generators(settings.seed, name):
            played = run_episodes(agent, specs, make_env=self._make_env, kept=self._kept, **options)
            by_key = {episode.key: episode for episode in played}
        return [by_key[spec.key] for spec in specs]

    def _save(self, agent: Any) -> Path:
        folder = Path(tempfile.mkdtemp(dir=self._states.name))
        save_learner(agent, folder, self._learner.name)
        return folder

    def _copy(self, run: Path) -> Path:
        """Return a copy of the agent that a run or a checkpoint holds, which may be deleted."""
        folder = tempfile.mkdtemp(dir=self._states.name)
        return Path(shutil.copytree(_find_policy(run) / _AGENT, folder, dirs_exist_ok=True))


class _Tester:
    """Plays test tasks in a process that has seen no other episode."""

    def __init__(self, values: Mapping[str, Any], registered: Sequence[str], number: int) -> None:
        register_games(registered)
        self._settings, self._learner = LearnSettings(**values), _load_learner(values)

    def play(self, state: str, numbers: Sequence[int]) -> list[bytes]:
        agent = self._learner.freeze(Path(state))
        return list(map(store.encode, _play_tests(agent, self._settings, numbers)))


def _play_tests(
    agent: FrozenAgent, settings: LearnSettings, numbers: Sequence[int]
) -> list[Trajectory]:
    evaluation = evaluation_of_settings(settings.resolved())
    with seed_global_generators(settings.seed, "test"):
        return list(evaluate(agent, evaluation, numbers, concurrency=settings.concurrency).episodes)


def _load_learner(settings: Mapping[str, Any]) -> Learner:
    model = open_model(settings["model"]) if settings["model"] else None
    return Learner(settings["agent"], model, settings["agent_kwargs"], settings["seed"])


def _find_policy(folder: Path) -> Path:
    """Return the policy of a run, finished or not, of a checkpoint, or ``folder`` if it is one."""
    folder = folder.expanduser()
    newest = checkpoint.newest(folder / "checkpoints") or folder
    for policy in (folder / "policy", newest / "policy", folder):
        if (policy / _AGENT).is_dir():
            return policy
    raise ConfigError(f"{folder} holds no agent that `--algorithm learn` has saved")


def _measure(played: Sequence[Trajectory]) -> dict[str, float]:
    return {name: value for name, value in summarize(played).items() if name in _LOGGED}
