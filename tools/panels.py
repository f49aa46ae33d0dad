"""Writes the tasks of panels anew, from what their environments give.

    python tools/panels.py NAME...

The head of ``pz_bench/panels/NAME.json`` says what is played.
"""

from __future__ import annotations

import hashlib
import json
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing
from typing import Any

from pz_agents.rollout.evaluate import list_held_out
from pz_bench.panel import FOLDER, Panel, find_stand_in, read_panel
from pz_envs.catalog import make_env
from pz_envs.errors import DataError
from pz_envs.files import write_atomic
from pz_envs.webshop.sources import open_shop


def hash_tasks(tasks: Sequence[Mapping[str, Any]]) -> str:
    """Return the sha256 of the tasks' JSON text with sorted keys."""
    return hashlib.sha256(json.dumps(tasks, sort_keys=True).encode()).hexdigest()


def list_tasks(panel: Panel) -> Iterator[dict[str, Any]]:
    """Yield the tasks of a panel as its environments, which need their data, give them now.

    Raises:
        DataError: this machine would play a stand-in.
    """
    if problem := find_stand_in(panel):
        raise DataError(problem)
    for env_id in panel["environments"]:
        with closing(make_env(env_id, purpose="eval", **panel["env_kwargs"])) as env:
            for episode in list_held_out(env_id, range(panel["episodes"])):
                seed, options = episode.env_seed, env.task_options(episode.env_seed)
                observation, info = env.reset(seed=seed, options=options)
                reset = {"seed": seed, "options": options}
                details = _describe(env.family, panel["env_kwargs"], options, observation, info)
                yield {"id": info["task_id"], "env": env_id, "reset": reset, **details}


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


def write_panel(name: str) -> None:
    """Write the tasks of one panel anew."""
    panel = read_panel(name)
    tasks = list(list_tasks(panel))
    head = {**panel, "sha256": hash_tasks(tasks), "tasks": []}
    lines = ",\n".join(json.dumps(task, ensure_ascii=False) for task in tasks)
    text = json.dumps(head, indent=1, ensure_ascii=False).replace('"tasks": []', '"tasks": [\n')
    write_atomic(FOLDER / f"{name}.json", f"{text.removesuffix('}').rstrip()}\n{lines}\n]}}\n")
    print(f"{name}: {len(tasks)} tasks, sha256 {head['sha256']}")


if __name__ == "__main__":
    for name in sys.argv[1:]:
        write_panel(name)
