"""Any causal language model that transformers can load from a folder, with batched sampling.

The sample of a request depends on its own seed and on nothing else in the batch (up to rounding:
batched matrix products differ in the last bits): token t is argmax(log-probs / T + Gumbel noise),
the noise a hash of (seed, t, token id), the same on every device. Log-probs are float32 whatever
the weights' type. The folder's own generation settings (top-p, repetition penalty) are not used.

On a CPU, Llama and Qwen networks go through pz's own sampler (``_cpu``), with the same noise.
"""

from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager
from functools import cached_property, partial
from itertools import chain
from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy as np
import torch
from transformers import (
    GenerationConfig,
    LogitsProcessorList,
    StoppingCriteriaList,
)

from pz_agents.errors import ModelError
from pz_agents.models import _cpu
from pz_agents.models._choices import Constraint, allowed_next
from pz_agents.models._cpu.half_precision import HalfProducts
from pz_agents.models._cpu.packed import Packed, packs
from pz_agents.models._scoring import PREFIX_BYTES, ScoreRequest
from pz_agents.models.chat.tokenizer import without_progress_bars
from pz_agents.models.files.folders import ADAPTER_CONFIG, folder_label
from pz_agents.models.files.origin import Origin as Origin
from pz_agents.models.hidden_states import HiddenStates
from pz_agents.models.network.architecture import (
    CACHE,
    context_of,
    continues_right,
    kv_bytes_per_token,
    position_switch,
    reads_ahead,
    takes_batches,
    takes_padding,
    vocabulary_of,
)
from pz_agents.models.network.candidates import keeps_conversations, score_candidates
from pz_agents.models.network.conversations import Prefix, join, split
from pz_agents.models.protocol import (
    Completion,
    ConstrainingModel,
    GenerateRequest,
    check_candidates,
    check_request,
)
from pz_agents.models.sampler.replies import Reply
from pz_agents.models.transformers.batches import group_requests, read_batch, scores_in_batches
from pz_agents.models.transformers.hidden import read_behind_cache, read_candidates
from pz_agents.models.transformers.prefixes import PrefixCache, reuses_prefixes
from pz_agents.models.transformers.sampling import RowEnds, SeededChoice
from pz_agents.models.weights.adapters import (
    check_state,
    has_adapter,
    merged_state,
    untie_differing,
)
from pz_agents.models.weights.loading import read_tokenizer
from pz_agents.models.weights.mapped import MappedNetwork, map_network
from pz_agents.models.weights.reading import TAKES, read_network
from pz_agents.models.weights.stamps import stamp_weights
from pz_agents.types import Ids, LogProbs
from pz_envs.files import check_output

if TYPE_CHECKING:
    from pz_agents.models.sampler.scheduler import Sampler

HOST = "host"
"""In place of a device: the host's memory, with the type that the default device would take."""


def default_device() -> torch.device:
    """Return CUDA where there is a GPU, else the CPU."""
    return torch.device("cuda" if torch.cuda.is_available() else "cpu")


def disable_cudnn_attention(device: torch.device) -> None:
    """Keep this process's attention away from cuDNN, if it computes on a GPU.

    On H100 and B200, cuDNN builds and keeps a plan for each shape, and texts have ever new lengths.
    """
    if device.type == "cuda":
        torch.backends.cuda.enable_cudnn_sdp(False)


def _compile(network: Any, release: Callable[[], None] = lambda: None) -> Sampler:
    from pz_agents.models._cpu.runner import CompiledRunner
    from pz_agents.models.sampler.scheduler import Sampler

    return Sampler(CompiledRunner(network, release), PREFIX_BYTES)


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
        device: a torch device or ``HOST``; None takes CUDA when there is one. CUDA weights are
            bfloat16. CPU weights are float32, or stay 16-bit while a large model only plays.
        name: what a table shows; None takes the folder's name, or that of the run it is of.
        batch_tokens: most tokens (prompt and reply, padding included) in one batch.
        template_arguments: variables of the chat template, such as ``enable_thinking``.

    Attributes:
        chat: the tokenizer.
        origin: what a folder of trained weights has from this one.
        vocabulary: how many token ids there are.
        autocast: the type of transformers' matrix products; None: that of the weights.
        cache_bytes: the size of the prefix cache on a GPU, from the next ``clear_caches`` on.
        report_form: the form of R3L's report that the model was taught.

    Raises:
        ModelError: the folder holds no model that can be loaded.
    """

    can_choose = True
    cache_bytes = PREFIX_BYTES
    _mapped: MappedNetwork | None = None
    _half_products: HalfProducts | None = None

    def __init__(
        self,
        folder: Path | str,
        *,
        device: str | None = None,
        name: str | None = None,
        batch_tokens: int = 32_768,
        template_arguments: Mapping[str, Any] | None = None,
    ) -> None:
        folder = Path(folder)
        target = torch.device(device) if device and device != HOST else default_device()
        disable_cudnn_attention(target)
        self._device = torch.device("cpu") if device == HOST else target
        self._dtype = torch.bfloat16 if target.type == "cuda" else torch.float32
        self._batch_tokens = batch_tokens
        self.autocast: torch.dtype | None = None
        chat = read_tokenizer(folder, template_arguments)
        self._may_compile = _cpu.is_enabled()
        network = self._load_network(folder, target)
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
        self._prefixes = PrefixCache()
        self._sampler: Sampler | None = None
        self._refuse_unfit(network, folder)

    def _load_network(self, folder: Path, target: torch.device) -> Any:
        """Load and return the network that plays, in 16 bits where that saves a CPU's memory."""
        mapped = map_network(folder) if target.type == "cpu" else None
        if mapped is None:
            self.network = read_network(folder, self._dtype).to(self._device)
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
        self._sampler, self._half_products, self._prefixes = None, None, PrefixCache()
        network, self._mapped = self._mapped.to_float32(), None
        _prepare_network(network)
        return network

    @property
    def is_mapped(self) -> bool:
        """Whether it plays from its 16-bit files; reading ``network`` would make them float32."""
        return self._mapped is not None and "network" not in vars(self)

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

    @torch.no_grad()
    def generate(self, requests: Sequence[GenerateRequest]) -> list[Completion]:
        """Sample one completion a request, in order; see ``LanguageModel``."""
        for request in requests:
            check_request(self, request)
            self._check_ids(request.prompt_ids)
            if request.choices:
                self._check_ids(np.fromiter(chain.from_iterable(request.choices), np.int64))
        if sampler := self._cpu_sampler():
            return self._generate_on_cpu(sampler, requests)
        return self._generate_batches(requests)

    def _generate_batches(self, requests: Sequence[GenerateRequest]) -> list[Completion]:
        order = sorted(
            range(len(requests)),
            key=lambda i: (-len(requests[i].prompt_ids), -requests[i].max_new_tokens),
        )
        self._refresh_prefixes()
        completions: dict[int, Completion] = {}
        for batch in self._batches(order, requests):
            answers = self._generate_batch([requests[i] for i in batch])
            completions.update(zip(batch, answers, strict=True))
        return [completions[i] for i in range(len(requests))]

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
        if sampler := self._cpu_sampler():
            return sampler.score(requests, layers=True)
        if scores_in_batches(self._player):
            return self._read_batches(requests, with_states=True)
        return (self._read_states(*request) for request in requests)

    def _read_batches(
        self, requests: Sequence[ScoreRequest], *, with_states: bool
    ) -> Iterator[HiddenStates]:
        self._refresh_prefixes()
        network, cache = self._player, self._prefixes
        for group, prefixes in group_requests(requests, cache, self._batch_tokens):
            with self._products():
                if keeps_conversations(network):
                    states = read_batch(network, group, prefixes, cache, with_states=with_states)
                else:
                    states = read_candidates(network, group, self.autocast)
            yield from states

    def _read_states(self, prefix: Ids, candidates: Sequence[Ids]) -> HiddenStates:
        self._refresh_prefixes()
        with self._products():
            if reuses_prefixes(self._player):
                return read_behind_cache(self._player, prefix, candidates, self._prefixes.read)
            return read_candidates(self._player, [(prefix, candidates)], self.autocast)[0]

    def _check_requests(self, requests: Sequence[ScoreRequest]) -> None:
        for prefix_ids, candidates in requests:
            check_candidates(self, prefix_ids, candidates)
            self._check_ids(np.concatenate([prefix_ids, *candidates]))

    def _score_requests(self, requests: Sequence[ScoreRequest]) -> list[list[LogProbs]]:
        self._check_requests(requests)
        if not any(len(candidates) for _, candidates in requests):
            return [[] for _ in requests]
        if sampler := self._cpu_sampler():
            return [scored.log_probs for scored in sampler.score(requests, layers=False)]
        is_one_text = sum(len(candidates) for _, candidates in requests) == 1  # it needs no mask
        if not is_one_text and scores_in_batches(self._player):
            listed = [(prefix, candidates) for prefix, candidates in requests if len(candidates)]
            read = self._read_batches(listed, with_states=False)
            return [next(read).log_probs if len(candidates) else [] for _, candidates in requests]
        self._refresh_prefixes()
        with self._products():
            return [
                score_candidates(self._player, *request, self._prefixes.read)
                for request in requests
            ]

    def load_weights(self, source: Path) -> int:
        """Load a folder's weights in place; see ``LanguageModel``.

        An adapter is added to the weights it belongs to, unless this model carries one as well.
        """
        if not any((Path(source) / name).is_file() for name in ("config.json", ADAPTER_CONFIG)):
            raise ModelError(f"No weights in {source}: save_pretrained writes config.json there")
        network = read_network(Path(source), self._dtype)
        if self._mapped is not None:
            self._mapped.ignore_changes()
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
        self.clear_caches()  # a run that starts again uses versions twice
        self.version += 1
        return self.version

    def clear_caches(self) -> None:
        """Forget what was read, so that later answers are rounded as those of a fresh model."""
        self._prefixes = PrefixCache()
        self._sampler = None

    def __getstate__(self) -> dict[str, Any]:
        """Return the attributes for a copy, without the sampler: its cache holds addresses."""
        unset = dict.fromkeys(("_sampler", "_mapped", "_half_products"))
        return {**vars(self), "network": self.network, "_prefixes": PrefixCache(), **unset}

    def _cpu_sampler(self) -> Sampler | None:
        """Return pz's own sampler with the current weights; None where transformers computes."""
        if self.is_mapped and self._half_products is not None:
            return None
        if self._mapped is not None and self.is_mapped and self._may_compile:
            network = self._mapped.network  # checks its files, which the sampler still reads
            if self._sampler is None:
                self._sampler = _compile(network, self._mapped.release)
        elif not (self._may_compile and _cpu.is_supported(self.network)):
            self._sampler = None
        elif self._sampler is None or self._stamp != stamp_weights(self.network, self.version):
            self._sampler = None  # frees the old copy of the weights before the new one is made
            self._sampler = _compile(self.network)
            self._stamp: object = stamp_weights(self.network, self.version)
        return self._sampler

    def _constraint(self, request: GenerateRequest) -> Constraint | None:
        """Return what restricts one reply to ``request``; None if it is free."""
        if request.grammar is not None:
            return self.chat_tokenizer.grammars.compile(request.grammar).matcher().allowed_next
        return partial(allowed_next, request.choices) if request.choices else None

    def _generate_on_cpu(
        self, sampler: Sampler, requests: Sequence[GenerateRequest]
    ) -> list[Completion]:
        replies = [
            Reply(r, self._ends.union(r.stop_ids), self._stop_rule(r), self._constraint(r))
            for r in requests
        ]
        sampler.generate(replies)
        return [
            self._completion(
                reply.request,
                np.array(reply.tokens, np.int32),
                np.array(reply.log_probs, np.float32),
                len(reply.tokens) if reply.finish == "stop" else None,
            )
            for reply in replies
        ]

    def _refresh_prefixes(self) -> None:
        self._prefixes.refresh(self._player, (self.version, self.autocast), self.cache_bytes)

    def _products(self) -> AbstractContextManager[Any]:
        if self.is_mapped and self._half_products is not None:
            return self._half_products
        return torch.autocast(self._device.type, self.autocast, enabled=self.autocast is not None)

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

    def _batches(
        self, order: Sequence[int], requests: Sequence[GenerateRequest]
    ) -> Iterator[list[int]]:
        """Split ``order`` (longest prompt first) so that no batch exceeds ``batch_tokens``.

        Requests go together only where that does not change their answers.
        """
        lengths = {len(request.prompt_ids) for request in requests}
        mixed = len(lengths) == 1 or takes_padding(self._player)
        together = len(requests) == 1 or takes_padding(self._player) or takes_batches(self._player)
        switch = position_switch(self._player)
        batch: list[int] = []
        longest = new = 0
        for i in order:
            length, wanted = len(requests[i].prompt_ids), requests[i].max_new_tokens
            reach = longest + max(new, wanted)
            # The longest row decides the positions of all, so no row may switch before another.
            switches = switch is not None and length <= switch < reach - 1
            apart = not together or (length < longest and (switches or not mixed))
            if batch and (apart or (len(batch) + 1) * reach > self._batch_tokens):
                yield batch
                batch, longest, new = [], 0, 0
            longest, new = max(longest, length), max(new, wanted)
            batch.append(i)
        if batch:
            yield batch

    def _generate_batch(self, requests: Sequence[GenerateRequest]) -> list[Completion]:
        prompts = [request.prompt_ids for request in requests]
        goes_on = any(request.goes_on for request in requests)
        keeps = keeps_conversations(self._player) if goes_on else reuses_prefixes(self._player)
        if keeps and packs(self._player):
            with self._products():
                return self._generate_packed(requests, goes_on)
        kept = self._read_before(prompts) if keeps else [None] * len(prompts)
        batch = join(prompts, kept, self.end_of_turn_id)
        width = batch.ids.shape[1]
        sampler = SeededChoice(requests, self._device, map(self._constraint, requests))
        stop = RowEnds(requests, self._ends, width, self._device, self._stop_rule)
        sequences, mask = batch.ids.to(self._device), batch.mask.to(self._device)
        ends = [width + max(request.max_new_tokens for request in requests)]
        switch = position_switch(self._player)
        if switch is not None and width <= switch < ends[0] - 1:
            ends.insert(0, switch + 1)  # all is read again there, with the other positions
        for end in ends:
            if stop.ended.all():
                break
            mask = torch.nn.functional.pad(mask, (0, sequences.shape[1] - mask.shape[1]), value=1)
            with self._products():
                sequences = self._player.generate(
                    input_ids=sequences,
                    attention_mask=mask,
                    generation_config=GenerationConfig(
                        do_sample=False,
                        max_new_tokens=end - sequences.shape[1],
                        pad_token_id=self.end_of_turn_id,
                    ),
                    logits_processor=LogitsProcessorList([sampler]),
                    stopping_criteria=StoppingCriteriaList([stop]),
                    **({CACHE: batch.cache} if keeps else {}),
                )
        completions = self._completions(requests, sequences[:, width:], sampler, stop)
        if keeps and goes_on:
            self._prefixes.release(prompts)
            self._keep(prompts, completions, partial(split, batch))
        return completions

    def _generate_packed(
        self, requests: Sequence[GenerateRequest], goes_on: bool
    ) -> list[Completion]:
        """Sample without padding; a row that has ended leaves the batch."""
        prompts = [request.prompt_ids for request in requests]
        kept = [self._prefixes.find(ids) for ids in prompts]
        if goes_on:
            self._prefixes.release(prompts)
        batch = Packed(self._player, prompts, kept)
        sampler = SeededChoice(requests, self._device, map(self._constraint, requests))
        stop = RowEnds(requests, self._ends, 0, self._device, self._stop_rule)
        tokens = torch.empty(len(requests), 0, dtype=torch.int64)
        live = list(range(len(requests)))
        while live:
            chosen = sampler.choose((row, batch.logits[row][None]) for row in live)
            tokens = torch.cat([tokens, chosen], 1)
            ended = stop(tokens, None).tolist()
            if live := [row for row in live if not ended[row]]:
                batch.read({row: tokens[row, -1:].numpy() for row in live})
        completions = self._completions(requests, tokens, sampler, stop)
        if goes_on:
            self._keep(prompts, completions, batch.prefix)
        return completions

    def _keep(
        self,
        prompts: Sequence[Ids],
        completions: Sequence[Completion],
        prefix_of: Callable[[int, Ids], Prefix],
    ) -> None:
        """Keep each row's conversation for its next turn."""
        for row, completion in enumerate(completions):
            # The last token was sampled and not read.
            ids = np.concatenate([prompts[row], completion.token_ids[:-1]])
            self._prefixes.keep(prefix_of(row, ids))

    def _read_before(self, prompts: Sequence[Ids]) -> list[Prefix | None]:
        """Return what was kept of each prompt; one that several requests have is read once here."""
        kept = [self._prefixes.find(ids) for ids in prompts]
        counts = Counter(ids.tobytes() for ids in prompts)
        continues = reuses_prefixes(self._player)
        shared, starts = {}, {}
        for ids, prefix in zip(prompts, kept, strict=True):
            unread = len(ids) - (len(prefix.ids) if prefix else 0)
            if counts[ids.tobytes()] > 1 and unread > 1 and (continues or not prefix):
                shared[ids.tobytes()], starts[ids.tobytes()] = ids[:-1], prefix
        if not shared:
            return kept
        batch = join([*shared.values()], [*starts.values()], self.end_of_turn_id)
        with self._products():
            self._player.generate(
                input_ids=batch.ids.to(self._device),
                attention_mask=batch.mask.to(self._device),
                generation_config=GenerationConfig(
                    do_sample=False, max_new_tokens=1, pad_token_id=self.end_of_turn_id
                ),
                **{CACHE: batch.cache},
            )
        read = {key: split(batch, row, shared[key]) for row, key in enumerate(shared)}
        return [read.get(ids.tobytes(), prefix) for ids, prefix in zip(prompts, kept, strict=True)]

    def _completions(
        self,
        requests: Sequence[GenerateRequest],
        sampled: torch.Tensor,
        sampler: SeededChoice,
        stop: RowEnds,
    ) -> list[Completion]:
        """Return what each row of ``sampled`` [B, N] says."""
        tokens = sampled.cpu().numpy().astype(np.int32)
        log_probs = torch.stack(sampler.log_probs, 1).cpu().numpy()
        return [
            self._completion(request, tokens[row], log_probs[row], stop.told.get(row))
            for row, request in enumerate(requests)
        ]

    def _completion(
        self, request: GenerateRequest, tokens: Ids, log_probs: LogProbs, told: int | None
    ) -> Completion:
        """Return what a row says; ``told`` is after how many tokens a stop text was complete."""
        tokens = tokens[: min(told or len(tokens), request.max_new_tokens)]
        ends = self._ends.union(request.stop_ids)
        stops = [index for index, token in enumerate(tokens.tolist()) if token in ends]
        length = stops[0] + 1 if stops else len(tokens)
        text = self.decode(tokens[: length - 1] if stops else tokens)
        completion = Completion(
            token_ids=tokens[:length].copy(),
            log_probs=log_probs[:length].copy(),
            text=self.reply_text(request.prompt_ids, text),
            finish="stop" if stops or told else "length",
            version=self.version,
        )
        return self._add_masks(request, completion)
