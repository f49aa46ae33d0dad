"""What ``check`` tells the author of a game that keeps the rules, but would be scored poorly."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing

from pz_envs import catalog
from pz_envs.seeding import evaluation_seed

_EPISODES = 100


def list_advice(env_id: str) -> Iterator[str]:
    """Yield a line for each thing that a user's game should declare."""
    if not catalog._is_users(catalog.find(env_id)):
        return
    with closing(catalog.make_env(env_id, purpose="eval")) as env:
        game = env.unwrapped
        if "default_max_turns" in vars(game) and not getattr(type(game), "default_max_turns", None):
            yield (
                "`default_max_turns` is set only in the object, where it is not read. Make it an "
                "attribute or a property of the class"
            )
        if env.task_range is not None or env.weighs_tasks is not None:
            return
        seeds = (evaluation_seed(env_id, number) for number in range(_EPISODES))
        tasks = {env.reset(seed=seed)[1]["task_id"] for seed in seeds}
    if 1 < len(tasks) < _EPISODES:
        yield (
            f"{_EPISODES} held-out episodes play only {len(tasks)} different tasks. To play each "
            "once, set `self.task_range = range(len(tasks))`, and begin the task "
            '`options["index"]` in `_start`. If some are drawn more often on purpose, set '
            "`weighs_tasks = True`"
        )
