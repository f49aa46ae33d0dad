r"""Published sets of problems as rows of a table, and files of one's own in the same layouts.

A file may be any container that ``pz_envs._records`` reads. In every row

- the problem is the first of ``problem``, ``question``, ``prompt``, ``query``, ``instruction``,
  ``input`` that is filled, or else a chat. A system text, a passage and options join it;
- the answer is in ``answer``, ``final_answer``, ``reward_model.ground_truth``, ``solution`` or a
  column like them. Of a worked solution it is what ``####`` or ``\boxed{}`` marks.

A problem that comes again is left out, so DAPO's AIME file of 30 problems 32 times has 30. Of
DAPO-Math-17k's 17,917 rows 17,290 differ, and 17,255 when spaces at the ends are taken off, as
here; 12 problems have two different answers there, of which the first is kept.
"""

from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple, cast

from pz_envs._caching import locked_cache
from pz_envs._records.answers import are_padded_numbers
from pz_envs._records.columns import Columns
from pz_envs._records.messages import read_messages
from pz_envs._records.record import RowError, excerpt
from pz_envs._records.sharing import read_once
from pz_envs._records.sources import CONTAINERS, Source, Split, find_source, suggest_file
from pz_envs._records.splits import Selection, question_key, select_split, warn_once
from pz_envs.datasets import find_file
from pz_envs.errors import ConfigError, DataError, did_you_mean
from pz_envs.mathqa import questions
from pz_envs.mathqa._answers import PADDED_NOTE, describe_answers, final_answer
from pz_envs.mathqa.task_parts import UnreadParts, note_left_out
from pz_envs.seeding import derive_seed

TEXT_COLUMNS = ("problem", "question", "prompt", "query", "instruction", "input")
"""Where a row may have its problem, in order."""

_DAPO_TEST = 300
_DAPO_BEFORE = "Solve the following math problem step by step."
_DAPO_AFTER = 'Remember to put your answer on its own line after "Answer:".'


class Problem(NamedTuple):
    """A problem, its gold answer as text, and a name that is the same in every process.

    ``aliases`` are further answers that pay.
    """

    id: str
    text: str
    answer: str
    aliases: tuple[str, ...] = ()


class ProblemSet(NamedTuple):
    """A published set: per split the names its file may have in the data folder ``math``.

    ``split_here`` marks a set published in one piece, of which 300 problems, chosen by a hash of
    their text, are the test split.
    """

    title: str
    files: Mapping[str, tuple[str, ...]]
    split_here: bool = False


class _Contents(NamedTuple):
    """The different problems of a file, their hashes, and the rows that contradict earlier ones.

    ``notes`` holds, for each thing that the user should know, the rows that it is about.
    """

    problems: tuple[Problem, ...]
    keys: list[int]
    parts: list[str]
    conflicts: list[str]
    notes: dict[str, list[str]]


def _names(stem: str) -> tuple[str, ...]:
    return (f"{stem}.jsonl", f"{stem}.parquet")


SETS: Mapping[str, ProblemSet] = {
    "dapo_math_17k": ProblemSet(
        "DAPO-Math-17k",
        dict.fromkeys(("train", "test"), ("dapo_math_17k.parquet", "dapo_math_17k.jsonl")),
        split_here=True,
    ),
    "aime24": ProblemSet("AIME 2024", {"test": _names("aime24")}),
    "aime25": ProblemSet("AIME 2025", {"test": _names("aime25")}),
    "amc23": ProblemSet("AMC 12 2023", {"test": _names("amc23")}),
    "math500": ProblemSet("MATH-500", {"test": _names("math500")}),
    "gsm8k": ProblemSet("GSM8K", {"train": _names("gsm8k_train"), "test": _names("gsm8k_test")}),
    "minerva_math": ProblemSet("Minerva (OCWCourses)", {"test": _names("minerva_math")}),
    "olympiadbench": ProblemSet("OlympiadBench", {"test": _names("olympiadbench")}),
}
"""Every published set, by name."""


def load_set(name: str, split: str | None) -> tuple[Problem, ...]:
    """Return the problems of a published set.

    Args:
        name: a key of ``SETS``.
        split: ``"train"`` or ``"test"``; None means train where the set has it.

    Raises:
        ConfigError: no such set, or the set has no such split.
        DataError: the file is not here, or is broken.
    """
    if name not in SETS:
        allowed = ("generated", *SETS)
        raise ConfigError(
            f"No math set `{name}`.{did_you_mean(name, allowed)} Allowed: {', '.join(allowed)}"
        )
    chosen = SETS[name]
    split = split or next(iter(chosen.files))
    if split not in chosen.files:
        raise ConfigError(
            f"{chosen.title} has no split {split!r}. Allowed: {', '.join(chosen.files)}"
        )
    path = find_file("math", *chosen.files[split])
    if path is None:
        raise DataError(advice(chosen.files[split]))
    prefix = f"math/{name}" + (
        f"/{split}" if len(chosen.files) > 1 and not chosen.split_here else ""
    )
    problems = _load(cast(Source, find_source(str(path))), prefix, is_published=True).problems
    return _side_of(problems, split) if chosen.split_here else problems


def file_split(dataset: str, split: str | None) -> Split:
    """Return which part of a file to play. A file that stands in for a test set is taken whole."""
    is_test_set = dataset in SETS and "train" not in SETS[dataset].files
    return "all" if split is None or (is_test_set and split == "test") else cast(Split, split)


def select_problems(path: str, split: Split, strict: bool = True) -> Selection[Problem]:
    """Return the problems of one split of a user's file; for ``strict``, see ``find_source``.

    Raises:
        ConfigError: the file's format needs a package that is not installed.
        DataError: there is no such file, it cannot be read, or a row of it is no problem.
    """
    source = find_source(path, split, strict=strict)
    if source is None:
        raise DataError(
            f"No math file at {path}.{suggest_file(path)} Allowed: {CONTAINERS}, with columns such "
            "as `problem` and `answer`; or leave path out and name a dataset"
        )
    return _select(source, split, strict)


@locked_cache(16)
def _select(source: Source, split: Split, strict: bool) -> Selection[Problem]:
    prefix = f"math/{Path(source.name).name.split('.')[0]}"
    prefix += f"/{split}" if source.is_published_split else ""
    problems, keys, parts, conflicts, notes = _load(source, prefix)
    for note, places in notes.items():
        warn_once(f"{places[0]}: a row {note}. Rows like this: {len(places)}")
    if conflicts:
        warn_once(
            f"{conflicts[0]}: an earlier row has the same problem with another answer, and that "
            f"one is used. Rows like this: {len(conflicts)}"
        )
    if source.is_published_split:
        return Selection(problems, 0)
    return select_split(problems, keys, split, parts=parts if strict else ())


@read_once
def _load(source: Source, prefix: str, *, is_published: bool = False) -> _Contents:
    problems: dict[str, Problem] = {}
    keys, parts, conflicts = [], [], []
    readings: set[tuple[str, bool]] = set()
    notes: dict[str, list[str]] = {}
    unread = UnreadParts()
    for record in source.scan(questions.KNOWN_COLUMNS):
        try:
            if record.problem is not None:
                raise RowError(record.problem)
            columns = Columns(record.row, readings=readings)
            text, (answer, *aliases), key = _read_problem(columns)
        except RowError as error:
            raise DataError(f"{record.place}: {error}") from None
        unread.add(record.place, columns, text, [answer, *aliases])
        if text not in problems:
            keys.append(key)
            parts.append(record.part)
        for note in columns.notes:
            notes.setdefault(note.partition(" (input=")[0], []).append(record.place)
        problem = Problem(f"{prefix}/{len(problems)}", text, answer, tuple(aliases))
        first = problems.setdefault(text, problem)
        if first.answer != answer:
            conflicts.append(record.place)
    if not problems:
        raise DataError(f"{source.name} holds no problems")
    if not is_published:
        unread.check("Call that column `context`, or delete it")
    if are_padded_numbers({problem.answer for problem in problems.values()}):
        notes.pop(PADDED_NOTE, None)
        for text, problem in problems.items():
            problems[text] = problem._replace(aliases=(*problem.aliases, str(int(problem.answer))))
    return _Contents(tuple(problems.values()), keys, parts, conflicts, notes)


def _read_problem(columns: Columns) -> tuple[str, list[str], int]:
    """Return a row's problem, its short answers and its hash; raises RowError if it is none."""
    name, messages = questions.read_prompt(columns, TEXT_COLUMNS)
    if not name:
        name, chat = columns.first(questions.CHAT_COLUMNS)
        if not name:
            raise RowError(f"no problem in any of {', '.join(TEXT_COLUMNS)}. {columns.present()}")
        messages = read_messages(chat, name)
    prompt, reply = questions.split_chat(questions.add_system(columns, messages))
    system, text = questions.flatten_prompt(prompt)
    if text.startswith(_DAPO_BEFORE) and text.endswith(_DAPO_AFTER):
        text = text.removesuffix(_DAPO_AFTER).partition("\n\n")[2].strip()
    answer_name, texts, _ = questions.read_gold(columns, reply, None, text)
    if not answer_name:
        raise RowError(f"no column with the answer, such as `answer`. {columns.present()}")
    questions.refuse_begun_reply(name, reply, answer_name)
    answers = [final_answer(answer) for answer in texts]
    if not all(answers):
        raise RowError(f"column `{answer_name}` holds no final answer; got {excerpt(texts[0])}")
    note_left_out(columns, name, messages)
    columns.notes += describe_answers(answers[0])
    return f"{system}\n\n{text}".strip(), answers, question_key(prompt, columns.for_split)


def _side_of(problems: tuple[Problem, ...], split: str) -> tuple[Problem, ...]:
    """Return our own split of a set: the problems with the smallest hashes are the test split."""
    ranked = sorted(problems, key=lambda problem: derive_seed("math-split", problem.text))
    test = {problem.text for problem in ranked[:_DAPO_TEST]}
    return tuple(problem for problem in problems if (problem.text in test) == (split == "test"))


def advice(names: tuple[str, ...]) -> str:
    """Return a sentence on what is missing and how to get it."""
    where = f"set PZ_DATA to a folder that holds {' or '.join(f'math/{name}' for name in names)}"
    return f"{names[0]} is not here. Get it: pz-envs data get math   or {where}"
