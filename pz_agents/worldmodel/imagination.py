"""The world model as something the tree search can step: keys and values stored per node.

Every node of every tree owns two rows in each layer's keys and values, one for the action that led
to it and one for its latent; a leaf attends to the rows of its ancestors and of the context before
the root, found by a table of row numbers. Nothing is copied, hashed or recomputed, and the window
slides exactly. What has happened in an episode is kept by the caller's slot number. Below the root
the admissible commands are unknown: a node offers the most likely of the commands seen so far.
Keys and values are on the model's device; the trees and the row numbers stay on the CPU.

On a CPU, a narrow network takes one compiled call a simulation (``fused.py``). On an x86 CPU, the
products of the others are in 16-bit integers (``kernels.py``). Given the commands seen so far, the
result of a root is then the same, bit for bit, whichever roots are searched with it.
"""

from collections.abc import Callable, Sequence
from functools import partial

import numpy as np
import torch

from pz_agents.cpu.features import has_fast_integers
from pz_agents.search.mcts import Expansion, Leaves, Roots, softmax
from pz_agents.search.tree import Floats
from pz_agents.worldmodel.frozen import CompiledModel, FrozenModel, Rows
from pz_agents.worldmodel.fused import FusedModel, can_fuse
from pz_agents.worldmodel.network import WorldModel, product_dtype
from pz_agents.worldmodel.texts import Texts

_KEPT_LATENTS = 4096


class Imagination:
    """A ``SearchModel`` over ``slots`` episodes at once.

    Call ``observe`` once for every real observation; then ``roots`` and the search itself, which
    calls ``step``. ``refresh`` takes over new weights and forgets all contexts.

    Args:
        slots: episodes alive at once.
        nodes_per_tree: the planner's.
        branching: commands offered below the root.
        dtype: of products; None: float32 for a narrow network on a CPU, else int16 on an x86 CPU,
            else bfloat16 if there is one.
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
        self._freeze = _choose_layers(model, dtype)
        self._frozen = self._freeze(model)
        zeros = self._frozen.zeros
        # Rows of slot s: a ring of the last `window` tokens, then two for every node but the root.
        self._per_slot = self._window + 2 * (nodes_per_tree - 1)
        rows = slots * self._per_slot
        shape = (rows, 2, settings.heads, self._width // settings.heads)
        self._caches = self._frozen.new_caches(*shape)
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
        self._bonuses: Sequence[Floats | None] = ()
        self._latents: dict[int, Rows] = {}

    def refresh(self, commands: Sequence[int] | None = None) -> None:
        """Take over the model's present weights; contexts made with the old ones are forgotten.

        ``commands`` replace those that it knows.
        """
        self._frozen = self._freeze(self._model)
        self._latents.clear()
        known = list(self._vocabulary if commands is None else commands)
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
        frozen = self._frozen
        tokens, keys = frozen.encode_actions(self._texts.bags(new))
        self._vocabulary |= {command: len(self._tokens) + n for n, command in enumerate(new)}
        self._tokens = frozen.join([self._tokens, tokens])
        self._policy_keys = frozen.join([self._policy_keys, keys])
        frozen.set_keys(self._policy_keys / self._width**0.5)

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
            tokens = self._tokens[[self._vocabulary[action] for action in played]]
            self._append(at[moved], tokens + self._frozen.kind[1])
        latents = self._encode_states(observations)
        self._known[at] = self._append(at, latents + self._frozen.kind[0])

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
        self._bonuses = [None] * len(lists)
        frozen, known = self._frozen, self._known[self._trees]
        values = frozen.expectation(frozen.value(known))
        logits = frozen.logits(known)
        policies = [softmax(logits[tree, offered]) for tree, offered in enumerate(self._lists)]
        trees = np.arange(len(self._trees)) * self._per_tree
        self._windows[trees] = self._contexts(np.array(self._trees, np.int64))
        return Roots.join(policies, values), policies

    def add_bonuses(self, bonuses: Sequence[Floats | None]) -> None:
        """Add a bonus [A] to the predicted rewards of each root's commands, until new ``roots``."""
        self._bonuses = bonuses

    def step(self, leaves: Leaves) -> Expansion:
        """Imagine each leaf from its parent."""
        size, per_tree = len(leaves.tree), self._per_tree
        commands, bonuses = np.empty(size, np.int64), np.zeros(size)
        windows = np.empty((2, size, self._window), np.int64)
        columns = (column.tolist() for column in leaves)
        for number, (tree, parent, action, node) in enumerate(zip(*columns, strict=True)):
            is_root = parent % per_tree == 0
            commands[number] = (self._lists[tree] if is_root else self._offered[parent])[action]
            if is_root and (bonus := self._bonuses[tree]) is not None:
                bonuses[number] = bonus[action]
            row = self._trees[tree] * self._per_slot + self._window + 2 * (node % per_tree - 1)
            rows = [*self._windows[parent].tolist(), row, row + 1]
            windows[0, number] = rows[1:-1]
            windows[1, number] = self._windows[node] = rows[2:]
        count = min(self._branching, len(self._tokens))
        imagined = self._frozen.imagine(self._tokens[commands], self._caches, windows, count)
        self._offered[leaves.node, :count] = imagined.offered
        return Expansion(
            reward=imagined.reward + bonuses,
            discount=np.full(size, self._discount),
            value=imagined.value,
            logits=imagined.logits.ravel(),
            counts=np.full(size, count, np.int64),
        )

    def name_commands(self, steps: Sequence[tuple[int, int]]) -> list[str]:
        """Return the command of each (node, action) of the last search."""
        known, names = self.commands, []
        for node, action in steps:
            tree, index = divmod(node, self._per_tree)
            offered = self._offered[node] if index else self._lists[tree]
            names.append(self._texts.string(known[offered[action]]))
        return names

    def _encode_states(self, texts: Sequence[int]) -> Rows:
        """Return the latents [M, E] of states. A GPU reads them in one pass."""
        if self._model.device.type == "cpu":
            return self._frozen.join(list(map(self._latent_of, texts)))
        return self._frozen.rows(self._model.encode_observations(self._texts.states(texts)))

    def _latent_of(self, text: int) -> Rows:
        """Return a state's latent [1, E]; in a batch, its rounding would depend on the others."""
        if text not in self._latents:
            if len(self._latents) >= _KEPT_LATENTS:
                self._latents.clear()
            latent = self._model.encode_observations(self._texts.states([text]))
            self._latents[text] = self._frozen.rows(latent)
        return self._latents[text]

    def _append(self, slots: np.ndarray, tokens: Rows) -> Rows:
        """Put one token into each slot's ring and return what is known after it: [M, E]."""
        self._seen[slots] += 1
        return self._frozen.run_blocks(tokens, self._caches, self._contexts(slots))

    def _contexts(self, slots: np.ndarray) -> np.ndarray:
        """Return the row numbers of each slot's last tokens: [M, window], the newest last.

        Where a token would be from before the episode, it is -1.
        """
        places = self._seen[slots][:, None] + np.arange(-self._window, 0)
        rows = slots[:, None] * self._per_slot + places % self._window
        return np.where(places < 0, -1, rows)


def _choose_layers(
    model: WorldModel, dtype: torch.dtype | None
) -> Callable[[WorldModel], FrozenModel]:
    """Return what freezes a model for products in ``dtype``; None: the quickest."""
    kind = model.device.type
    if dtype is None and kind == "cpu" and can_fuse(model.settings):
        return FusedModel
    dtype = dtype or (torch.int16 if kind == "cpu" and has_fast_integers() else product_dtype(kind))
    return CompiledModel if dtype is torch.int16 else partial(FrozenModel, dtype=dtype)
