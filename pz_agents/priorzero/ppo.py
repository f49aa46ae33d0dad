"""``priorzero-ppo``: UniZero, and a language model beside it that learns by PPO or GRPO.

The world model's half is UniZero's loop as it stands. The language model's half samples replies to
prompts made of states that the world model's play came to, tries each in the true game
(``trials.py``; here, or in engines on a runtime), and learns from what that paid, the critic first.

Each rollout is fresh: its replies are sampled by the weights that learn from them, so that with one
update a rollout the policy ratio is 1. PPO's critic, the losses, the rows and what guards an update
are those of ``training`` and ``algorithms``; with gamma = lambda = 1 and one turn an episode the
advantage of every token is the reward less the critic's value, normalised over the rollout.

Settings are also taken by the names of Open-Reasoner-Zero (``old_names.toml``).
"""

from __future__ import annotations

import contextlib
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, ClassVar, Self

import numpy as np
import pydantic
import torch

from pz_agents._legacy.checkpoints import upgrade_priorzero_ppo_state
from pz_agents.algorithms import load_algorithm
from pz_agents.algorithms.ppo import CriticSettings
from pz_agents.config import Settings, accept_names, accepted_names
from pz_agents.errors import EngineMissing, ModelError
from pz_agents.models import untrainable, vllm
from pz_agents.models.chat import without_progress_bars
from pz_agents.models.protocol import LanguageModel
from pz_agents.priorzero.language import FOLDER, Guidance, Memory
from pz_agents.priorzero.settings import GuidedSettings
from pz_agents.priorzero.trainer import UniZeroTrainer
from pz_agents.priorzero.trials import AnswerPrior, RewardSettings, State, Trials
from pz_agents.rollout.loop import FailureBudget
from pz_agents.rollout.programs import single
from pz_agents.runtime import Resources, Runtime, open_runtime
from pz_agents.training._run_files import read_tensors, write_tensors
from pz_agents.training.critic import Critic, policy_and_critic
from pz_agents.training.fleet import (
    Fleet,
    Worker,
    WorkerKind,
    check_gpus,
    engine_model,
    local_devices,
    resources_of,
    take_places,
)
from pz_agents.training.policy import PolicyUpdater
from pz_agents.training.presets import preset_names
from pz_agents.training.ranks import Team
from pz_agents.training.rewards import Rewards
from pz_agents.training.settings import (
    FleetSettings,
    PolicySettings,
    RankSettings,
    TrainSettings,
    algorithm_options,
)
from pz_agents.types import Trajectory
from pz_agents.worldmodel.learner import WorldModelLearner
from pz_envs.errors import ConfigError
from pz_envs.seeding import derive_seed

if TYPE_CHECKING:
    from pz_agents.training.sharding import Shards

ENGINE = "pz_agents.priorzero.ppo:Engine"

_STATE = "state.pt"
_BETAS = (0.9, 0.95)
_FIGURES = (
    *("policy_loss", "value_loss", "entropy", "ratio", "approx_kl", "kl", "clip_low", "clip_high"),
    *("value_clip", "advantage", "advantage_std", "value", "return", "explained_variance"),
    *("grad_norm", "critic_grad_norm", "learning_rate", "critic_learning_rate", "engine_gap"),
    *("skipped_updates", "critic_skipped_updates", "out_of_memory", "usable_groups", "groups"),
    "cut_rows",
)
"""What is logged of the updates, as far as the algorithm has it."""

Rollout = Sequence[State]


class PpoSettings(FleetSettings, CriticSettings, PolicySettings, GuidedSettings):
    """A world model's settings, and those of the language model beside it."""

    own_algorithm: ClassVar[str] = "priorzero-ppo"

    rl_algorithm: str = "ppo"
    """How the language model learns: by PPO, whose critic learns first, by GRPO, which has none, or
    by any other name in `pz_agents.algorithms.ALGORITHMS` that plays no attempts of its own."""

    prompt_max_len: int = pydantic.Field(default=2048, ge=16)
    """Most tokens of a prompt; what does not fit loses its oldest turns first."""

    llm_temperature: float = pydantic.Field(default=1.0, gt=0)
    """Temperature at which replies are sampled; the loss uses the same."""

    prompt_template: str = ""
    """A jinja file that makes the prompt of a state; empty: ORZ's form (`prompt.jinja`)."""

    rewards: RewardSettings = RewardSettings()
    """What a reply is paid, term by term."""

    @property
    def updates_per_rollout(self) -> int:
        """Optimizer steps of a rollout: the policy's, and with PPO the critic's."""
        critic = self.critic_update_steps if load_algorithm(self.rl_algorithm).critic else 0
        return self.policy_update_steps + critic

    @property
    def nodes(self) -> int:
        """Devices that the language model's half takes: GPUs where there are any, else cores."""
        return _nodes(self.engines, self.learner_ranks, self.colocate_all)

    def prior(self, model: LanguageModel) -> AnswerPrior:
        """Return what asks ``model`` for its opinion: in the prompts that it is trained on."""
        return AnswerPrior(model, self)

    def training(self) -> TrainSettings:
        """Return the settings of the language model's learner and critic."""
        usual = {
            "aggregation": "seq_mean_token_mean",
            "lam": 1.0,
            "bootstrap": False,
            "critic_learning_rate": self.critic_learning_rate,
            "critic_update_steps": self.critic_update_steps,
        }
        known = type(load_algorithm(self.rl_algorithm).defaults).model_fields
        options = {**{name: usual[name] for name in usual if name in known}, **self.options}
        names = (*PolicySettings.model_fields, *RankSettings.model_fields)
        learning = {name: getattr(self, name) for name in names}
        return TrainSettings(
            algorithm=self.rl_algorithm,
            env=self.env,
            model=self.guide.model,
            seed=self.seed,
            steps=self.steps,
            temperature=self.llm_temperature,
            max_turns=1,
            threads=self.threads,
            env_reward=1.0,
            **learning | {"options": options},
        )

    def identity(self) -> dict[str, Any]:
        """Return what weights depend on; ids are older than some names, and keep the first ones."""
        values = super().identity()
        for name, place in accepted_names(self.own_algorithm).items():
            if place in PolicySettings.model_fields:
                values[name] = values.pop(place)
        if self.max_grad_norm == 1.0:
            del values["max_grad_norm"]
        search = self.root
        return values | {
            "wm_training_mode": self.phase,
            "use_llm_prior_in_mcts": search.mode != "off",
            "llm_prior_weight": search.llm_prior_weight,
        }

    @classmethod
    def _complete(cls, values: dict[str, Any]) -> dict[str, Any]:
        """Leave out the number of devices, which follows from the engines; refuse a wrong one."""
        values = super()._complete(values)
        engines, shares = int(values.get("engines") or 0), bool(values.get("colocate_all"))
        nodes = _nodes(engines, int(values.get("learner_ranks") or 1), shares)
        total = values.pop("total_num_nodes", None)
        if total not in (None, nodes):
            raise ConfigError(
                f"total_num_nodes is {total}, and {engines} engines "
                f"{'that share with' if shares else 'beside'} the learner take {nodes}; set that, "
                "change engines, or leave total_num_nodes out"
            )
        return values

    @pydantic.model_validator(mode="before")
    @classmethod
    def _check_given(cls, values: Any) -> Any:
        if isinstance(values, Mapping):
            _refuse_idle(accept_names(cls.own_algorithm, values))
        return values

    @pydantic.model_validator(mode="after")
    def _check_language(self) -> Self:
        if self.language is None:
            raise ConfigError(
                "priorzero-ppo needs a language model: set `language`, or take unizero"
            )
        if self.language.kind != "score":
            raise ConfigError(
                f"language.kind is {self.language.kind!r}; priorzero-ppo's prior scores commands "
                "behind the prompt that the model is trained on: leave it out, or take priorzero"
            )
        for name in CriticSettings.model_fields:
            if name in self.options:
                raise ConfigError(
                    f"`{name}` is a setting of its own and not one of `options`: set "
                    f"{name}={self.options[name]}"
                )
        if load_algorithm(self.rl_algorithm).program is not single:
            raise ConfigError(
                f"rl_algorithm {self.rl_algorithm} plays attempts of its own, and here a reply is "
                "sampled to each state; take ppo, grpo or another that only compares replies"
            )
        algorithm_options(self.training())
        return self

    @pydantic.model_validator(mode="after")
    def _check_engines(self) -> Self:
        if not self.engines:
            if self.vllm_required:
                _check_vllm()
            for name in ("colocate_all", "vllm_required"):
                if getattr(self, name):
                    raise ConfigError(f"{name} is about engines, and engines is 0; set 1 or more")
            if self.runtime != "local":
                raise ConfigError(
                    f"runtime {self.runtime} is where engines live, and engines is 0; "
                    "set 1 or more, or leave runtime out"
                )
        elif self.colocate_all and self.learner_ranks > self.engines:
            raise ConfigError(
                f"colocate_all puts each of {self.learner_ranks} learner_ranks beside an engine, "
                f"and engines is {self.engines}; set as many engines"
            )
        elif not self.trains_language:
            raise ConfigError(
                f"engines is {self.engines}, and engines sample what the "
                f"language model learns from; with wm_llm_ratio {self.wm_llm_ratio:g} it learns "
                "nothing. Leave the engines out, or lower wm_llm_ratio"
            )
        return self


def _check_vllm() -> None:
    """Raise EngineMissing, with the command that installs it, where vLLM is not here."""
    if not vllm.available():
        raise EngineMissing(f"vllm_required, and vLLM is not installed. Install it: {vllm.INSTALL}")


def _nodes(engines: int, ranks: int, shared: bool) -> int:
    """Return the devices that engines and learner ranks take, at the least."""
    return max(engines, 1) if shared else engines + max(ranks, 1)


def _refuse_idle(values: Mapping[str, Any]) -> None:
    """Raise ConfigError where something is given that would do nothing."""
    if GuidedSettings.model_fields.keys() <= values.keys():
        return  # what a run has written names every setting
    presets = preset_names(str(values.get("preset", "") or ""), "priorzero-ppo")
    algorithm = str(values.get("rl_algorithm", "grpo" if "grpo" in presets else "ppo"))
    for name in CriticSettings.model_fields:
        if name in values and load_algorithm(algorithm).critic is None:
            raise ConfigError(
                f"{name} is about the critic, and rl_algorithm {algorithm} has none; leave it "
                "out, or take ppo"
            )
    root = values.get("root", {})
    root = root.model_dump(exclude_unset=True) if isinstance(root, Settings) else root
    if root.get("mode") == "off" and "llm_prior_weight" in root:
        raise ConfigError(
            "llm_prior_weight is how much of the language model's prior the search takes, and "
            "root.mode is off (use_llm_prior_in_mcts is false); leave it out, or set that true"
        )


def make_learners(
    settings: PpoSettings, model: Any, shards: Shards | None = None
) -> tuple[PolicyUpdater, Critic | None]:
    """Return policy and critic, in the process of the run or, with ``shards``, in a rank."""
    updaters = policy_and_critic(settings.training(), model, shards=shards)
    for updater in filter(None, updaters):
        for group in updater.optimizer.param_groups:
            group["betas"] = _BETAS
    return updaters


class PpoGuidance(Guidance):
    """Trains the language model on rollouts: replies to states, each tried in its game.

    ``engines`` sample and try the replies; without them this process does.
    """

    engines: Fleet | None = None

    def __init__(self, settings: PpoSettings, source: str) -> None:
        from pz_agents.models.transformers import TransformersModel

        super().__init__(settings, source)
        model = self.model
        if not isinstance(model, TransformersModel):
            raise ModelError(untrainable(model.name))
        self.settings, self._trained = settings, model
        self._trials = Trials(settings, model)
        training = settings.training()
        self._algorithm = load_algorithm(training.algorithm)
        self._options = algorithm_options(training)
        self._learner, self._critic = make_learners(settings, model)
        model.autocast = self._learner.autocast
        self._rewards = Rewards(training, model) if settings.reward_function else None
        self._budget = FailureBudget()
        self.rollouts = 0
        self._unfit = 0

    def hand_to(self, team: Team) -> None:
        """Let learner ranks do the learning."""
        team.build(make_learners, self.settings, self.source, [self._learner, self._critic])

    def lessons(
        self, memory: Memory, updates: int, world: WorldModelLearner, random: np.random.Generator
    ) -> list[Rollout]:
        """Draw the states of the rollouts that ``updates`` updates make up.

        Engines begin with the first at once.
        """
        count = updates // self.settings.updates_per_rollout
        numbers = range(self.rollouts + 1, self.rollouts + 1 + count)
        rollouts = [self._states(memory, random, number) for number in numbers]
        self._begin(rollouts[0])
        return rollouts

    def learn(self, lessons: list[Rollout]) -> dict[str, float]:
        """Play the rollouts of ``lessons``, each with the weights that the last one left.

        Returns:
            Means over the rollouts, to be logged, and what was done so far.
        """
        rows = []
        for number, states in enumerate(lessons):
            if number:
                self._begin(states)
            played = self.engines.collect() if self.engines else self._trials.play(states)
            self.rollouts += 1
            if played:
                rows.append(self._update(played))
            self.model.version = self._learner.updates
        names = dict.fromkeys(name for row in rows for name in row)
        metrics = {
            name: float(np.mean([row[name] for row in rows if name in row])) for name in names
        }
        metrics |= {
            "rollouts": self.rollouts,
            "updates": self._learner.updates,
            "unfit_states": self._unfit,
        }
        if self._critic:
            metrics["critic_updates"] = self._critic.updates
        return {f"train/llm_{name}": float(value) for name, value in metrics.items()}

    def save(self, folder: Path) -> None:
        """Write what is trained into a checkpoint's folder."""
        into = folder / FOLDER
        (into / "optimizer").mkdir(parents=True)
        self._trained.save(into / "model")
        state: dict[str, Any] = {
            "rollouts": self.rollouts,
            "unfit": self._unfit,
            "policy": self._learner.checkpoint(into),
        }
        if self._critic:
            self._critic.save(into)
            state["critic"] = self._critic.state()
        write_tensors(into / _STATE, state)

    def load(self, folder: Path) -> None:
        """Go on from ``save``, bit for bit."""
        source = folder / FOLDER
        state = upgrade_priorzero_ppo_state(
            read_tensors(source / _STATE), self._learner.module, source
        )
        self._learner.resume(state["policy"], source)
        if self._critic:
            self._critic.load(source, state["critic"])
        self.rollouts, self._unfit = state["rollouts"], state["unfit"]
        self.model.version = self._learner.updates

    def close(self) -> None:
        """End the engines, or close the games."""
        if self.engines is not None:
            self.engines.close()
        self._trials.close()

    def _states(self, memory: Memory, random: np.random.Generator, number: int) -> Rollout:
        """Draw the states of a rollout; one that fits no prompt is left out and counted."""
        settings = self.settings
        states = []
        for place, (segment, turn) in enumerate(memory.draw(settings.groups_per_step, random)):
            moment = memory.moment(segment, turn, settings.guide.history)
            try:
                text, ids = self._trials.prior.prompt(moment)
            except ModelError:
                self._unfit += 1
                continue
            seeds = [
                derive_seed(settings.seed, "reply", number, place, attempt) % 2**31
                for attempt in range(settings.group_size)
            ]
            states.append(
                State(
                    key=f"rollout{number:06d}/prompt{place:04d}",
                    env=segment.origin.env,
                    env_seed=segment.origin.env_seed,
                    before=memory.strings(segment.actions[:turn]),
                    seen=moment.observation,
                    commands=moment.commands,
                    prompt=text,
                    prompt_ids=ids,
                    seeds=tuple(seeds),
                )
            )
        return states

    def _begin(self, states: Rollout) -> None:
        """Let engines begin to play a rollout, with the weights as they are now."""
        if self.engines is not None:
            if self.settings.colocate_all:
                torch.cuda.empty_cache()  # an engine wakes into what the learner no longer uses
            with without_progress_bars():
                save = self._trained.network.save_pretrained
                self.engines.publish(save, self._learner.updates, self.rollouts)
            self.engines.request(self.rollouts + 1, [state.plain() for state in states])

    def _update(self, played: Sequence[Trajectory]) -> dict[str, float]:
        """Learn from a rollout: the critic's updates, then the policy's."""
        self._budget.add(played)
        custom: dict[str, float] = {}
        if self._rewards is not None:
            before = played
            played = self._rewards(
                played, lambda item: {"commands": item.steps[0].notes["commands"]}
            )
            gains = [
                item.reward - old.reward
                for old, item in zip(before, played, strict=True)
                if item.status == "ok"
            ]
            custom = {"reward_custom": float(np.mean(gains))} if gains else {}
        credit = self._algorithm.credit(played, self._options)
        rows, metrics = credit.rows, dict(credit.stats)
        with torch.random.fork_rng(devices=[]):
            if self._critic:
                rows, judged = self._critic.judge(self.rollouts, played, rows)
                metrics |= judged
            torch.manual_seed(derive_seed(self.settings.seed, "learner", self.rollouts))
            if rows:
                step = self._learner.step_rows(rows)
                metrics |= self._learner.step_metrics(self._learner.take(step))
                metrics["policy_loss"] = metrics["loss"]
        logged = {name: metrics[name] for name in _FIGURES if name in metrics}
        return reply_figures(played) | custom | logged


def reply_figures(played: Sequence[Trajectory]) -> dict[str, float]:
    """Return means over a rollout's replies; a failed one counts under ``failed`` alone."""
    columns: defaultdict[str, list[float]] = defaultdict(list)
    for item in played:
        columns["failed"].append(float(not item.steps))
        if item.status != "ok":
            continue
        step = item.steps[0]
        columns["reward_mean"].append(item.reward)
        columns["score_gain"].append(float(step.notes["gain"] > 0))
        columns["valid"].append(float(step.valid))
        columns["format"].append(float(not step.format_error))
        columns["response_length"].append(float(step.sampled_tokens))
        columns["cut"].append(float(item.truncated != ""))
    return {name: sum(values) / len(values) for name, values in columns.items()}


class Engine(Worker):
    """Samples replies to states and tries them. With ``colocate_all`` the model sleeps in between.

    How many engines there are changes nothing in what is played, up to the rounding of batched
    matrix products.
    """

    def __init__(self, settings: Mapping[str, Any], model: str, number: int) -> None:
        chosen = PpoSettings.model_validate({**settings, "preset": ""})
        super().__init__(model, chosen.threads, number=number, sleeps=chosen.colocate_all)
        self._trials = Trials(chosen, self.model)

    def play_tasks(self, batch: int, tasks: list[dict[str, Any]]) -> Sequence[Trajectory]:
        """Return the episodes of states, which are as ``State.plain`` made them."""
        return self._trials.play([State.of(values) for values in tasks])


def start_engines(
    settings: PpoSettings, source: str, runtime: Runtime, resources: Resources
) -> Fleet:
    """Return a fleet of engines that begin with the model ``source``.

    ``reserve_devices`` returned the ``resources`` of each.
    """
    model = engine_model(settings, source, resources)
    kwargs = {"settings": settings.model_dump(mode="json"), "model": model}
    changes = {"workers": settings.engines, "worker_seconds": settings.worker_seconds}
    workers = settings.training().model_copy(update=changes)
    return Fleet(workers, runtime, WorkerKind(ENGINE, kwargs, resources))


def reserve_devices(settings: PpoSettings, runtime: Runtime) -> Resources:
    """Hold this process's GPU on a cluster, before it uses one; return what engines are given.

    Raises:
        ConfigError: there are fewer devices than learner and engines take.
    """
    total = runtime.total()
    gpus = len(local_devices()) if settings.runtime == "local" else total.gpus
    kind, there = ("GPUs", gpus) if gpus else ("cores", total.cpus)
    if settings.nodes > there:
        raise ConfigError(
            f"{settings.engines} engines and the learner take {settings.nodes} {kind}, "
            f"and runtime {settings.runtime} has {there:g}; set engines to "
            f"{max(int(there) - settings.nodes + settings.engines, 0)}"
            + ("" if settings.colocate_all else ", or colocate_all")
        )
    placed = _placement(settings, runtime)
    if total.gpus and not settings.sharded and not settings.colocate_all:
        check_gpus(placed, runtime)
        runtime.reserve(1, Resources(0.0, 1.0), 1.0)
    else:
        take_places(placed, runtime)
    return resources_of(placed, "engine", runtime)


def _placement(settings: PpoSettings, runtime: Runtime) -> TrainSettings:
    """Return settings by which a fleet places the engines and the learner ranks."""
    share = 0.5 if settings.colocate_all else 1.0
    resources = {
        "engine": {"cpus": 1.0, "gpus": share} if runtime.total().gpus else {"cpus": share},
        # `reserve_devices` has counted the learner's cores.
        "rank": {"cpus": 0.0},
    }
    fleet = settings.model_dump(include=set(FleetSettings.model_fields))
    return settings.training().model_copy(update={**fleet, "resources": resources})


class PpoTrainer(UniZeroTrainer):
    """Trains a world model, and beside it a language model by PPO or GRPO.

    Engines live on the ``runtime``, which is left open; without one the settings' is opened.
    """

    Settings = PpoSettings

    def __init__(
        self,
        settings: PpoSettings,
        folder: Path,
        resumed: Path | None,
        *,
        runtime: Runtime | None = None,
        **parts: Any,
    ) -> None:
        self._start_engines: Callable[[str], Fleet] | None = None
        with contextlib.ExitStack() as stack:
            if settings.engines:
                if runtime is None:
                    runtime = open_runtime(settings.runtime)
                    stack.callback(runtime.close)
                # Before anything else: what this process uses of a GPU it uses of its own.
                resources = reserve_devices(settings, runtime)
                self._start_engines = partial(
                    start_engines, settings, runtime=runtime, resources=resources
                )
            self._cluster = runtime
            super().__init__(settings, folder, resumed, **parts)
            self._runtime = stack.pop_all()

    def close(self) -> None:
        """End the engines, the environments and the runtime."""
        with self._runtime:
            super().close()

    def _start_ranks(self, settings: Any, stack: contextlib.ExitStack) -> Team:
        if self._cluster is None:
            return super()._start_ranks(settings, stack)
        team = Team(_placement(settings, self._cluster), self._cluster, self.folder)
        return stack.enter_context(contextlib.closing(team))

    def _guide(self, source: str) -> PpoGuidance:
        assert isinstance(self.settings, PpoSettings)
        guidance = PpoGuidance(self.settings, source)
        if self._start_engines is not None:
            guidance.engines = self._start_engines(source)
        return guidance
