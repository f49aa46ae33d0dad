"""PriorZero (arXiv 2605.12289, 2026): UniZero's MCTS with a language model's prior at the root.

The paper's algorithm, in reading order:

1. ``unizero/trainer.py``: one step, which plays and then updates both models.
2. ``priors/language.py``: the language model scores a state's commands.
3. ``unizero/root.py``: these scores are mixed with the world model's policy.
4. ``unizero/actor.py``: one turn of many episodes.
5. ``search/mcts.py``: the tree search.
6. ``worldmodel/learner.py``: the world model's loss.
7. ``priors/training/loss.py``: the language model's loss.

``trainer.py`` and ``agent.py`` open the language model for that step. pz's own variants are in
``heads/`` (`improve`), ``go_explore/`` (`adventure`) and ``planner/guided/`` (`text`). ``ppo/``
trains the language model by PPO. This package exports the parts that users can replace.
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
