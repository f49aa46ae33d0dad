"""Panels: fixed lists of held-out tasks, as small files that any trainer can load.

A panel's ``environments``, ``env_kwargs``, ``episodes`` and ``max_turns`` are those of a row of a
matrix: ``pz-bench run`` plays the same tasks in the same order. ``train_kwargs`` are the arguments
of an environment that has none of them. Each of the ``tasks`` has its ``id``, its environment, the
arguments of ``reset``, and what a trainer needs that does not use pz: goals, files, rooms.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing
from pathlib import Path
from typing import Any

from pz_agents.rollout.evaluate import list_held_out
from pz_envs._editions import edition_of
from pz_envs._fetching import missing_for
from pz_envs._formats import FORMAT_KEY, check_format
from pz_envs.catalog import find, make_env
from pz_envs.errors import ConfigError, DataError, did_you_mean
from pz_envs.webshop.sources import open_shop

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


def hash_tasks(tasks: Sequence[Mapping[str, Any]]) -> str:
    """Return the sha256 of the tasks' JSON text with sorted keys."""
    return hashlib.sha256(json.dumps(tasks, sort_keys=True).encode()).hexdigest()


def list_tasks(panel: Panel) -> Iterator[dict[str, Any]]:
    """Yield the tasks of a panel as its environments, which need their data, give them now.

    Raises:
        DataError: this machine would play a stand-in, or the panel is from a later release.
    """
    check_format(panel.get(FORMAT_KEY), f"The panel `{panel.get('name')}`")
    if problem := _find_stand_in(panel):
        raise DataError(problem)
    for env_id in panel["environments"]:
        with closing(make_env(env_id, purpose="eval", **panel["env_kwargs"])) as env:
            for episode in list_held_out(env_id, range(panel["episodes"])):
                seed, options = episode.env_seed, env.task_options(episode.env_seed)
                observation, info = env.reset(seed=seed, options=options)
                reset = {"seed": seed, "options": options}
                details = _describe(env.family, panel["env_kwargs"], options, observation, info)
                yield {"id": info["task_id"], "env": env_id, "reset": reset, **details}


def _find_stand_in(panel: Panel) -> str | None:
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


def _describe(
    family: str,
    env_kwargs: Mapping[str, Any],
    options: Mapping[str, int],
    observation: str,
    info: Mapping[str, Any],
) -> dict[str, Any]:
    """Return what a trainer needs of a task that does not use pz."""
    extra = info["extra"]
    match family:
        case "alfworld":
            folder = f"json_2.1.1/{env_kwargs['split']}/{extra['game']}"
            return {"goal": info["instruction"], "game_file": f"{folder}/game.tw-pddl"}
        case "scienceworld":
            goal = info["instruction"].splitlines()[1]
            return {"goal": goal, "task": extra["task"], "variation": extra["variation"]}
        case "webshop":
            shop = open_shop(env_kwargs["source"], None)
            goal = shop.goals(env_kwargs["goals"], 0)[options["index"]]
            return {
                "goal": goal.instruction_text,
                "asin": goal.product.asin,
                "attributes": list(goal.attributes),
                "goal_options": goal.options,
                "price_upper": goal.price_upper,
            }
        case _:
            return {"start": observation}
