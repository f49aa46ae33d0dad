"""Users' questions as environments of one turn, paid by the grader of the Math environment.

``Questions`` plays one file and is made like any environment, for evaluations and benchmarks.
``DataEnv`` plays the mixture of a training run, in that run's order. Both ask in the same words.
"""

import re
from collections.abc import Mapping
from typing import Any

import numpy as np

from pz_agents.config import parse_settings
from pz_agents.data import layouts
from pz_agents.data.mixture import ORDERED, Mixture, read_question
from pz_agents.data.settings import DATA_ENV, DataSource
from pz_agents.data.table import select_rows
from pz_envs._records.sources import Split
from pz_envs._records.splits import check_split, describe_too_small, warn_once
from pz_envs.catalog import find
from pz_envs.errors import ConfigError
from pz_envs.families import EnvRow
from pz_envs.mathqa._answers import final_answer, grade_answer, tag_whole_reply
from pz_envs.mathqa.grading import UNCLEAR
from pz_envs.textenv import Info, Outcome, ReplyFormat, TextEnv, task_index

INSTRUCTION = "Answer the question."
"""What the model is told where a row has no system text of its own."""

_LETTER_AND_TEXT = re.compile(r"\(?([A-Z])[).:] (.+)")


class _QuestionEnv(TextEnv):
    """Asks one question and pays 1 for a right answer."""

    family = "data"
    reply_tag = "answer"

    def __init__(self, instruction: str, **kwargs: Any) -> None:
        super().__init__(**kwargs)
        self._default_instruction = instruction
        self._answers: tuple[str, ...] = ()
        self._wrong: tuple[str, ...] = ()
        self._question = ""

    def step(self, action: str) -> tuple[str, float, bool, bool, Info]:
        """Grade one reply. It may have several lines without a tag, if a gold answer has."""
        if self.reply_format == "auto" and isinstance(action, str):
            action = tag_whole_reply(action, self._answers)
        return super().step(action)

    def expert_action(self) -> str | None:
        """Return the gold answer; None if the row has none or the episode is over."""
        if self._outcome is None or self._outcome.terminated or not self._answers:
            return None
        return final_answer(self._answers[0])

    @property
    def solution(self) -> Any:
        """The row's gold answer as it is written there, with any working; a subclass may set it."""
        return vars(self).get("solution", self._answers[0] if self._answers else None)

    @solution.setter
    def solution(self, value: Any) -> None:
        vars(self)["solution"] = value

    def random_action(self, rng: np.random.Generator) -> str | None:
        """Return a random whole number below 1000."""
        return str(int(rng.integers(1000)))

    def _ask(self, question: layouts.Question, name: str) -> Outcome:
        self._answers, self._task_id = question.answers, name
        self._question, self._wrong = question.text, question.wrong
        self._instruction = question.system or self._default_instruction
        self._max_score = float(bool(question.answers))  # with 0, no success is reported
        return Outcome(question.text, 0.0)

    def _advance(self, command: str) -> Outcome:
        verdicts = [grade_answer(gold, command, self._question) for gold in self._answers]
        if {verdict.how for verdict in verdicts} == {"unclear"}:
            return Outcome(UNCLEAR, 0.0, terminated=True, valid=False)
        right = any(verdict.right for verdict in verdicts) and not self._names_wrong_option(command)
        return Outcome("", float(right), float(right), terminated=True, success=right)

    def _names_wrong_option(self, command: str) -> bool:
        """Return whether a reply gives a wrong option, also as text behind the right letter."""
        said = " ".join(command.split())
        lettered = _LETTER_AND_TEXT.fullmatch(said)
        if lettered and f"{lettered[1]}. {lettered[2]}" not in self._answers:
            return said in self._wrong or lettered[2] in self._wrong
        return said in self._wrong

    def _unreadable(self, last: Outcome, complaint: str) -> Outcome:
        return Outcome(complaint, 0.0, terminated=True, valid=False)


class Questions(_QuestionEnv):
    """A file of questions and answers as an environment: one question an episode.

    Args:
        path: a JSON Lines, JSON, CSV, TSV, xlsx or Parquet file, a folder of them, or a hub id.
        split: ``"test"`` plays the held-out tenth of the rows, ``"train"`` the others, and
            ``"all"`` every row. A training run takes ``"train"`` by itself.
        input: the column with the question; ``"prompt"`` also tries the usual names, and ``"a+b"``
            shows two columns.
        output: the column with the answer; None tries the usual names.
        skip: how many rows that cannot be read are skipped.
        join_columns: show a question with its row's passage and options.
        strict_splits: train only on what is named `train`; see ``DataSource``.
        instruction: what the model is told where a row has no system text.
        needs_answers: False takes rows without an answer, for an agent that returns rewards.
        reply_format: see ``TextEnv``.
        render_mode: see ``TextEnv``.

    Raises:
        ConfigError: an argument is wrong.
        DataError: the file is missing, or a row is no question with an answer.
    """

    def __init__(
        self,
        path: str | None = None,
        *,
        split: Split = "test",
        input: str = "prompt",
        output: str | None = None,
        skip: int = 0,
        join_columns: bool = True,
        strict_splits: bool = True,
        instruction: str = INSTRUCTION,
        needs_answers: bool = True,
        reply_format: ReplyFormat = "auto",
        render_mode: str | None = None,
    ) -> None:
        super().__init__(instruction, reply_format=reply_format, render_mode=render_mode)
        check_split(split)
        self._source = make_source(
            {
                "path": path,
                "input": input,
                "output": output,
                "skip": skip,
                "join_columns": join_columns,
                "strict_splits": strict_splits,
            }
        )
        table, selection = select_rows(self._source, split, "grade" if needs_answers else "ask")
        for line in (*table.skipped.lines(), *table.changed.lines()):
            warn_once(f"{path}: {line}")
        if split == "test" and selection.is_whole:
            warn_once(describe_too_small(self._source.path))
        self._entries = selection.items
        self.task_range = range(len(self._entries))

    def row(self, seed: int) -> dict[str, Any]:
        """Return all columns of the row that ``reset(seed=seed)`` asks."""
        return self._entries[self.task_options(seed)["index"]].unpack()

    def _start(self, seed: int, options: Mapping[str, Any]) -> Outcome:
        entry = self._entries[task_index(options, len(self._entries))]
        return self._ask(read_question(entry, self._source), entry.name)


def make_source(arguments: Mapping[str, Any]) -> DataSource:
    """Return the data set that arguments of ``Questions`` name.

    Raises:
        ConfigError: there is no ``path``, or a value is of the wrong type.
    """
    if arguments.get("path") is None:
        raise ConfigError("Questions needs its file as the argument `path`, or as --data FILE")
    names = ("input", "output", "skip", "join_columns", "strict_splits")
    given = {name: arguments[name] for name in names if name in arguments}
    values = {**given, "path": str(arguments["path"]), "split": "both"}
    return parse_settings(DataSource, values, "the data set")


class DataEnv(_QuestionEnv):
    """A row of a mixture as an episode of one turn. The seed given to ``reset`` says which."""

    can_copy = False  # all environments of a mixture share its rows

    def __init__(self, mixture: Mixture, instruction: str = INSTRUCTION, **kwargs: Any) -> None:
        super().__init__(instruction, **kwargs)
        self._mixture = mixture
        self._task = ORDERED - 1

    def reset(
        self, *, seed: int | None = None, options: dict[str, Any] | None = None
    ) -> tuple[str, Info]:
        """Ask the question that ``seed`` stands for; without one the next in order."""
        self._task = self._task + 1 if seed is None else seed
        return super().reset(seed=self._task, options=options)

    def row(self, seed: int) -> dict[str, Any]:
        """Return all columns of the row that ``reset(seed=seed)`` asks."""
        return self._mixture.row(seed)

    def _start(self, seed: int, options: Mapping[str, Any]) -> Outcome:
        return self._ask(*self._mixture.question(self._task))


def env_row(env: str) -> EnvRow:
    """Return the catalogue's row of ``env``, or the one that data sets have.

    Raises:
        ConfigError: there is no such environment.
    """
    if env == DATA_ENV:
        return EnvRow(id=DATA_ENV, family="data", entry_point="", max_turns=1, expert=False)
    return find(env)
