"""Any causal language model that transformers can load from a folder, with batched sampling.

A sample depends on its request's seed and on nothing else in the batch, up to rounding; see
``sampler/draws.py``. Log-probs are float32 whatever the weights' type. The folder's own generation
settings (top-p, repetition penalty) are not used. This file chooses who computes: pz's sampler
with one of its runners, or ``padded.py``.
"""

import threading
from collections.abc import Iterator, Mapping, Sequence
from functools import cached_property, partial
from itertools import chain
from pathlib import Path
from typing import Any

import numpy as np
import torch
from transformers import GenerationConfig

from pz_agents.errors import ModelError
from pz_agents.models import _cpu, _gpu
from pz_agents.models._choices import Constraint, allowed_next
from pz_agents.models._cpu.half_precision import HalfProducts
from pz_agents.models._scoring import PREFIX_BYTES, ScoreRequest
from pz_agents.models.chat.tokenizer import without_progress_bars
from pz_agents.models.files.contents import find_model
from pz_agents.models.files.folders import folder_label, has_config
from pz_agents.models.files.origin import Origin as Origin
from pz_agents.models.hidden_states import HiddenStates
from pz_agents.models.network.architecture import (
    context_of,
    continues_right,
    kv_bytes_per_token,
    reads_ahead,
    vocabulary_of,
)
from pz_agents.models.protocol import (
    Completion,
    ConstrainingModel,
    GenerateRequest,
    check_candidates,
    check_request,
)
from pz_agents.models.sampler.replies import Reply
from pz_agents.models.sampler.scheduler import Reuse, Sampler
from pz_agents.models.sampler.torch_runner import TorchRunner
from pz_agents.models.sampler.twin import is_pageable
from pz_agents.models.size import ANY_GPU, count_parameters, is_worth_a_gpu
from pz_agents.models.transformers.padded import PaddedSampler
from pz_agents.models.weights.adapters import (
    check_state,
    has_adapter,
    merged_state,
    untie_differing,
)
from pz_agents.models.weights.loading import read_tokenizer
from pz_agents.models.weights.mapped import MappedNetwork, map_network
from pz_agents.models.weights.quantized import has_4bit_layers
from pz_agents.models.weights.reading import TAKES, load_adapter, read_network
from pz_agents.models.weights.stamps import stamp_network
from pz_agents.types import Ids, LogProbs
from pz_envs.files import check_output

HOST = "host"
"""In place of a device: the host's memory, with the type that the default device would take."""

_CHOOSING = threading.RLock()
"""Threads that share a model must not each build its sampler."""


def default_device() -> torch.device:
    """Return CUDA where there is a GPU, else the CPU."""
    return torch.device("cuda" if torch.cuda.is_available() else "cpu")


def choose_device(folder: Path, device: str | None = None) -> torch.device:
    """Return where the model in ``folder`` computes; without ``device``, its size decides."""
    if device and device not in (HOST, ANY_GPU):
        return torch.device(device)
    default = default_device()
    if device or default.type == "cpu" or is_worth_a_gpu(count_parameters(str(folder))):
        return default
    return torch.device("cpu")


def disable_cudnn_attention(device: torch.device) -> None:
    """Keep this process's attention away from cuDNN, if it computes on a GPU.

    On H100 and B200, cuDNN builds and keeps a plan for each shape, and texts have ever new lengths.
    """
    if device.type == "cuda":
        torch.backends.cuda.enable_cudnn_sdp(False)


def _choose_cache_bytes(device: torch.device) -> int:
    """Return the size of a KV cache that no memory plan has sized: half of a card's free memory."""
    return torch.cuda.mem_get_info(device)[0] // 2 if device.type == "cuda" else PREFIX_BYTES


def _prepare_network(network: Any) -> None:
    """Put a network in evaluation mode, without its folder's generation settings."""
    network.eval()
    network.generation_config = GenerationConfig()
    if hasattr(network.config, "rescale_every"):
        # RWKV would halve weights in place when it answers, and they would be saved so.
        network.config.rescale_every = 0


class TransformersModel(ConstrainingModel):
    """A policy from a ``save_pretrained`` folder; see ``LanguageModel``.

    Args:
        folder: weights, configuration, tokenizer with a chat template.
        device: a torch device, ``HOST`` or ``ANY_GPU``; see ``choose_device``. CUDA weights are
            bfloat16. CPU weights are float32, or stay 16-bit while a large model only plays.
        name: what a table shows; None takes the folder's name, or that of the run it is of.
        template_arguments: variables of the chat template, such as ``enable_thinking``.
        load_in_4bit: quantize the linear layers with bitsandbytes.

    Attributes:
        chat: the tokenizer.
        origin: what a folder of trained weights has from this one.
        vocabulary: how many token ids there are.
        autocast: the type of transformers' matrix products; None: that of the weights.
        cache_bytes: the most that the KV cache grows to; 0: it depends on the device.
        idle_cache_bytes: ``clear_caches`` frees a card's KV cache if it is larger.
        report_form: the form of R3L's report that the model was taught.

    Raises:
        ModelError: the folder holds no model that can be loaded.
    """

    can_choose = True
    cache_bytes = idle_cache_bytes = 0
    _sampler: Sampler | PaddedSampler | None = None
    _structure: object = None
    _weights: object = None
    _mapped: MappedNetwork | None = None
    _half_products: HalfProducts | None = None

    def __init__(
        self,
        folder: Path | str,
        *,
        device: str | None = None,
        name: str | None = None,
        template_arguments: Mapping[str, Any] | None = None,
        load_in_4bit: bool = False,
    ) -> None:
        folder = find_model(Path(folder))
        target = choose_device(folder, device)
        disable_cudnn_attention(target)
        self._device = torch.device("cpu") if device == HOST else target
        self._dtype = torch.bfloat16 if target.type == "cuda" else torch.float32
        self.autocast: torch.dtype | None = None
        chat = read_tokenizer(folder, template_arguments)
        self._may_compile = _cpu.is_enabled()
        network = self._load_network(folder, target, load_in_4bit)
        self.origin = Origin(folder)
        self.origin.keep_arguments(chat.template.arguments)
        if chat.replacement:
            self.origin.replace_template(chat.replacement)
        ends = network.generation_config.eos_token_id
        self._ends = {chat.end_of_turn_id, *([ends] if isinstance(ends, int) else ends or ())}
        _prepare_network(network)
        config = network.config.get_text_config(decoder=True)
        template = str(getattr(config, "pz_template", "chat"))
        super().__init__(name or folder_label(folder.resolve()), chat, template)
        self.report_form = str(getattr(config, "pz_report", "json"))
        self.max_context = context_of(config, chat.tokenizer)
        self.vocabulary = vocabulary_of(network)
        self._refuse_unfit(network, folder)

    def _load_network(self, folder: Path, target: torch.device, in_4bit: bool) -> Any:
        """Load and return the network that plays, in 16 bits where that saves a CPU's memory."""
        mapped = map_network(folder) if target.type == "cpu" and not in_4bit else None
        if mapped is None:
            self.network = read_network(folder, self._dtype, self._device, load_in_4bit=in_4bit)
            return self.network
        is_compiled = self._may_compile and _cpu.is_supported(mapped.network, any_type=True)
        if _cpu.is_switched_off() or (is_compiled and not mapped.is_exact):
            self.network = mapped.to_float32()
            return self.network
        self._mapped = mapped
        if not is_compiled:
            self._half_products = HalfProducts(mapped.release if mapped.is_exact else None)
        return mapped.network

    @cached_property
    def network(self) -> Any:
        """The transformers model, in evaluation mode.

        On a CPU, a large model that only plays never needs it, and so takes half the memory.
        """
        if self._mapped is None:
            raise AttributeError("network")
        self._sampler = self._half_products = None
        network, self._mapped = self._mapped.to_float32(), None
        _prepare_network(network)
        return network

    @property
    def is_mapped(self) -> bool:
        """Whether it plays from its 16-bit files; reading ``network`` would make them float32."""
        return self._mapped is not None and "network" not in vars(self)

    @property
    def is_on_gpu(self) -> bool:
        """Whether its weights were loaded onto a GPU."""
        return self._device.type != "cpu"

    @property
    def cpu_cache_tokens(self) -> int:
        """How many tokens the KV cache of pz's CPU sampler holds; 0 if that does not sample."""
        if not (self._may_compile and _cpu.is_supported(self._player, any_type=True)):
            return 0
        return PREFIX_BYTES // kv_bytes_per_token(self._player.config)

    @property
    def _player(self) -> Any:
        """The network that answers, in the type that it has now."""
        return self._mapped.network if self._mapped and self.is_mapped else self.network

    def generate(self, requests: Sequence[GenerateRequest]) -> list[Completion]:
        """Sample one completion a request, in order; see ``LanguageModel``."""
        for request in requests:
            check_request(self, request)
            self._check_ids(request.prompt_ids)
            if request.choices:
                self._check_ids(np.fromiter(chain.from_iterable(request.choices), np.int64))
        replies = [*map(self._open_reply, requests)]
        self._find_sampler().generate(replies)
        return [*map(self._complete, replies)]

    def score(self, prefix_ids: Ids, candidates: Sequence[Ids]) -> list[LogProbs]:
        """Return log-probs [N_k] of each candidate's tokens after ``prefix_ids``, computed once."""
        return self._score_requests([(prefix_ids, candidates)])[0]

    def score_batch(self, requests: Sequence[ScoreRequest]) -> list[list[LogProbs]]:
        """Return ``score`` of each prefix and its candidates; several may share a pass."""
        if type(self).score is not TransformersModel.score:  # a subclass scores in its own way
            return [self.score(*request) for request in requests]
        return self._score_requests(requests)

    def read_hidden_states(self, requests: Sequence[ScoreRequest]) -> Iterator[HiddenStates]:
        """Yield ``score`` of each request with the hidden states of the same pass."""
        self._check_requests(requests)
        return self._find_sampler().score(requests, layers=True)

    def _check_requests(self, requests: Sequence[ScoreRequest]) -> None:
        for prefix_ids, candidates in requests:
            check_candidates(self, prefix_ids, candidates)
            self._check_ids(np.concatenate([prefix_ids, *candidates]))

    def _score_requests(self, requests: Sequence[ScoreRequest]) -> list[list[LogProbs]]:
        self._check_requests(requests)
        if not any(len(candidates) for _, candidates in requests):
            return [[] for _ in requests]
        return [scored.log_probs for scored in self._find_sampler().score(requests, layers=False)]

    def load_weights(self, source: Path) -> int:
        """Load a folder's weights in place; see ``LanguageModel``.

        An adapter is added to the weights it belongs to, unless this model carries one as well.
        A 4-bit model takes only adapters, and keeps them apart.
        """
        source = find_model(Path(source))
        if not has_config(source):
            raise ModelError(f"No weights in {source}: save_pretrained writes config.json there")
        if not self.is_mapped and has_4bit_layers(self.network):
            load_adapter(self.network, source)
            return self._advance_version()
        network = read_network(source, self._dtype)
        if self._mapped is not None:
            self._mapped.ignore_changes()
        if has_4bit_layers(network):
            raise ModelError(f"{source} is for 4-bit weights. Load it as a model of its own")
        carries = has_adapter(self.network)
        return self.load_state(network.state_dict() if carries else merged_state(network))

    def save(self, folder: Path) -> None:
        """Write a folder that ``load_model`` takes; of a model with an adapter, the adapter alone.

        Weights have the types that they were given in, and all other files are those of the folder
        that the model was loaded from. The adapter's folder names the weights it belongs to: a
        commit on the hub, or else a path, where they must stay.

        Raises:
            ConfigError: the folder is neither new nor empty.
        """
        check_output(folder)
        mapped = self._mapped if self.is_mapped and self._mapped and self._mapped.is_exact else None
        network = mapped.network if mapped else self.network
        with without_progress_bars():
            tokenizer_class = type(self.chat_tokenizer.tokenizer).__name__
            self.origin.save(network, Path(folder), tokenizer_class=tokenizer_class)
        if mapped:
            mapped.release()

    def load_state(self, state: Mapping[str, torch.Tensor]) -> int:
        """Copy a ``state_dict`` of the same architecture in place; returns the new version.

        Raises:
            ModelError: names or shapes differ; nothing has changed then.
        """
        shapes = {key: tensor.shape for key, tensor in self.network.state_dict().items()}
        check_state(self.name, shapes, state)
        untie_differing(self.network, state)
        self.network.load_state_dict(state)
        return self._advance_version()

    def _advance_version(self) -> int:
        self.clear_caches()  # a run that starts again uses versions twice
        self.version += 1
        return self.version

    def clear_caches(self) -> None:
        """Forget what was read, so that later answers are rounded as those of a fresh model."""
        self._weights = None
        if isinstance(self._sampler, Sampler) and self.is_on_gpu:
            self._sampler.clear(self.idle_cache_bytes)  # its graphs took long to make
        else:
            self._sampler = None

    def __getstate__(self) -> dict[str, Any]:
        """Return the attributes for a copy, without the sampler: its cache holds addresses."""
        unset = dict.fromkeys(("_sampler", "_structure", "_weights", "_mapped", "_half_products"))
        return {**vars(self), "network": self.network, **unset}

    def _find_sampler(self) -> Sampler | PaddedSampler:
        """Return the sampler for the network as it is now, with its present weights."""
        with _CHOOSING:
            network = self._player
            structure, weights = stamp_network(network)
            structure += [self._may_compile, self.autocast, self.cache_bytes]
            weights.append(self.version)
            if structure != self._structure:
                self._sampler = None
            elif weights != self._weights:
                self._follow_weights()
            if self._sampler is None:
                self._sampler = self._make_sampler(network)
            self._structure, self._weights = structure, weights
            return self._sampler

    def _follow_weights(self) -> None:
        """Forget what older weights have read. A runner on a card keeps its kernels and graphs."""
        if isinstance(self._sampler, Sampler) and isinstance(self._sampler.runner, TorchRunner):
            self._sampler.clear()
            self._sampler.runner.twin.refresh()
        else:
            self._sampler = None

    def _make_sampler(self, network: Any) -> Sampler | PaddedSampler:
        products = self._half_products if self.is_mapped else None
        may_compile = self._may_compile and products is None
        if may_compile and _cpu.is_supported(network, any_type=self.is_mapped):
            from pz_agents.models._cpu.runner import CompiledRunner

            release = self._mapped.release if self._mapped else lambda: None
            return Sampler(CompiledRunner(network, release), self.cache_bytes or PREFIX_BYTES)
        if not is_pageable(network):
            return PaddedSampler(network, self.end_of_turn_id, self.autocast, products)
        runner = TorchRunner(network, self.autocast, products)
        if _gpu.has_kernels(network.device):
            from pz_agents.models._gpu.sampling import speed_up

            speed_up(runner, network)
        cache_bytes = self.cache_bytes or _choose_cache_bytes(network.device)
        if self.is_on_gpu:
            return Sampler(runner, cache_bytes, Reuse.REPLIES)
        # A toy network gains little by reuse, and users' tests compare its answers bit for bit.
        is_toy = network.config.get_text_config(decoder=True).hidden_size < _cpu.LEAST_WIDTH
        return Sampler(runner, cache_bytes, Reuse.CONVERSATIONS if is_toy else Reuse.PROMPTS)

    def _open_reply(self, request: GenerateRequest) -> Reply:
        constraint: Constraint | None = None
        if request.grammar is not None:
            grammar = self.chat_tokenizer.grammars.compile(request.grammar)
            constraint = grammar.matcher().allowed_next
        elif request.choices:
            constraint = partial(allowed_next, request.choices)
        stop = self._stop_rule(request) if request.stops else None
        return Reply(request, self._ends.union(request.stop_ids), stop, constraint)

    def _complete(self, reply: Reply) -> Completion:
        request, tokens = reply.request, np.array(reply.tokens, np.int32)
        text = self.decode(tokens[:-1] if reply.tokens[-1] in reply.ends else tokens)
        completion = Completion(
            token_ids=tokens,
            log_probs=np.array(reply.log_probs, np.float32),
            text=self.reply_text(request.prompt_ids, text),
            finish=reply.finish or "length",
            version=self.version,
        )
        return self._add_masks(request, completion)

    def _refuse_unfit(self, network: Any, folder: Path) -> None:
        """Raise a ``ModelError`` where answers would be wrong, or would fail later."""
        reason = ""
        if reads_ahead(network):
            reason = "sees what follows a token, so it cannot write one token after another"
        elif not continues_right(network):
            reason = "answers differently, or not at all, when it goes on from its cache"
        if reason:
            kind = type(network).__name__
            raise ModelError(f"The {kind} in {folder} {reason}. {TAKES}")
        tokenizer = self.chat_tokenizer.tokenizer
        used = self.render([{"role": "user", "content": "?"}]).tolist()
        used += self.render([{"role": "user", "content": "?"}], continuation=True).tolist()
        # Special tokens that no prompt has, such as those for images, may lack an embedding.
        marks = {
            number for number, token in tokenizer.added_tokens_decoder.items() if token.special
        }
        beyond = [
            word
            for word, number in tokenizer.get_vocab().items()
            if number >= self.vocabulary and (number not in marks or number in used)
        ]
        if beyond:
            raise ModelError(
                f"The tokenizer in {folder} has {len(beyond)} tokens that the model has no "
                f"embedding for, e.g. `{min(beyond)}`. Call "
                "model.resize_token_embeddings(len(tokenizer)), train the new rows and save both"
            )

    def _check_ids(self, ids: Ids) -> None:
        if len(ids) and not 0 <= np.min(ids) <= np.max(ids) < self.vocabulary:
            wrong = next(int(each) for each in ids if not 0 <= each < self.vocabulary)
            raise ModelError(
                f"{self.name} has no embedding for token {wrong}. Allowed: 0 to "
                f"{self.vocabulary - 1}"
            )
