"""Panels: fixed lists of held-out tasks, as small files that any trainer can load.

A panel's ``environments``, ``env_kwargs``, ``episodes`` and ``max_turns`` are those of a row of a
matrix: ``pz-bench run`` plays the same tasks in the same order. ``train_kwargs`` are the arguments
of an environment that has none of them. Each of the ``tasks`` has its ``id``, its environment, the
arguments of ``reset``, and what a trainer needs that does not use pz: goals, files, rooms.
"""

import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from pz_envs._editions import edition_of
from pz_envs._fetching import missing_for
from pz_envs._formats import FORMAT_KEY, check_format
from pz_envs.catalog import find
from pz_envs.errors import ConfigError, did_you_mean

FOLDER = Path(__file__).parent / "panels"

Panel = Mapping[str, Any]


def panel_names() -> tuple[str, ...]:
    """Return the names of all panels."""
    return tuple(sorted(path.stem for path in FOLDER.glob("*.json")))


def read_text(name: str) -> str:
    """Return the JSON text of a panel.

    Raises:
        ConfigError: there is no such panel.
    """
    if name not in panel_names():
        hint = did_you_mean(name, panel_names())
        raise ConfigError(f"No panel `{name}`.{hint} There are: {', '.join(panel_names())}")
    return (FOLDER / f"{name}.json").read_text("utf-8")


def read_panel(name: str) -> Panel:
    """Return a panel; ``read_text`` parsed."""
    panel: Panel = json.loads(read_text(name))
    check_format(panel.get(FORMAT_KEY), f"The panel `{name}`")
    return panel


def find_stand_in(panel: Panel) -> str | None:
    """Return a message if this machine would play other tasks than the panel lists."""
    for env_id in panel["environments"]:
        if lack := missing_for(find(env_id), panel["env_kwargs"]):
            return f"The panel `{panel.get('name')}` cannot be played here. {lack}"
        edition = edition_of(env_id, panel["env_kwargs"])
        # A panel that names its source lists that source's tasks, and its title says so.
        if edition and "source" not in panel["env_kwargs"]:
            return (
                f"The panel `{panel.get('name')}` cannot be played here: {env_id} would play "
                f"`{edition.name}`, which has other tasks. {edition.remedy}"
            ).strip()
    return None
