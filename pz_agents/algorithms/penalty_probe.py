"""Finds out whether a credit rule learns from ``malformed_penalty``, by trying it on a lost group.

In such a group the penalty is the only signal, as in the first steps of a run.
"""

import logging
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import Any

from pz_agents.algorithms.context import CreditContext, assign_credit, read_sampled_log_probs
from pz_agents.algorithms.parts import Algorithm
from pz_agents.models.scripted import ScriptedModel
from pz_agents.types import Trajectory

_logger = logging.getLogger(__name__)


def ignores_penalty(
    algorithm: Algorithm, options: Any, episodes: Sequence[Trajectory], step: int, state: Any
) -> bool | None:
    """Return whether a lost group gets the same rows with a malformed reply as without.

    The group is the first of a step's ``episodes``, with its rewards set to 0. The rule may change
    ``state``. None: the step has no such group, or the rule refuses it.
    """
    finished = [item for item in episodes if item.status == "ok" and item.steps]
    if not finished:  # RAFT's program rejects every lost episode
        rejected = (item for item in episodes if item.status == "rejected" and item.steps)
        finished = [replace(item, status="ok") for item in rejected]
    group = [item for item in finished if item.group_id == finished[0].group_id]
    if sum(len(item.steps) for item in group) < 2:
        return None
    context = CreditContext(step, state, partial(ScriptedModel, ["-"]), read_sampled_log_probs)

    def list_values(*, malformed: bool) -> list[bytes]:
        first, *others = group
        lost = [_lose(first, malformed), *(_lose(item, False) for item in others)]
        rows = assign_credit(algorithm, lost, options, context).rows
        arrays = [(row.advantages, row.rewards, *row.extra.values()) for row in rows]
        return [array.tobytes() for of_row in arrays for array in of_row]

    try:
        return list_values(malformed=False) == list_values(malformed=True)
    except Exception:  # foreign code, which may need a whole step or the real model
        _logger.debug("the credit rule refused a made-up lost group", exc_info=True)
        return None


def _lose(item: Trajectory, malformed: bool) -> Trajectory:
    """Return an episode without rewards, whose last reply is ``malformed`` and no other."""
    steps = []
    for step in item.steps:
        notes = {**step.notes, "malformed": malformed and step is item.steps[-1]}
        steps.append(replace(step, reward=0.0, score=0.0, format_error=False, notes=notes))
    return replace(item, steps=tuple(steps), reward=0.0, score=0.0, score_norm=0.0, success=False)
