"""The memory plan: what a run that trains a language model will hold, before anything starts.

A plan is arithmetic on a model's ``Shape``, the settings and a ``Machine``. It loads no weights and
needs no GPU, so the machine may be one that is only described. The formulas are those of decoders
like Qwen2; ``benchmarks/studies/memory.py`` compares them with what the updater allocates. For
other architectures the weights are counted and the activations are a guess.

A run is refused only if not even one turn fits. Where long episodes do not, the plan says so.
"""

from __future__ import annotations

import bisect
import contextlib
import importlib.util
import itertools
import json
import math
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, NamedTuple

from pz_agents.algorithms import load_algorithm
from pz_agents.errors import WrongModelError
from pz_agents.learner.workload import Workload, find_workload
from pz_agents.models import find_hub_weights, find_recipe_model, is_hub_id, model_folder
from pz_agents.models._choices import CANNOT_CHOOSE
from pz_agents.models._scoring import LOGITS, PASS_TOKENS, PREFIX_BYTES
from pz_agents.models.files.adapter_base import read_base
from pz_agents.models.files.folders import has_weights
from pz_agents.prompting.conversation import TEMPLATES
from pz_agents.runtime._gpus import Machine as Machine
from pz_agents.training.configure.presets import layers, merge_presets
from pz_agents.training.settings import (
    RunSettings,
    TrainSettings,
    adapter_rank,
    algorithm_options,
    count_ranks,
)
from pz_envs.errors import ConfigError

PROMPT_TOKENS = 512
"""Tokens that an episode is assumed to begin with."""


OBSERVATION_TOKENS = 150
"""Tokens that an environment is assumed to add each turn."""


USED_REPLY = 0.3
"""Share of ``max_new_tokens`` that a reply is assumed to have on average."""


COMMAND_TOKENS = 160
"""Tokens that a turn's commands are assumed to add with ``choose=whole``, as in ALFWorld."""


_SAMPLED_TOKENS = 32_768
"""Tokens of a batch that transformers samples."""


_PREFILL_TOKENS = 8192
"""Tokens that vLLM reads in one pass."""


_ENGINE_BATCH = 256
"""Requests that vLLM samples in one step."""


_GRAPH_BYTES = 10**9
"""An allowance for vLLM's CUDA graphs and attention workspace. It has not been measured."""


LIBRARY_BYTES = 7 * 10**8
"""What a process holds without a GPU before any weights: Python, torch, transformers, numba."""


_MOST_TOKENS = 2**20


Parts = Mapping[str, int]
"""Bytes by what they hold."""


class PromptTokens(NamedTuple):
    """The tokens of an episode's ``first`` prompt, and those that each ``later`` turn adds."""

    first: int
    later: int

    def total(self, turns: float) -> int:
        """Return the prompt tokens of an episode of so many turns, each counted once."""
        return round(self.first + (turns - 1) * self.later)


@dataclass(frozen=True, slots=True)
class Shape:
    """The sizes of a language model.

    width: of the hidden states. inner: of the feed-forward layers. queries, keys: the widths of all
    query heads and of all key heads. context: most tokens of a row. tied: the head's weights are
    the embeddings. counted: the parameters in its files; 0: they follow from the sizes.
    heads: the number of query heads; 0: not known. stored_bytes: of a weight in its files.
    """

    layers: int
    width: int
    inner: int
    queries: int
    keys: int
    vocabulary: int
    context: int
    tied: bool
    counted: int = 0
    heads: int = 0
    stored_bytes: int = 2

    @property
    def embedding(self) -> int:
        """Parameters of the embeddings."""
        return self.vocabulary * self.width

    @property
    def root(self) -> int:
        """Parameters outside the layers: embeddings, head and last norm."""
        return self.embedding * (1 if self.tied else 2) + self.width

    @property
    def layer(self) -> int:
        """Parameters of one layer."""
        if self.counted:
            return (self.counted - self.root) // self.layers
        matrices = self.width * (2 * self.queries + 2 * self.keys + 3 * self.inner)
        return matrices + self.queries + 2 * self.keys + 2 * self.width

    @property
    def parameters(self) -> int:
        """Parameters of the whole model."""
        return self.root + self.layers * self.layer

    def adapter(self, rank: int) -> int:
        """Return the parameters of an adapter on all linear layers but the head."""
        sides = 7 * self.width + 2 * self.queries + 2 * self.keys + 3 * self.inner
        return self.layers * rank * sides

    def pinned_bytes(self) -> int:
        """Return the host memory of a vLLM engine that sleeps and keeps its 16-bit weights.

        vLLM copies each segment of torch's GPU allocator to pinned memory, which torch rounds up to
        a power of two. A fused matrix of 10 MiB or more is a segment; smaller ones share 20 MiB.
        """
        heights = (self.queries + 2 * self.keys, self.queries, 2 * self.inner, self.inner)
        sizes = [2 * self.width * height for height in heights] * self.layers
        sizes += [2 * self.embedding] * (1 if self.tied else 2)
        small = sum(size for size in sizes if size < 10 * 2**20)
        segments = [size for size in sizes if size >= 10 * 2**20]
        segments += [20 * 2**20] * math.ceil(small / (20 * 2**20))
        return sum(1 << (size - 1).bit_length() for size in segments)


SHAPES: Mapping[str, Shape] = {
    "qwen2.5-0.5b": Shape(24, 896, 4864, 896, 128, 151_936, 32_768, tied=True, heads=14),
    "qwen2.5-1.5b": Shape(28, 1536, 8960, 1536, 256, 151_936, 32_768, tied=True, heads=12),
    "qwen2.5-3b": Shape(36, 2048, 11_008, 2048, 256, 151_936, 32_768, tied=True, heads=16),
    "qwen2.5-7b": Shape(28, 3584, 18_944, 3584, 512, 152_064, 32_768, tied=False, heads=28),
}
"""Models that can be planned offline without their files, by how their names begin."""


def shape_of(model: str) -> Shape:
    """Return the shape of ``model``, from its files or, without them, from ``SHAPES``.

    Raises:
        WrongModelError: there is no such model, or its configuration does not name these sizes.
    """
    name = model.removeprefix("vllm:").partition("?")[0]
    try:
        folder = model_folder(name, weights=False)
    except WrongModelError:
        for beginning, shape in SHAPES.items():
            if Path(name).name.lower().startswith(beginning):
                return shape
        raise
    try:
        if (folder / "adapter_config.json").is_file():
            return shape_of(read_base(folder))
        return _read_shape(folder)
    except (OSError, KeyError, TypeError, ValueError) as error:
        raise WrongModelError(
            f"No memory plan for {model}: its sizes cannot be read ({error!r}). Plans are for "
            "decoders like Llama's and Qwen's; others are trained without one"
        ) from error


def _count_by_index(folder: Path, config: Mapping[str, Any]) -> int:
    """Return the parameters in shards that are not downloaded yet; 0 without their index."""
    index = folder / "model.safetensors.index.json"
    if not index.is_file() or "quantization_config" in config:
        return 0
    size = json.loads(index.read_text("utf-8")).get("metadata", {}).get("total_size", 0)
    return int(size) // _stored_bytes(config)


def _stored_bytes(config: Mapping[str, Any]) -> int:
    return 2 if (config.get("dtype") or config.get("torch_dtype")) in ("bfloat16", "float16") else 4


def _read_shape(folder: Path) -> Shape:
    from safetensors import SafetensorError, safe_open

    whole = json.loads((folder / "config.json").read_text("utf-8"))
    config = {**whole, **whole.get("text_config", {})}
    width, heads = int(config["hidden_size"]), int(config["num_attention_heads"])
    head = int(config.get("head_dim") or width // heads)
    is_whole = has_weights(folder)
    counted = 0 if is_whole else _count_by_index(folder, config)
    for path in folder.glob("model*.safetensors") if is_whole else ():
        try:
            with safe_open(path, "numpy") as file:
                names = file.keys()
                counted += sum(math.prod(file.get_slice(name).get_shape()) for name in names)
        except SafetensorError as error:
            raise ValueError(f"{path.name}: {error}") from error
    return Shape(
        layers=int(config["num_hidden_layers"]),
        width=width,
        inner=int(config["intermediate_size"]),
        queries=heads * head,
        keys=int(config.get("num_key_value_heads") or heads) * head,
        vocabulary=int(config["vocab_size"]),
        context=int(config.get("max_position_embeddings") or _MOST_TOKENS),
        tied=bool(config.get("tie_word_embeddings", True)),
        counted=counted,
        heads=heads,
        stored_bytes=_stored_bytes(config),
    )


def _workload(settings: RunSettings) -> Workload:
    if (workload := find_workload(settings)) is None:
        raise WrongModelError(f"{settings.algorithm} loads no language model that a plan covers")
    return workload


class _Run:
    """The bytes of each part of a run."""

    def __init__(
        self, given: RunSettings, machine: Machine, prompts: PromptTokens | None = None
    ) -> None:
        self.load = _workload(given)
        settings = self.load.training
        self.settings, self.machine = settings, machine
        first = (self.load.prompt_tokens or PROMPT_TOKENS) + OBSERVATION_TOKENS
        self.prompts = prompts or PromptTokens(first, OBSERVATION_TOKENS)
        self.shape = shape = shape_of(settings.model)
        options = algorithm_options(settings)
        gpu = machine.gpus > 0
        self.ranks = count_ranks(settings, machine.gpus - settings.engines)
        counts = (self.ranks, settings.engines)
        self.gpus = (max(counts) if settings.colocate_all else sum(counts)) * gpu
        self.offload = settings.offload and gpu
        self.sleeps = settings.colocate_all and not settings.batches_ahead and gpu
        recomputes = settings.gradient_checkpointing
        self.recomputes = gpu if recomputes is None else recomputes
        # Bytes of a number in a model as it is loaded, and in a matrix product.
        self.loaded = 2 if gpu else 4
        usual = self.loaded if machine.bfloat16 else 4
        self.product = {"auto": usual, "bfloat16": 2, "float32": 4}[settings.precision]
        self.lora = adapter_rank(settings.lora_rank)
        self.networks = [shape]
        if load_algorithm(settings.algorithm).critic and not self.load.is_frozen:
            body = shape_of(getattr(options, "critic_model", "") or settings.model)
            without_head = body.embedding + body.width + body.layers * body.layer
            self.networks.append(replace(body, tied=True, counted=without_head))
        self.parameters = sum(network.parameters for network in self.networks)
        self.trained = [
            network.adapter(self.lora) or network.parameters for network in self.networks
        ]
        if settings.trained_layers:
            self.trained[0] = min(settings.trained_layers, shape.layers) * shape.layer
        if self.load.is_frozen:
            self.trained = [0]
        self.reference = bool(getattr(options, "beta", 0.0) or settings.kl_reward) and not self.lora
        self.engine_bytes = int(settings.engine_share * machine.gpu_bytes)
        self.judge = shape_of(settings.reward_model).parameters if settings.reward_model else 0
        self.teacher = 0  # the trainer's process has the only one
        with contextlib.suppress(WrongModelError):  # a teacher may be a server
            if teacher := getattr(options, "teacher_model", ""):
                self.teacher = (find_recipe_model(teacher) or shape_of(teacher)).parameters
        self.parks = self.offload and self.sleeps  # tried, and kept if the learner then fits
        if self.parks:
            tokens = max(self.row(settings.max_turns), self.micro_batch())
            self.parks = sum(self.learner(tokens).values()) <= machine.usable

    def episode(self, turns: int) -> int:
        """Return the tokens of an episode of ``turns`` whose replies are as long as they may be."""
        template = TEMPLATES.get(self.settings.template or "")
        replies = 1 if template and template.trims_past else turns
        tokens = self.prompts.total(turns) + replies * self.settings.max_new_tokens
        return min(tokens, self.shape.context)

    def row(self, turns: int) -> int:
        """Return the tokens that the learner reads for such an episode, its commands included."""
        commands = COMMAND_TOKENS if self.settings.choose == "whole" else 0
        return self.episode(turns) + turns * commands

    def micro_batch(self) -> int:
        """Return the most tokens that the settings allow a micro-batch of several rows."""
        settings = self.settings
        batch = self.row(settings.max_turns) * settings.groups_per_step * settings.group_size
        return min(settings.max_tokens_per_microbatch or batch, batch)

    def state(self) -> dict[str, int]:
        """Return what all ranks hold together, however long the rows are."""
        frozen = self.product if self.settings.sharded else max(self.product, self.loaded)
        untrained = self.parameters - (0 if self.lora else sum(self.trained))
        kept = frozen if self.lora or self.settings.sharded else 4
        return {
            "weights": 4 * sum(self.trained) + kept * untrained,
            # Policy and critic learn one after the other.
            "gradients": 4 * max(self.trained),
            "optimizer": 8 * sum(self.trained),
            "reference": frozen * self.shape.parameters * self.reference,
        }

    def rank(self, tokens: int) -> dict[str, int]:
        """Return what a rank's device holds at the peak of an update in micro-batches so long."""
        if self.load.is_frozen:
            return {}
        shards = self.ranks if self.settings.trl.get("fsdp", True) else 1  # DDP keeps all
        state = {name: size // shards for name, size in self.state().items()}
        buffers, activations = max(self._moments(tokens), key=sum)
        streams = self.offload and not self.parks
        return {**({} if streams else state), "buffers": buffers, "activations": activations}

    def _moments(self, tokens: int) -> list[tuple[int, int]]:
        """Return the bytes of buffers and of activations at each moment that may be the peak.

        These are the backward passes through the head and through the last layer, and the end of
        the pass, when the gradients of embeddings and head are added to those before.
        """
        shape, size, sharded = self.shape, self.product, self.settings.sharded
        full = not self.lora
        # Without shards, autocast keeps copies of float32 weights, and hidden states are float32.
        casts = size == 2 and full and not sharded
        state = tokens * shape.width * (4 if casts else size)
        inner = tokens * shape.inner * size
        norms = (
            tokens
            * shape.width
            * (26 if casts else 8 + 4 * size if full else 12 if sharded else 20)
        )
        layer = norms + 4 * inner + 2 * size * tokens * (shape.queries + shape.keys)
        scores = self._attention_scores(tokens)
        layer += scores
        kept = min(self.settings.trained_layers or shape.layers, shape.layers)
        kept *= state if self.recomputes else layer
        in_head = kept + 4 * state
        logits = 14 * min(tokens * shape.vocabulary, LOGITS)
        in_layer = kept + layer * self.recomputes + (2 if full or sharded else 4) * inner + state
        in_layer += 2 * scores  # their gradient, before and after the softmax
        head = size * shape.embedding * full
        if not sharded:
            copies = 2 * casts * (shape.embedding + shape.layers * shape.layer)
            waiting = 4 * shape.embedding * full * shape.tied
            return [
                (max(copies, head), in_head + logits),
                (copies * (not self.recomputes) + 3 * head, in_head),
                (copies * (not self.recomputes) + waiting, in_layer),
                (8 * shape.embedding * full + waiting, 0),
            ]
        gathered = size * (shape.root + shape.layer)
        # A single rank reduces by two copies.
        reduced = 4 + (8 if self.ranks == 1 else size)
        return [
            (gathered + head, in_head + logits),
            (gathered + 3 * head, in_head),
            (gathered + head + (size + 4 * full) * shape.layer, in_layer),
            (2 * size * shape.root, kept),
            (reduced * shape.root * full, 0),
        ]

    def _attention_scores(self, tokens: int) -> int:
        """Return the bytes of one layer's attention matrix, where a kernel writes it out.

        On a GPU only torch's plain kernel takes grouped queries in float32.
        """
        shape = self.shape
        is_plain = self.machine.gpus > 0 and self.product == 4 and shape.keys < shape.queries
        return is_plain * 4 * shape.heads * tokens * min(tokens, shape.context)

    def sampler(self, cached: int, read: int) -> dict[str, int]:
        """Return what a model holds that keeps ``cached`` tokens and reads ``read`` in one pass."""
        shape = self.shape
        return {
            "weights": self.loaded * shape.parameters,
            "activations": self.loaded * read * (3 * shape.inner + 4 * shape.width),
            "KV cache": self.loaded * cached * 2 * shape.layers * shape.keys,
        }

    def copies(self) -> int:
        """Return how many models play on the first GPU, apart from a learner's and an engine's."""
        settings = self.settings
        players = settings.workers or int(settings.has_fleet or settings.batches_ahead > 0)
        copies = 0 if settings.engines else players + (settings.sharded or self.load.is_frozen)
        return copies + self.load.copies

    def playing(self) -> dict[str, int]:
        """Return what the first GPU holds while transformers plays on it, but the prefix cache."""
        settings = self.settings
        plays = not settings.engines or self.load.reads_states or self.load.copies
        if not (plays and self.machine.gpus):
            return {}
        learner, batch = self.learner(1), self.sampler(_SAMPLED_TOKENS, PASS_TOKENS)
        kept = () if self.offload else ("weights", "optimizer", "reference")
        return {
            "learner": sum(learner.get(name, 0) for name in kept),
            "engine": self.engine_bytes * settings.colocate_all,
            "copies": self.copies() * batch["weights"],
            **{name: learner[name] for name in ("world model", "reward model", "teacher")},
            "batch": batch["activations"] + batch["KV cache"],
            # In the weights' type, in float32, and their log-softmax.
            "logits": 10 * min(PASS_TOKENS * self.shape.vocabulary, LOGITS),
        }

    def prefix_cache(self) -> tuple[int, float]:
        """Return the bytes of the first GPU's prefix caches, and the share of slots that they hold.

        A prior's cache takes the room that is left, up to twice what its slots are assumed to need.
        """
        if not (playing := self.playing()):
            return 0, 1.0
        if not self.load.slots:
            return PREFIX_BYTES * max(self.copies(), 1), 1.0
        prompt = self.sampler(min(self.prompts.first, self.shape.context), 0)["KV cache"]
        needed = self.load.slots * prompt
        room = max(self.machine.usable - sum(playing.values()), prompt)
        return min(max(2 * needed, PREFIX_BYTES), room), min(room / needed, 1.0)

    def learner(self, tokens: int) -> dict[str, int]:
        """Return what the first rank's device holds: the rank, and models that play or judge."""
        settings = self.settings
        awake = settings.colocate_all and settings.batches_ahead > 0
        logits = 14 * min(tokens * self.shape.vocabulary, LOGITS)
        return {
            **self.rank(tokens),
            "engine": self.engine_bytes * awake,
            "sampling": self.copies() * sum(self.sampler(_SAMPLED_TOKENS, 0).values()),
            "world model": self.load.world_model_bytes,
            "reward model": self.loaded * self.judge,
            "teacher": self.loaded * self.teacher + logits * bool(self.teacher),
        }

    def engine(self, context: int = 0) -> dict[str, int]:
        """Return the least that an engine holds; vLLM wants cache for one whole ``context``.

        0 is the shortest context that will do: the longest episode.
        """
        if not self.settings.engines:
            return {}
        shape, context = self.shape, context or self.episode(self.settings.max_turns)
        parts = self.sampler(context, min(shape.context, _PREFILL_TOKENS))
        if self.machine.gpus:
            # Logits, log-probs, probabilities and noise, in float32.
            parts["activations"] += 16 * _ENGINE_BATCH * shape.vocabulary
            parts["CUDA graphs"] = _GRAPH_BYTES
        if self.lora:
            parts["adapter"] = self.loaded * shape.adapter(self.lora)
        return parts

    def engine_context(self) -> int:
        """Return the longest context that an engine has room for, up to the model's own."""
        if not (self.machine.gpus and self.settings.engines):
            return self.shape.context
        return bisect.bisect_right(
            range(1, self.shape.context + 1),
            self.engine_bytes,
            key=lambda context: sum(self.engine(context).values()),
        )

    def host(self, tokens: int) -> int:
        """Return the bytes of all processes' tensors in the host's memory."""
        settings, model = self.settings, self.loaded * self.shape.parameters
        critic = self.loaded * self.parameters - model
        copies = (model + critic) * settings.sharded  # the run's own
        if not (self.lora or self.load.is_frozen):
            # New weights: one copy in shared memory, if that is known to have room.
            shares = settings.weights == "group" and model <= self.machine.shared_bytes
            copies += model * (min(settings.engines, 1) if shares else settings.engines)
        elif self.sleeps:
            copies += self.shape.pinned_bytes() * settings.engines
        if not self.machine.gpus:
            return copies + self.ranks * sum(self.rank(tokens).values()) + self._cpu_processes()
        # Every rank makes a whole reference and a whole critic before it keeps its shards.
        loading = self.ranks * (model * self.reference + critic) * settings.sharded
        saving = model * (settings.sharded and not self.lora)  # the first rank gathers the policy
        return copies + max(loading, sum(self.state().values()) * self.offload + saving)

    def _cpu_processes(self) -> int:
        """Return the bytes of libraries and of the models that sample, without GPUs."""
        from pz_agents.models._cpu import rounded_bytes, sampler_bytes

        settings, shape = self.settings, self.shape
        weights, packed = 4 * shape.parameters, sampler_bytes(shape.parameters, shape.width)
        processes = 1 + settings.workers + settings.engines + self.ranks * settings.sharded
        players = settings.engines or settings.workers
        if self.load.is_frozen:
            played = shape.stored_bytes * shape.parameters
            models = max(players, 1) * (
                packed + shape.stored_bytes * shape.embedding if packed else played
            )
        else:
            models = players * (weights + packed) or packed
            if self.load.keeps_rounded and self.lora:
                models += rounded_bytes(shape.parameters, shape.width)
        return processes * LIBRARY_BYTES + models

    def problems(self) -> Iterator[str]:
        """Yield why the run cannot start."""
        settings, machine, turn = self.settings, self.machine, self.row(1)
        if settings.precision == "bfloat16" and not machine.bfloat16:
            yield "`precision` is bfloat16, which these GPUs lack"
        # A machine that is only described is taken to have vLLM.
        has_vllm = not machine.host_bytes or importlib.util.find_spec("vllm") is not None
        if settings.choose is True and settings.engines and machine.gpus and has_vllm:
            yield CANNOT_CHOOSE
        limits = []
        if not settings.runtime.startswith("ray:"):  # a cluster has other machines too
            limits.append(("the host", self.host(turn), machine.host_bytes))
            if self.gpus > machine.gpus:
                yield (
                    f"{self.ranks} `learner_ranks` and {settings.engines} `engines` take "
                    f"{self.gpus} GPUs"
                )
        learner = self.learner(turn)
        limits += [
            (f"a learner with one turn of {turn:,} tokens", sum(learner.values()), machine.usable),
            ("an engine", sum(self.engine().values()), self.engine_bytes),
        ]
        if settings.colocate_all:
            kept = () if self.offload else ("weights", "optimizer", "reference")
            held = sum(learner.get(name, 0) for name in (*kept, "world model"))
            held += learner["sampling"] * self.load.reads_states
            limits.append(("an engine with its learner", self.engine_bytes + held, machine.usable))
        for who, needed, limit in limits:
            if 0 < limit < needed:
                yield f"{who} needs {size_text(needed)} and has {size_text(limit)}"

    def longest_row(self) -> int:
        """Return the most tokens of a micro-batch that fit a GPU."""
        return bisect.bisect_right(
            range(1, _MOST_TOKENS + 1),
            self.machine.usable,
            key=lambda tokens: sum(self.learner(tokens).values()),
        )


@dataclass(frozen=True, slots=True)
class Plan:
    """What a run takes of a machine.

    Attributes:
        settings: of the language model's learner and engines.
        machine: what it was planned for.
        shape: of the model.
        ranks: processes that learn.
        gpus: that ranks and engines take together; 0 on a machine without any.
        row: tokens of an episode that uses every turn and every token of its replies, and with
            ``choose=whole`` those of its commands.
        longest_row: tokens of the longest row that fits; 0 without GPUs.
        tokens: of the micro-batch that ``learner`` is for.
        learner: what the fullest learner's GPU holds at its peak.
        engine: what each engine's GPU holds; empty without engines.
        engine_context: the longest context that an engine has room for, up to the model's own.
        host_bytes: tensors in the host's memory, of all processes; without GPUs, libraries too.
        checkpoint_bytes: one checkpoint on disk.
        policy_bytes: the trained model alone on disk.
        problems: why the run cannot start; empty if it can.
        run_settings: of the whole run, where it has more than a language model.
        prompts: the prompt tokens that a rehearsal measured; None where they are assumed.
        playing: what the first GPU holds while transformers plays; empty if only engines do.
        cached_share: of a search's slots, whose prompts the prefix cache holds.
    """

    settings: TrainSettings
    machine: Machine
    shape: Shape
    ranks: int
    gpus: int
    row: int
    longest_row: int
    tokens: int
    learner: Parts
    engine: Parts
    engine_context: int
    host_bytes: int
    checkpoint_bytes: int
    policy_bytes: int
    problems: tuple[str, ...]
    run_settings: RunSettings | None = None
    prompts: PromptTokens | None = None
    playing: Parts = field(default_factory=dict)
    cached_share: float = 1.0

    @property
    def fits(self) -> bool:
        """Whether the run can start; its longest episodes may still be too long."""
        return not self.problems

    @property
    def fits_every_row(self) -> bool:
        """Whether the run can start and its longest episodes fit too."""
        return self.fits and (not self.gpus or self.longest_row >= self.row)

    @property
    def fits_playing(self) -> bool:
        """Whether the largest batch that transformers plays fits beside a full prefix cache."""
        return sum(self.playing.values()) <= self.machine.usable

    @property
    def learner_bytes(self) -> int:
        """The peak of the fullest learner's GPU."""
        return sum(self.learner.values())

    @property
    def disk_bytes(self) -> int:
        """The checkpoints that are kept, the best one, and one more while it is written."""
        written = math.ceil(self.settings.steps / self.settings.save_every)
        return self.checkpoint_bytes * min(self.settings.keep_checkpoints + 2, written)


def plan_memory(
    settings: RunSettings, machine: Machine, prompts: PromptTokens | None = None
) -> Plan:
    """Return what a run with ``settings`` takes of ``machine``; ``prompts`` are measured.

    Raises:
        WrongModelError: the model's shape is not known; see ``shape_of``.
    """
    run = _Run(settings, machine, prompts)
    row, longest = run.row(run.settings.max_turns), run.longest_row()
    tokens = max(row, run.micro_batch())
    if machine.gpus:
        tokens = max(min(tokens, longest), run.row(1))
    learner, engine = run.learner(tokens), run.engine()
    if engine:
        engine["KV cache"] += max(run.engine_bytes - sum(engine.values()), 0)
    policy = 4 * run.trained[0] if run.lora else 2 * run.shape.parameters
    if run.load.is_frozen and _has_hub_weights(run.settings.model):
        policy = 0
    critic = 2 * (run.parameters - run.shape.parameters)
    cache, cached_share = run.prefix_cache()
    playing = run.playing() | {"prefix cache": cache}
    return Plan(
        settings=run.settings,
        machine=machine,
        shape=run.shape,
        ranks=run.ranks,
        gpus=run.gpus,
        row=row,
        longest_row=longest,
        tokens=tokens,
        learner={name: size for name, size in learner.items() if size},
        engine=engine,
        engine_context=run.engine_context(),
        host_bytes=run.host(tokens),
        checkpoint_bytes=policy + critic + 12 * sum(run.trained),
        policy_bytes=policy,
        problems=tuple(run.problems()),
        run_settings=settings,
        prompts=prompts,
        playing={name: size for name, size in playing.items() if size},
        cached_share=cached_share,
    )


def _has_hub_weights(model: str) -> bool:
    """Return whether a checkpoint refers to this model, if it is frozen, and holds no copy."""
    try:
        return is_hub_id(model) or find_hub_weights(model) is not None
    except WrongModelError:  # it is planned by its name
        return False


def longest_row(settings: TrainSettings) -> int:
    """Return the tokens of the longest row, or micro-batch, that fits this machine's GPUs.

    0 says that no limit is known: there is no GPU or no plan for the model, or the run was started
    although by the plan not even one turn fits.
    """
    try:
        run = _Run(settings, Machine.here())
    except WrongModelError:
        return 0
    longest = run.longest_row()
    return longest if longest >= run.row(1) else 0


def prefix_cache_bytes(settings: RunSettings) -> int:
    """Return the size of a prior's prefix cache on this machine's first GPU."""
    try:
        return _Run(settings, Machine.here()).prefix_cache()[0] or PREFIX_BYTES
    except WrongModelError:
        return PREFIX_BYTES


def parks_state(settings: Any) -> bool:
    """Return whether offloaded ranks have weights and optimizer on their GPUs while they learn.

    They do where engines sleep meanwhile and all fits. It is parked on the host between steps.
    Otherwise it stays there, and each pass brings in one layer at a time.
    """
    if not (settings.offload and settings.colocate_all):
        return False
    try:
        return _Run(settings, Machine.here()).parks
    except WrongModelError:
        return False


def shortened_context(settings: Any) -> int:
    """Return the context that engines on this machine must keep to; 0: the model's own.

    It is never shorter than the longest episode that the plan expects.
    """
    if not settings.engines or settings.runtime.startswith("ray:"):  # a cluster has other GPUs
        return 0
    try:
        run = _Run(settings, Machine.here())
    except WrongModelError:
        return 0
    context = run.engine_context()
    return context if run.episode(run.settings.max_turns) <= context < run.shape.context else 0


def advice(settings: RunSettings, tokens: int) -> str:
    """Return sentences for an error after memory ran out with ``tokens``: changes and their prices.

    Changes that the run can go on with come first. Without a plan for the model they have no price.
    """
    machine = Machine.here()

    def price(change: Mapping[str, Any]) -> int:
        try:
            run = _Run(_change(settings, change), machine)
        except WrongModelError:
            return 0
        shorter = change.keys() & {"max_turns", "max_new_tokens"}
        return sum(run.learner(tokens // 2 if shorter else tokens).values())

    now = price({})
    free: list[str] = []
    others: list[str] = []
    for change in [*_placements(settings, machine), *_savings(settings, machine)]:
        if _is_allowed(settings, change) and ((size := price(change)) < now or not now):
            text = change_text(change) + (f" ({size_text(size)})" if size else "")
            (free if change.keys() <= settings.free else others).append(text)
    sentences = [f"By the plan a learner needs {size_text(now)}."] if now else []
    if free:
        sentences.append(f"Set one of these and go on: {', '.join(free)}.")
    listed = ", ".join([*others, "a smaller model"])
    begin = "Or set" if free else "Set"
    return " ".join([*sentences, f"{begin} one of these and train into another folder: {listed}."])


def nearest_fit(
    settings: RunSettings, machine: Machine, prompts: PromptTokens | None = None
) -> dict[str, Any] | None:
    """Return the smallest change of settings with which the run fits; None if there is none.

    It is one with which every row fits, if there is one. Changes that leave the trained weights as
    they are come before all others, and fewer changes before more.
    """
    savings = _savings(settings, machine)
    choices = [
        (placement, *chosen)
        for count in range(4)
        for chosen in itertools.combinations(savings, count)
        for placement in [{}, *_placements(settings, machine)]
    ]
    changes = [{key: value for part in parts for key, value in part.items()} for parts in choices]
    changes.sort(key=lambda change: len(change.keys() - settings.free))
    starts = None
    for change in changes:
        if _is_allowed(settings, change):
            plan = plan_memory(_change(settings, change), machine, prompts)
            if plan.fits_every_row:
                return change
            if plan.fits and starts is None:
                starts = change
    return starts


def _placements(settings: Any, machine: Machine) -> list[dict[str, Any]]:
    """Return other ways to deal the machine's GPUs to ranks and engines, the nearest first."""
    now = {"learner_ranks": settings.learner_ranks, "engines": settings.engines}
    changes = []
    nearest = settings.engines if settings.colocate_all else settings.learner_ranks
    for ranks in sorted(range(1, machine.gpus + 1), key=lambda n: abs(n - nearest)):
        engines = ranks if settings.colocate_all else min(settings.engines, machine.gpus - ranks)
        wanted = {"learner_ranks": ranks, "engines": engines}
        changes.append({key: value for key, value in wanted.items() if value != now[key]})
    # Named again, because a preset for 8 GPUs stops sharing them once it is given numbers.
    shared = {**now, "colocate_all": True} if settings.colocate_all else {}
    return [shared | change for change in changes if change]


def _savings(given: RunSettings, machine: Machine) -> list[dict[str, Any]]:
    """Return changes that may help, those that change the run least first."""
    load = _workload(given)
    settings = load.training
    recomputes = settings.gradient_checkpointing
    changes: list[dict[str, Any]] = []
    if not (machine.gpus if recomputes is None else recomputes):
        changes.append({"gradient_checkpointing": True})
    if settings.choose is True and settings.engines:
        changes.append({"choose": "whole"})
    if machine.gpus and settings.engines:
        changes += [{"engine_memory": share} for share in (0.3, 0.6, 0.9)]
    if machine.gpus and not settings.offload:
        changes.append({"offload": True})
    if settings.precision == ("float32" if machine.bfloat16 else "bfloat16"):
        changes.append({"precision": "bfloat16" if machine.bfloat16 else "float32"})
    if not settings.lora_rank:
        changes.append({"lora_rank": 16})
    if settings.max_turns > 1:
        changes.append({"max_turns": settings.max_turns // 2})
    if settings.max_new_tokens > 1:
        changes.append({"max_new_tokens": settings.max_new_tokens // 2})
    if load_algorithm(settings.algorithm).critic:
        changes.append(
            {"algorithm": "grpo", **({"group_size": 8} if settings.group_size < 2 else {})}
        )
    return [{load.names.get(key, key): change[key] for key in change} for change in changes]


def _change(settings: RunSettings, change: Mapping[str, Any]) -> RunSettings:
    """Return the changed settings; another algorithm begins with its own options."""
    values = {**settings.model_dump(), "preset": ""}
    if change.keys() & {"algorithm", "rl_algorithm"}:
        values["options"] = {}
    for key, value in change.items():
        section, _, name = key.rpartition(".")
        ((values[section] or {}) if section else values)[name] = value
    return type(settings).model_validate(values)


def _is_allowed(settings: RunSettings, change: Mapping[str, Any]) -> bool:
    try:
        algorithm_options(_workload(_change(settings, change)).training)
    except ConfigError:
        return False
    return True


def fitting_presets(
    settings: RunSettings, machine: Machine, prompts: PromptTokens | None = None
) -> list[str]:
    """Return the presets for GPUs with which every row fits, in place of the run's own."""
    given = {"algorithm": _workload(settings).training.algorithm}
    presets = {
        name: merge_presets([name], given=given) for name in layers()["hardware"] if name != "cpu"
    }
    keys = {"colocate_all"}.union(*presets.values())
    usual = {key: TrainSettings.model_fields[key].default for key in keys}
    names, fitting = _workload(settings).names, []
    for name, preset in presets.items():
        change = {
            names.get(key, key): value
            for key, value in (usual | preset).items()
            if key in names or key in type(settings).model_fields
        }
        if (
            _is_allowed(settings, change)
            and plan_memory(_change(settings, change), machine, prompts).fits_every_row
        ):
            fitting.append(name)
    return fitting


def check_plan(plan: Plan) -> None:
    """Refuse a run that cannot fit.

    Raises:
        ConfigError: it does not fit; the message has the nearest settings that do.
    """
    if not plan.fits:
        raise ConfigError(
            f"{plan.settings.model} does not fit {plan.machine}: {'; '.join(plan.problems)}. "
            f"{describe_remedy(plan)}"
        )


def describe_remedy(plan: Plan) -> str:
    """Return the nearest settings with which a run fits, as a sentence."""
    change = nearest_fit(plan.run_settings or plan.settings, plan.machine, plan.prompts)
    if not change:
        return "No setting near these helps: take a smaller model, or more or larger GPUs"
    return f"The nearest settings that fit: {change_text(change, '--set ')}"


def change_text(change: Mapping[str, Any], option: str = "") -> str:
    """Return changed settings as the command line takes them, each after ``option``."""
    return " ".join(f"{option}{key}={str(value).lower()}" for key, value in change.items())


def size_text(size: float) -> str:
    """Return bytes as GB or MB, which are powers of ten."""
    return f"{size / 1e9:,.1f} GB" if size >= 1e9 else f"{size / 1e6:.1f} MB"


def plan_text(plan: Plan) -> str:
    """Return the plan for a terminal."""
    settings, machine = plan.settings, plan.machine
    usable = f", of which tensors may take {size_text(machine.usable)} each" if plan.gpus else ""
    lines = [f"{settings.model}, {plan.shape.parameters:,} parameters, on {machine}{usable}"]
    tables = {
        f"learner ({plan.ranks} x), {plan.tokens:,} tokens": plan.learner,
        f"engine ({settings.engines} x)": plan.engine,
        "first GPU, while it plays": plan.playing,
    }
    rows: list[tuple[str, int]] = []
    for title, parts in tables.items():
        if parts:
            rows.append((title, sum(parts.values())))
            rows += [(f"  {name}", size) for name, size in parts.items()]
    rows += [("host memory", plan.host_bytes), ("disk", plan.disk_bytes)]
    rows.append(("  one checkpoint", plan.checkpoint_bytes))
    lines += [f"{name:<32}{size_text(size):>10}" for name, size in rows if size]
    if plan.gpus and plan.fits:
        most = min(plan.longest_row, max(plan.shape.context, plan.row))
        lines.append(
            f"Rows of up to {most:,} tokens fit; the longest episode has about {plan.row:,}."
        )
        if not plan.fits_every_row:
            lines.append(f"Longer rows are cut. {describe_remedy(plan)}")
        lines += _list_warnings(plan)
    return "\n".join(lines)


def _list_warnings(plan: Plan) -> Iterator[str]:
    """Yield what may slow down or stop a run that can start."""
    if not plan.fits_playing:
        fix = "Lower `engine_memory`" if "engine" in plan.playing else "Take a smaller model"
        yield f"The first GPU may run out of memory while it plays long episodes. {fix}."
    if plan.cached_share < 1:
        yield (
            f"The prefix cache holds {plan.cached_share:.0%} of the live episodes at their "
            "longest, so prompts may be read again. Lower `slots`."
        )
    first, count = plan.gpus, plan.machine.gpus
    if first < count:
        idle = f"GPU {first} stays" if first == count - 1 else f"GPUs {first} to {count - 1} stay"
        yield f"{idle} idle. `learner_ranks` and `engines` say how many a run takes."
