"""The world model's layers as the search runs them: without gradients, one token at a time."""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, NamedTuple

import numpy as np
import torch
from torch.nn import functional

from pz_agents.search.tree import Floats
from pz_agents.worldmodel import kernels
from pz_agents.worldmodel.network import EPSILON, Block, WorldModel, expectation
from pz_agents.worldmodel.texts import Bags

Rows = Any
"""[M, N] numbers: a tensor or, of a ``CompiledModel``, an array."""

Layer = Callable[[Rows], Rows]


class Imagined(NamedTuple):
    """What M commands lead to: reward and value [M], and the likeliest next commands [M, count]."""

    reward: Floats
    value: Floats
    logits: Floats
    offered: np.ndarray


class FrozenModel:
    """Computes with torch in ``dtype``, on the model's device.

    Attributes:
        policy, value, latent, reward: the heads.
        kind: [2, E] what is added to an observation's token, and to an action's.
    """

    def __init__(self, model: WorldModel, dtype: torch.dtype = torch.float32) -> None:
        self._model, self._dtype = model, dtype
        freeze, blocks = self._freeze, [x for x in model.blocks if isinstance(x, Block)]
        self._blocks = [
            [
                *map(freeze, (x.attention_norm, x.query_key_value, x.project, x.mlp_norm)),
                freeze(torch.nn.Sequential(x.expand, x.contract)),
            ]
            for x in blocks
        ]
        # The bias of distance d, window entries being ordered from the oldest to the newest.
        self._biases = [block.bias.detach().float().flip(-1) for block in blocks]
        self._final_norm = freeze(model.final_norm)
        self._action_mlp, self._policy_keys = freeze(model.action_mlp), freeze(model.policy_keys)
        self.policy, self.value = freeze(model.policy_head), freeze(model.value_head)
        self.latent, self.reward = freeze(model.latent_head), freeze(model.reward_head)
        self.kind = self.rows(model.kind)

    def rows(self, tensor: torch.Tensor) -> Rows:
        """Return a tensor of the model as the layers take it."""
        return tensor.detach().to(self._dtype)

    def zeros(self, *shape: int) -> Rows:
        """Return zeros as the layers take them."""
        return self.rows(torch.zeros(shape, device=self._model.device))

    def join(self, parts: list[Rows]) -> Rows:
        """Return the rows of all parts."""
        return torch.cat(parts)

    def new_caches(self, *shape: int) -> Sequence[Rows]:
        """Return room of this shape for the keys and values of each block."""
        return [self.zeros(*shape) for _ in self._blocks]

    def set_keys(self, keys: Rows) -> None:
        """Take the policy's keys [K, E] of the commands that may be offered."""
        self._logits: Layer = partial(functional.linear, weight=keys)

    def logits(self, known: Rows) -> Floats:
        """Return the policy's logits [M, K] of what is known after M observations."""
        return torch.as_tensor(self._logits(self.policy(known))).cpu().double().numpy()

    @torch.inference_mode()
    def imagine(
        self, commands: Rows, caches: Sequence[Rows], windows: np.ndarray, count: int
    ) -> Imagined:
        """Return what follows from the commands' tokens [M, E], with ``count`` next commands.

        ``windows`` [2, M, window] are those of the commands, and of the latents that they lead to.
        """
        acted = self.run_blocks(commands + self.kind[1], caches, windows[0])
        latents = self.normalise(self.latent(acted))
        known = self.run_blocks(latents + self.kind[0], caches, windows[1])
        logits, offered = torch.as_tensor(self._logits(self.policy(known))).topk(count, dim=1)
        return Imagined(
            self.expectation(self.reward(acted)),
            self.expectation(self.value(known)),
            logits.cpu().double().numpy(),
            offered.cpu().numpy(),
        )

    def expectation(self, logits: Rows) -> Floats:
        """Return the numbers [M] that the value's or the reward's logits stand for."""
        return expectation(logits).cpu().double().numpy()

    def normalise(self, latents: Rows) -> Rows:
        """Return predicted latents as the model keeps them."""
        return self.rows(self._model.normalise(torch.as_tensor(latents)))

    @torch.inference_mode()
    def encode_actions(self, commands: Bags) -> tuple[Rows, Rows]:
        """Return the token and the policy's key of each command."""
        commands = commands.to(self._model.device)
        tokens = self._action_mlp(self.rows(commands.spread(self._model.read_actions(commands))))
        return tokens, self._policy_keys(tokens)

    def run_blocks(self, tokens: Rows, caches: Sequence[Rows], windows: np.ndarray) -> Rows:
        """Run tokens [M, E] through the blocks, each in its window: [M, window] rows of the caches.

        -1 is nothing; a token's own row is the last of its window.
        """
        for layers, bias, cache in zip(self._blocks, self._biases, caches, strict=True):
            attention_norm, query_key_value, project, mlp_norm, mlp = layers
            states = query_key_value(attention_norm(tokens))
            tokens = tokens + project(self._attend(states, cache, windows, bias))
            tokens = tokens + mlp(mlp_norm(tokens))
        return self._final_norm(tokens)

    def _freeze(self, module: torch.nn.Module) -> Layer:
        """Return a norm, a linear layer, or two of these with a GELU between them."""
        if isinstance(module, torch.nn.Sequential):
            first, last = self._freeze(module[0]), self._freeze(module[-1])
            return lambda rows: last(functional.gelu(first(rows), approximate="tanh"))
        weight, *bias = map(self.rows, module.parameters())
        if isinstance(module, torch.nn.LayerNorm):
            return lambda rows: torch.layer_norm(rows, weight.shape, weight, *bias)
        return lambda rows: functional.linear(rows, weight, *bias)

    def _attend(self, states: Rows, cache: Rows, windows: np.ndarray, bias: torch.Tensor) -> Rows:
        """Do what ``kernels.attend`` does."""
        rows = torch.from_numpy(windows).to(cache.device)
        states = states.view(len(rows), 3, *cache.shape[2:])
        cache.index_copy_(0, rows[:, -1], states[:, 1:])
        keys, values = cache[rows.clamp(min=0)].permute(2, 0, 3, 1, 4)
        scores = (keys @ states[:, 0, :, :, None]).squeeze(-1).float() * cache.shape[-1] ** -0.5
        shares = (scores + bias).masked_fill(rows[:, None] < 0, -torch.inf).softmax(-1)
        return (shares.to(cache.dtype).unsqueeze(2) @ values).flatten(1)


class CompiledModel(FrozenModel):
    """Computes on arrays with the kernels for a CPU, whose products are in 16-bit integers."""

    def rows(self, tensor: torch.Tensor) -> Rows:
        """Return a tensor as an array."""
        return tensor.detach().numpy()

    def join(self, parts: list[Rows]) -> Rows:
        """Return the rows of all parts."""
        return np.concatenate(parts)

    def set_keys(self, keys: Rows) -> None:
        """Take the policy's keys [K, E] of the commands that may be offered."""
        self._logits = kernels.freeze_linear(torch.from_numpy(keys), None)

    def logits(self, known: Rows) -> Floats:
        """Return the policy's logits [M, K] of what is known after M observations."""
        return np.asarray(self._logits(self.policy(known)), np.float64)

    def expectation(self, logits: Rows) -> Floats:
        """Return the numbers [M] that the value's or the reward's logits stand for."""
        return kernels.expectation(logits, EPSILON)

    def _freeze(self, module: torch.nn.Module) -> Layer:
        return kernels.freeze(module)

    def _attend(self, states: Rows, cache: Rows, windows: np.ndarray, bias: torch.Tensor) -> Rows:
        return kernels.attend(states, cache, windows, bias.numpy())
