"""What a credit rule can use beside a step's episodes: the state, the step and the policy."""

import functools
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any

import numpy as np

from pz_agents.algorithms.parts import Algorithm, Credit
from pz_agents.algorithms.rows import TrainRow, rows_of
from pz_agents.errors import AlgorithmError
from pz_agents.models.protocol import LanguageModel
from pz_agents.types import Ids, LogProbs, Trajectory, shared_length
from pz_envs._arguments import read_signature
from pz_envs._records.splits import warn_once

Hint = Callable[[Trajectory, int], str]
ScoreRows = Callable[[Sequence[TrainRow]], Sequence[LogProbs]]
"""Returns the policy's log-probs [L] of each row's trained tokens."""


class CreditContext:
    """The third argument of a credit rule that requires one.

    Attributes:
        step: the number of the training step, from 1.
        state: the algorithm's state before it learns from this step; None if it has none.
        seed: the run's. ``generator(context.seed, context.step)`` draws the same after a resume.
    """

    def __init__(
        self,
        step: int,
        state: Any,
        get_model: Callable[[], LanguageModel],
        score_rows: ScoreRows,
        seed: int = 0,
    ) -> None:
        self.step, self.state, self.seed = step, state, seed
        self._get_model, self._score_rows = get_model, score_rows

    @functools.cached_property
    def model(self) -> LanguageModel:
        """The policy before this step's update, e.g. to encode a prompt or to write a hint."""
        return self._get_model()

    def log_probs(
        self, trajectories: Sequence[Trajectory], hint: Hint | None = None
    ) -> list[list[LogProbs]]:
        """Return the policy's log-probs of the episodes' replies, by episode and turn.

        The learner scores all replies in batches, before this step's update. It uses the run's
        temperature, and restricts a reply as it was restricted when sampled (``choose``). To score
        under a wholly different prompt, replace the ``prompt_ids`` of the episodes' samples.

        Args:
            trajectories: any episodes with samples.
            hint: ``hint(trajectory, turn)`` returns text that ends the last message of that turn's
                prompt. Later turns do not see it. It is cut where the context is full.

        Returns:
            For each episode a list with an array [N] for each turn, whose replies have N tokens.
            ``rows_of`` takes such a list as ``advantage`` and under ``extra``.
        """
        if hint is not None:
            trajectories = [self._add_hints(trajectory, hint) for trajectory in trajectories]
        rows = [rows_of(trajectory, 0.0) for trajectory in trajectories]
        scores = iter(self._score_rows([row for episode in rows for row in episode]))
        log_probs = []
        for trajectory, episode in zip(trajectories, rows, strict=True):
            turns = [np.empty(0, np.float32) for _ in trajectory.steps]
            for row in episode:
                values = next(scores)
                for turn in np.unique(row.turns[row.mask]):
                    turns[turn] = np.concatenate([turns[turn], values[row.turns == turn]])
            log_probs.append(turns)
        return log_probs

    def _add_hints(self, trajectory: Trajectory, hint: Hint) -> Trajectory:
        steps = []
        for turn, step in enumerate(trajectory.steps):
            text = hint(trajectory, turn) if step.samples else ""
            if not isinstance(text, str):
                raise AlgorithmError(f'a hint must be a text, or "" for none; got {text!r:.80}')
            samples = []
            for sample in step.samples:
                reply_tokens = max([len(sample.token_ids), *map(len, sample.choices)])
                prompt_ids = self._insert(sample.prompt_ids, text, reply_tokens)
                samples.append(replace(sample, prompt_ids=prompt_ids))
            steps.append(replace(step, sample=None, other_samples=tuple(samples)))
        return replace(trajectory, steps=tuple(steps))

    def _insert(self, prompt_ids: Ids, text: str, reply_tokens: int) -> Ids:
        """Return a prompt with ``text`` at the end of its last message."""
        if not text:
            return prompt_ids
        hint_ids = self.model.encode(text)
        room = max(self.model.max_context - len(prompt_ids) - reply_tokens, 0)
        if len(hint_ids) > room:
            warn_once(f"hints are cut where they do not fit the context of {self.model.name}")
        end = len(prompt_ids) - shared_length(prompt_ids[::-1], self._prompt_end[::-1])
        return np.concatenate([prompt_ids[:end], hint_ids[:room], prompt_ids[end:]])

    @functools.cached_property
    def _prompt_end(self) -> Ids:
        """The ids that the chat template puts after the last message."""
        first, second = (self.model.render([{"role": "user", "content": text}]) for text in "ab")
        return first[len(first) - shared_length(first[::-1], second[::-1]) :]


def takes_context(credit: Callable[..., Any]) -> bool:
    """Return whether a credit rule requires a third argument."""
    try:
        read_signature(credit).bind(None, None)
    except TypeError:
        return True
    return False


def assign_credit(
    algorithm: Algorithm, trajectories: Sequence[Trajectory], options: Any, context: CreditContext
) -> Credit:
    """Call the algorithm's credit rule, with ``context`` if it requires that."""
    if takes_context(algorithm.credit):
        return algorithm.credit(trajectories, options, context)
    return algorithm.credit(trajectories, options)


def read_sampled_log_probs(rows: Sequence[TrainRow]) -> list[LogProbs]:
    """Return the rows' own log-probs: a ``ScoreRows`` for checks that load no weights."""
    return [row.log_probs for row in rows]
