"""The world model as something the tree search can step: keys and values stored per node.

Every node of every tree owns two rows in each layer's keys and values, one for the action that led
to it and one for its latent; a leaf attends to the rows of its ancestors and of the context before
the root, found by a table of row numbers. Nothing is copied, hashed or recomputed, and the window
slides exactly. What has happened in an episode is kept by the caller's slot number. Below the root
the admissible commands are unknown: a node offers the most likely of the commands seen so far.
Keys and values are on the model's device; the trees and the row numbers stay on the CPU.

On an x86 CPU, products are in 16-bit integers (``kernels.py``). Given the commands seen so far, the
result of a root is then the same, bit for bit, whichever roots are searched with it.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial

import numpy as np
import torch
from torch.nn import functional

from pz_agents.cpu.features import has_fast_integers
from pz_agents.search.mcts import Expansion, Leaves, Roots
from pz_agents.search.tree import Floats
from pz_agents.worldmodel import kernels
from pz_agents.worldmodel.network import Block, WorldModel, expectation, product_dtype
from pz_agents.worldmodel.texts import Texts

Layer = Callable[[torch.Tensor], torch.Tensor]
"""A layer of the model, in the search's precision."""


class Imagination:
    """A ``SearchModel`` over ``slots`` episodes at once.

    Call ``observe`` once for every real observation; then ``roots`` and the search itself, which
    calls ``step``. ``refresh`` takes over new weights and forgets all contexts.

    Args:
        slots: episodes alive at once.
        nodes_per_tree: the planner's.
        branching: commands offered below the root.
        dtype: of products; None: int16 on an x86 CPU, else bfloat16 if there is one.
    """

    def __init__(
        self,
        model: WorldModel,
        texts: Texts,
        *,
        slots: int,
        nodes_per_tree: int,
        branching: int = 20,
        discount: float = 0.997,
        dtype: torch.dtype | None = None,
    ) -> None:
        settings = model.settings
        self._model, self._texts = model, texts
        self._window, self._width = settings.window, settings.embed
        self._per_tree, self._branching, self._discount = nodes_per_tree, branching, discount
        self._device = model.device
        kind = self._device.type
        integers = kind == "cpu" and has_fast_integers()
        dtype = dtype or (torch.int16 if integers else product_dtype(kind))
        self._integers = dtype is torch.int16
        self._dtype = torch.float32 if self._integers else dtype
        self._attend = kernels.attend if self._integers else _attend
        self._gelu: Layer = kernels.gelu if self._integers else torch.nn.GELU(approximate="tanh")
        zeros = partial(torch.zeros, dtype=self._dtype, device=self._device)
        # Rows of slot s: a ring of the last `window` tokens, then two for every node but the root.
        self._per_slot = self._window + 2 * (nodes_per_tree - 1)
        rows = slots * self._per_slot
        shape = (rows, 2, settings.heads, self._width // settings.heads)
        self._caches = [zeros(shape) for _ in model.blocks]
        self._seen = np.zeros(slots, np.int64)
        self._known = zeros(slots, self._width)
        # Row numbers of each node's window, the newest last; -1 where there was nothing yet.
        self._windows = np.full((slots * nodes_per_tree, self._window), -1, np.int64)
        self._offered = np.zeros((slots * nodes_per_tree, branching), np.int64)
        self._vocabulary: dict[int, int] = {}
        self._tokens = zeros(0, self._width)
        self._policy_keys = zeros(0, self._width)
        self._trees: list[int] = []
        self._lists: list[np.ndarray] = []
        self.refresh()

    def refresh(self) -> None:
        """Take over the model's present weights; contexts made with the old ones are forgotten."""
        model = self._model
        blocks = [block for block in model.blocks if isinstance(block, Block)]
        self._layers = [
            {name: self._freeze(module) for name, module in block.named_children()}
            for block in blocks
        ]
        # The bias of distance d, window entries being ordered from the oldest to the newest.
        self._biases = [block.bias.detach().float().flip(-1) for block in blocks]
        self._final_norm = self._freeze(model.final_norm)
        self._kind = model.kind.detach().to(self._dtype)
        self._policy, self._value = map(self._freeze, (model.policy_head, model.value_head))
        self._latent, self._reward = map(self._freeze, (model.latent_head, model.reward_head))
        known = list(self._vocabulary)
        self._vocabulary = {}
        self._tokens, self._policy_keys = self._tokens[:0], self._policy_keys[:0]
        self.learn_commands(known)
        self._seen[:] = 0

    @property
    def commands(self) -> tuple[int, ...]:
        """The numbers of all commands that it knows, in the order in which they came."""
        return tuple(self._vocabulary)

    def forget(self, slots: Sequence[int]) -> None:
        """Begin new episodes in these slots."""
        self._seen[list(slots)] = 0

    def learn_commands(self, commands: Sequence[int]) -> None:
        """Embed those commands, by number, that may be offered below a root and are not yet."""
        new = [text for text in dict.fromkeys(commands) if text not in self._vocabulary]
        if not new:
            return
        with torch.inference_mode():
            # One at a time: how a product of floats is rounded depends on the number of its rows.
            tokens = [self._model.encode_actions(self._texts.bags([text])) for text in new]
            keys = [self._model.policy_keys(token) for token in tokens]
        self._vocabulary |= {command: len(self._tokens) + n for n, command in enumerate(new)}
        self._tokens = torch.cat([self._tokens, torch.cat(tokens).to(self._dtype)])
        self._policy_keys = torch.cat([self._policy_keys, torch.cat(keys).to(self._dtype)])
        self._logits = self._linear(self._policy_keys / self._width**0.5)

    @torch.inference_mode()
    def observe(
        self, slots: Sequence[int], observations: Sequence[int], actions: Sequence[int | None]
    ) -> None:
        """Add what happened: the command that was played, then the observation that came of it.

        Args:
            slots: [M] distinct slots.
            observations: [M] numbers of the state texts.
            actions: [M] numbers of the commands before them; None at the start of an episode.
        """
        at = np.asarray(slots, np.int64)
        moved = np.array([action is not None for action in actions])
        if moved.any():
            played = [action for action in actions if action is not None]
            self.learn_commands(played)
            tokens = self._tokens[[self._vocabulary[action] for action in played]] + self._kind[1]
            self._append(at[moved], tokens)
        states = (self._texts.states([text]) for text in observations)  # one at a time, as commands
        latents = torch.cat([self._model.encode_observations(state) for state in states])
        self._known[at] = self._append(at, latents.to(self._dtype) + self._kind[0])

    @torch.inference_mode()
    def roots(
        self, slots: Sequence[int], lists: Sequence[Sequence[int]]
    ) -> tuple[Roots, list[Floats]]:
        """Return where trees begin, and each root's policy over its list.

        Args:
            slots: [B] whose last observation is the root of tree b.
            lists: [B] numbers of the admissible commands.
        """
        self.learn_commands([command for listed in lists for command in listed])
        self._trees = [int(slot) for slot in slots]
        self._lists = [
            np.array([self._vocabulary[command] for command in listed], np.int64)
            for listed in lists
        ]
        known = self._known[self._trees]
        values = expectation(self._value(known)).cpu().double().numpy()
        logits = self._logits(self._policy(known)).cpu().double()
        policies: list[Floats] = [
            logits[tree, offered].softmax(0).numpy() for tree, offered in enumerate(self._lists)
        ]
        trees = np.arange(len(self._trees)) * self._per_tree
        self._windows[trees] = self._contexts(np.array(self._trees, np.int64))
        return Roots.join(policies, values), policies

    @torch.inference_mode()
    def step(self, leaves: Leaves) -> Expansion:
        """Imagine each leaf from its parent."""
        parents = leaves.parent
        commands = np.empty(len(parents), np.int64)
        is_root = parents % self._per_tree == 0
        inside = ~is_root
        commands[inside] = self._offered[parents[inside], leaves.action[inside]]
        for number in np.flatnonzero(is_root).tolist():
            commands[number] = self._lists[leaves.tree[number]][leaves.action[number]]
        bases = np.array([self._trees[tree] for tree in leaves.tree.tolist()]) * self._per_slot
        rows = bases + self._window + 2 * (leaves.node % self._per_tree - 1)
        windows = np.concatenate([self._windows[parents], rows[:, None], rows[:, None] + 1], axis=1)
        self._windows[leaves.node] = windows[:, 2:]
        tokens = self._tokens[torch.from_numpy(commands)] + self._kind[1]
        acted = self._token(tokens, windows[:, 1:-1])
        latents, reward_logits = self._latent(acted), self._reward(acted)
        known = self._token(self._model.normalise(latents) + self._kind[0], windows[:, 2:])
        logits, value_logits = self._logits(self._policy(known)), self._value(known)
        count = min(self._branching, logits.shape[1])
        best, which = logits.topk(count, dim=1)
        self._offered[leaves.node, :count] = which.cpu().numpy()
        scalar = expectation(torch.stack([reward_logits, value_logits])).cpu().double().numpy()
        size = len(parents)
        return Expansion(
            reward=scalar[0],
            discount=np.full(size, self._discount),
            value=scalar[1],
            logits=best.flatten().cpu().double().numpy(),
            counts=np.full(size, count, np.int64),
        )

    def _append(self, slots: np.ndarray, tokens: torch.Tensor) -> torch.Tensor:
        """Put one token into each slot's ring and return what is known after it: [M, E]."""
        self._seen[slots] += 1
        return self._token(tokens, self._contexts(slots))

    def _contexts(self, slots: np.ndarray) -> np.ndarray:
        """Return the row numbers of each slot's last tokens: [M, window], the newest last.

        Where a token would be from before the episode, it is -1.
        """
        places = self._seen[slots][:, None] + np.arange(-self._window, 0)
        rows = slots[:, None] * self._per_slot + places % self._window
        return np.where(places < 0, -1, rows)

    def _token(self, tokens: torch.Tensor, windows: np.ndarray) -> torch.Tensor:
        """Run tokens [M, E] through the blocks, each in its window: [M, window] row numbers.

        -1 is nothing; a token's own row is the last of its window.
        """
        for layer, bias, cache in zip(self._layers, self._biases, self._caches, strict=True):
            states = layer["query_key_value"](layer["attention_norm"](tokens))
            tokens = tokens + layer["project"](self._attend(states, cache, windows, bias))
            hidden = self._gelu(layer["expand"](layer["mlp_norm"](tokens)))
            tokens = tokens + layer["contract"](hidden)
        return self._final_norm(tokens)

    def _freeze(self, module: torch.nn.Module) -> Layer:
        """Return a norm, a linear layer or an MLP in the search's precision."""
        if isinstance(module, torch.nn.Sequential):
            first, gelu, last = self._freeze(module[0]), self._gelu, self._freeze(module[-1])
            return lambda rows: last(gelu(first(rows)))
        weight, bias = (parameter.detach().to(self._dtype) for parameter in module.parameters())
        if isinstance(module, torch.nn.LayerNorm):
            return lambda rows: torch.layer_norm(rows, weight.shape, weight, bias)
        return self._linear(weight, bias)

    def _linear(self, weight: torch.Tensor, bias: torch.Tensor | None = None) -> Layer:
        if self._integers:
            return kernels.IntegerLinear(weight, bias)
        return partial(functional.linear, weight=weight, bias=bias)


def _attend(
    states: torch.Tensor, cache: torch.Tensor, windows: np.ndarray, bias: torch.Tensor
) -> torch.Tensor:
    """Do what ``kernels.attend`` does, on any device and in any precision."""
    rows = torch.from_numpy(windows).to(cache.device)
    states = states.view(len(rows), 3, *cache.shape[2:])
    cache.index_copy_(0, rows[:, -1], states[:, 1:])
    keys, values = cache[rows.clamp(min=0)].permute(2, 0, 3, 1, 4)
    scores = (keys @ states[:, 0, :, :, None]).squeeze(-1).float() * cache.shape[-1] ** -0.5 + bias
    shares = scores.masked_fill(rows[:, None] < 0, -torch.inf).softmax(-1).to(cache.dtype)
    mixed: torch.Tensor = shares.unsqueeze(2) @ values
    return mixed.flatten(1)
