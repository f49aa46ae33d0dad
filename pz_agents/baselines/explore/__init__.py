"""``explore``: a player that learns a game from an archive of its states.

``explorer.py`` chooses where to go on, ``archive.py`` keeps the states, ``line.py`` plays from one,
and ``knowledge.py`` is what it learns. ``prior.py`` lets a language model advise it, and
``agent.py`` plays what it found.
"""

from pz_agents.baselines.explore.agent import ExploreAgent
from pz_agents.baselines.explore.explorer import Explorer

__all__ = ["ExploreAgent", "Explorer"]
