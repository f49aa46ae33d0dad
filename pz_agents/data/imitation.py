"""Rows of a mixture as episodes to imitate, and a model's loss on held-out ones."""

import functools
from collections.abc import Iterator
from typing import NamedTuple

from pz_agents.algorithms.sft import recite
from pz_agents.data import layouts
from pz_agents.data.mixture import ORDERED, Mixture
from pz_agents.data.settings import DATA_ENV
from pz_agents.models._teaching import UnteachableChatError
from pz_agents.models.protocol import LanguageModel
from pz_agents.rollout import Task
from pz_agents.types import Trajectory
from pz_envs._records.record import RowError
from pz_envs.errors import DataError


def recite_row(model: LanguageModel, mixture: Mixture, task: Task) -> Trajectory:
    """Return a task's chat as an episode. If the model cannot learn it, another takes its place.

    The check before the first step has counted and named such rows.

    Raises:
        DataError: the model can learn no row at all.
    """
    first_error = None
    for chat, name in mixture.chats(task.env_seed):
        try:
            return recite(model, task, chat.messages, name, chat.tools)
        except UnteachableChatError as error:
            first_error = first_error or error
    raise DataError(f"{model.name} can learn none of the rows; {first_error}")


class RowLoss(NamedTuple):
    """A row, the summed negative log-prob of the tokens that it teaches, and their number."""

    chat: layouts.Chat
    total: float
    tokens: int


def measure_loss(model: LanguageModel, mixture: Mixture, count: int) -> dict[str, float]:
    """Return a model's ``loss`` on the first ``count`` rows, and their number as ``episodes``.

    The loss is the mean negative log-prob of the tokens that training would learn, in nats. Each
    row counts once. Rows that the model cannot learn are left out, as they are in training.

    Raises:
        DataError: the model can learn none of the rows.
    """
    rows = list(row_losses(model, mixture, count))
    loss = sum(row.total for row in rows) / sum(row.tokens for row in rows)
    return {"episodes": len(rows), "loss": loss}


def row_losses(model: LanguageModel, mixture: Mixture, count: int) -> Iterator[RowLoss]:
    """Yield the loss of each of the first ``count`` rows that the model can learn.

    Raises:
        DataError: it can learn none.
    """
    rows, first_error = 0, None
    for draw in range(len(mixture)):
        chat, name = next(mixture.chats(ORDERED + draw))
        task = Task(DATA_ENV, ORDERED + draw, name)
        try:
            episode = recite(model, task, chat.messages, name, chat.tools)
        except UnteachableChatError as error:
            first_error = first_error or error
            continue
        total, tokens = 0.0, 0
        for sample in (step.sample for step in episode.steps if step.sample is not None):
            (log_probs,) = model.score(sample.prompt_ids, [sample.token_ids])
            total, tokens = total - float(log_probs.sum()), tokens + len(log_probs)
        yield RowLoss(chat, total, tokens)
        rows += 1
        if rows == count:
            break
    if not rows:
        raise DataError(f"{model.name} can read none of the held-out rows; {first_error}")


@functools.lru_cache(maxsize=8)
def are_questions(mixture: Mixture) -> bool:
    """Return whether every row is one question with a gold answer, which can be graded."""
    try:
        return not any(
            layouts.read_question(entry.columns(), source, needs_answer=True).has_history
            for source, _, selection in mixture.parts
            for entry in selection.items
        )
    except RowError:
        return False
