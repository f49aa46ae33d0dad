"""The ScienceWorld environment: one variation of a task an episode, in the original's words.

Observations, points and the end are the engine's own. What the original returns from every step and
few ask for (the room, the inventory, thousands of valid commands) is fetched on request only. The
seed picks the variation, and a variation always goes the same way: see ``engine``.
"""

from collections.abc import Mapping, Sequence
from typing import Any, ClassVar, Literal

import numpy as np

from pz_envs._arguments import check_choice
from pz_envs.errors import ConfigError
from pz_envs.scienceworld.engine import Answer, Simulator, gold_actions
from pz_envs.scienceworld.experiment_list import list_experiment_commands
from pz_envs.scienceworld.heap import DEFAULT_HEAP_MB
from pz_envs.scienceworld.short_list import list_commands, read_focus, read_options
from pz_envs.scienceworld.tasks import Split, Task, episodes, simplification_text, split_in
from pz_envs.seeding import task_at
from pz_envs.textenv import Outcome, ReplyFormat, TextEnv, task_index

MAX_LENGTH = 200
"""Longest command that reaches the engine; its own longest are about half of that."""

_REFUSALS = ("No known action matches that input.", "Unknown action.", "ERROR:")

_INSTRUCTION = """\
You are an agent in ScienceWorld, a simulated house for science experiments. Each turn you read \
what happened and reply with one command.
{description}
Forms of commands (OBJ stands for an object or a place that you have read of):
{actions}
When a command is ambiguous, the answer is a numbered list: reply with a number. To focus on the \
wrong thing loses the task.
Put the command into <action> tags, for example <action>open door to kitchen</action>."""


class ScienceWorldEnv(TextEnv):
    """A ScienceWorld task: boil, grow, measure, find, mix, cross.

    ``score`` is the engine's points over 100, and 0 where they are negative (a fatal mistake);
    ``reward`` is what this step changed in points, over 100; ``success`` is 100 points. The episode
    ends when the task is completed or lost. ``info["extra"]`` holds task, variation,
    simplifications, the engine's points and moves, and how many Java processes this environment
    has lost.

    Args:
        task: a task's name, such as ``"boil"`` (``tasks.TASKS``); None is all 30.
        split: ``"train"``, ``"dev"``, ``"test"``, ``"all"``, ``"fork_train"`` or ``"fork_test"``.
            The first three are official; the fork splits are R3L's. ``reset(options={"index": i})``
            picks an episode by its place in the split, else the seed does.
        partition: ``"official"``, or ``"fork"``, with which ``train`` and ``test`` are R3L's.
        draw: a seed picks any ``"variation"``, or a ``"task"`` first, so that tasks weigh the same.
            Small tasks then repeat their variations, and an evaluation cannot play ``all``.
        scoring: ``"final"``, or ``"best"`` for the highest points so far, also after a fatal
            mistake. With ``"best"`` no reward is negative, and those of a win add up to 1.
        simplifications: ``"easy"``, or some of ``teleportAction``, ``openDoors``,
            ``openContainers``, ``selfWateringFlowerPots``, ``noElectricalAction``.
        admissible_commands: list all valid commands in ``info``: thousands, at tens of
            milliseconds a step.
        admissible_mode: ``"all"``, ``"experiments"`` (about 50 commands), or ``"short"`` (about 25,
            which only walk and carry). The last two are read from what the player can see, and
            depend on neither the task nor its solution.
        heap_mb: Java's heap limit in MiB; an environment takes about 13. All environments of a
            process share it. Training and evaluation raise it where they open more.
        timeout_s: seconds allowed for one engine call. Then the engine's process is killed.
        verbatim: the instruction is the package's ``taskDesc``, and commands are not checked.
        reply_format: see ``TextEnv``.
        render_mode: see ``TextEnv``.

    Raises:
        ConfigError: an argument is out of range; in ``reset``, Java or a package is missing.
    """

    family: ClassVar[str] = "scienceworld"
    can_copy = False

    def __init__(
        self,
        task: str | None = None,
        *,
        split: Split = "train",
        partition: Literal["official", "fork"] = "official",
        draw: Literal["variation", "task"] = "variation",
        scoring: Literal["final", "best"] = "final",
        simplifications: str | Sequence[str] = (),
        admissible_commands: bool = False,
        admissible_mode: Literal["all", "short", "experiments"] = "all",
        heap_mb: int = DEFAULT_HEAP_MB,
        timeout_s: float = 60.0,
        verbatim: bool = False,
        reply_format: ReplyFormat = "auto",
        render_mode: str | None = None,
    ) -> None:
        super().__init__(reply_format=reply_format, render_mode=render_mode)
        if heap_mb < 64 or timeout_s <= 0:
            raise ConfigError(
                f"heap_mb={heap_mb}, timeout_s={timeout_s}: allowed are 64 MiB and more, and "
                "timeouts above 0"
            )
        check_choice("admissible_mode", admissible_mode, ("all", "short", "experiments"))
        check_choice("draw", draw, ("variation", "task"))
        check_choice("scoring", scoring, ("final", "best"))
        self._keeps_best = scoring == "best"
        self._episodes = episodes(task, split_in(partition, split))
        indices: dict[Task, list[int]] = {}
        for index, (entry, _) in enumerate(self._episodes):
            indices.setdefault(entry, []).append(index)
        self._indices_by_task = list(indices.values())
        if draw != "task" or len(indices) <= 1:
            self.task_range = range(len(self._episodes))
        self._simplifications = {
            entry.name: simplification_text(simplifications, entry) for entry in indices
        }
        self._verbatim = verbatim
        self._lists = admissible_commands
        self._list_mode = admissible_mode
        self._forms: tuple[str, ...] = ()
        self._focus: str | None = None
        self._heap_mb = heap_mb
        self._timeout_s = timeout_s
        self._simulator: Simulator | None = None
        self._playing: tuple[Task, int] = self._episodes[0]
        self._history: list[str] = []
        self._points = self._paid = 0
        self._restarts = 0

    def task_options(self, seed: int) -> dict[str, int]:
        """Return a seed's index. With ``draw="task"``, successive seeds take the tasks in turn."""
        if self.task_range is not None:
            return super().task_options(seed)
        task_count = len(self._indices_by_task)
        indices = self._indices_by_task[task_at(seed, task_count)]
        return {"index": indices[task_at(seed // task_count, len(indices))]}

    def expert_action(self) -> str | None:
        """Return the next command of the engine's own solution while the episode has followed it.

        None once the episode has left it. The first call for a variation lets the engine solve it,
        beside the running episode.
        """
        if self._outcome is None or self._outcome.terminated:
            return None
        task, variation = self._playing
        gold = gold_actions(task.name, variation, self._simplifications[task.name], self._heap_mb)
        done = len(self._history)
        return gold[done] if done < len(gold) and gold[:done] == tuple(self._history) else None

    def random_action(self, rng: np.random.Generator) -> str | None:
        """Return a random valid command."""
        commands = self.list_commands()
        return commands[int(rng.integers(len(commands)))] if commands else None

    def list_commands(self) -> tuple[str, ...] | None:
        """Return the valid commands, also where ``info`` leaves them out."""
        if self._simulator is None or self._outcome is None or self._outcome.terminated:
            return None
        return self._outcome.admissible_commands or self._list_commands(
            self._simulator, self._outcome.observation
        )

    def close(self) -> None:
        """Free the house; Java ends soon after its last environment."""
        self._outcome = None
        if self._simulator is not None:
            self._simulator.close()
            self._simulator = None
        super().close()

    def _start(self, seed: int, options: Mapping[str, Any]) -> Outcome:
        index = task_index(options, len(self._episodes))
        if self._simulator is not None and self._simulator.lost:
            self._restarts += 1
            self.close()
        if self._simulator is None:
            self._simulator = Simulator(self._heap_mb, self._timeout_s)
        task, variation = self._playing = self._episodes[index]
        self._simulator.load(task.name, variation, self._simplifications[task.name])
        description, actions, answer = self._simulator.begin()
        self._forms = actions
        self._history = []
        self._focus = None
        self._points, self._paid = answer.points, 0
        self._task_id = f"scienceworld/{task.name}/{variation}"
        self._max_score = 1.0
        self._instruction = _INSTRUCTION.format(description=description, actions="\n".join(actions))
        if self._verbatim:
            self._instruction = self._simulator.describe_task()
        return self._outcome_of(self._simulator, answer)

    def _advance(self, command: str) -> Outcome:
        assert self._outcome is not None
        assert self._simulator is not None
        command = " ".join(command.split())
        problem = None
        if len(command) > MAX_LENGTH:
            problem = f"it has {len(command)} characters, at most {MAX_LENGTH} are allowed"
        elif not (command.isascii() and command.isprintable()):
            problem = "only printable ASCII characters on one line are allowed"
        if problem is not None and not self._verbatim:
            return self._unreadable(self._outcome, f"That is no command: {problem}.")
        answer = self._simulator.step(command)
        self._history.append(command)
        return self._outcome_of(self._simulator, answer)

    def _list_commands(self, simulator: Simulator, answer: str) -> tuple[str, ...]:
        if self._list_mode == "all":
            return simulator.commands()
        if options := read_options(answer):
            return options
        room = simulator.look()
        if self._list_mode == "short":
            return list_commands(room, self._focus)
        inventory = simulator.describe_inventory()
        return list_experiment_commands(room, inventory, self._focus, self._forms)

    def _count_points(self, points: int) -> int:
        """Take the engine's points, and return how many of them this step is paid."""
        if not self._keeps_best:
            gain, self._points = points - self._points, points
            return gain
        if points <= self._points:
            return 0
        # The first gain includes the points of the first look, which reset cannot pay.
        gain, self._points, self._paid = points - self._paid, points, points
        return gain

    def _outcome_of(self, simulator: Simulator, answer: Answer) -> Outcome:
        task, variation = self._playing
        gain = self._count_points(answer.points)
        over = answer.completed or answer.points < 0
        self._focus = read_focus(answer.text) or self._focus
        listed = self._lists and not over
        return Outcome(
            answer.text,
            score=max(self._points, 0) / 100,
            reward=gain / 100,
            terminated=over,
            success=answer.points >= 100,
            valid=not answer.text.startswith(_REFUSALS),
            admissible_commands=self._list_commands(simulator, answer.text) if listed else None,
            extra={
                "task": task.name,
                "variation": variation,
                "simplifications": self._simplifications[task.name],
                "points": answer.points,
                "moves": answer.moves,
                "engine_restarts": self._restarts,
            },
        )
