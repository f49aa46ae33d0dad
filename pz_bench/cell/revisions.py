"""The revisions of pz's games, graders, agents and algorithms.

pz's code is in no cell's id. So a correction that moves a cell's number raises a revision here.
A cell records those that it began with, and with an older one it is shown and not ranked. A new
default needs no revision, since a cell stores its settings. Neither does a user's code, which is
hashed. The revisions are not beside their classes, so that a table need not import these.
"""

import contextlib
import functools
from collections.abc import Mapping

from pz_agents.algorithms import base_name
from pz_agents.data import QUESTIONS_ENV
from pz_bench.cell.spec import Spec
from pz_envs._version import version_key
from pz_envs.catalog import find
from pz_envs.errors import PzError

FIRST = 1
"""The revision of whatever ``REVISIONS`` does not list."""

GAME, GRADING, AGENT, ALGORITHM = "game", "grading", "agent", "algorithm"

FILES = "files"
"""Stands for the family where the questions are those of a user's file."""

REVISIONS: Mapping[str, dict[str, int]] = {
    GAME: {},  # by family
    GRADING: {FILES: 2},  # by family, for corrections that `pz-bench regrade` can apply
    AGENT: {"reflexion": 2},  # by the name of the agent, or of the method whose policy plays
    ALGORITHM: {},  # by the name of the training algorithm
}


def list_revisions(spec: Spec) -> dict[str, int]:
    """Return the revision that each part of a cell has today."""
    family = ""
    if spec.env == QUESTIONS_ENV or (spec.env == "pz/Math-v0" and spec.env_kwargs.get("path")):
        family = FILES
    elif spec.env.startswith("pz/"):
        with contextlib.suppress(PzError):  # a later release may have measured the cell
            family = find(spec.env).family
    names = {GAME: family, GRADING: family, AGENT: spec.run_method or spec.algorithm}
    if spec.is_trained:
        names[ALGORITHM] = spec.algorithm if spec.own_algorithm else base_name(spec.algorithm)
    if spec.is_trained and spec.model:
        names[AGENT] = str(spec.train.get("agent", "zeroshot"))
    return {part: REVISIONS[part].get(name, FIRST) for part, name in names.items()}


def list_outdated(spec: Spec, recorded: Mapping[str, int]) -> list[str]:
    """Return the parts of a cell that were corrected after it ``recorded`` their revisions."""
    today = list_revisions(spec)
    return [part for part in REVISIONS if recorded.get(part, FIRST) < today.get(part, FIRST)]


@functools.cache
def is_before(release: str, other: str) -> bool:
    """Return whether a cell's ``release``, which may be unknown and empty, precedes ``other``."""
    return version_key(release)[0] < version_key(other)[0]
