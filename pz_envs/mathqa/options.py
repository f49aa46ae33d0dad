"""Reads the options of a question, gives them letters, and says which of them an answer names.

A row has one of four layouts. Any other form of options is refused.

- Plain: no options (GSM8K, BoolQ), or options that are written out with their letters.
- Options in a list, with or without labels of their own (MMLU on the hub, ARC, AGIEval).
- Options in columns, such as ``A`` to ``D`` (MMLU's CSV files) or ``option1`` and ``option2``.
- One right and several wrong answers (GPQA, SciQ). A hash of the question mixes them.
"""

import contextlib
import functools
import itertools
import re
import string
from collections.abc import Iterable, Sequence
from typing import Any, NamedTuple

from pz_envs._records.answers import ANSWER_COLUMNS, REPLY_COLUMNS
from pz_envs._records.columns import (
    OPTION_COLUMN,
    QUESTION_COLUMNS,
    WRONG_COLUMN,
    Columns,
    is_empty,
    list_names,
    normalize_name,
    read_text,
)
from pz_envs._records.messages import parse_nested
from pz_envs._records.record import RowError, excerpt
from pz_envs.mathqa._answers import final_answer
from pz_envs.seeding import derive_seed

OPTION_COLUMNS = ("choices", "options", "answer_choices", "endings", "candidates")
"""Where a row may have the list of its options, in order."""

LABEL_COLUMNS = ("label", "correct", "gold", "answer_index", "answer_idx")
"""Where a row with options may also name the right one."""

_INDEX_COLUMNS = ("label", "answer_index", "answer_idx")
_ALPHABET = string.ascii_uppercase
_LETTERS = (*_ALPHABET, *map("".join, itertools.product(_ALPHABET, repeat=2)))
_LETTER_LEAD = re.compile(r"\(?([A-Za-z]{1,2})[).:](.*)", re.DOTALL)
_WRITTEN_OUT = re.compile(r"\W*a ?[).:].*?\Wb ?[).:]", re.IGNORECASE | re.DOTALL)


class Options(NamedTuple):
    """The options of a question.

    by_letter: the text of each option.
    letter_of: the letter of each label by which the row may name its answer, such as an index.
    for_split: the options under the row's own labels. The hash that decides the row's split
        covers these, so that it does not depend on how they are shown.
    """

    by_letter: dict[str, str]
    letter_of: dict[str, str]
    for_split: dict[str, str]

    def find_letters(self, answer: str, readings: set[tuple[str, bool]]) -> list[str]:
        """Return the letters of the options that ``answer`` names by label or by text.

        ``readings`` collects how the answers of a file were read, and whether one was in doubt.

        Raises:
            RowError: it names none, or the file names some options by label and some by text.
        """
        by_text = [letter for letter, text in self.by_letter.items() if text == answer][:1]
        by_label = [self.letter_of[answer]] if answer in self.letter_of else []
        if by_label == by_text:
            return by_text or self._find_loosely(final_answer(answer))
        is_other_label = answer in map(str, range(len(self.by_letter)))
        in_doubt = bool(by_text) and (bool(by_label) or is_other_label)
        if by_label or not is_other_label or by_text != [_LETTERS[int(answer)]]:
            readings.add(("label" if by_label else "text", in_doubt))
        if any(readings >= {("label", doubt), ("text", not doubt)} for doubt in (True, False)):
            raise RowError(
                "some answers up to this row name an option by its text, others by its label or "
                "index, and some may be either. Write all answers as the options' letters"
            )
        return by_label or by_text

    def _find_loosely(self, answer: str) -> list[str]:
        """Return the letters in ``(b)``, ``B. blue``, ``Blue``, ``AD`` or ``0, 3``."""
        said, lead = answer.lower(), _LETTER_LEAD.match(answer)
        for letter, text in self.by_letter.items():
            plain = text.rstrip(".").lower()
            forms = [said]
            if lead and lead[1].upper() == letter:
                forms += [lead[2].lower(), lead[2].removeprefix(" ").lower()]
            if plain in forms or f"{plain}." in forms:
                return [letter]
        labels = re.findall(r"[0-9]+|\w", answer.upper() if len(answer) < 4 else answer)
        if labels and all(label in self.letter_of for label in labels):
            return [self.letter_of[label] for label in labels]
        raise RowError(
            f"the answer {excerpt(answer)} is none of the options {excerpt(self.by_letter)}. Write "
            "it as an option's letter or text"
        )

    def name(self, letter: str) -> list[str]:
        """Return the replies that name an option: its letter, its text, or both."""
        text = " ".join(self.by_letter[letter].split())
        is_letter = text.upper() in self.by_letter
        return [letter, f"{letter}. {text}", *([] if is_letter else [text])]


def write_options(by_label: dict[str, str], question: str = "") -> str:
    """Return the options, one on each line; empty if ``question`` lists them with these labels."""
    if all(_is_listed(label, text, question) for label, text in by_label.items()):
        return ""
    return "\n".join([f"{label}. {text}" for label, text in by_label.items()])


def _is_listed(label: str, text: str, question: str) -> bool:
    """Return whether ``question`` has the label, then signs or spaces, then the text.

    No pattern holds the text: compiling one for each option takes longer than all other reading.
    """
    if text not in question:
        return False
    if label.isalnum() and f"\n{label}. {text}" in question:
        return True
    gaps = (match.span(1) for match in re.finditer(rf"\b(?={re.escape(label)}(\W+))", question))
    return any(question.find(text, start + 1, end + len(text)) >= 0 for start, end in gaps)


def read_options(
    columns: Columns, output: str | None, names: Sequence[str] = OPTION_COLUMNS
) -> Options | str | None:
    """Return the options of a row; as text if they are written out, and None if it has none.

    ``output`` is the column with the gold answer, if the settings name one.

    Raises:
        RowError: the options have another layout, or the gold answer is no index of them.
    """
    name, value = columns.first(names)
    if value is None and isinstance(question := columns.row.get("question"), dict):
        name, value = "question.choices", question.get("choices")
    if value is None:
        if by_label := _find_option_columns(columns):
            return _read_labelled(by_label, "options", columns, output)
        return _read_right_and_wrong(columns, output)
    is_cell = isinstance(value, str)
    if is_cell and value[0] in "[{":
        with contextlib.suppress(RowError):
            value = parse_nested(value, name)
    if isinstance(value, str) and _WRITTEN_OUT.match(value):
        return value
    if isinstance(value, list) and all(isinstance(item, dict) for item in value):
        value = {key: [item.get(key) for item in value] for key in ("label", "text")}
    if isinstance(value, dict) and isinstance(value.get("text"), list):
        labels, value = value.get("label"), value["text"]
        if isinstance(labels, list) and len(labels) == len(value) and None not in labels:
            value = dict(zip(map(str, labels), value, strict=True))
    if is_empty(value) or (isinstance(value, list) and all(item is None for item in value)):
        return None
    if isinstance(value, dict) and all(len(label) == 1 for label in value):
        return _read_labelled(value, name, columns, output)
    if isinstance(value, list) and len(value) <= len(_LETTERS):
        return _read_list(value, name, columns, output, is_cell=is_cell)
    raise RowError(
        f"the options in `{name}` are neither a list nor labelled with letters; got "
        f"{excerpt(value)}. {columns.present()}. To ask without them, set join_columns=false"
    )


def peek_options(columns: Columns, output: str | None) -> Options | str | None:
    """Return the options of a row that can be read, and leave their columns unused."""
    with contextlib.suppress(RowError):
        return read_options(Columns(columns.row), output) if columns.joins else None
    return None


def refuse_unread_options(columns: Columns, gold_column: str, gold: str, question: str) -> None:
    """Raise RowError if a row has no known options, but its answer points into other columns."""
    names = [name for name in columns.row if re.fullmatch(r"answer_?\d", normalize_name(name))]
    if len(names) < 2 or gold_column == "answer":
        names = []
    key = Columns(columns.row).first(LABEL_COLUMNS)[1]
    has_key = gold_column == "answers" and re.fullmatch(r"[A-E]|\d", str(key))
    if has_key or (re.fullmatch("[A-E]", gold) and not re.search(rf"\b{gold}\b", question)):
        lists = {name: value for name, value in columns.row.items() if isinstance(value, list)}
        names += [
            name
            for name, items in lists.items()
            if len(items) > 1 and _are(str, items) and (has_key or gold not in items)
        ]
    if names:
        raise RowError(
            f"{list_names(names)} may hold options, in a layout that pz does not know. "
            f"{columns.present()}. Call a list `choices`, and columns `option1` and so on. To ask "
            "without them, set join_columns=false"
        )


def _read_list(
    items: list[Any], name: str, columns: Columns, output: str | None, *, is_cell: bool
) -> Options:
    """Read options in a list. In a table's cell, no type tells an index from a text."""
    pairs = zip(_LETTERS, items, strict=False)  # a missing option keeps its letter
    by_letter = {key: read_text(item, name).strip() for key, item in pairs if item is not None}
    texts = list(by_letter.values())
    prefixed = (
        re.match(rf"\(?{letter} ?[).:] ?(.+)((?s:.*))", text, re.IGNORECASE)
        for letter, text in by_letter.items()
    )
    matches = [match for match in itertools.takewhile(bool, prefixed) if match]
    if len(matches) == len(texts):
        texts = [match[1] for match in matches]
        by_letter = {key: m[1] + m[2] for key, m in zip(by_letter, matches, strict=True)}
    column, gold = _peek_gold(columns, output)
    is_typed = type(gold) is int and not is_cell
    is_number = re.fullmatch("[0-9]{1,2}", str(gold)) is not None
    is_index = (is_number and str(gold) not in texts) or (is_typed and _are(str, items))
    if is_index and not 0 <= int(gold) < len(items):
        raise RowError(
            f"the answer {gold} is no index of the {len(items)} options, which count from 0. "
            "Write the answers as letters, or as the options' texts"
        )
    may_be_index = is_cell and str(gold) in map(str, range(len(texts)))
    if may_be_index and not is_index and texts[int(gold)] != str(gold):
        raise RowError(
            f"the answer {gold} may be the index or the text of one of the options "
            f"{excerpt(texts)}. Write the answers as letters"
        )
    letter_of = {letter: letter for letter in by_letter}
    has_indices = isinstance(gold, list) and _are(int, gold)
    is_padded = is_typed and _are(str | None, items)
    if is_index or has_indices or is_padded or column in _INDEX_COLUMNS:
        letter_of |= {str(_LETTERS.index(letter)): letter for letter in by_letter}
    labels = map(str, itertools.count()) if is_index or len(texts) > 26 else _LETTERS
    return Options(by_letter, letter_of, dict(zip(labels, texts, strict=False)))


def _read_labelled(
    values: dict[str, Any], name: str, columns: Columns, output: str | None
) -> Options | None:
    """Read options that have letters or digits as labels."""
    filled = {label.upper(): value for label, value in values.items() if not is_empty(value)}
    by_label = {label: read_text(value, name).strip() for label, value in filled.items()}
    if "A" in by_label and str(_peek_gold(columns, output)[1]).isdecimal():
        items = [by_label.get(label.upper()) for label in values]
        return _read_list(items, name, columns, output, is_cell=True)
    has_letters = all(label in _ALPHABET for label in by_label)
    pairs = zip(map(str.upper, values), _LETTERS, strict=False)  # a missing option keeps its letter
    letter_of = {label: label if has_letters else key for label, key in pairs if label in by_label}
    by_letter = {letter_of[label]: text for label, text in by_label.items()}
    letter_of |= {letter: letter for letter in by_letter}
    return Options(by_letter, letter_of, by_label) if by_label else None


def _read_right_and_wrong(columns: Columns, output: str | None) -> Options | None:
    """Read a right answer beside a list or several columns of wrong ones."""
    names = _index_wrong_columns(tuple(columns.row))
    column, right = _peek_gold(columns, output) if names else ("", None)
    if right is None or column in REPLY_COLUMNS:
        return None
    wrong = [columns.row[name] for name in names]
    if len(wrong) == 1:
        if not str(wrong[0]).startswith("["):
            return None
        wrong = parse_nested(wrong[0], names[0])
    columns.used.update(names)
    texts = {read_text(item, column).strip() for item in (right, *wrong) if not is_empty(item)}
    question = str(Columns(columns.row).first(QUESTION_COLUMNS)[1])
    mixed = sorted(texts, key=lambda text: derive_seed("options", question, text))
    return Options(dict(zip(_LETTERS, mixed, strict=False)), {}, {})


def _find_option_columns(columns: Columns) -> dict[str, Any]:
    """Return the options of columns such as ``A`` to ``D``, or ``option1`` and ``option2``."""
    keys = _index_option_columns(tuple(columns.row))
    if keys and all(len(key) == 1 for key in keys.values()):
        gold = str(_peek_gold(columns, None)[1]).strip()
        has_words = any(re.search(r"[^\W\d]", str(columns.row[key])) for key in keys.values())
        if gold.strip("()").lower() not in keys and not has_words:
            return {}  # numbers in columns `a` and `b` are more often the operands of a sum
    return {label: columns.get(key) for label, key in keys.items()}


@functools.lru_cache(maxsize=256)
def _index_option_columns(names: tuple[str, ...]) -> dict[str, str]:
    """Return the names of the option columns by label, if the labels follow each other."""
    matches = ((OPTION_COLUMN.fullmatch(normalize_name(name)), name) for name in names)
    keys = dict(sorted((match[1] or match[2], name) for match, name in matches if match))
    labels = "".join(keys)
    is_run = labels in string.digits or string.ascii_lowercase.startswith(labels)
    return keys if is_run and len(keys) > 1 else {}


@functools.lru_cache(maxsize=256)
def _index_wrong_columns(names: tuple[str, ...]) -> list[str]:
    return [name for name in names if WRONG_COLUMN.fullmatch(normalize_name(name))]


def _peek_gold(columns: Columns, output: str | None) -> tuple[str, Any]:
    names = (output,) if output else (*ANSWER_COLUMNS, *LABEL_COLUMNS, *REPLY_COLUMNS)
    name, gold = Columns(columns.row).first(names)
    return name, int(gold) if isinstance(gold, float) and gold.is_integer() else gold


def _are(kind: Any, items: Iterable[Any]) -> bool:
    return all(isinstance(item, kind) for item in items)
