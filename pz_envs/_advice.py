"""What ``check`` tells the author of a game that keeps the rules, but would be scored poorly."""

import time
from collections.abc import Iterator
from contextlib import closing, suppress

from pz_envs import catalog
from pz_envs.seeding import evaluation_seed

_EPISODES = 100
_SECONDS = 10.0
"""A game that needs longer to begin these episodes gets no advice on its tasks."""


def list_advice(env_id: str) -> Iterator[str]:
    """Yield a line for each thing that a user's game should declare."""
    if not catalog._is_users(catalog.find(env_id)):
        return
    # Foreign code: only a rule may fail the check.
    with suppress(Exception), closing(catalog.make_env(env_id, purpose="eval")) as env:
        game = env.unwrapped
        if "default_max_turns" in vars(game) and not getattr(type(game), "default_max_turns", None):
            yield (
                "`default_max_turns` is set only in the object, where it is not read. Make it an "
                "attribute or a property of the class"
            )
        if env.task_range is not None:
            return
        tasks, deadline = set(), time.monotonic() + _SECONDS
        for number in range(_EPISODES):
            if time.monotonic() > deadline:
                return
            tasks.add(env.reset(seed=evaluation_seed(env_id, number))[1]["task_id"])
        if 1 < len(tasks) < _EPISODES:
            yield (
                f"{_EPISODES} held-out episodes play only {len(tasks)} different tasks. To play "
                "each once, set `self.task_range = range(len(tasks))`, and begin the task "
                '`options["index"]` in `_start`'
            )
