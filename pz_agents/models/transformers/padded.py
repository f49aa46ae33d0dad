"""Samples and scores with the networks that cannot be paged, such as recurrent ones.

Replies are sampled by transformers' ``generate`` in padded batches, with the draw and the stops of
pz's sampler. Candidates are read as the learner reads them. Nothing is kept between calls.
"""

from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from typing import Any

import numpy as np
import torch
from torch import Tensor
from torch.nn.functional import pad
from transformers import GenerationConfig, LogitsProcessorList, StoppingCriteriaList

from pz_agents.models._scoring import PADDED_TOKENS, ScoreRequest
from pz_agents.models._trie_scores import Arithmetic, candidate_log_probs, pick_targets, read_nodes
from pz_agents.models.hidden_states import HiddenStates
from pz_agents.models.network.architecture import (
    head_is_plain,
    last_logits,
    logit_rows,
    position_switch,
    split_at_switch,
    states_at,
    takes_batches,
    takes_padding,
)
from pz_agents.models.network.layer_states import record_layers
from pz_agents.models.network.reply_trees import TreeRow, reply_tree
from pz_agents.models.network.tries import merge_rows
from pz_agents.models.sampler.draws import sample
from pz_agents.models.sampler.replies import Reply
from pz_agents.models.sampler.runner import NO_LAYERS
from pz_agents.types import Ids, LogProbs


class PaddedSampler:
    """Has the methods ``generate`` and ``score`` of ``Sampler``.

    Args:
        network: any causal language model.
        padding: a token id for the columns that nothing sees.
        autocast: the type of matrix products; None: that of the weights.
        products: a further context for every pass.
    """

    def __init__(
        self,
        network: Any,
        padding: int,
        autocast: torch.dtype | None,
        products: AbstractContextManager[Any] | None,
    ) -> None:
        self._network, self._padding = network, padding
        self._arithmetic, self._products = Arithmetic(autocast), products or nullcontext()

    @torch.no_grad()
    def generate(self, replies: Sequence[Reply]) -> None:
        """Sample each reply to its end."""
        for batch in self._split_batches(replies):
            with self._arithmetic.products(self._network.device), self._products:
                self._generate_batch(batch)

    def _split_batches(self, replies: Sequence[Reply]) -> Iterator[list[Reply]]:
        """Yield batches of at most ``PADDED_TOKENS``, of replies that do not change each other."""
        network, lengths = self._network, {len(reply.request.prompt_ids) for reply in replies}
        mixed = len(lengths) == 1 or takes_padding(network)
        together = len(replies) == 1 or takes_padding(network) or takes_batches(network)
        switch = position_switch(network)
        batch: list[Reply] = []
        longest = new = 0
        for reply in sorted(replies, key=lambda r: (-len(r.request.prompt_ids), -r.room)):
            length, reach = len(reply.request.prompt_ids), longest + max(new, reply.room)
            # The longest row decides the positions of all, so no row may switch before another.
            switches = switch is not None and length <= switch < reach - 1
            apart = not together or (length < longest and (switches or not mixed))
            if batch and (apart or (len(batch) + 1) * reach > PADDED_TOKENS):
                yield batch
                batch, longest, new = [], 0, 0
            longest, new = max(longest, length), max(new, reply.room)
            batch.append(reply)
        if batch:
            yield batch

    def _generate_batch(self, replies: Sequence[Reply]) -> None:
        network, prompts = self._network, [reply.request.prompt_ids for reply in replies]
        width = max(map(len, prompts))
        shown = np.arange(width) >= width - np.array([*map(len, prompts)])[:, None]
        padded = np.full(shown.shape, self._padding)
        padded[shown] = np.concatenate(prompts)
        ids, mask = (torch.from_numpy(part).to(network.device).long() for part in (padded, shown))

        def choose(_: Tensor, logits: Tensor) -> Tensor:
            """Return scores whose greedy choice is the draw."""
            rows = [row for row, reply in enumerate(replies) if not reply.finish]
            drawn = sample(logits[rows], [replies[row] for row in rows])
            for row, tokens, log_probs in zip(rows, *drawn, strict=True):
                replies[row].extend(tokens, log_probs)
            chosen = torch.tensor([reply.tokens[-1:] for reply in replies], device=logits.device)
            return torch.zeros_like(logits).scatter_(-1, chosen, 1.0)

        def find_ended(*_: Any, **__: Any) -> Tensor:
            return torch.tensor([bool(reply.finish) for reply in replies], device=network.device)

        ends, switch = [width + max(reply.room for reply in replies)], position_switch(network)
        if switch is not None and width <= switch < ends[0] - 1:
            ends.insert(0, switch + 1)  # all is read again there, with the other positions
        for end in ends:
            if all(reply.finish for reply in replies):
                break
            ids = network.generate(
                input_ids=ids,
                attention_mask=pad(mask, (0, ids.shape[1] - width), value=1),
                generation_config=GenerationConfig(
                    do_sample=False, max_new_tokens=end - ids.shape[1], pad_token_id=self._padding
                ),
                logits_processor=LogitsProcessorList([choose]),
                stopping_criteria=StoppingCriteriaList([find_ended]),
            )

    def score(self, requests: Sequence[ScoreRequest], *, layers: bool) -> Iterator[HiddenStates]:
        """Yield the log-probs of each request's candidates, and with ``layers`` their states."""
        for request in requests:
            with torch.no_grad(), self._products:
                if layers:
                    scored = self._read_states(*request)
                else:
                    scored = HiddenStates(self._score(*request), NO_LAYERS, NO_LAYERS)
            yield scored

    def _score(self, prefix: Ids, candidates: Sequence[Ids]) -> list[LogProbs]:
        scores = [np.empty(0, np.float32)] * len(candidates)
        sizes = np.array([*map(len, candidates)], np.int64)
        lengths = (len(prefix) + sizes - 1).tolist()
        for rows in split_at_switch(self._network, lengths, [np.flatnonzero(sizes)]):
            if chosen := [np.asarray(candidates[row]) for row in rows]:
                picked, _ = candidate_log_probs(self._network, [prefix], [chosen], self._arithmetic)
                for row, part in zip(rows, _split_scores(picked, chosen), strict=True):
                    scores[row] = part
        return scores

    def _read_states(self, prefix: Ids, candidates: Sequence[Ids]) -> HiddenStates:
        network, tree = self._network, reply_tree(tuple(tuple(ids.tolist()) for ids in candidates))
        row = TreeRow(prefix, [(len(prefix), tree)])
        trie, (nodes,) = merge_rows([row])
        wanted = nodes[row.node_columns()[0]]
        states = read_nodes(network, partial(_read_layers, network), trie, wanted, self._arithmetic)
        width = 3 * network.config.get_text_config(decoder=True).hidden_size
        if head_is_plain(network):
            head = network.get_output_embeddings()
            final = states[:, width:].to(head.weight.dtype)
            with self._arithmetic.products(network.device):
                picked = pick_targets(head, final, tree.sources, tree.targets, logit_rows(network))
            log_probs = _split_scores(picked, candidates)
        else:
            log_probs = self._score(prefix, candidates)
        layers = states[:, :width].float().cpu().numpy().reshape(len(states), 3, -1)
        return HiddenStates(log_probs, layers[0, -1], layers[tree.sources[tree.sources > 0]])


def _split_scores(picked: Tensor, candidates: Sequence[Ids]) -> list[LogProbs]:
    return np.split(picked.cpu().numpy(), np.cumsum([*map(len, candidates)])[:-1])


def _read_layers(network: Any, where: Any, input_ids: Tensor, **inputs: Tensor) -> Tensor:
    """Return the three layers of ``HiddenStates`` and the body's output, side by side."""
    with record_layers(network, where) as states:
        if network.base_model is network:  # it names no body, so its head is not run apart
            last_logits(network, input_ids, 1, use_cache=False, **inputs)
        else:
            states.append(states_at(network, where, input_ids=input_ids, **inputs))
    return torch.cat(states, dim=1)
