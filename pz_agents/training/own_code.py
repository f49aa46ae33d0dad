"""Finds the user's files that a stored run names, and refuses those that came with the run."""

from __future__ import annotations

import os
from pathlib import Path

from pz_agents.models import is_hub_id
from pz_agents.models.files.commits import strip_backend
from pz_agents.policy_records.runs import find_run_folder
from pz_agents.training.inputs import find_working_folder


def find_own_file(env: str, policy: str) -> str | None:
    """Return the name by which the user's file ``env``, of the run in ``policy``, is found here.

    Code in a downloaded run is run only on request. So the file must lie outside the run's folder.
    """
    if is_hub_id(strip_backend(policy)):
        return None
    path, _, name = env.rpartition(":")
    run = find_run_folder(os.path.realpath(os.path.expanduser(policy)))
    if not (path.endswith(".py") and policy and os.path.isfile(run / "run.lock")):
        return None
    home = find_working_folder(run)
    file = (home or Path()) / Path(path).expanduser()
    if not file.is_file() or file.resolve().is_relative_to(run):
        return None
    return f"{file}:{name}" if home else env


def find_own_code(name: str, policy: str) -> str | None:
    """Return ``find_own_file`` of a name that may be a file alone, such as ``./mine.py``."""
    found = find_own_file(f"{name}:" if name.endswith(".py") else name, policy)
    return found and found.removesuffix(":")
