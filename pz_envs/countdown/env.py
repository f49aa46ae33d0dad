"""The Countdown environment: one puzzle an episode, one or several tries.

The answer is an expression (see ``expression``). Success means that it uses every number exactly
once and equals the target exactly, in rational arithmetic; nothing else scores. A reply that
cannot be read, a malformed expression and a division by zero are wrong answers and use up a try.
"""

import json
from collections.abc import Mapping, Sequence
from dataclasses import replace
from fractions import Fraction
from typing import Any, ClassVar, Literal

import numpy as np

from pz_envs._records.splits import check_split, describe_too_small, warn_once
from pz_envs.countdown.expression import ExpressionError, parse_expression
from pz_envs.countdown.puzzles import (
    Knobs,
    Puzzle,
    Split,
    generate,
    load_tasks,
    select_puzzles,
    solve,
)
from pz_envs.errors import ConfigError
from pz_envs.seeding import generator
from pz_envs.textenv import Outcome, ReplyFormat, TextEnv, task_index

_INSTRUCTION = (
    "Write an arithmetic expression that equals the target. Use every given number exactly once; "
    "combine them with + - * / and parentheses. No other numbers. "
    "Put the expression alone between <answer> and </answer>."
)


class CountdownEnv(TextEnv):
    """Numbers and a target in, an expression out.

    The observation is terse (``Numbers: 19 35 44. Target: 98.``); the rules are in
    ``info["instruction"]``.

    Args:
        split: ``"train"`` or ``"test"``; None is train, or all of a file. The two never share a
            puzzle. ``"all"`` also takes a whole file; its test split is a fifth of its puzzles.
        numbers: numbers in a puzzle: one count, or several to choose from.
        max_number: largest generated number. The smallest is 1.
        min_target: smallest generated target.
        max_target: largest generated target.
        operators: operators of the hidden solution. Fewer make easier puzzles.
        max_chance: keep only generated puzzles that a random expression solves at most this often.
        tries: answers allowed, with feedback after a wrong one.
        format_reward: reward for the first well-formed expression, right or wrong. It is paid once
            an episode and never added to the score.
        source: ``"generated"``, ``"tasks"`` (published puzzles) or a file. See ``puzzles`` for the
            columns. ``reset(options={"index": i})`` picks a row, else the seed does.
        admissible_commands: accepted for uniformity; there is no list of commands.
        reply_format: see ``TextEnv``.
        render_mode: see ``TextEnv``.

    Raises:
        ConfigError: an argument is out of range.
        DataError: the file of ``source`` is missing or broken.
    """

    family: ClassVar[str] = "countdown"
    reply_tag: ClassVar[str] = "answer"
    can_snapshot: ClassVar[bool] = True

    @staticmethod
    def _count_turns(kwargs: Mapping[str, Any]) -> int:
        """Return the turn limit that these arguments call for."""
        return int(kwargs.get("tries", 1))

    def __init__(
        self,
        *,
        split: Split | Literal["all"] | None = None,
        numbers: int | Sequence[int] = (3, 4),
        max_number: int = 99,
        min_target: int = 10,
        max_target: int = 100,
        operators: str = "+-*/",
        max_chance: float = 1.0,
        tries: int = 1,
        format_reward: float = 0.0,
        source: str = "generated",
        admissible_commands: bool = True,
        reply_format: ReplyFormat = "auto",
        render_mode: str | None = None,
    ) -> None:
        super().__init__(reply_format=reply_format, render_mode=render_mode)
        check_split(split)
        is_file = source not in ("generated", "tasks")
        if split == "all" and not is_file:
            raise ConfigError("split='all' is for a file in `source`. Allowed here: train, test")
        if max_chance != 1 and source != "generated":
            raise ConfigError(f"max_chance is for generated puzzles, not source={source!r}")
        if not 1 <= tries <= 100:
            raise ConfigError(f"tries={tries}: allowed are 1 to 100")
        counts = (numbers,) if isinstance(numbers, int) else tuple(numbers)
        self._split: Split = "test" if split == "test" else "train"
        self._knobs = Knobs(counts, max_number, min_target, max_target, operators, max_chance)
        self._tries = tries
        self._format_reward = format_reward
        self._tasks = load_tasks(source, self._split) if source == "tasks" else None
        if is_file:
            selection = select_puzzles(str(source), split or "all")
            if split == "test" and selection.is_whole:
                warn_once(describe_too_small(str(source)))
            self._tasks = selection.items
        # Seeds then choose a task, and `_start` finds its number in options["index"].
        self.task_range = None if self._tasks is None else range(len(self._tasks))
        self._puzzle = Puzzle((), 0)
        self._used = 0
        self._format_paid = False

    def expert_action(self) -> str | None:
        """Return the exhaustive solver's expression; None when there is none or all is over."""
        if self._outcome is None or self._outcome.terminated:
            return None
        return solve(self._puzzle.numbers, self._puzzle.target)

    def random_action(self, rng: np.random.Generator) -> str | None:
        """Return a random expression that uses every number once."""
        parts = [str(number) for number in self._puzzle.numbers]
        while len(parts) > 1:
            left = parts.pop(int(rng.integers(len(parts))))
            right = parts.pop(int(rng.integers(len(parts))))
            parts.append(f"({left}{'+-*/'[int(rng.integers(4))]}{right})")
        return parts[0].removeprefix("(").removesuffix(")") if parts else None

    def state_key(self) -> str:
        """Return the puzzle and how many tries were used, whatever they were."""
        return self._save().decode()

    def _start(self, seed: int, options: Mapping[str, Any]) -> Outcome:
        self._puzzle = self._choose(seed, options)
        self._used = 0
        self._format_paid = False
        self._task_id = self._puzzle.id
        self._max_score = 1.0
        self._instruction = _INSTRUCTION
        if self._tries > 1:
            self._instruction += f" You have {self._tries} tries."
        return Outcome(observation=self._statement(), score=0.0)

    def _advance(self, command: str) -> Outcome:
        puzzle = self._puzzle
        try:
            expression = parse_expression(command, puzzle.target)
        except ExpressionError as error:
            return self._wrong(f"Not a valid expression: {error}.", valid=False)
        reward = 0.0 if self._format_paid else self._format_reward
        self._format_paid = True
        if sorted(expression.numbers) != sorted(puzzle.numbers):
            used = " ".join(map(str, expression.numbers))
            return self._wrong(f"It uses {used}.", valid=False, reward=reward)
        if expression.value is None:
            return self._wrong("It divides by zero.", valid=False, reward=reward)
        if expression.value != puzzle.target:
            return self._wrong(f"It equals {_write_value(expression.value)}.", reward=reward)
        self._used += 1
        return Outcome("Correct.", score=1.0, reward=1.0 + reward, terminated=True, success=True)

    def _unreadable(self, last: Outcome, complaint: str) -> Outcome:
        return self._wrong(complaint, valid=False)

    def _save(self) -> bytes:
        state = [self._puzzle.numbers, self._puzzle.target, self._used, self._format_paid]
        return json.dumps(state).encode()

    def _load(self, engine: bytes, header: Mapping[str, Any]) -> None:
        numbers, target, self._used, self._format_paid = json.loads(engine)
        self._puzzle = Puzzle(tuple(numbers), target)

    def _choose(self, seed: int, options: Mapping[str, Any]) -> Puzzle:
        index: int | None = options.get("index")
        if self._tasks is None:
            if index is not None:
                raise ConfigError(
                    f"options={{'index': {index!r}}} needs rows to choose from: make the "
                    "environment with source='tasks' or a path; generated puzzles go by seed"
                )
            return generate(generator("countdown", seed), self._split, self._knobs)
        return self._tasks[task_index(options, len(self._tasks))]

    def _wrong(self, complaint: str, *, valid: bool = True, reward: float = 0.0) -> Outcome:
        self._used += 1
        left = self._tries - self._used
        outcome = Outcome(complaint, score=0.0, reward=reward, valid=valid, terminated=left == 0)
        if left == 0:
            return outcome
        again = f"{complaint} {self._statement()} Tries left: {left}."
        return replace(outcome, observation=again)

    def _statement(self) -> str:
        numbers = " ".join(map(str, self._puzzle.numbers))
        return f"Numbers: {numbers}. Target: {self._puzzle.target}."


def _write_value(value: Fraction) -> str:
    text = str(value)
    return text if len(text) <= 40 else "a very long number"
