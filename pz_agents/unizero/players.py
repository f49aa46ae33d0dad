"""Makes the actor that a run's settings call for."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from pz_agents.acting.actor import BaseActor
from pz_agents.go_explore.stopping import StoppingActor
from pz_agents.lookahead.actor import TaskActor
from pz_agents.lookahead.model import TaskWorldModel
from pz_agents.unizero.actor import Actor
from pz_agents.unizero.settings import UniZeroSettings
from pz_agents.worldmodel.network import WorldModel
from pz_agents.worldmodel.texts import Texts


def make_actor(
    model: WorldModel,
    texts: Texts,
    settings: UniZeroSettings,
    *,
    commands: Sequence[int] = (),
    stop_scores: Mapping[str, float] | None = None,
    **kwargs: Any,
) -> BaseActor:
    """Return an ``Actor`` of these arguments, or a ``TaskActor``, which needs no ``commands``."""
    if isinstance(model, TaskWorldModel):
        return TaskActor(model, texts, settings, **kwargs)
    if stop_scores:
        return StoppingActor(
            model, texts, settings, commands=commands, stop_scores=stop_scores, **kwargs
        )
    return Actor(model, texts, settings, commands=commands, **kwargs)
