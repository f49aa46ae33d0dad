"""Corrections of pz's own algorithms that change a cell's number.

pz's code is in no cell's id. A correction adds its name to the ids of the cells that it changes,
and of no others. So a score of the earlier code is never shown as one of the corrected code.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from pz_agents.algorithms import base_name, imitates
from pz_envs.catalog import find

CORRECTIONS = {
    "graphgpo-epsilon": "GraphGPO now adds its authors' epsilon to the deviation, 1e-6",
    "imitation-choices": "imitation now learns the softmax over the admissible commands",
    "distill-exact": "distill now minimises the exact KL, since the sampled one could collapse",
    "program-plays-as-trained": "a program now samples a run's model as the run did",
    "prior-prompts": "PriorZero's prompts now ask for one format, and its replies are read better",
}
"""What each correction changed, by its name in ids. Never rename one."""


def has_old_lists(release: str, env_kwargs: Mapping[str, Any]) -> bool:
    """Return whether ``release`` measured a cell with Jericho's `fast` lists from before 0.3.0.

    That release changed the lists and kept the ids, so its own cells would be lost with new ones.
    """
    return release in ("", "0.2.0") and env_kwargs.get("admissible_mode") == "fast"


def find_corrections(settings: Any) -> list[str]:
    """Return the names of the corrections that change a training with these settings."""
    name = settings.algorithm
    applies = {
        "graphgpo-epsilon": base_name(name) == "graphgpo",
        "imitation-choices": imitates(name) and settings.choose and not settings.datasets,
        "distill-exact": name == "distill" and settings.options.get("divergence") != "sampled",
        "prior-prompts": _has_corrected_prior(settings),
    }
    return [correction for correction in CORRECTIONS if applies.get(correction)]


def _has_corrected_prior(settings: Any) -> bool:
    """Return whether a prior writes, or reads an instruction that may ask for reply tags."""
    kind = getattr(getattr(settings, "language", None), "kind", "")
    if kind != "score" or settings.language.model == "tiny":  # which is shown no instruction
        return kind in ("reason", "generate")
    tagged = ("jericho", "textworld", "scienceworld")
    rows = map(find, settings.games)
    return any(row.family in tagged or not row.id.startswith("pz/") for row in rows)
