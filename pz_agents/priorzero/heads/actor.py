"""UniZero's actor with the heads: each root also gets its commands' advantages and the trust.

A tree without trust cannot change a choice. With `improve.tree_share`, most episodes then skip it.
"""

import hashlib
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

import numpy as np

from pz_agents.acting.actor import (
    Choice,
    Position,
    draw_prior_seed,
)
from pz_agents.acting.root_prior import ActionScores
from pz_agents.priorzero.heads.features import Features, add_quotes, read_features
from pz_agents.priorzero.heads.heads import Heads, RootTurn
from pz_agents.search.mcts import softmax
from pz_agents.search.tree import Floats
from pz_agents.unizero.actor import Actor
from pz_agents.unizero.base_method import GraphCounts
from pz_agents.unizero.root import RootInput, SearchOutput, Selection
from pz_agents.worldmodel.encoders import NgramEncoder

NO_TRUST = "the tree's Q-values have earned no trust in training"


class ImprovingActor(Actor):
    """Plays with ``heads``. The other arguments are those of ``Actor``."""

    def __init__(self, *args: Any, heads: Heads, slots: int, **kwargs: Any) -> None:
        super().__init__(*args, slots=slots, **kwargs)
        self._heads = heads
        self._is_guided = [True] * slots
        self._is_searched = [self._needs_tree()] * slots
        self._features: dict[int, Features] = {}

    def begin(self, position: Position, turns: int, rng: np.random.Generator) -> None:
        """Draw whether a training episode follows the prior, and whether it tries the tree."""
        super().begin(position, turns, rng)
        self._is_guided[position.slot] = rng.random() >= self._heads.unguided_share
        improve = self._settings.improve
        self._is_searched[position.slot] = self._needs_tree() or (
            improve.tree and rng.random() < improve.tree_share
        )

    def _needs_tree(self) -> bool:
        return self._heads.trust.tree > 0 or not self._settings.may_skip_search

    def _search_roots(
        self,
        positions: Sequence[Position],
        prior_outputs: Sequence[ActionScores],
        rngs: Sequence[np.random.Generator],
        counts: Sequence[GraphCounts],
    ) -> list[Choice]:
        if encoder := self._texts.encoder:
            encoder.read_ahead(
                [position.text for position in positions if position.text],
                [command for position in positions for command in position.prior_input.commands],
            )
        turns = list(zip(positions, prior_outputs, rngs, counts, strict=True))
        with_tree = [turn for turn in turns if self._is_searched[turn[0].slot]]
        searched = iter(super()._search_roots(*zip(*with_tree, strict=True)) if with_tree else ())
        return [
            next(searched)
            if self._is_searched[position.slot]
            else self._skip_search(position, prior_output, rng)
            for position, prior_output, rng, _ in turns
        ]

    def _skip_search(
        self, position: Position, prior_output: ActionScores, rng: np.random.Generator
    ) -> Choice:
        """Choose by the prior and the advantage head. The world model is not asked."""
        zeros = np.zeros(len(position.commands))
        root = self._root_input(position, prior_output, softmax(zeros), 0.0, GraphCounts())
        root = self._apply_loop_trial(position, root)
        prior = self._root_policy.start(root, rng).prior
        search = SearchOutput(prior, visits=zeros, q=zeros, policy=prior, best=int(prior.argmax()))
        choice = self._select(position, prior_output, root, search, 0.0, rng)
        choice = replace(choice, search=choice.search._replace(policy=np.zeros(0)))
        if self._explore:
            return choice
        reason = NO_TRUST if self._settings.improve.tree else "`improve.tree` is off"
        notes = {**choice.notes, "no_search": reason, "best_line": [], "imagined_steps": 0}
        notes["head_policy"] = notes["search_policy"]
        return replace(choice, notes=notes)

    def ask_prior(
        self, positions: Sequence[Position], rngs: Sequence[np.random.Generator]
    ) -> list[ActionScores]:
        """An improved root draws the prior's seed without one too, to play as at weight 0."""
        if self._prior is None:
            for rng in rngs:
                draw_prior_seed(rng)
        return super().ask_prior(positions, rngs)

    def _add_prior_output(self, position: Position, prior_output: ActionScores) -> Position:
        """Return a position with the prior's sampled commands and hidden states."""
        assert position.text is not None
        played, limit = self._played(position), self._settings.max_turns
        progress = len(played) / limit, (len(played) - len(set(played))) / limit
        text = position.text._replace(hidden=prior_output.hidden, progress=progress)
        if prior_output.hidden is not None:  # it depends on the episode so far, and on the weights
            digest = hashlib.shake_128(np.append(prior_output.hidden.prompt, progress).tobytes())
            text = text._replace(with_hashes=f"{text.with_hashes}\nHidden {digest.hexdigest(8)}")
        position = replace(position, state=self._texts.intern_state(text), text=text)
        return self._add_samples(position, prior_output)

    def _played(self, position: Position) -> list[str]:
        return [command for _, command, _ in self._past[position.slot]]

    def _root_input(
        self,
        position: Position,
        prior_output: ActionScores,
        policy: Floats,
        value: float,
        counts: GraphCounts,
    ) -> RootInput:
        root = super()._root_input(position, prior_output, policy, value, counts)
        trust = self._heads.trust
        if self._explore:
            trust = trust._replace(prior=float(self._is_guided[position.slot]))
        root = replace(root, trust=trust)
        features = self._features[position.slot] = self._read_features(position, root)
        return replace(root, advantages=self._heads.predict(features))

    def _read_features(self, position: Position, root: RootInput) -> Features:
        assert position.text is not None
        encoder = self._texts.encoder or NgramEncoder(self._settings.improve.width)
        commands, played = position.prior_input.commands, self._played(position)
        features = read_features(encoder, position.text, commands, played, root, self._settings)
        if self._settings.improve.quotes:
            return add_quotes(features, position.prior_input.instruction, commands, played)
        return features

    def _record_root(
        self, slot: int, root: RootInput, search: SearchOutput, selection: Selection
    ) -> RootTurn:
        return RootTurn(root, self._features.pop(slot), search, selection)
