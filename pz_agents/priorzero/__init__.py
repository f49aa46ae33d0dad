"""PriorZero: a search in a learned world model, with a prior at its root.

This package exports the parts that users can replace: prior, root policy, encoder and targets.

``prior`` asks the language model. ``trainer`` adds it to UniZero's step, on the schedule of
``phases``. It is trained on what the searches found (``targets``, ``language``), or by ``ppo/``.
``proposals`` makes the lists that a game lacks. ``text/`` has the planner's world model instead.
"""

import importlib
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from pz_agents.acting.root_prior import ActionScores, LearningPrior
    from pz_agents.priors.language import LanguagePrior
    from pz_agents.priors.training.targets import StoredTurn
    from pz_agents.unizero.root import (
        ImprovedRoot,
        Root,
        RootInput,
        RootPolicy,
        SearchOutput,
        Selection,
    )
    from pz_agents.worldmodel.texts import Encoder, StateText

__all__ = [
    "ActionScores",
    "Encoder",
    "ImprovedRoot",
    "LanguagePrior",
    "LearningPrior",
    "Root",
    "RootInput",
    "RootPolicy",
    "SearchOutput",
    "Selection",
    "StateText",
    "StoredTurn",
]

_MODULES = {
    "ActionScores": "acting.root_prior",
    "Encoder": "worldmodel.texts",
    "ImprovedRoot": "unizero.root",
    "LanguagePrior": "priors.language",
    "LearningPrior": "acting.root_prior",
    "Root": "unizero.root",
    "RootInput": "unizero.root",
    "RootPolicy": "unizero.root",
    "SearchOutput": "unizero.root",
    "Selection": "unizero.root",
    "StateText": "worldmodel.texts",
    "StoredTurn": "priors.training.targets",
}


def __getattr__(name: str) -> Any:
    """Import a part when it is first used, since most need torch."""
    if name not in _MODULES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(importlib.import_module(f"pz_agents.{_MODULES[name]}"), name)
