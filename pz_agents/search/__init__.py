"""Batched tree search: the tree, root priors, the true simulator as a model, and its agent.

Any model that steps batches of (parent, action) can be searched: see ``SearchModel``. Importing
this compiles nothing; the first search does, once, and numba keeps the result on disk.
"""

from pz_agents.search.agent import MctsAgent, SimulatorModel, State
from pz_agents.search.mcts import (
    Expansion,
    Leaves,
    Planner,
    PriorSettings,
    Roots,
    SearchModel,
    SearchResult,
    SearchSettings,
    add_noise,
    mix_prior,
    root_notes,
    root_statistics,
    softmax,
    visit_policy,
)

__all__ = [
    "Expansion",
    "Leaves",
    "MctsAgent",
    "Planner",
    "PriorSettings",
    "Roots",
    "SearchModel",
    "SearchResult",
    "SearchSettings",
    "SimulatorModel",
    "State",
    "add_noise",
    "mix_prior",
    "root_notes",
    "root_statistics",
    "softmax",
    "visit_policy",
]
