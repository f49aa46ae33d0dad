"""The search for new tasks: imagine the likeliest commands, and add a bounded gain to their logits.

    q(a)   = r(a) + discount (1 - P(end | a)) v(imagined state)
    policy = softmax(log prior + policy head + clip(nats_per_value (q - E q), +-max_gain))

This is the clipped MPO update of Muesli (Hessel et al. 2021, arXiv 2104.06159). The commands of an
imagined state are unknown, so the search goes deeper only behind a likely command after which the
model expects the same list. The nodes of one depth are computed in one batch.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import NamedTuple

import numpy as np
import torch
from numpy.typing import NDArray
from torch.nn import functional

from pz_agents.baselines.lookahead.model import TaskWorldModel
from pz_agents.search.mcts import softmax
from pz_agents.search.tree import Floats
from pz_agents.unizero.sections import TaskSettings
from pz_agents.worldmodel.network import expectation
from pz_agents.worldmodel.texts import make_bags

_CONSIDERED = 8
"""Number of actions to expand (top-k)."""

_LIKELY = 0.2
"""The least probability of a command behind which the search goes deeper."""

_SURE = 0.9
"""The least probability that the episode goes on with the same list, to go deeper."""


@dataclass(frozen=True, slots=True, eq=False)
class Node:
    """A real or imagined state.

    latents: [T, E] of the latest states, this one last.
    played: [T - 1, E] tokens of the commands between them.
    log_prior: [A] of the root's commands; the prior is not asked about imagined states.
    shapes: [A] a number for the shape of each of those commands.
    read_commands: gives the buckets of each of those commands, after the commands of a path.
    path: the imagined commands, by index, that lead here from the root.
    """

    latents: torch.Tensor
    played: torch.Tensor
    log_prior: Floats
    shapes: NDArray[np.int64]
    read_commands: Callable[[tuple[int, ...]], Sequence[NDArray[np.int64]]]
    path: tuple[int, ...] = ()


class Searched(NamedTuple):
    """What the search found in one state.

    base: [A] the policy without search. policy: [A] with it.
    q: [A] each command's value; for one that was not imagined, the state's.
    nodes: states whose commands were imagined.
    """

    base: Floats
    policy: Floats
    q: Floats
    nodes: int


class _Steps(NamedTuple):
    """M imagined steps; ``latents`` and ``played`` are those of the nodes that they lead to."""

    latents: torch.Tensor
    played: torch.Tensor
    rewards: Floats
    discounts: Floats
    values: Floats
    has_known_list: NDArray[np.bool_]


class Lookahead:
    """Searches in a model, with the weights that it has at the time.

    Attributes:
        context: how many past turns can change the model's predictions.
    """

    def __init__(self, model: TaskWorldModel, settings: TaskSettings, discount: float) -> None:
        self._model, self._settings, self._discount = model, settings, discount
        self.context = model.settings.context_steps * model.settings.layers

    @torch.inference_mode()
    def search(self, nodes: Sequence[Node]) -> list[Searched]:
        """Search from each node; all have the same depth."""
        found: dict[Node, Searched] = {}
        for length in sorted({len(node.latents) for node in nodes}):
            batch = [node for node in nodes if len(node.latents) == length]
            found.update(zip(batch, self._search_batch(batch), strict=True))
        return [found[node] for node in nodes]

    def _search_batch(self, nodes: Sequence[Node]) -> list[Searched]:
        model, depth = self._model, self._settings.depth - len(nodes[0].path)
        latents = torch.stack([node.latents for node in nodes])
        played = torch.stack([node.played for node in nodes])
        commands = [row for node in nodes for row in node.read_commands(node.path)]
        tokens = model.encode_actions(make_bags(commands))
        owners = np.repeat(np.arange(len(nodes)), [len(node.log_prior) for node in nodes])
        spans = [np.flatnonzero(owners == number) for number in range(len(nodes))]

        known = self._read(latents, played)
        products = (model.policy_keys(tokens) * model.policy_head(known)[owners]).sum(-1)
        logits = np.concatenate([node.log_prior for node in nodes])
        logits += _floats(products) / known.shape[-1] ** 0.5
        bases = [softmax(logits[span]) for span in spans]
        if not depth:
            values = _floats(expectation(model.value_head(known)))
            return [
                Searched(base, base, np.full(len(base), value), 0)
                for base, value in zip(bases, values, strict=True)
            ]

        tried = np.concatenate(
            [
                span[_consider(logits[span], node.shapes)]
                for span, node in zip(spans, nodes, strict=True)
            ]
        )
        steps = self._imagine(latents[owners[tried]], played[owners[tried]], tokens[tried])
        q = np.full(len(logits), np.nan)
        q[tried] = steps.rewards + steps.discounts * steps.values
        counts = np.ones(len(nodes), np.int64)
        if depth > 1:
            policy = np.concatenate([self._improve(logits[span], q[span])[0] for span in spans])
            rows = np.flatnonzero((policy[tried] >= _LIKELY) & steps.has_known_list)
            children = []
            for row, owner in zip(rows, owners[tried[rows]], strict=True):
                path = (*nodes[owner].path, int(tried[row] - spans[owner][0]))
                states, actions = steps.latents[row], steps.played[row]
                children.append(replace(nodes[owner], latents=states, played=actions, path=path))
            for row, below in zip(rows, self.search(children), strict=True):
                value = (steps.values[row] + below.policy @ below.q) / 2
                q[tried[row]] = steps.rewards[row] + steps.discounts[row] * value
                counts[owners[tried[row]]] += below.nodes
        return [
            Searched(base, *self._improve(logits[span], q[span]), int(count))
            for base, span, count in zip(bases, spans, counts, strict=True)
        ]

    def _read(self, latents: torch.Tensor, played: torch.Tensor) -> torch.Tensor:
        """Return [B, E]: what is known after the last of ``latents``."""
        known: torch.Tensor = self._model(latents, functional.pad(played, (0, 0, 0, 1)))[0]
        return known[:, -1]

    def _imagine(self, latents: torch.Tensor, played: torch.Tensor, tokens: torch.Tensor) -> _Steps:
        """Play the commands ``tokens`` [M, E], each after its own context."""
        model = self._model
        played = torch.cat([played, tokens[:, None]], dim=1)
        acted = model(latents, played)[1][:, -1]
        following = model.normalise(model.latent_head(acted))
        latents = torch.cat([latents, following[:, None]], dim=1)[:, -self.context - 1 :]
        played = played[:, -self.context :]
        ends, keeps_list = _floats(model.outcome_head(acted).sigmoid()).T
        return _Steps(
            latents,
            played,
            rewards=_floats(expectation(model.reward_head(acted))),
            discounts=self._discount * (1 - ends),
            values=_floats(expectation(model.value_head(self._read(latents, played)))),
            has_known_list=(1 - ends) * keeps_list >= _SURE,
        )

    def _improve(self, logits: Floats, q: Floats) -> tuple[Floats, Floats]:
        """Return a state's policy with the gains, and ``q`` with its mean in place of NaN."""
        tried = ~np.isnan(q)
        mean = softmax(logits[tried]) @ q[tried]
        q = np.where(tried, q, mean)
        gains = float(self._model.nats_per_value) * (q - mean)
        return softmax(logits + gains.clip(-self._settings.max_gain, self._settings.max_gain)), q


def _consider(logits: Floats, shapes: NDArray[np.int64]) -> NDArray[np.int64]:
    """Return the commands to imagine: the likeliest ones, and the likeliest of each shape."""
    order = np.argsort(-logits, kind="stable")
    leaders = np.unique(shapes[order], return_index=True)[1]
    return order[np.union1d(np.arange(min(_CONSIDERED, len(order))), leaders)]


def _floats(values: torch.Tensor) -> Floats:
    return values.cpu().double().numpy()
