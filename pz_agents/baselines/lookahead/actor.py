"""Plays new tasks: reads each position by its relations, asks the prior, and looks ahead.

An untrained model changes nothing, so play starts at the prior. The prior is mixed with a uniform
policy, by `root.llm_prior_weight`, so that a command which it rules out can still be learned.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import chain
from typing import Any

import numpy as np
import torch
from numpy.typing import NDArray

from pz_agents.acting.actor import Choice, Position, PriorActor, prior_metrics, write_state
from pz_agents.acting.choice_notes import describe_parts
from pz_agents.acting.hand_rule import hand_rule
from pz_agents.acting.root_prior import ActionScores, RootPrior
from pz_agents.baselines.lookahead.lookahead import Lookahead, Node, Searched
from pz_agents.baselines.lookahead.model import TaskWorldModel
from pz_agents.baselines.lookahead.relations import (
    PastTurn,
    describe_commands,
    describe_state,
)
from pz_agents.errors import ModelError
from pz_agents.search.mcts import entropy, mix_prior, softmax, visit_policy
from pz_agents.search.tree import Floats
from pz_agents.unizero.settings import LatentSettings
from pz_agents.worldmodel.texts import Texts

_MIN_PROBABILITY = 1e-30

_TIE = 1e-5
"""Relative differences below this are rounding errors, which depend on the batch."""


@dataclass(slots=True)
class _Episode:
    """An episode so far. ``options`` maps the number of each listed command to its turn."""

    past: list[PastTurn] = field(default_factory=list)
    states: list[int] = field(default_factory=list)
    actions: list[int] = field(default_factory=list)
    options: dict[int, PastTurn] = field(default_factory=dict)


class TaskActor(PriorActor):
    """Chooses commands with a ``TaskWorldModel``; the arguments are those of ``Actor``."""

    def __init__(
        self,
        model: TaskWorldModel,
        texts: Texts,
        settings: LatentSettings,
        *,
        slots: int,
        explore: bool,
        prior: RootPrior | None = None,
        alone: bool = False,
    ) -> None:
        super().__init__(texts, settings, slots, prior)
        assert settings.tasks is not None
        self._model, self._settings, self._tasks = model, settings, settings.tasks
        self._explore, self._alone = explore, alone
        self._lookahead = Lookahead(model, settings.tasks, settings.learner.discount)
        self._episodes = [_Episode() for _ in range(slots)]

    def position(
        self, slot: int, observation: str, info: Mapping[str, Any], before: int | None
    ) -> Position:
        """Return where a slot is; equal texts with other relations have other numbers."""
        prior_input, texts = self._build_prior_input(slot, observation, info, before), self.texts
        if before is None:
            self._episodes[slot] = _Episode()
        episode, commands = self._episodes[slot], prior_input.commands
        if before is not None:
            episode.past.append(episode.options[before])
            episode.actions.append(before)
        described = describe_commands(prior_input.instruction, observation, commands, episode.past)
        episode.options = {
            texts.intern(command, texts.hash(features)): PastTurn(command, features, commands)
            for command, features in zip(commands, described, strict=True)
        }
        features = describe_state(observation, described, episode.past)
        state = texts.intern(write_state(prior_input).with_hashes, texts.hash(features))
        episode.states.append(state)
        return Position(
            slot, state, tuple(episode.options), before, prior_input, score=info["score"]
        )

    def ask_prior(
        self, positions: Sequence[Position], rngs: Sequence[np.random.Generator]
    ) -> list[ActionScores]:
        """Return the prior's scores, plus those of the hand rule if it is set."""
        prior_outputs = super().ask_prior(positions, rngs)
        if not self._has_hand_rule:
            return prior_outputs
        return list(map(self._add_hand_rule, positions, prior_outputs))

    def choose(
        self, positions: Sequence[Position], rngs: Sequence[np.random.Generator]
    ) -> list[Choice]:
        """Return a command for each position: sampled while exploring, else the likeliest."""
        if self._alone or not positions:
            return super().choose(positions, rngs)
        prior_outputs = self.ask_prior(positions, rngs)
        roots = self._roots(positions, prior_outputs)
        searched = self._lookahead.search(roots)
        return list(map(self._choose, positions, prior_outputs, roots, searched, rngs))

    def _choose(
        self,
        position: Position,
        prior_output: ActionScores,
        root: Node,
        searched: Searched,
        rng: np.random.Generator,
    ) -> Choice:
        base, policy, q, nodes = searched
        if not np.isfinite(policy).all():
            raise ModelError("the world model's policy is not finite; its weights have diverged")
        place = int(np.argmax(policy >= (1 - _TIE) * policy.max()))
        if self._explore:
            shares = visit_policy(policy / policy.max(), self._settings.temperature)
            if random := float(self._model.random_share):
                shares = (1 - random) * shares + random / len(shares)
            place = int(rng.choice(len(shares), p=shares))
        statistics = {
            "agreement": float(base.argmax() == policy.argmax()),
            "policy_entropy": entropy(policy),
            "searched_nodes": float(nodes),
        }
        return Choice(
            command=position.commands[place],
            policy=policy,
            value=float(q[place]),
            statistics=statistics | prior_metrics(prior_output, policy),
            thoughts=self._thoughts(prior_output),
            log_prior=root.log_prior,
            notes={} if self._explore else self._describe(position, prior_output, searched),
        )

    def _describe(
        self, position: Position, prior_output: ActionScores, searched: Searched
    ) -> dict[str, Any]:
        """Return what a replay shows. Scores with the hand rule are not the language model's."""
        parts = {"policy": searched.base, "search_policy": searched.policy}
        if prior_output.scores is not None and not self._has_hand_rule:
            parts["llm_prior"] = softmax(prior_output.scores, self._settings.root.temperature)
        return describe_parts(position.prior_input, prior_output, parts, ())

    @property
    def _has_hand_rule(self) -> bool:
        return bool(self._tasks.goal_bonus or self._tasks.repeat_penalty)

    @torch.inference_mode()
    def _roots(
        self, positions: Sequence[Position], prior_outputs: Sequence[ActionScores]
    ) -> list[Node]:
        model, texts, context = self._model, self.texts, self._lookahead.context
        episodes = [self._episodes[position.slot] for position in positions]
        states = [episode.states[-context - 1 :] for episode in episodes]
        actions = [episode.actions[-context:] for episode in episodes]
        latents = model.encode_observations(texts.states(list(chain(*states))))
        tokens = model.encode_actions(texts.bags(list(chain(*actions))))
        return list(
            map(
                Node,
                torch.split(latents, list(map(len, states))),
                torch.split(tokens, list(map(len, actions))),
                map(self._log_prior, positions, prior_outputs),
                map(self._number_shapes, positions),
                (partial(self._read_commands, position) for position in positions),
            )
        )

    def _log_prior(self, position: Position, prior_output: ActionScores) -> Floats:
        uniform = np.full(len(position.commands), 1 / len(position.commands))
        prior = mix_prior(uniform, prior_output.scores, self._settings.root)
        return np.log(np.maximum(prior, _MIN_PROBABILITY))

    def _number_shapes(self, position: Position) -> NDArray[np.int64]:
        """Return a number [A] for each command's shape."""
        options, numbers = self._episodes[position.slot].options, dict[str, int]()
        shapes = (options[command].shape for command in position.commands)
        return np.array([numbers.setdefault(shape, len(numbers)) for shape in shapes])

    def _read_commands(self, position: Position, path: tuple[int, ...]) -> list[NDArray[np.int64]]:
        """Return the buckets of a position's commands, as if those of ``path`` had been played."""
        if not path:
            return list(map(self.texts.buckets, position.commands))
        episode, prior_input = self._episodes[position.slot], position.prior_input
        past = [*episode.past, *(episode.options[position.commands[index]] for index in path)]
        described = describe_commands(
            prior_input.instruction, prior_input.observation, prior_input.commands, past
        )
        return [np.array(self.texts.hash(features)) for features in described]

    def _add_hand_rule(self, position: Position, prior_output: ActionScores) -> ActionScores:
        prior_input = position.prior_input
        past = [turn.command for turn in self._episodes[position.slot].past]
        weights = self._tasks.goal_bonus, self._tasks.repeat_penalty
        scores = np.array(
            [
                hand_rule(prior_input.instruction, command, past, *weights)
                for command in prior_input.commands
            ]
        )
        return replace(
            prior_output,
            scores=scores if prior_output.scores is None else scores + prior_output.scores,
        )
