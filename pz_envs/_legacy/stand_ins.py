"""Names of release 85e0d64 that ``pz_envs`` no longer has, built from their successors."""

from __future__ import annotations

import os
from dataclasses import asdict
from typing import Any

from pz_envs.catalog import engine_module, families, rows
from pz_envs.checks import check_env
from pz_envs.datasets import all_datasets

FAMILIES = families()
DATASETS = all_datasets()


def extra_module(extra: str) -> str:
    """Return the name of the module that an extra installs."""
    return next((engine_module(row) for row in rows() if row.extra == extra), None) or extra


class Checker:
    """Checks environments; a relative data folder is looked for in ``folder``."""

    def __init__(self, folder: str) -> None:
        os.chdir(folder)

    def check(self, env_id: str) -> dict[str, Any]:
        """Return the report of ``check_env`` as plain data."""
        return asdict(check_env(env_id))
