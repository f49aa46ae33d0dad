"""Keeps the priors and replays of earlier releases of PriorZero working."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from pz_agents.worldmodel.texts import state_text


def judge(prior: Any, inputs: Sequence[Any]) -> Any:
    """Call ``score_actions`` by its old name, also from a subclass's own ``judge``."""
    return type(prior).score_actions(prior, inputs)


def use_old_judge(prior: Any) -> None:
    """Let a prior that overrides ``judge``, the old name of ``score_actions``, be asked by it."""
    method = getattr(type(prior), "judge", judge)
    if getattr(method, "__wrapped__", method) is not judge:
        prior.score_actions = prior.judge


def observation_of_state(state: str, commands: Sequence[str], instruction: str | None) -> str:
    """Return the observation in a world model's ``state`` text; old replays stored only that.

    ``instruction`` is what the text begins with; None if the run did not add one.
    """
    text = state.removesuffix(state_text("", commands))
    return text if instruction is None else text.removeprefix(f"{instruction}\n")
