"""The network that the torch runner computes with: its own modules around the learner's weights.

The twin attends to the paged cache and may be compiled, while the original stays as it is. Under
autocast it has a 16-bit copy of each float32 matrix, so that none is cast for every token. It
shares all other weights. An adapter is never merged, which would round small updates away.
"""

import copy
from itertools import chain
from typing import Any

import torch
from torch import Tensor
from transformers import PreTrainedModel
from transformers.modeling_outputs import MoeModelOutputWithPast

from pz_agents.models._cpu import is_hooked
from pz_agents.models.network.architecture import (
    FAILURES,
    decoder_layers,
    head_is_plain,
    is_known,
    once,
    position_switch,
    some_ids,
)
from pz_agents.models.network.trie_layers import has_attention, is_mixer, reads_tries
from pz_agents.models.sampler.attention import ATTENTION


class Twin:
    """A copy of a network that ``is_pageable``; ``dtype`` is that of autocast, or None.

    Attributes:
        body: from token ids to the input of the head.
    """

    def __init__(self, network: Any, dtype: torch.dtype | None) -> None:
        shared = {id(tensor): tensor for tensor in chain(network.parameters(), network.buffers())}
        self._network = twin = copy.deepcopy(network, shared).eval()
        self._copies: list[Tensor] = []
        self._masters: list[Tensor] = []
        for module in twin.modules():
            if has_attention(module):
                module.config._attn_implementation_internal = ATTENTION
            if dtype is not None and _multiplies(module):
                self._cast(module, dtype)
        self.body = twin.base_model
        self._is_plain = not is_known(network) and head_is_plain(network)
        if not self._is_plain:
            setattr(twin, twin.base_model_prefix, _GivenStates())

    def refresh(self) -> None:
        """Copy the present values of the float32 matrices, in place."""
        if self._copies:
            torch._foreach_copy_(self._copies, self._masters)

    def logits(self, states: Tensor) -> Tensor:
        """Return the logits [N, V] of the body's output [N, H], scaled or capped as usual."""
        network = self._network
        if self._is_plain:
            logits: Tensor = network.get_output_embeddings()(states)
        else:
            logits = type(network).forward(network, inputs_embeds=states[None]).logits[0]
        return logits

    def _cast(self, module: torch.nn.Module, dtype: torch.dtype) -> None:
        for name, weight in list(module.named_parameters(recurse=False)):
            if weight.dtype is torch.float32:
                self._masters.append(weight.detach())
                self._copies.append(weight.detach().to(dtype))
                setattr(module, name, torch.nn.Parameter(self._copies[-1], requires_grad=False))


class _GivenStates(torch.nn.Module):
    """Stands in for a body, so that a network applies only its head."""

    def forward(self, *_: Any, inputs_embeds: Tensor, **__: Any) -> Any:
        return MoeModelOutputWithPast(last_hidden_state=inputs_embeds)


def _multiplies(module: torch.nn.Module) -> bool:
    has_matrix = any(weight.ndim > 1 for weight in module.parameters(recurse=False))
    return has_matrix and not isinstance(module, torch.nn.Embedding)


def is_pageable(network: Any) -> bool:
    """Return whether a token knows of earlier ones only through attention and its position.

    A user's hook rules that out: it must see every token, and may act differently in each call.
    """
    is_plain = isinstance(network, PreTrainedModel) and not any(map(is_hooked, network.modules()))
    return is_plain and _attends_only(network)


@once
def _attends_only(network: Any) -> bool:
    if position_switch(network) is not None or network.base_model is network:
        return False
    if is_known(network) and not getattr(network.config, "sliding_window", None):
        return True
    modules = (module for layer in decoder_layers(network) for module in layer.modules())
    if any(map(is_mixer, modules)) or not reads_tries(network):
        return False
    ids = some_ids(network, 4)[None]
    try:
        states = network.base_model(input_ids=ids, use_cache=False).last_hidden_state[0]
        logits = network(input_ids=ids, use_cache=False).logits[0]
        return torch.equal(Twin(network, None).logits(states), logits)
    except FAILURES:
        return False
