"""Merge queue: three pull requests are open, and the player must land one of them.

It may be stacked on another, which must land first. A merge is refused unless the branch is
current, green and approved. A rebase clears the checks, and each merge leaves the other branches
behind main. Nothing is hidden. The expert needs 4 to 7 turns, and the limit is 10. There are 1,000
tasks, and every fifth is held out.
"""

import copy
import random
from dataclasses import dataclass
from typing import Any, ClassVar

from pz_envs.textenv import Outcome, TextEnv

BRANCHES = ("login", "search", "billing", "cache", "export", "avatar", "logging", "docs")


@dataclass
class Pull:
    """A pull request. ``parent`` is the branch that it is stacked on."""

    is_behind: bool
    is_green: bool
    is_approved: bool
    parent: str | None = None


def plan(pulls: dict[str, Pull], wanted: str) -> list[str]:
    """Return the shortest list of commands that lands ``wanted``."""
    commands, is_behind = [], False
    for name in (pulls[wanted].parent, wanted):
        if name in pulls:
            pull = pulls[name]
            is_behind |= pull.is_behind
            commands += [f"rebase {name}"] * is_behind
            commands += [f"test {name}"] * (is_behind or not pull.is_green)
            commands += [f"review {name}"] * (not pull.is_approved) + [f"merge {name}"]
            is_behind = True
    return commands


def list_tasks() -> list[tuple[dict[str, Pull], str]]:
    """Return distinct queues, each with the branch that is wanted."""
    rng, tasks = random.Random(14), {}
    while len(tasks) < 1000:
        names = rng.sample(BRANCHES, 3)
        pulls = {name: Pull(*(rng.random() < 0.5 for _ in range(3))) for name in names}
        child, parent = rng.sample(names, 2)
        pulls[child].parent = parent
        wanted = rng.choice(names)
        if 4 <= len(plan(pulls, wanted)) <= 7:
            tasks[repr((pulls, wanted))] = (pulls, wanted)
    return list(tasks.values())


TASKS = list_tasks()


class MergeQueue(TextEnv):
    """Only landing the wanted branch pays. Merging one that it does not need loses."""

    train_kwargs: ClassVar = {"split": "train"}
    eval_kwargs: ClassVar = {"split": "test"}
    default_max_turns = 10

    def __init__(self, split: str = "train", **kwargs: Any) -> None:
        super().__init__(**kwargs)
        self.numbers = [n for n in range(len(TASKS)) if (n % 5 == 0) == (split == "test")]
        self.task_range = range(len(self.numbers))

    def expert_action(self) -> str:
        """Return the first command of the shortest way."""
        return plan(self.pulls, self.wanted)[0]

    def _start(self, seed: int, options: dict[str, Any]) -> Outcome:
        number = self.numbers[options["index"]]
        self.pulls, self.wanted = copy.deepcopy(TASKS[number])
        self._task_id = f"queue/{number}"
        self._instruction = (
            f"Land the branch {self.wanted} on main. Merge nothing that it does not need."
        )
        return self._show("Open pull requests:")

    def _advance(self, command: str) -> Outcome:
        if command not in self._commands():
            return self._show("You cannot do that.", valid=False)
        verb, name = command.split()
        pull = self.pulls[name]
        if verb == "rebase":
            pull.is_behind = pull.is_green = False
        elif verb == "test":
            pull.is_green = True
        elif verb == "review":
            pull.is_approved = True
        elif pull.is_behind or not (pull.is_green and pull.is_approved) or self._is_stacked(pull):
            return self._show(f"Branch protection refuses to merge {name}.")
        elif name == self.wanted:
            return Outcome(f"{name} has landed.", 1.0, reward=1.0, terminated=True, success=True)
        elif name != self.pulls[self.wanted].parent:
            return Outcome(f"Nobody asked for {name}, and it breaks main.", 0.0, terminated=True)
        else:
            del self.pulls[name]
            for other in self.pulls.values():
                other.is_behind = True
        return self._show(f"Done: {command}.")

    def _is_stacked(self, pull: Pull) -> bool:
        return pull.parent in self.pulls

    def _commands(self) -> tuple[str, ...]:
        commands = []
        for name, pull in self.pulls.items():
            commands += [f"rebase {name}"] * pull.is_behind + [f"test {name}"] * (not pull.is_green)
            commands += [f"review {name}"] * (not pull.is_approved) + [f"merge {name}"]
        return tuple(commands)

    def _show(self, event: str, *, valid: bool = True) -> Outcome:
        lines = [event]
        for name, pull in self.pulls.items():
            facts = [
                "behind" if pull.is_behind else "current",
                "green" if pull.is_green else "untested",
                "approved" if pull.is_approved else "unreviewed",
                *[f"stacked on {pull.parent}"] * self._is_stacked(pull),
            ]
            lines.append(f"{name}: {', '.join(facts)}")
        return Outcome("\n".join(lines), 0.0, valid=valid, admissible_commands=self._commands())
