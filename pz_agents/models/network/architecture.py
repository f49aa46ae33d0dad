"""What a network of transformers can do, found by trying it.

Architectures differ in what padding, masks and shared caches do to an answer, and their settings do
not tell it. The fast way is taken where it gives what plain passes over whole texts give, up to
rounding. Each trial is made once for a network, when its answer is first needed. Architectures in
``KNOWN_TYPES`` need no trial. A trial that fails in bfloat16 is repeated in float32, which decides.
"""

import logging
from collections.abc import Callable, Mapping, Sequence
from functools import wraps
from typing import Any
from weakref import WeakKeyDictionary

import numpy as np
import torch
from numpy.typing import NDArray
from torch import Tensor
from transformers import GenerationMixin

from pz_agents.models._scoring import LOGITS
from pz_agents.models.network.float32 import Float32Mode
from pz_envs._arguments import read_signature

_LENGTHS = (
    "max_position_embeddings",
    "max_seq_len",
    "max_target_positions",
    "seq_length",
    "context_length",
    "model_max_length",
    "keep_window_size",
)
"""What architectures call their context; behind the last one, Doge would look ahead."""

_UNLIMITED = 2**20
"""The context of a model that names none, such as a recurrent one; prompts end long before."""

ROUNDING = 2e-5
"""Shares of the logits' range by which two right ways differ in float32: a way that differs by more
is not taken."""

WRONG = 2e-4
"""Shares of the logits' range by which two ways may differ in float32 before a model is refused."""

_COARSE = 2e-2
"""What both are in types with fewer digits."""

_GENERATES = read_signature(GenerationMixin.prepare_inputs_for_generation).parameters

CACHE = "cache" if "cache" in _GENERATES else "past_key_values"
"""What transformers calls the keys and values of earlier tokens: the former since 5.24."""

FAILURES = (
    RuntimeError,
    ValueError,
    TypeError,
    AttributeError,
    LookupError,
    AssertionError,
)
"""What architectures raise where they cannot do what is tried."""

_WITHOUT_WINDOW = frozenset({"llama", "gemma", "granite", "olmo2"})
"""Their attention ignores a ``sliding_window`` in the configuration, but their cache obeys it."""

KNOWN_TYPES = _WITHOUT_WINDOW | {
    *("mistral", "mixtral", "qwen2", "qwen2_moe", "qwen3", "qwen3_moe"),
    *("gemma2", "gemma3_text", "phi3", "smollm3"),
}
"""The values of ``model_type`` whose networks in transformers pass every trial."""

_Trial = Callable[[Any, torch.dtype], bool]
"""Takes a network and the type that it computes in, and returns whether the network passed."""

_logger = logging.getLogger(__name__)


def once(trial: Callable[[Any], bool]) -> Callable[[Any], bool]:
    """Make ``trial`` remember its answer for as long as the network lives."""
    known: WeakKeyDictionary[Any, bool] = WeakKeyDictionary()

    @wraps(trial)
    def answer(network: Any) -> bool:
        if network not in known:
            with torch.no_grad(), torch.autocast(network.device.type, enabled=False):
                known[network] = trial(network)
        return known[network]

    return answer


def context_of(config: Any, tokenizer: Any) -> int:
    """Return the most tokens that a model reads, by its configuration and its tokenizer."""
    text = config.get_text_config(decoder=True)
    named = [getattr(text, name, None) for name in _LENGTHS]
    limits = [limit for limit in named if isinstance(limit, int) and limit > 0]
    return min([*limits, int(tokenizer.model_max_length), _UNLIMITED])


def kv_bytes_per_token(config: Any) -> int:
    """Return the bytes of one token in a float32 KV cache."""
    heads = getattr(config, "num_attention_heads", 1)
    size = getattr(config, "head_dim", None) or config.hidden_size // heads
    width = size * (getattr(config, "num_key_value_heads", None) or heads)
    return int(2 * 4 * width * config.num_hidden_layers)


def vocabulary_of(network: Any) -> int:
    """Return how many tokens a network has embeddings for, also under an adapter."""
    embedding = network.get_input_embeddings()
    return int(getattr(embedding, "num_embeddings", None) or embedding.weight.shape[0])


def logit_rows(network: Any) -> int:
    """Return at how many positions a pass with gradient holds the logits at a time."""
    return max(LOGITS // int(network.get_input_embeddings().weight.shape[0]), 1)


def position_switch(network: Any) -> int | None:
    """Return the most tokens that a network reads with its first set of position frequencies.

    LongRoPE (Phi-3.5, Phi-4-mini) takes a second set for all tokens of a longer text, and for all
    rows of its batch. None: the network has one set only.
    """
    config: Any = getattr(network, "config", None)
    if not hasattr(config, "get_text_config"):
        return None
    rope = getattr(config.get_text_config(decoder=True), "rope_parameters", None) or {}
    for layer in (rope, *rope.values()):
        if isinstance(layer, Mapping) and layer.get("rope_type") == "longrope":
            return int(layer["original_max_position_embeddings"])
    return None


def split_at_switch(
    network: Any, lengths: Sequence[int], batches: Sequence[NDArray[np.intp]]
) -> list[NDArray[np.intp]]:
    """Split ``batches`` of row indices so that none has rows on both sides of the position switch.

    Args:
        network: any module; see ``position_switch``.
        lengths: [N] tokens of each row.
        batches: the rows that would go together.
    """
    switch = position_switch(network)
    if switch is None:
        return list(batches)
    long = np.asarray(lengths) > switch
    sides = (side for rows in batches for side in (rows[long[rows]], rows[~long[rows]]))
    return [side for side in sides if len(side)]


def some_ids(network: Any, count: int) -> Tensor:
    """Return ``count`` different token ids [count] from the middle of the vocabulary."""
    size = vocabulary_of(network)
    ids: Tensor = (torch.arange(count, device=network.device) + size // 2) % size
    return ids


def agree(found: Tensor, expected: Tensor, dtype: torch.dtype, most: float = ROUNDING) -> bool:
    """Return whether two ways gave the same logits or log-probs, up to rounding in ``dtype``."""
    expected = expected.float()
    spread = float(expected.max() - expected.min())
    gap = float((found.float() - expected).abs().max())
    return gap <= (most if dtype == torch.float32 else _COARSE) * spread


def passes(trial: _Trial, network: Any, *, required: bool = False) -> bool:
    """Return whether a network passes a trial, whatever its weights' type does to the rounding.

    Where a failure cannot be checked in float32, it counts unless the trial is ``required``:
    a model is never refused for what may be rounding.
    """
    if is_known(network):
        return True
    try:
        if trial(network, network.dtype):
            return True
    except FAILURES:
        return False
    if network.dtype == torch.float32:
        return False
    try:
        with Float32Mode():
            return trial(network, torch.float32)
    except FAILURES as error:
        _logger.warning(
            "%s fails the check `%s` in %s, which may be rounding, and does not run in float32 "
            "(%s). %s",
            type(network).__name__,
            trial.__name__.strip("_"),
            network.dtype,
            error,
            "It is used all the same" if required else "It is sampled and scored in a slower way",
        )
        return required


def is_known(network: Any) -> bool:
    """Return whether the network is transformers' own causal model of one of ``KNOWN_TYPES``."""
    config = network.config
    return (
        config.model_type in KNOWN_TYPES
        and type(network).__module__.startswith("transformers.models.")
        and getattr(config, "is_causal", True) is not False
        and not getattr(config, "use_bidirectional_attention", False)
        and not (config.model_type in _WITHOUT_WINDOW and getattr(config, "sliding_window", None))
    )


@once
def continues_right(network: Any) -> bool:
    """Return whether tokens written one after another have the logits of one pass over them all."""
    return passes(_cache_agrees, network, required=True)


def _cache_agrees(network: Any, dtype: torch.dtype) -> bool:
    ids = some_ids(network, 24)[None]
    found, tokens = _first_logits(network, ids, torch.ones_like(ids))
    whole = network(torch.cat([ids, tokens], dim=1), use_cache=False).logits
    return agree(found, whole[:, 23:26], dtype, WRONG)


@once
def reads_ahead(network: Any) -> bool:
    """Return whether what follows a token changes its logits."""
    return not passes(_is_causal, network, required=True)


def _is_causal(network: Any, dtype: torch.dtype) -> bool:
    ids = some_ids(network, 9)
    rows = torch.stack([ids[:8], torch.cat([ids[:7], ids[8:]])])
    try:
        first, second = network(rows, use_cache=False).logits[:, :7]
    except FAILURES:
        return True  # ``continues_right`` refuses a network that does not answer
    return agree(first, second, dtype, WRONG)


@once
def takes_batches(network: Any) -> bool:
    """Return whether prompts of one length, sampled together, have the logits of a plain pass.

    RWKV in transformers mixes up the states of a batch's rows.
    """
    return passes(_batch_agrees, network)


def _batch_agrees(network: Any, dtype: torch.dtype) -> bool:
    rows = some_ids(network, 8).view(2, 4)
    found, tokens = _first_logits(network, rows, torch.ones_like(rows))
    whole = network(torch.cat([rows, tokens], dim=1), use_cache=False).logits
    return agree(found, whole[:, 3:6], dtype, WRONG)


@once
def takes_padding(network: Any) -> bool:
    """Return whether a prompt answers behind padding as it does alone.

    Recurrent and convolutional layers, and positions counted from a row's beginning, may not.
    """
    return passes(_padding_agrees, network)


def _padding_agrees(network: Any, dtype: torch.dtype) -> bool:
    ids = some_ids(network, 24)
    rows = torch.stack([ids, torch.cat([ids.new_full((20,), int(ids[0])), ids[:4]])])
    mask = torch.ones_like(rows)
    mask[1, :20] = 0
    behind, tokens = _first_logits(network, rows, mask)
    alone, other = _first_logits(network, rows[1:, 20:], mask[1:, 20:])
    same = torch.equal(tokens[1:, :1], other[:, :1])
    return same and agree(behind[1:], alone, dtype)


def _first_logits(network: Any, ids: Tensor, mask: Tensor) -> tuple[Tensor, Tensor]:
    """Return the logits [B, 3, V] of three greedy tokens, and these [B, 3]."""
    found = network.generate(
        input_ids=ids,
        attention_mask=mask,
        do_sample=False,
        num_beams=1,
        max_new_tokens=3,
        min_new_tokens=3,
        output_logits=True,
        return_dict_in_generate=True,
        pad_token_id=0,
    )
    return torch.stack(found.logits, 1), found.sequences[:, ids.shape[1] :]


def last_logits(network: Any, ids: Tensor, count: int, **inputs: Any) -> tuple[Tensor, Any]:
    """Return the float32 logits [B, count, V] of the last positions, and the pass's whole output.

    Where the architecture allows it, no others are computed.
    """
    if "logits_to_keep" in read_signature(network.forward).parameters:
        inputs["logits_to_keep"] = count
    output = network(ids, **inputs)
    return output.logits[:, -count:].float(), output


@once
def head_is_plain(network: Any) -> bool:
    """Return whether the logits are the head's output on the last hidden states, and no more.

    Some architectures scale or cap them afterwards. Four tokens are tried; every bit must agree.
    """
    head, body = network.get_output_embeddings(), network.base_model
    if head is None or body is network:
        return False
    training = network.training
    network.eval()
    ids = torch.arange(4, device=network.device)[None]
    states = getattr(body(input_ids=ids, use_cache=False), "last_hidden_state", None)
    logits = network(input_ids=ids, use_cache=False).logits
    network.train(training)
    try:
        return states is not None and torch.equal(head(states), logits)
    except RuntimeError:  # as when Mamba keeps float32 states for a 16-bit head
        return False


def decoder_layers(network: Any) -> list[torch.nn.Module]:
    """Return the layers that lie between a network's embeddings and its head."""
    from transformers.modeling_layers import GradientCheckpointingLayer

    return [layer for layer in network.modules() if isinstance(layer, GradientCheckpointingLayer)]


def dense_layers(network: Any) -> list[torch.nn.Module]:
    """Return the decoder layers whose shapes do not depend on the tokens, so that they compile.

    The others have experts or mixers, whose weights have three dimensions.
    """
    layers = decoder_layers(network)
    return [layer for layer in layers if all(weight.ndim < 3 for weight in layer.parameters())]


def states_at(network: Any, where: Any, **inputs: Tensor) -> Tensor:
    """Return the last hidden states [N, H] at some positions.

    Args:
        network: a causal language model or a classifier over one.
        where: an index of [B, L] with N entries.
        inputs: of the network's body, such as ``input_ids``.
    """
    states: Tensor = network.base_model(**inputs, use_cache=False).last_hidden_state
    return states[where]


def logits_at(
    network: Any, where: Any, autocast: torch.dtype | None = None, **inputs: Tensor
) -> Tensor:
    """Return the logits [N, V] at some positions, with gradient.

    The head runs at these positions alone where it is all that lies between the last hidden states
    and the logits.

    Args:
        network: a causal language model.
        where: see ``states_at``.
        autocast: the type of matrix products; None: that of the weights.
        inputs: see ``states_at``.
    """
    plain = head_is_plain(network)
    with torch.autocast(network.device.type, autocast, enabled=autocast is not None):
        if plain:
            logits: Tensor = network.get_output_embeddings()(states_at(network, where, **inputs))
        else:
            logits = network(**inputs, use_cache=False).logits[where]
    return logits
