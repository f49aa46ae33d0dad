"""Trains a small Llama from random weights on chats, and saves it with its tokenizer.

The loss is the cross-entropy of the next token, weighted by who wrote it. The same recipe and chats
give the same weights on the same kind of machine.
"""

import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
import torch
from numpy.typing import NDArray
from tokenizers import Tokenizer
from transformers import AttentionInterface, LlamaConfig, LlamaForCausalLM

from pz_agents.errors import ModelError
from pz_agents.learner.muon import make_muon
from pz_agents.models._cpu import compiles, uses_bfloat16
from pz_agents.models._trie_scores import text_states
from pz_agents.models.chat.tokenizer import without_progress_bars
from pz_agents.pretraining._chats import Chat
from pz_agents.pretraining._induction import add_induction_circuit
from pz_agents.pretraining._recipe import Recipe
from pz_agents.pretraining._tokenizer import END, PAD, ROLES, save_tokenizer, train_tokenizer
from pz_envs.errors import DataError
from pz_envs.seeding import generator

_WARMUP_UPDATES = 20
_DECAY_SHARE = 0.6
_LOG_EVERY = 100
_BLOCK = 128
_ATTENTION = "pz_blocks"


class _Row(NamedTuple):
    """A chat's token ids [L] and the weight [L] of each in the loss.

    length: the tokens of the chat before it was cut at the context.
    longest_reply: the tokens of the longest reply that is learned whole; 0 without one.
    """

    ids: NDArray[np.int64]
    weights: NDArray[np.float32]
    length: int
    longest_reply: int


class FitInterrupted(KeyboardInterrupt):
    """Ctrl-C came during training, and the model is saved as it was then."""

    def __init__(self, longest_reply: int) -> None:
        super().__init__()
        self.longest_reply = longest_reply


def fit_model(
    chats: Sequence[Chat], recipe: Recipe, folder: Path, say: Callable[[str], None]
) -> int:
    """Train a model on ``chats`` and save it in ``folder``; ``say`` gets lines of progress.

    Returns:
        The tokens of the longest reply that was learned, with its end mark.

    Raises:
        DataError: no reply fits into the context.
        ModelError: the loss is not finite.
        FitInterrupted: after Ctrl-C.
    """
    tokenizer = train_tokenizer(
        [message["content"] for chat in chats for message in chat],
        recipe.vocabulary,
        recipe.phrases,
    )
    tokenizer.encode_special_tokens = True  # `<|end|>` in a message is text
    rows = [_encode(chat, tokenizer, recipe) for chat in chats]
    tokenizer.encode_special_tokens = False
    _check_context(rows, recipe.context, say)
    random = generator(recipe.seed, "pretraining order")
    batches = [
        batch for _ in range(recipe.epochs) for batch in _batches(rows, recipe.batch_tokens, random)
    ]
    with torch.random.fork_rng(devices=[]):
        torch.manual_seed(recipe.seed)
        network = LlamaForCausalLM(make_config(tokenizer, recipe))
        if recipe.induction:
            add_induction_circuit(network)
    tokens = sum(len(row.ids) for row in rows)
    say(f"{network.num_parameters():,} weights, {len(rows):,} chats, {tokens:,} tokens an epoch")
    longest_reply, stop = max(row.longest_reply for row in rows), None
    try:
        _train(network, batches, recipe, say)
    except KeyboardInterrupt as error:
        stop = error
    with without_progress_bars():
        network.save_pretrained(folder)
    save_tokenizer(tokenizer, folder)
    if stop is not None:
        raise FitInterrupted(longest_reply) from stop
    return longest_reply


def _check_context(rows: Sequence[_Row], context: int, say: Callable[[str], None]) -> None:
    """Say how many chats are cut at the context; raise DataError if no reply is left."""
    cut = [row for row in rows if row.length > context]
    if not cut:
        return
    silent = sum(not row.longest_reply for row in cut)
    text = (
        f"{len(cut):,} of {len(rows):,} chats are longer than the context of {context:,} tokens "
        f"and lose their end; {silent:,} of them keep no whole reply. To learn all: "
        f"--set context={max(row.length for row in cut)}"
    )
    if silent == len(rows):
        raise DataError(text)
    say(f"warning: {text}")


def _encode(chat: Chat, tokenizer: Tokenizer, recipe: Recipe) -> _Row:
    ids: list[int] = []
    weights: list[float] = []
    by_role = {"system": 0.0, "user": recipe.observation_weight, "assistant": 1.0}
    longest = 0
    for message in chat:
        role, end = map(tokenizer.token_to_id, (ROLES[message["role"]], END))
        assert role is not None
        assert end is not None
        body = [*tokenizer.encode(message["content"]).ids, end]
        weight = by_role[message["role"]] if message.get("loss", True) else 0.0
        ids += [role, *body]
        weights += [0.0] + [weight] * len(body)
        if message["role"] == "assistant" and weight and len(ids) <= recipe.context:
            longest = max(longest, len(body))
    kept = slice(recipe.context)
    return _Row(np.array(ids[kept]), np.array(weights[kept], np.float32), len(ids), longest)


def _batches(rows: Sequence[_Row], tokens: int, random: np.random.Generator) -> list[list[_Row]]:
    """Return one epoch's batches in random order; the rows of a batch are padded to one length."""
    by_length: dict[int, list[_Row]] = defaultdict(list)
    for index in random.permutation(len(rows)):
        by_length[_padded_length(rows[index])].append(rows[index])
    batches = []
    for length, alike in by_length.items():
        size = max(tokens // length, 1)
        batches += [alike[start : start + size] for start in range(0, len(alike), size)]
    return [batches[index] for index in random.permutation(len(batches))]


def _padded_length(row: _Row) -> int:
    """Round up to few lengths, since the CPU's bfloat16 kernels are compiled for each shape."""
    step = 8 if len(row.ids) <= 128 else 64
    return -(-len(row.ids) // step) * step


def make_config(tokenizer: Tokenizer, recipe: Recipe) -> Any:
    """Return the configuration of the recipe's Llama."""
    return LlamaConfig(
        vocab_size=tokenizer.get_vocab_size(),
        hidden_size=recipe.width,
        intermediate_size=recipe.width * 5 // 2,
        num_hidden_layers=recipe.layers,
        num_attention_heads=recipe.heads,
        num_key_value_heads=recipe.heads,
        max_position_embeddings=recipe.context,
        rope_parameters={"rope_type": "default", "rope_theta": 1e6 if recipe.induction else 1e4},
        attention_bias=recipe.induction,
        tie_word_embeddings=True,
        bos_token_id=None,
        eos_token_id=tokenizer.token_to_id(END),
        pad_token_id=tokenizer.token_to_id(PAD),
        pz_template="brief",
        pz_report=recipe.report,
        attn_implementation=_ATTENTION,
    )


def _train(
    network: Any, batches: Sequence[Sequence[_Row]], recipe: Recipe, say: Callable[[str], None]
) -> None:
    optimizers = list(_optimizers(network, recipe.learning_rate))
    in_bfloat16 = uses_bfloat16(recipe.precision)
    is_packed = not in_bfloat16 and compiles(network)
    losses: list[float] = []
    started = time.process_time()
    for update, batch in enumerate(batches):
        left = len(batches) - update
        scale = min((update + 1) / _WARMUP_UPDATES, 1.0, left / (_DECAY_SHARE * len(batches)))
        with torch.autocast("cpu", torch.bfloat16, enabled=in_bfloat16):
            loss = _loss(network, batch, is_packed)
        torch.autograd.backward(loss)
        torch.nn.utils.clip_grad_norm_(network.parameters(), 1.0)
        for optimizer in optimizers:
            optimizer.param_groups[0]["lr"] = recipe.learning_rate * scale
            optimizer.step()
        network.zero_grad()
        losses.append(loss.item())
        if not np.isfinite(losses[-1]):
            raise ModelError(
                f"the loss of update {update + 1} is not finite. Lower `learning_rate`"
            )
        if len(losses) % _LOG_EVERY == 0 or left == 1:
            seconds = time.process_time() - started
            recent = np.mean(losses[-_LOG_EVERY:])
            say(f"update {len(losses)}/{len(batches)}, loss {recent:.3f}, {seconds:.0f} CPU-s")


def _optimizers(network: Any, rate: float) -> Iterator[torch.optim.Optimizer]:
    """Yield Muon for the layers' matrices and AdamW for embeddings and norms."""
    matrices = {weight for weight in network.model.layers.parameters() if weight.ndim == 2}
    weights = list(network.parameters())
    yield make_muon([weight for weight in weights if weight in matrices], rate)
    others = [weight for weight in weights if weight not in matrices]
    yield torch.optim.AdamW(others, rate, betas=(0.9, 0.95), weight_decay=0.0)


def _loss(network: Any, batch: Sequence[_Row], is_packed: bool) -> torch.Tensor:
    """Return the weighted cross-entropy; ``is_packed`` computes it in pz's float32 CPU kernels."""
    ids = torch.zeros(len(batch), _padded_length(batch[0]) + 1, dtype=torch.long)
    weights = torch.zeros(ids.shape)
    for index, row in enumerate(batch):
        ids[index, : len(row.ids)] = torch.from_numpy(row.ids)
        weights[index, : len(row.ids)] = torch.from_numpy(row.weights)
    inputs, targets, weights = ids[:, :-1], ids[:, 1:], weights[:, 1:]
    if is_packed and (learned := weights > 0).any():
        states, head = text_states(network, learned, inputs)
        logits = head(states)
        targets, weights = targets[learned], weights[learned]
    else:
        logits = network(inputs, use_cache=False).logits.flatten(0, 1)
    losses = torch.nn.functional.cross_entropy(logits, targets.flatten(), reduction="none")
    return (losses * weights.flatten()).sum() / weights.sum().clamp(min=1e-6)


def _attend(
    layer: Any,
    queries: torch.Tensor,
    keys: torch.Tensor,
    values: torch.Tensor,
    unused_mask: None,
    *,
    scaling: float,
    **_: Any,
) -> tuple[torch.Tensor, None]:
    """Causal attention in blocks of queries: on a CPU, twice as quick as torch's in bfloat16."""
    length = queries.shape[2]
    q, k, v = (part.to(values.dtype).flatten(0, 1) for part in (queries, keys, values))
    results = []
    for start in range(0, length, _BLOCK):
        end = min(start + _BLOCK, length)
        mask = torch.full((end - start, end), -torch.inf, dtype=v.dtype).triu_(start + 1)
        scores = torch.baddbmm(mask, q[:, start:end], k[:, :end].mT, alpha=scaling)
        results.append(torch.bmm(scores.softmax(-1), v[:, :end]))
    return torch.cat(results, 1).view(values.shape).transpose(1, 2), None


AttentionInterface.register(_ATTENTION, _attend)
