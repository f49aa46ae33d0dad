"""Settings of training runs: what all have, what the algorithms for language models add.

Those of the algorithms with a world model are made of the same parts; they are in
``unizero.settings``, ``priorzero.settings`` and ``priorzero.ppo.settings``.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Mapping
from typing import Annotated, Any, ClassVar, Literal, Self

import pydantic

from pz_agents.algorithms import (
    ALGORITHMS,
    Algorithm,
    imitates,
    is_algorithm,
    load_algorithm,
    name_algorithm,
)
from pz_agents.config import (
    EpisodeCount,
    Settings,
    accept_names,
    parse_settings,
)
from pz_agents.config.origins import (
    DEFAULT,
    DERIVED,
    USER,
    Origin,
    Origins,
    SettingPath,
    Source,
    find_origin,
    merge_sources,
    replace_origins,
    replace_value,
)
from pz_agents.data.mixture import run_mixture
from pz_agents.data.settings import DATA_ENV, DataSource, hold_out_for_evaluation
from pz_agents.models.size import ANY_GPU
from pz_agents.policy_records.play import Choose
from pz_agents.rollout.store import Policy
from pz_agents.runtime._gpus import Machine
from pz_agents.training.monitors import MonitorName
from pz_agents.training.schedules import EarlyStopping
from pz_envs._formats import FORMAT_KEY, check_format
from pz_envs.catalog import load_object, split_attempts
from pz_envs.errors import ConfigError

TRUNCATED_SAMPLING = ("top_p", "top_k", "min_p")
"""Settings of sampling that exist elsewhere and bias training."""

_WHOLE_VOCABULARY = {"top_p": (1,), "top_k": (0, -1), "min_p": (0,)}
"""Their values that truncate nothing, and are accepted."""

IN_EVERY_STORED_RUN = frozenset(
    ("seed", "steps", "max_turns", "save_every", "keep_checkpoints", "eval_metrics", "monitor")
)
"""Values with all of these were written out by a run."""

_RESOLVED = "resolved"
_PLATEAU_STEPS = 20
_KL_HORIZON = 10_000


class RunSettings(Settings):
    """What every run has, whatever it trains: tasks, length, checkpoints and evaluation."""

    __slots__ = ("_origins",)  # not a private attribute, which would be compared and pickled

    own_algorithm: ClassVar[str] = ""
    """The algorithm that these settings belong to; empty: all that train a language model alone."""

    free: ClassVar[frozenset[str]] = frozenset(
        (
            *("preset", "monitor", "threads", "save_every", "keep_checkpoints"),
            *("eval_episodes", "eval_every", "eval_metrics", "early_stopping", "verdict_episodes"),
            *("runtime", "workers", "engines", "learner_ranks", "colocate_all", "resources"),
            *("worker_seconds", "weights", "total_num_nodes", "vllm_required", "engine_memory"),
            *("smoke_run", "preset_gpus", "offload", "gradient_checkpointing", "fit_gpus"),
            *("minutes", "stop_early"),
        )
    )
    """Settings that a resumed run may change, because no weight depends on them."""

    preset: str = ""
    """Comma-separated presets, which supply the settings that are not given; later ones win. With
    `none` among them, pz chooses nothing for the game, the model or the machine."""

    smoke_run: bool = False
    """The run only shows that everything works, so it may have any model and skips comparisons."""

    preset_gpus: str = ""
    """The GPUs that pz chooses a large model's settings for, such as `8x80`, or `cpu`.
    `plan --gpus` sets it."""

    algorithm: str = "grpo"
    """The training algorithm: a name that `pz-agents agents` lists, or `./file.py:Name`. Where none
    is given, pz takes its best for the game."""

    env: str
    """The environment, e.g. `pz/Countdown-v0`; training uses its training split. Left out with
    `datasets`."""

    env_kwargs: Mapping[str, Any] = {}
    """Keyword arguments of the environment."""

    seed: int = pydantic.Field(default=0, ge=0)
    """Seed of tasks, sampling and shuffling."""

    steps: int = pydantic.Field(ge=1)
    """Training steps; each collects episodes and learns from them."""

    minutes: float | None = pydantic.Field(default=None, ge=0, allow_inf_nan=False)
    """Wall time after which the run ends, start-up and verdict included, unless `steps` end it
    first. A resumed run counts the time that it has used. 0 ends a stopped run where it is."""

    max_turns: int = pydantic.Field(default=10, ge=1)
    """Turn limit of an episode; in a game with `attempts`, of each attempt."""

    save_every: int = pydantic.Field(default=20, ge=1)
    """Steps between checkpoints; the last step is always saved."""

    keep_checkpoints: int = pydantic.Field(default=2, ge=1)
    """Newest checkpoints to keep; the best is kept beside them."""

    eval_episodes: EpisodeCount = 0
    """Held-out episodes per evaluation, or `all`; 0: no evaluation. They are played without
    exploration and pick the best checkpoint. With 0, the best is the one with the highest mean
    reward since the checkpoint before it."""

    eval_tasks: Literal["held_out", "set_aside"] = "held_out"
    """What evaluations play. `set_aside`: training tasks that are kept from training, so that the
    test does not choose the best checkpoint. A matrix sets this for `best` and `early_stopping`."""

    eval_every: int | None = pydantic.Field(default=None, ge=1)
    """Steps between evaluations, and after the last; None: at each checkpoint."""

    eval_metrics: str = ""
    """A function, `module:name` or `file.py:name`, that maps the evaluation's trajectories to a
    dict of extra metrics."""

    verdict_episodes: int | None = pydantic.Field(default=None, ge=0, le=100_000)
    """Held-out episodes of the verdict, which compares the result with the initial model and with
    random play; 0: no verdict. None: an eighth of the training episodes, from 32 to 128; fewer with
    `turns_per_step`, or for a run of fewer than 64."""

    monitor: MonitorName = "none"
    """Where metrics are logged besides `metrics.jsonl`."""

    threads: int = pydantic.Field(default=1, ge=1)
    """Torch's CPU threads; several help only above about 10 M parameters."""

    @pydantic.field_validator("preset_gpus")
    @classmethod
    def _check_gpus(cls, text: str) -> str:
        if text:
            Machine.parse(text)
        return text

    @pydantic.field_validator("algorithm", mode="before")
    @classmethod
    def _name_algorithm(cls, value: Any) -> Any:
        return name_algorithm(value) if isinstance(value, str | Algorithm) else value

    @pydantic.model_validator(mode="before")
    @classmethod
    def _read_values(cls, values: Any, info: pydantic.ValidationInfo) -> Any:
        if not isinstance(values, Mapping):
            return values
        values = dict(values)
        check_format(values.pop(FORMAT_KEY, None), "the configuration")  # config.json has it
        if info.context != _RESOLVED and not values.keys() >= IN_EVERY_STORED_RUN:
            values = cls._read_given(values)
            if values.get("preset") not in (None, "", "none"):
                raise ConfigError(
                    f"{cls.__name__} only checks settings, and applies no `preset`. Take "
                    "pz_agents.training.run.settings_of"
                )
        own = {"algorithm": cls.own_algorithm} if cls.own_algorithm else {}
        return cls._complete({**own, **values})

    @classmethod
    def _read_given(cls, values: Mapping[str, Any]) -> dict[str, Any]:
        """Return the user's own settings under the names and in the places that they have here."""
        given = accept_names(cls.own_algorithm, values)
        check_format(given.pop(FORMAT_KEY, None), "the configuration")  # a run's config.json has it
        for name, neutral in _WHOLE_VOCABULARY.items():
            if given.get(name) in neutral:
                del given[name]
        return given

    @classmethod
    def _explain_foreign_key(cls, key: str, values: Mapping[str, Any]) -> str:
        # Other methods' settings build on this module, so they are loaded by name.
        explain = load_object("pz_agents.settings.report:explain_foreign_key")
        return str(explain(cls, key, values))

    @classmethod
    def _complete(cls, values: dict[str, Any]) -> dict[str, Any]:
        """Return ``values`` with what follows from them."""
        return values

    def _with_origins(self, origins: Origins) -> Self:
        object.__setattr__(self, "_origins", origins)
        return self

    @property
    def episode_turns(self) -> int:
        """The most turns of an episode, over all its attempts."""
        return self.max_turns * split_attempts(self.env, self.env_kwargs)[0]

    @property
    def origins(self) -> Origins:
        """What has set each value that is no default; after pickling, all count as the user's."""
        return getattr(self, "_origins", {(): USER})

    def origin_of(self, *path: str) -> Origin:
        """Return what has decided a setting, e.g. ``origin_of("learner", "learning_rate")``."""
        part: Any = self
        for key in path:
            if isinstance(part, pydantic.BaseModel):
                if key not in part.model_fields_set:
                    return DEFAULT
                part = getattr(part, key)
            elif isinstance(part, tuple):
                part = part[int(key)]
            else:
                return find_origin(self.origins, path)
        return find_origin(self.origins, path, DERIVED)

    def model_copy(
        self, *, update: Mapping[str, Any] | None = None, deep: bool = False, origin: Origin = USER
    ) -> Self:
        """Return a copy with the values of ``update``, which come from ``origin``."""
        origins = replace_origins(self.origins, {(name,): origin for name in update or ()})
        return super().model_copy(update=update, deep=deep)._with_origins(origins)

    def resolved(self) -> dict[str, Any]:
        """Return every setting as a plain value."""
        return self.model_dump(mode="json")

    def identity(self) -> dict[str, Any]:
        """Return the settings that weights depend on; ids of benchmark cells are made of them."""
        budget = set() if self.minutes is None else {"minutes"}
        return self.model_dump(mode="json", exclude=set(self.free) - budget)


def parse_sources[SomeSettings: RunSettings](
    kind: type[SomeSettings], sources: Iterable[Source], name: str
) -> SomeSettings:
    """Validate what ``sources`` set, later ones over earlier ones; errors begin with ``name``."""
    values, origins = merge_sources(sources)
    if values.get("epochs") is not None and origins.get(("steps",), USER) != USER:
        del values["steps"]
    return parse_settings(kind, values, name, _RESOLVED)._with_origins(origins)


def change_values[SomeSettings: RunSettings](
    settings: SomeSettings, values: Mapping[SettingPath, Any], origins: Origins
) -> SomeSettings:
    """Return ``settings`` with other ``values``, which have these ``origins``, validated again.

    Raises:
        ConfigError: the values do not go together.
    """
    if not values:
        return settings
    changed: Any = settings
    for path, value in values.items():
        changed = replace_value(changed, path, value)
    parsed = parse_settings(type(settings), changed, "settings", _RESOLVED)
    return parsed._with_origins(replace_origins(settings.origins, origins))


class WeightSettings(Settings):
    """Which weights of a language model are trained, and how fast."""

    learning_rate: float = pydantic.Field(default=1e-6, gt=0, allow_inf_nan=False)
    """Peak learning rate of AdamW; 1e-4 is usual with LoRA."""

    max_grad_norm: float = pydantic.Field(default=1.0, gt=0)
    """Gradients are scaled down to this norm."""

    lora_rank: pydantic.NonNegativeInt | Mapping[str, Any] = 0
    """LoRA rank; 0 trains all weights. Or arguments of peft's `LoraConfig`, e.g. `{"r": 16,
    "lora_alpha": 16, "target_modules": ["q_proj"]}`."""

    precision: Literal["auto", "float32", "bfloat16"] = "auto"
    """Type of matrix products; auto takes bfloat16 where CUDA has it. What is trained stays
    float32, and so do log-probs and losses."""


class PolicySettings(WeightSettings):
    """How a language model learns from replies that it sampled itself."""

    options: Mapping[str, Any] = {}
    """The algorithm's own options, e.g. `options.beta=0.04`."""

    groups_per_step: int = pydantic.Field(default=8, ge=1)
    """Tasks (or states) per step."""

    group_size: int = pydantic.Field(default=8, ge=1)
    """Rollouts per task; RL without a critic usually needs 2 or more."""

    warmup_updates: int = pydantic.Field(default=0, ge=0)
    """Updates over which the learning rate rises."""

    policy_update_steps: int = pydantic.Field(default=1, ge=1)
    """Mini-batches per pass over a step's sequences, with one update each. With 1 and one pass, the
    policy ratio is 1 and clipping never acts."""

    max_tokens_per_microbatch: int = pydantic.Field(default=8192, ge=0)
    """Token limit of a micro-batch, padding included (0: none); halved when memory runs out. The
    loss does not depend on it."""

    max_new_tokens: int = pydantic.Field(default=256, ge=1)
    """Token limit of a reply. The template `native` raises this default."""

    reward_function: str = ""
    """A reward function, `module:name` or `file.py:name`. It gets `prompts`, `completions`,
    `completion_ids`, `trajectories` and the data set's columns, as lists, by keyword."""


class RankSettings(Settings):
    """Where the weights, gradients and optimizer of a language model are kept while it learns."""

    learner_ranks: int = pydantic.Field(default=1, ge=0)
    """Learner processes, sharded with FSDP2; 0: one per GPU that workers and engines leave free."""

    offload: bool = False
    """Keep weights, gradients, optimizer and reference in the host's memory, and bring one layer
    at a time to the GPU. With `colocate_all` they stay there while it learns, if they fit."""

    gradient_checkpointing: bool | None = None
    """Recompute activations to save memory, for a third more time; None: where a GPU needs it."""

    @property
    def sharded(self) -> bool:
        """Whether learner ranks hold what is trained, and not the process of the run."""
        return self.learner_ranks != 1 or self.offload


def name_model_device(settings: Any) -> str | None:
    """Return the ``device`` of a run's model. Beside ranks or engines, it computes as they do."""
    return ANY_GPU if settings.engines or settings.sharded else None


def count_ranks(settings: Any, free_gpus: float) -> int:
    """Return how many ranks learn in a run of any algorithm.

    ``learner_ranks=0`` means one beside each engine with ``colocate_all``, else one on each of the
    ``free_gpus``, which no engine or worker has.
    """
    usual = settings.engines if getattr(settings, "colocate_all", False) else max(free_gpus, 1)
    return int(getattr(settings, "learner_ranks", 1) or usual)


def adapter_rank(lora_rank: int | Mapping[str, Any]) -> int:
    """Return the rank that the setting ``lora_rank`` stands for; 0 without an adapter."""
    if isinstance(lora_rank, int):
        return lora_rank
    return int(lora_rank.get("r", 8)) if lora_rank else 0  # 8 is peft's default


def _check_runtime(name: str) -> str:
    kind, colon, address = name.partition(":")
    if name != "local" and (kind != "ray" or bool(colon) != bool(address)):
        raise ValueError("a runtime is local, ray or ray:ADDRESS, e.g. ray:auto")
    return name


class FleetSettings(Settings):
    """Where the processes live that play for the learner."""

    runtime: Annotated[str, pydantic.AfterValidator(_check_runtime)] = "local"
    """Where workers and engines run: `local`, `ray` (a private cluster), `ray:ADDRESS` or
    `ray:auto`."""

    engines: int = pydantic.Field(default=0, ge=0)
    """Inference engines: processes that sample, with vLLM if it can run, else transformers; 0: each
    player samples itself. Where it is not given, pz puts one vLLM engine beside a single learner
    on its GPU, if both fit."""

    vllm_required: bool = False
    """Stop (exit code 3) where engines cannot sample with vLLM."""

    engine_memory: float | None = pydantic.Field(default=None, gt=0, lt=1)
    """Share of its GPU's memory that a vLLM engine takes for weights and cache; None: 0.85, with
    `colocate_all` half of that."""

    colocate_all: bool = False
    """Put one engine and one learner rank on each GPU (without GPUs, on the same CPUs)."""

    worker_seconds: float = pydantic.Field(default=3600.0, gt=0)
    """Time limit of a worker or engine for a batch, and of a learner rank for a step."""

    weights: Literal["files", "group"] = "group"
    """How engines get new weights: from the learner or its ranks (through shared memory on one
    machine, else by broadcast), or as files. Workers without engines always get files, and an
    adapter always goes as files."""

    resources: Mapping[Literal["worker", "engine", "rank"], Mapping[str, float]] = {}
    """What each worker, engine and learner rank is given on a cluster: `cpus` (1), `gpus` (0; a
    rank or an engine 1 where there are any), or a resource of its nodes by name, e.g.
    `{"engine": {"gpus": 0.5}}`."""

    @property
    def engine_share(self) -> float:
        """The share of its GPU's memory that a vLLM engine takes."""
        return self.engine_memory or (0.425 if self.colocate_all else 0.85)


class EnvShare(Settings):
    """One of several environments of a run."""

    env: str
    """The environment."""

    weight: float = pydantic.Field(default=1.0, gt=0, allow_inf_nan=False)
    """Its share of the tasks, relative to the other weights."""

    env_kwargs: Mapping[str, Any] = {}
    """Its keyword arguments."""

    max_turns: int | None = pydantic.Field(default=None, ge=1)
    """Its turn limit; None: the run's."""

    @pydantic.model_validator(mode="before")
    @classmethod
    def _read_name(cls, value: Any) -> Any:
        return {"env": value} if isinstance(value, str) else value


class TrainSettings(FleetSettings, RankSettings, PolicySettings, RunSettings):
    """Everything that a training run of a language model depends on."""

    replaced_names: ClassVar[tuple[str, ...]] = ("epochs",)
    """What may be given in place of a setting, and turns into it."""

    datasets: tuple[DataSource, ...] = ()
    """Files of questions or chats to train on in place of an environment, mixed by weight.
    `epochs`, how often to go through them, may be given in place of `steps`, which it turns
    into."""

    envs: tuple[EnvShare, ...] = ()
    """Further environments, mixed with `env` by weight; a group stays in one. `env` has the weight
    1 unless it is listed too."""

    model: str = "tiny"
    """What to start from, e.g. `tiny` or a folder; `pz-agents models` lists what can be named.
    `MODEL?load_in_4bit=true` trains an adapter on its weights in 4 bits (QLoRA)."""

    agent: str = pydantic.Field(default="zeroshot", min_length=1)
    """The agent whose model is trained: one that `pz-agents agents` lists, `./file.py:Name`, or
    `program:COMMAND`. All its model calls are trained, at the run's `temperature`."""

    agent_kwargs: Mapping[str, Any] = {}
    """Keyword arguments of the agent, e.g. `agent_kwargs.tools=./my_tools.py`."""

    schedule: Literal["constant", "linear", "cosine"] | pydantic.PositiveInt = "constant"
    """Learning rate after warm-up: `constant`, `linear`, `cosine`, or a number N, which halves it
    after N steps without a higher reward. Linear and cosine end at 0; `plateau` means 20."""

    optimizer: Literal["adamw", "muon"] = "adamw"
    """`muon` updates the layers' matrices by Muon, and the other weights by AdamW, at one rate. It
    needs a single learner."""

    trained_layers: int = pydantic.Field(default=0, ge=0)
    """Train only so many decoder layers from the top, which saves time and memory; 0: all weights.
    Embeddings and head stay frozen."""

    iterations: int = pydantic.Field(default=1, ge=1)
    """Passes over the sequences of one step."""

    turns_per_update: int = pydantic.Field(default=0, ge=0)
    """Take one update for each so many turns, in the order of their episodes, as verl-agent does;
    0: off. A `policy_update_steps` above 1 replaces it."""

    correction: Literal[
        "none", "token_truncate", "token_mask", "seq_truncate", "seq_mask", "geo"
    ] = "none"
    """Importance weights for the gap between the sampler's and the learner's log-probs. The rules
    are in `pz_agents.algorithms.losses`. With none and `max_staleness`, the policy ratio is to the
    older weights that sampled."""

    kl_reward: float = pydantic.Field(default=0.0, ge=0)
    """Weight of a KL penalty in the reward; cannot be combined with `options.beta`, which is in the
    loss. The KL is to the starting weights. With a critic it comes off token by token."""

    kl_target: tuple[pydantic.PositiveFloat, pydantic.PositiveInt] | None = None
    """Adapt `kl_reward` to keep the KL per token near this value; None: fixed. With two, e.g.
    `[0.01, 2000]`, the second is the rollouts over which a KL that is far off changes the weight by
    a fifth (10000)."""

    uniform_kl: float = pydantic.Field(default=0.0, ge=0, allow_inf_nan=False)
    """Weight of KL(uniform || policy) over the listed commands, which keeps each of them in play;
    needs `choose`. Its unit is the run's largest advantage so far. Won groups with equal rewards
    get it too."""

    reward_model: str = ""
    """A model that scores conversations (a sequence classifier with one label)."""

    env_reward: float | None = None
    """Weight of the environment's own reward beside `reward_function` and `reward_model`; None:
    they replace it."""

    format_penalty: float = pydantic.Field(default=0.0, ge=0, allow_inf_nan=False)
    """Subtracted once from the return of a training episode that has a malformed reply. With
    `env_kwargs.reply_format=tags`, a reply without its tag is malformed too."""

    advantages_over: Literal["episodes", "turns"] = "episodes"
    """What a group's mean and deviation are taken over. With `turns`, as in verl-agent, each turn
    has its episode's reward, and GRPO and GiGPO also train on groups with equal rewards."""

    malformed_penalty: float = pydantic.Field(default=0.0, ge=0, allow_inf_nan=False)
    """Subtracted from the score of each turn with a malformed reply, and of no other turn; needs
    `advantages_over=turns`. A well-formed command that the game refuses costs nothing."""

    anchor_states: Literal["states", "observations"] = "states"
    """What is equal in the turns that GiGPO compares: the game's state, or the observation, as in
    verl-agent."""

    max_invalid_streak: int = pydantic.Field(default=10, ge=1)
    """Invalid actions in a row that end a training episode."""

    max_repeats: int = pydantic.Field(default=20, ge=1)
    """Repeats of one action without any change that end a training episode."""

    eval_temperature: float = pydantic.Field(default=0.0, ge=0, allow_inf_nan=False)
    """Temperature of held-out episodes, which pick the best checkpoint; 0 is greedy."""

    temperature: float = pydantic.Field(default=1.0, gt=0)
    """Temperature at which replies are sampled; the loss uses the same. There is no top-p or top-k:
    both bias the ratio."""

    choose: Choose = False
    """Every reply is an admissible command, and the loss is that of this restricted policy. `true`
    chooses token by token, which vLLM engines cannot do; `whole` takes the softmax over the
    commands' summed log-probs; `think` has a free thought before the command. Where none are listed
    the command is free."""

    template: str | None = None
    """The prompt template: `native` (best for pretrained chat models), `chat`, `coached` (with an
    example reply), `brief`, `recent` or `compact`; None: a bundled model's own, else `chat`."""

    return_to_states: bool = False
    """In one fixed game, start most groups in states that were reached before, and replay the best
    episode. A game without snapshots, or with chance, is trained as without it."""

    replay_wins: bool = False
    """While most episodes are lost, each step also imitates earlier wins."""

    concurrency: int = pydantic.Field(default=256, ge=1)
    """Episodes alive at once."""

    max_staleness: int = pydantic.Field(default=0, ge=0)
    """How many steps old the weights that sampled a group may be; older groups are dropped. 0 plays
    and trains in turn; 1 plays the next step's tasks while this one's are trained on, in a process
    of its own; more plays further ahead."""

    max_uses: int = pydantic.Field(default=1, ge=1)
    """How many steps may train on one group; N needs a `max_staleness` of N - 1 or more."""

    sampling: Policy = "fifo"
    """Which groups a step takes when more are stored than it needs: `fifo`, `latest`, `uniform`,
    or `priority` (newest weights first, less two steps for each use)."""

    stop_early: bool = False
    """Whether a run ends once it wins without exploration, or a gain has become unlikely."""

    early_stopping: EarlyStopping | None = None
    """Stop when a metric of your choice no longer improves."""

    workers: int = pydantic.Field(default=0, ge=0)
    """Processes that play episodes, at least one per engine; 0: the main process plays (on Ray, one
    actor)."""

    fit_gpus: bool = False
    """With `colocate_all`, take fewer engines and learner ranks where the machine has fewer GPUs,
    and lower `engine_memory` until both fit. The update stays the same."""

    backend: Literal["pz", "trl"] = "pz"
    """What loads, shards and syncs the model: pz's own learner, or TRL with accelerate. With `trl`,
    each of the `learner_ranks` also plays."""

    trl: Mapping[str, Any] = {}
    """Arguments of TRL's `GRPOConfig` for `backend=trl`, e.g. `trl.fsdp=false`."""

    @classmethod
    def _complete(cls, values: dict[str, Any]) -> dict[str, Any]:
        for name in TRUNCATED_SAMPLING:
            if name in values:
                raise ConfigError(
                    f"`{name}` ({values[name]!r}) cannot be used while training: it samples from "
                    "a part of the vocabulary and renormalises, so the log-probs of what was "
                    "sampled are too high and every policy ratio is too low by exactly the mass "
                    "that was kept. Remove it; `temperature` is allowed."
                )
        if not values.get("datasets"):
            return values
        if values.get("envs"):
            raise ConfigError("there are `envs` and `datasets` too; leave one of them out")
        env = values.get("env") or DATA_ENV
        if env != DATA_ENV:
            raise ConfigError(f"`env` is {env} and there are `datasets` too; leave one of them out")
        if values.get("eval_episodes"):
            values["datasets"] = hold_out_for_evaluation(values["datasets"])
        return {"max_turns": 1, **values, "env": env}

    @classmethod
    def _keys_in_mappings(cls, values: Mapping[str, Any]) -> Mapping[str, str]:
        chosen = values.get("algorithm", "grpo")
        remarks: dict[str, str] = {}
        first = [chosen] if isinstance(chosen, str) and is_algorithm(chosen) else []
        for name in [*first, *ALGORITHMS]:
            for option in type(load_algorithm(name).defaults).model_fields:
                remark = "" if name == chosen else f"an option of {name}, not of {chosen}"
                remarks.setdefault(f"options.{option}", remark)
        return remarks

    def origin_of(self, *path: str) -> Origin:
        """Return what has decided a setting, e.g. ``origin_of("options", "beta")``."""
        origin = super().origin_of(*path)
        if path == ("steps",):
            return self.origins.get(("epochs",), origin)
        if path[0] == "options" and path[1:] and path[1] not in self.options:
            usual = getattr(load_algorithm(self.algorithm).defaults, path[1], None)
            return DEFAULT if getattr(algorithm_options(self), path[1], None) == usual else DERIVED
        return origin

    def resolved(self) -> dict[str, Any]:
        """Return every setting and every option of the algorithm as plain values."""
        options = algorithm_options(self).model_dump(mode="json")
        return {**super().resolved(), "options": options}

    @pydantic.field_validator("schedule", mode="before")
    @classmethod
    def _read_plateau(cls, value: Any) -> Any:
        return _PLATEAU_STEPS if value == "plateau" else value

    @pydantic.field_validator("kl_target", mode="before")
    @classmethod
    def _add_kl_horizon(cls, value: Any) -> Any:
        return (value, _KL_HORIZON) if isinstance(value, int | float) else value

    @pydantic.model_validator(mode="wrap")
    @classmethod
    def _steps_of_epochs(cls, values: Any, parse: Callable[[Any], Self]) -> Self:
        if not isinstance(values, Mapping) or "epochs" not in values:
            return parse(values)
        values = dict(values)
        if (epochs := values.pop("epochs")) is None:
            return parse(values)
        if not isinstance(epochs, int | float) or epochs <= 0:
            raise ConfigError(f"`epochs` is {epochs!r}; it must be a number greater than 0")
        if values.get("steps") is not None:
            raise ConfigError(
                f"`epochs` is {epochs} and `steps` {values['steps']}; epochs decide the "
                "steps, so leave one of them out"
            )
        if not values.get("datasets"):
            raise ConfigError(
                f"`epochs` is {epochs} and there are no `datasets`: an environment's "
                "tasks have no end to come to. Set `steps`"
            )
        one = parse({**values, "steps": 1})
        rows = len(run_mixture(one, "train"))
        steps = math.ceil(epochs * rows / one.groups_per_step - 1e-9)
        return parse({**values, "steps": max(steps, 1)})

    @pydantic.model_validator(mode="after")
    def _check_staleness(self) -> TrainSettings:
        if self.batches_ahead < 0:
            raise ConfigError(
                f"`max_uses` is {self.max_uses} and `max_staleness` {self.max_staleness}: weights "
                f"are {self.max_uses - 1} steps behind at a group's last use. Set `max_staleness` "
                f"to {self.max_uses - 1} or more"
            )
        return self

    @pydantic.model_validator(mode="after")
    def _check_penalty(self) -> TrainSettings:
        if self.malformed_penalty and self.advantages_over != "turns":
            raise ConfigError(
                f"`malformed_penalty` ({self.malformed_penalty:g}) comes off single turns; set "
                "`advantages_over=turns` too. For a penalty on the episode, take `format_penalty`"
            )
        return self

    @pydantic.model_validator(mode="after")
    def _check_layers(self) -> TrainSettings:
        if self.trained_layers and self.lora_rank:
            raise ConfigError(
                "`trained_layers` and `lora_rank` both choose what is trained; set one of them to "
                "0. For an adapter on some layers, give `lora_rank` peft's `layers_to_transform`"
            )
        return self

    @pydantic.model_validator(mode="after")
    def _check_places(self) -> TrainSettings:
        if self.colocate_all and self.learner_ranks not in (0, self.engines):
            raise ConfigError(
                f"`colocate_all` puts an engine and a learner rank on each GPU, and there are "
                f"{self.engines} `engines` and {self.learner_ranks} `learner_ranks`; set both to "
                "the number of GPUs"
            )
        if self.colocate_all and not self.engines:
            raise ConfigError("`colocate_all` needs `engines`: one for each GPU; there are none")
        if self.vllm_required and not self.engines:
            raise ConfigError(
                "`vllm_required` is about `engines`, and there are none; set 1 or more"
            )
        return self

    @pydantic.model_validator(mode="after")
    def _check_evaluation(self) -> TrainSettings:
        if self.eval_every is not None and not self.eval_episodes:
            raise ConfigError(
                f"`eval_every` is {self.eval_every} and there are no `eval_episodes` to play; set "
                "them too (100 are usual)"
            )
        return self

    @pydantic.model_validator(mode="after")
    def _check_backend(self) -> TrainSettings:
        if self.trl and self.backend != "trl":
            raise ConfigError(f"`trl.{min(self.trl)}` is for TRL's backend; set backend=trl too")
        return self

    @property
    def sharded(self) -> bool:
        """Whether learner ranks hold what is trained; with `backend=trl` they are the fleet too."""
        return super().sharded or (self.backend == "trl" and self.has_fleet)

    @property
    def updates_per_step(self) -> int:
        """Optimizer steps that the rows of one step get; the least, where it updates by turns."""
        return self.iterations * self.policy_update_steps

    @property
    def updates_by_turns(self) -> bool:
        """Whether `turns_per_update` decides the mini-batches."""
        return self.turns_per_update > 0 and self.policy_update_steps == 1

    @property
    def has_fleet(self) -> bool:
        """Whether other processes play, looked after by the one that learns."""
        return self.workers > 0 or self.engines > 0 or self.runtime != "local"

    @property
    def batches_ahead(self) -> int:
        """Batches that may be played before they are needed; 0: play and train in turn."""
        return (self.max_staleness + 1) // self.max_uses - 1


def algorithm_options(settings: TrainSettings) -> Settings:
    """Return the algorithm's options with the user's changes.

    Raises:
        ConfigError: an option does not exist or is out of range.
    """
    from pz_agents.prompting.reflect_retry import RetryOptions  # with it come all agents

    algorithm = load_algorithm(settings.algorithm)
    defaults = algorithm.defaults
    values = {**defaults.model_dump(), **settings.options}
    if settings.kl_reward and "beta" in values and "beta" not in settings.options:
        values["beta"] = 0.0  # the algorithm's own would count the KL twice
    pays_later = settings.reward_function or settings.reward_model or settings.return_to_states
    if "max_rounds" in values and pays_later:
        # Dynamic sampling happens during play, where only the environment's reward is known.
        values |= {"max_rounds": 1, "when_short": "train"}
    for key in settings.options:
        if key in type(settings).model_fields and key not in type(defaults).model_fields:
            raise ConfigError(
                f"options of {settings.algorithm}: unknown key `{key}`. Did you mean `{key}` "
                "(at the top level)?"
            )
    options = parse_settings(type(defaults), values, f"options of {settings.algorithm}")
    if settings.correction != "none" and getattr(options, "form", "simple") != "simple":
        raise ConfigError(
            f"`correction` ({settings.correction}) weighs each token's advantage, and the form "
            f"`{getattr(options, 'form', '')}` of {settings.algorithm} has none a token; set it "
            "to none, or the form to simple"
        )
    if settings.learner_ranks != 1 and getattr(options, "form", "") == "pairwise":
        raise ConfigError(
            f"`learner_ranks` is {settings.learner_ranks}, and the form `pairwise` of "
            f"{settings.algorithm} compares rows that would be on different ranks; set it to 1, or "
            "the form to simple or squared"
        )
    if settings.datasets and hasattr(options, "own_share"):
        raise ConfigError(
            f"{settings.algorithm} needs an environment's expert to correct the model, and "
            "`datasets` (--data) have none; take `--algorithm sft`, or give `--env` instead"
        )
    compares = algorithm.critic is None and not getattr(options, "singletons", False)
    if settings.group_size == 1 and compares and not imitates(settings.algorithm):
        raise ConfigError(
            f"`group_size` is 1, and {settings.algorithm} compares the attempts at one task; set "
            "2 or more, or take ppo, whose critic needs no other attempt"
        )
    if settings.kl_target is not None and not settings.kl_reward:
        raise ConfigError(
            f"`kl_target` ({settings.kl_target[0]:g}) steers the weight `kl_reward`, which is 0; "
            "set that too (0.05 is usual)"
        )
    if settings.kl_reward and getattr(options, "selects_by_reward", False):
        raise ConfigError(
            f"`kl_reward` ({settings.kl_reward:g}) changes rewards, and {settings.algorithm} "
            "selects what it learns from by the reward itself; set it to 0, or take another, "
            "e.g. grpo or ppo"
        )
    if (
        settings.correction != "none"
        and settings.temperature != 1
        and isinstance(options, RetryOptions)
    ):
        raise ConfigError(
            f"`correction` ({settings.correction}) compares the log-probs of a retry with those "
            f"it would have had without guidance, which {settings.algorithm} knows at "
            f"`temperature` 1 alone; it is {settings.temperature:g}. Set it to 1, or `correction` "
            "to none"
        )
    beta = getattr(options, "beta", 0.0)
    if settings.kl_reward and beta:
        raise ConfigError(
            f"`kl_reward` ({settings.kl_reward:g}) puts the KL to the starting weights in the "
            f"reward and {settings.algorithm}'s `beta` ({beta:g}) puts it in the loss; both would "
            "count it twice. Set one of them to 0"
        )
    return options
