"""The bytes that each part of a run holds: ranks, engines, models that play, and the host.

The formulas are those of decoders like Qwen2; ``benchmarks/studies/memory.py`` compares them with
what the updater allocates. For other architectures the weights are counted and the activations are
a guess.
"""

import bisect
import contextlib
import copy
import importlib.util
from collections.abc import Iterator
from dataclasses import replace
from typing import NamedTuple

from pz_agents.algorithms import load_algorithm
from pz_agents.errors import WrongModelError
from pz_agents.learner.memory.shapes import MOST_TOKENS, shape_of
from pz_agents.learner.workload import Workload, find_workload
from pz_agents.models import find_recipe_model
from pz_agents.models._choices import CANNOT_CHOOSE
from pz_agents.models._scoring import FUSED_CHUNKS, LOGITS, MOST_ROWS, PASS_TOKENS
from pz_agents.prompting.conversation import TEMPLATES
from pz_agents.runtime._gpus import Machine
from pz_agents.training.settings import (
    RunSettings,
    adapter_rank,
    algorithm_options,
    count_ranks,
)

PROMPT_TOKENS = 512
"""Tokens that an episode is assumed to begin with."""


OBSERVATION_TOKENS = 150
"""Tokens that an environment is assumed to add each turn."""


LIST_TOKENS = 150
"""Tokens that a turn's list of commands is assumed to add where a template keeps old lists. With
`coached`, a turn of ALFWorld adds 298 tokens in all."""


USED_REPLY = 0.3
"""Share of ``max_new_tokens`` that a reply is assumed to have on average."""


COMMAND_TOKENS = 160
"""Tokens that a turn's commands are assumed to add with ``choose=whole``, as in ALFWorld."""


STORED_BYTES = 12
"""Bytes on disk for each token that a training has played: its id, its log-prob, its text."""


_BUSY_TOKENS = 4096
"""Tokens of a micro-batch that keep a GPU busy. Down to these, smaller micro-batches are assumed to
cost less time than recomputation."""


_PREFILL_TOKENS = 8192
"""Tokens that vLLM reads in one pass."""


_ENGINE_BATCH = 256
"""Requests that vLLM samples in one step."""


_GRAPH_BYTES = 10**9
"""An allowance for vLLM's CUDA graphs and attention workspace. It has not been measured."""


_BESIDE_LEARNER = ("16-bit weights", "world model", "reward model", "teacher")


LIBRARY_BYTES = 7 * 10**8
"""What a process holds without a GPU before any weights: Python, torch, transformers, numba."""


class PromptTokens(NamedTuple):
    """The tokens of an episode's ``first`` prompt, and those that each ``later`` turn adds."""

    first: int
    later: int

    def total(self, turns: float) -> int:
        """Return the prompt tokens of an episode of so many turns, each counted once."""
        return round(self.first + (turns - 1) * self.later)


def size_text(size: float) -> str:
    """Return bytes as GB or MB, which are powers of ten."""
    return f"{size / 1e9:,.1f} GB" if size >= 1e9 else f"{size / 1e6:.1f} MB"


def workload_of(settings: RunSettings) -> Workload:
    """Return a run's workload; raises WrongModelError if it has none."""
    if (workload := find_workload(settings)) is None:
        raise WrongModelError(f"{settings.algorithm} loads no language model that a plan covers")
    return workload


class Footprint:
    """The bytes of each part of a run."""

    def __init__(
        self, given: RunSettings, machine: Machine, prompts: PromptTokens | None = None
    ) -> None:
        self.load = workload_of(given)
        settings = self.load.training
        self.settings, self.machine = settings, machine
        first = (self.load.prompt_tokens or PROMPT_TOKENS) + OBSERVATION_TOKENS
        template = TEMPLATES.get(settings.template or "")
        keeps_lists = template is not None and template.by_family and not template.trims_past
        later = OBSERVATION_TOKENS + LIST_TOKENS * keeps_lists
        self.prompts = prompts or PromptTokens(first, later)
        self.shape = shape = shape_of(settings.model)
        options = algorithm_options(settings)
        gpu = machine.gpus > 0
        self.ranks = count_ranks(settings, machine.gpus - settings.engines)
        counts = (self.ranks, settings.engines)
        self.gpus = (max(counts) if settings.colocate_all else sum(counts)) * gpu
        self.offload = settings.offload and gpu
        self.on_trl = settings.backend == "trl"
        self.uses_ddp = settings.sharded and not settings.trl.get("fsdp", True)
        self.sleeps = settings.colocate_all and not settings.batches_ahead and gpu
        self.may_recompute = gpu and settings.gradient_checkpointing is None
        self.recomputes = self.may_recompute or bool(settings.gradient_checkpointing)
        self.keeps_logits = False
        self.is_fused = gpu and machine.bfloat16 and not self.on_trl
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
            tokens = max(self.row(settings.episode_turns), self.micro_batch())
            self.parks = sum(self.learner(tokens).values()) <= machine.usable
        if self.may_recompute:
            self.recomputes = False
            tokens = max(self.row(settings.episode_turns), min(self.micro_batch(), _BUSY_TOKENS))
            self.recomputes = sum(self.learner(tokens).values()) > machine.usable
        if self.is_fused and not self.recomputes:
            tokens, self.keeps_logits = self.peak_tokens(), True
            self.keeps_logits = sum(self.learner(tokens).values()) <= machine.usable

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
        batch = self.row(settings.episode_turns) * settings.groups_per_step * settings.group_size
        return min(settings.max_tokens_per_microbatch or batch, batch)

    def peak_tokens(self) -> int:
        """Return the tokens of the largest micro-batch that the run is expected to take."""
        tokens = max(self.row(self.settings.episode_turns), self.micro_batch())
        return max(min(tokens, self.most_tokens()), self.row(1)) if self.machine.gpus else tokens

    def state(self) -> dict[str, int]:
        """Return what all ranks hold together, however long the rows are."""
        frozen = self.product if self.settings.sharded else max(self.product, self.loaded)
        if self.on_trl and not self.lora:
            frozen = 4  # as TRL has loaded it
        untrained = self.parameters - (0 if self.lora else sum(self.trained))
        kept = frozen if self.lora or self.settings.sharded else 4
        saved = kept * self.shape.parameters - self.shape.weight_bytes(kept)  # by 4-bit weights
        return {
            "weights": 4 * sum(self.trained) + kept * untrained - saved,
            # Policy and critic learn one after the other.
            "gradients": (8 if self.uses_ddp else 4) * max(self.trained),  # DDP's buckets too
            "optimizer": 8 * sum(self.trained),
            "reference": frozen * self.shape.parameters * self.reference,
        }

    def rank(self, tokens: int) -> dict[str, int]:
        """Return what a rank's device holds at the peak of an update in micro-batches so long."""
        if self.load.is_frozen:
            return {}
        shards = 1 if self.uses_ddp else self.ranks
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
        logits = self._logits(tokens)
        in_layer = kept + layer * self.recomputes + (2 if full or sharded else 4) * inner + state
        in_layer += 2 * scores  # their gradient, before and after the softmax
        head = size * shape.embedding * full
        if not sharded:
            copies = 2 * casts * (shape.embedding + shape.layers * shape.layer)
            waiting = 4 * shape.embedding * full * shape.tied
            waiting += size * shape.width * shape.inner * shape.is_4bit  # one matrix, dequantized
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
            # TRL's reference is one unit of FSDP2, which is gathered whole for its pass.
            (size * shape.parameters * (self.on_trl and self.reference), logits),
        ]

    def _logits(self, tokens: int) -> int:
        """Return the bytes of the logits and their gradient, in the backward pass of the head."""
        count = tokens * self.shape.vocabulary
        plain = 14 * min(count, LOGITS)  # also on a card, for restricted tokens and for a teacher
        if not self.is_fused:
            return plain
        chunk = min(count, FUSED_CHUNKS * LOGITS)
        return max(plain, self.product * (chunk + (count if self.keeps_logits else chunk)))

    def _attention_scores(self, tokens: int) -> int:
        """Return the bytes of one layer's attention matrix, where a kernel writes it out.

        On a GPU only torch's plain kernel takes grouped queries in float32. TRL's padded rows
        meet it; a trie is read in blocks.
        """
        shape = self.shape
        is_padded = self.machine.gpus > 0 and self.on_trl
        is_plain = is_padded and self.product == 4 and shape.keys < shape.queries
        return is_plain * 4 * shape.heads * tokens * min(tokens, shape.context)

    def sampler(self, cached: int, read: int) -> dict[str, int]:
        """Return what a model holds that keeps ``cached`` tokens and reads ``read`` in one pass."""
        shape = self.shape
        return {
            "weights": shape.weight_bytes(self.loaded),
            "activations": self.loaded * read * (3 * shape.inner + 4 * shape.width),
            "KV cache": self.loaded * cached * 2 * shape.layers * shape.keys,
        }

    def copies(self) -> int:
        """Return how many models play on the first GPU, apart from a learner's and an engine's."""
        settings = self.settings
        players = settings.workers or int(settings.has_fleet or settings.batches_ahead > 0)
        copies = 0 if settings.engines else players + (settings.sharded or self.load.is_frozen)
        return copies + self.load.copies

    def shares_network(self) -> bool:
        """Return whether pz's sampler plays on a GPU with the network that this process trains."""
        settings = self.settings
        is_apart = settings.engines or settings.sharded or self.load.is_frozen
        return self.machine.gpus > 0 and not is_apart

    def players(self) -> int:
        """Return how many samplers share the first GPU's room for KV caches."""
        return max(self.copies() + self.shares_network(), 1)

    def playing(self) -> dict[str, int]:
        """Return what the first GPU holds while pz's sampler plays on it, but the KV caches."""
        settings = self.settings
        plays = not settings.engines or self.load.reads_states or self.load.copies
        if not (plays and self.machine.gpus):
            return {}
        learner, passes = self.learner(1), self.sampler(0, PASS_TOKENS)
        kept = () if self.offload else ("weights", "optimizer", "reference")
        held = sum(learner.get(name, 0) for name in kept)
        if settings.batches_ahead:  # the update runs meanwhile
            held = sum(self.rank(self.peak_tokens()).values())
        return {
            "learner": held,
            "engine": self.engine_bytes * settings.colocate_all,
            "copies": self.copies() * passes["weights"],
            **{name: learner[name] for name in _BESIDE_LEARNER},
            "activations": self.players() * passes["activations"],
            # In the weights' type, in float32, and their log-softmax.
            "logits": self.players() * 10 * MOST_ROWS * self.shape.vocabulary,
        }

    def kv_cache(self) -> tuple[int, float]:
        """Return the bytes that the first GPU's KV caches may take, and the share of slots in them.

        They take the room that is left, and at least one episode for each sampler.
        """
        if not (playing := self.playing()):
            return 0, 1.0
        room = max(self.machine.usable - sum(playing.values()), self.players() * self._episode_kv())
        prompt = self.sampler(min(self.prompts.first, self.shape.context), 0)["KV cache"]
        return room, min(room / max(self.load.slots * prompt, 1), 1.0)

    def idle_cache(self) -> int:
        """Return the bytes of KV caches that may stay on the first GPU during an update."""
        return max(self.machine.usable - sum(self.learner(self.peak_tokens()).values()), 0)

    def _episode_kv(self) -> int:
        return self.sampler(self.episode(self.settings.episode_turns), 0)["KV cache"]

    def learner(self, tokens: int) -> dict[str, int]:
        """Return what the first rank's device holds: the rank, and models that play or judge."""
        settings = self.settings
        awake = settings.colocate_all and settings.batches_ahead > 0
        logits = 14 * min(tokens * self.shape.vocabulary, LOGITS)
        return {
            **self.rank(tokens),
            "engine": self.engine_bytes * awake,
            "sampling": self.copies() * (self.shape.weight_bytes(self.loaded) + self._episode_kv()),
            # The sampler reads trained float32 weights from a copy in the type of the products.
            "16-bit weights": 2 * self.trained[0] * (self.shares_network() and self.product == 2),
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
        shape, context = self.shape, context or self.episode(self.settings.episode_turns)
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
        if not (self.lora or self.load.is_frozen or self.on_trl):
            # New weights: one copy in shared memory, if that is known to have room.
            shares = settings.weights == "group" and model <= self.machine.shared_bytes
            copies += model * (min(settings.engines, 1) if shares else settings.engines)
        elif self.sleeps and not self.on_trl:
            copies += self.shape.pinned_bytes() * settings.engines
        if not self.machine.gpus:
            return copies + self.ranks * sum(self.rank(tokens).values()) + self._cpu_processes()
        # Every rank makes a whole reference and a whole critic before it keeps its shards.
        loading = self.ranks * (model * self.reference + critic) * settings.sharded
        if self.on_trl:  # each rank keeps whole models on the host until all have started vLLM
            size = self.product if self.lora else 4
            loading = self.ranks * size * self.parameters * (1 + self.reference)
        saving = model * (settings.sharded and not self.lora)  # the first rank gathers the policy
        return copies + max(loading, sum(self.state().values()) * self.offload + saving)

    def experience(self) -> int:
        """Return the bytes of ``experience.db`` after the last step, if episodes use all turns."""
        settings, turns = self.settings, self.settings.episode_turns
        episodes = settings.steps * settings.groups_per_step * settings.group_size
        tokens = self.prompts.total(turns) + turns * USED_REPLY * settings.max_new_tokens
        return round(STORED_BYTES * episodes * tokens)

    def _cpu_processes(self) -> int:
        """Return the bytes of libraries and of the models that sample, without GPUs."""
        from pz_agents.models._cpu import rounded_bytes, sampler_bytes

        settings, shape = self.settings, self.shape
        weights, packed = 4 * shape.parameters, sampler_bytes(shape.parameters, shape.width)
        processes = 1 + settings.workers + settings.engines + self.ranks * settings.sharded
        players = settings.engines or settings.workers
        if shape.is_4bit:
            models = max(players, self.load.is_frozen) * shape.weight_bytes(4)
        elif self.load.is_frozen:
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
        if self.on_trl and settings.offload:
            yield "`backend=trl` cannot follow `offload`"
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
        """Return the most tokens of a row that fit a GPU, if need be with recomputation."""
        lean = copy.copy(self)
        lean.recomputes, lean.keeps_logits = self.recomputes or self.may_recompute, False
        return lean.most_tokens()

    def most_tokens(self) -> int:
        """Return the most tokens of a micro-batch that fit a GPU as planned."""
        return bisect.bisect_right(
            range(1, MOST_TOKENS + 1),
            self.machine.usable,
            key=lambda tokens: sum(self.learner(tokens).values()),
        )
