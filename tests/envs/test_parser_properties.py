"""What holds for any input of the math grader, Countdown's expressions and Sokoban's files."""

import gzip
import itertools
import re
from fractions import Fraction

import pytest
from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st

from pz_envs.countdown.expression import ExpressionError, combine, parse_expression
from pz_envs.errors import DataError
from pz_envs.mathqa.grading import Grader
from pz_envs.sokoban.levels import load_levels, parse_level

EXACT = Grader(exact=True)
MATH = r"""
0 1 7 000 1,000 . , ; / - + * ** ^ _ = ≈ % ( ) [ ] { } | ! $ \ \\ x m e E cm apples or and #### ² ₈
½ √ ∛ π ⌈ ⌉ ٣ ° \frac \sqrt \text{ \overline{ \times \circ \in \boxed{ ceil( Answer: f(x)= : '
"""
SOKOBAN = ["#", "####", " ", "$", ".", "@", "*", "+", "-", "|", "\n", "\r", "\t", "3", "999", "("]
SOKOBAN += [")", ";", "Title: a", "<?xml", '<Level Id="', '">', "<L>", "&#0;", "٣", "#@$.#\n"]


def soup(pieces):
    return st.lists(st.sampled_from(pieces) | st.text(max_size=2), max_size=30).map("".join)


math_text = soup([*MATH.split(), " ", " ", "\n"])
fractions = st.fractions(-(10**6), 10**6, max_denominator=1000)
file_tests = settings(suppress_health_check=[HealthCheck.function_scoped_fixture])
_files = itertools.count()


@given(math_text, math_text)
@example("0", "A")
def test_any_answer_gets_a_verdict_and_a_gold_matches_itself(gold, answer):
    assert EXACT.grade(gold, answer).how in ("text", "number", "none", "unclear")
    assert EXACT.grade(gold, gold).right == bool(gold.strip())


@given(
    fractions,
    fractions,
    st.sampled_from(["{sign}{top}/{under}", "{sign}\\frac{{{top}}}{{{under}}}"]),
    st.sampled_from(["{}", "${}$", "x = {}", "Answer: **{}**.", "{} apples", "#### {}"]),
)
def test_a_number_in_any_layout_equals_only_itself(value, other, form, layout):
    sign = "-" if value < 0 else ""
    written = form.format(sign=sign, top=abs(value.numerator), under=value.denominator)
    assert EXACT.grade(str(value), layout.format(written)).right
    assert EXACT.grade(str(other), layout.format(written)).right == (other == value)


@given(math_text)
def test_any_text_is_an_expression_or_refused_with_a_reason(text):
    try:
        numbers = parse_expression(text, 7).numbers
    except ExpressionError as error:
        problem = str(error)
    else:
        assert numbers
        return
    assert problem.isprintable()


def _join(left, operator, right):
    text = f"({left[0]} {operator} {right[0]})"
    return text, combine(left[1], operator.replace("×", "*").replace("÷", "/"), right[1])


expressions = st.recursive(
    st.integers(0, 99).map(lambda number: (str(number), Fraction(number))),
    lambda parts: st.builds(_join, parts, st.sampled_from("+-*/×÷"), parts),
    max_leaves=8,
)


@given(expressions, st.sampled_from(["{}", "${}$", "Answer: {}.", "{} = 7"]))
def test_an_expression_has_the_value_and_numbers_of_its_tree(expression, layout):
    text, value = expression
    parsed = parse_expression(layout.format(text), 7)
    assert parsed.value == value
    assert parsed.numbers == tuple(map(int, re.findall("[0-9]+", text)))


def _load(folder, data, suffix=".txt"):
    path = folder / f"{next(_files)}{suffix}"
    path.write_bytes(data)
    return load_levels(str(path), "train", "unfiltered")


@file_tests
@given(soup(SOKOBAN), st.sampled_from([".txt", ".gz"]), st.integers(0, 60))
def test_any_file_gives_playable_levels_or_a_data_error(tmp_path, text, suffix, damaged):
    data = bytearray(gzip.compress(text.encode(), mtime=0) if suffix == ".gz" else text.encode())
    data[damaged : damaged + 1] = b"\xff"
    try:
        levels = _load(tmp_path, data, suffix)
    except DataError as error:
        problem = str(error)
    else:
        assert all(len(level.boxes) == len(level.targets) > 0 for level in levels)
        return
    assert str(tmp_path) in problem


@st.composite
def rooms(draw):
    width, height = draw(st.integers(3, 6)), draw(st.integers(1, 4))
    cells = "".join(draw(st.permutations("@$.".ljust(width * height))))
    inner = [f"#{cells[start : start + width]}#" for start in range(0, len(cells), width)]
    return ("#" * (width + 2), *inner, "#" * (width + 2))


def _run_lengths(rows):
    runs = itertools.groupby("|".join(rows).replace(" ", "-"))
    counted = ((sign, len(list(run))) for sign, run in runs)
    return "".join(sign if count == 1 else f"{count}{sign}" for sign, count in counted)


@file_tests
@given(
    st.lists(rooms(), min_size=1, max_size=3),
    st.sampled_from(["\n".join, "\r\n".join, _run_lengths]),
    st.sampled_from(["utf-8", "utf-8-sig", "utf-16"]),
)
def test_levels_are_read_as_they_were_written(tmp_path, collection, write, encoding):
    text = "".join(f"; {number}\n{write(rows)}\n\n" for number, rows in enumerate(collection))
    assert [level.rows for level in _load(tmp_path, text.encode(encoding))] == collection
    assert parse_level("\n".join(collection[0])).rows == collection[0]


@pytest.mark.parametrize("data", [b"#" * (2**20 + 1), b"64(64#)\n" * 300], ids=["packed", "runs"])
def test_a_file_of_levels_that_unpacks_too_large_is_refused(tmp_path, monkeypatch, data):
    monkeypatch.setattr("pz_envs.sokoban.levels._MAX_FILE_MB", 1)
    with pytest.raises(DataError, match="more than 1 MB"):
        _load(tmp_path, gzip.compress(data), ".gz")
