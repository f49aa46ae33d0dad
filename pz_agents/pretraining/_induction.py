"""An induction circuit (Olsson et al., 2022) as a small Llama's first weights.

After "A B ... A" it predicts B, which is how a model copies a name from its prompt. From random
weights, a small network is slow to find it. Training may change all of it.

Half of the first layer's heads attend to the previous token, and write the lower half of its
embedding into the upper half of the hidden state. As many heads of the second layer look for their
own token there, and copy the token of the place that they find.
"""

import math
from typing import Any

import torch

_EMBEDDING_STD = 0.1
_POSITION_BIAS = 6.0
_MATCH_GAIN = 2.0
_COPY_GAIN = math.sqrt(2 * _EMBEDDING_STD)
"""Of both the value and the output projection: a copy is twice as large as an embedding."""


@torch.no_grad()
def add_induction_circuit(network: Any) -> None:
    """Add the circuit to a new network with tied embeddings, attention biases and even heads."""
    body = network.model
    first, second = (layer.self_attn for layer in body.layers[:2])
    half, size = network.config.hidden_size // 2, first.head_dim
    body.embed_tokens.weight.normal_(0, _EMBEDDING_STD)
    copy = _COPY_GAIN * torch.eye(half)
    first.v_proj.weight[:half, :half] += copy
    first.o_proj.weight[half:, :half] += copy
    second.v_proj.weight[:half, :half] += copy
    second.o_proj.weight[:half, :half] += copy

    # Fast rotary frequencies tell near positions apart; slow ones compare tokens at any distance.
    angles = body.rotary_emb.inv_freq
    is_fast = torch.arange(len(angles)) < len(angles) // 2
    bias = _POSITION_BIAS * is_fast
    slow = torch.nonzero(~is_fast.repeat(2))[:, 0]
    for start in range(0, half, size):
        head = slice(start, start + size)
        # The query is the key, rotated back by one position.
        first.k_proj.bias[head] = torch.cat([bias, 0 * bias])
        first.q_proj.bias[head] = torch.cat([bias * angles.cos(), -bias * angles.sin()])
        compared = start // 2 + torch.arange(len(slow))
        second.q_proj.weight[start + slow, compared] += _MATCH_GAIN
        second.k_proj.weight[start + slow, half + compared] += _MATCH_GAIN
