"""Passages and options reach the model, and gold answers are read in the usual layouts."""

import contextlib
import json

import pytest

from pz_agents.data import Questions
from pz_agents.data.mixture import read_chat
from pz_agents.data.settings import DataSource
from pz_agents.data.table import select_rows
from pz_envs import make_env
from pz_envs.errors import DataError

COLOURS = ["red", "blue", "green"]
LETTERED = "Q?\n\nA. red\nB. blue\nC. green"


@pytest.fixture
def write(tmp_path):
    def write_rows(*rows):
        (tmp_path / "a.jsonl").write_text("".join(json.dumps(row) + "\n" for row in rows))
        return str(tmp_path / "a.jsonl")

    return write_rows


def play(path, replies, **named):
    """Return what the first row asks, and which of the replies it pays for."""
    env, paid = Questions(path, split="all", **named), []
    for reply in replies:
        env.reset(options={"index": 0})
        paid += [reply] * int(env.step(reply)[1])
    return env.reset(options={"index": 0})[0], paid


@pytest.mark.parametrize(
    ("row", "asked"),
    [
        ({"Body": "P.", "Question": "Q?"}, "P.\n\nQ?"),
        ({"passage": "P.", "question": "Q?", "instruction": "I."}, "I.\n\nP.\n\nQ?"),
        ({"contexts": ["P.", "R."], "query": "Q?", "input": "N."}, "P.\nR.\n\nQ?\n\nN."),
        ({"instruction": "Q?", "context": "P."}, "Q?\n\nP."),
        ({"table": {"rows": [[1]]}, "question": "Q?"}, '{"rows": [[1]]}\n\nQ?'),
        ({"context": "It is in there.", "prompt": "It is in there. Q?"}, "It is in there. Q?"),
        ({"question": "Q?", "a": 3, "b": 4}, "Q?"),
    ],
)
def test_the_parts_of_a_task_are_shown_once(write, row, asked):
    assert play(write({**row, "answer": 7}), ["7"]) == (asked, ["7"])


@pytest.mark.parametrize(
    "row",
    [
        {"choices": COLOURS, "answer": "B"},
        {"options": COLOURS, "answer": "blue"},
        {"options": repr(COLOURS), "answer": "B"},
        {"options": ["A)red", "B)blue", "C)green"], "correct": "B"},
        {"options": dict(zip("ABC", COLOURS, strict=True)), "answer": "B"},
        {"choices": {"text": COLOURS, "label": ["A", "B", "C"]}, "answerKey": "B"},
        {"A": "red", "B": "blue", "C": "green", "answer": "B"},
        {"option_a": "red", "option_b": "blue", "option_c": "green", "answer": "B"},
    ],
)
def test_options_are_shown_and_the_right_one_pays_by_label_or_text(write, row):
    path = write({"question": "Q?", **row})
    assert play(path, ["A", "B", "red", "blue", "1"]) == (LETTERED, ["B", "blue"])


@pytest.mark.parametrize("column", ["answer", "label"])
def test_options_have_letters_where_the_answer_is_an_index(write, column):
    path = write({"question": "Q?", "choices": ["1", "0", "7"], column: 1})
    assert play(path, ["0", "1", "7", "A", "B"]) == ("Q?\n\nA. 1\nB. 0\nC. 7", ["0", "B"])


def test_sft_learns_the_letter_of_an_index(write):
    source = DataSource(path=write({"question": "Q?", "choices": COLOURS, "answer": 1}))
    (entry,) = select_rows(source, "all", "imitate")[1].items
    assert [turn["content"] for turn in read_chat(entry, source).messages] == [LETTERED, "B"]


@pytest.mark.parametrize("answer", ["C", 2, "Two"])
def test_missing_option_keeps_its_letter(write, answer):
    path = write({"question": "Q?", "choices": [None, "One", "Two"], "answer": answer})
    assert play(path, ["B", "C", "One", "Two"]) == ("Q?\n\nB. One\nC. Two", ["C", "Two"])


@pytest.mark.parametrize("options", [["50%", "50"], ["aa", "AA"], ["12 m", "12"], ["true", "yes"]])
def test_wrong_option_never_pays_however_like_the_right_one(write, options):
    assert play(write({"question": "Q?", "choices": options, "answer": 0}), options)[1] == [
        options[0]
    ]


@pytest.mark.parametrize("answer", [["A", "C"], "AC", "A, C", [0, 2]])
def test_set_of_letters_pays_in_any_form(write, answer):
    right = ["AC", "A, C", "C, A", "A and C", "(A) (C)"]
    path = write({"question": "Q?", "choices": COLOURS, "answer": answer})
    assert play(path, [*right, "A", "ABC", "AB", "A or C"])[1] == right


def test_order_of_options_counts_in_a_sequence(write):
    path = write({"question": "Sort.", "choices": COLOURS, "answer": ["C", "A", "B"]})
    assert play(path, ["CAB", "C, A, B", "ABC"])[1] == ["CAB", "C, A, B"]


@pytest.mark.parametrize("answer", [True, "true", "Yes"])
def test_yes_is_true(write, answer):
    right = ["Yes", "yes.", "TRUE", "Yes, it is."]
    path = write({"question": "Q?", "answer": answer})
    assert play(path, [*right, "No", "false", "Yes, or no"])[1] == right


@pytest.mark.parametrize(
    ("rows", "cause"),
    [
        ([{"choices": "red|blue", "answer": 1}], "neither a list.*Present: question, choices"),
        ([{"choices": COLOURS, "answer": "pink"}], "none of the options"),
        ([{"choices": COLOURS, "answer": n} for n in (1, 3)], ":2: the answer 3 is no index"),
        ([{"sol1": "red", "sol2": "blue", "label": 0}], "none of the options"),
        (
            [{"choices": ["1", "0"], "answer": "1"}, {"choices": COLOURS, "answer": "1"}],
            "some may be either",
        ),
    ],
)
def test_other_layouts_are_refused(write, rows, cause):
    with pytest.raises(DataError, match=cause):
        Questions(write(*({"question": "Q?", **row} for row in rows)))


@pytest.mark.parametrize(
    ("row", "cause"),
    [
        ({"answer": {"city": "Rome"}}, "output=answer.NAME"),
        ({"ground_truth": {"target": 9, "numbers": [4, 5]}}, "Countdown"),
        ({"output": "It is a long story. " * 5}, "output=output"),
    ],
)
def test_an_ambiguous_answer_is_refused(write, row, cause):
    with pytest.raises(DataError, match=cause):
        Questions(write({"question": "Q?", **row}))


def test_a_text_that_is_left_out_is_named_and_can_be_shown(write, caplog):
    path = write({"id": "a b c d", "notes": "The code is seven.", "question": "Q?", "answer": 7})
    assert play(path, [])[0] == "Q?"
    assert "input=notes+question" in caplog.text
    assert "'id'" not in caplog.text
    assert play(path, [], input="notes+question")[0] == "The code is seven.\n\nQ?"


def test_a_named_column_is_shown_alone(write, caplog):
    path = write({"context": "P.", "question": "Q?", "answer": 7})
    assert play(path, [], input="question")[0] == "Q?"
    assert "'context', which the model is not shown" in caplog.text


@pytest.mark.parametrize(
    ("row", "replies"),
    [
        ({"answer": ["US", "U.S."]}, ["US", "U.S."]),
        ({"answer": ["291", "293"]}, ["291", "293"]),
        ({"answer": ["서울", "한양"]}, ["서울", "한양"]),
        ({"answer": {"value": "Rome", "aliases": ["Roma"]}}, ["Rome", "Roma"]),
        ({"ground_truth": '{"target": ["Rome", "Roma"]}'}, ["Rome", "Roma"]),
        ({"golden_answers": "['Rome', 'Roma']"}, ["Rome", "Roma"]),
        ({"answers": [{"text": "Rome", "answer_start": 3}, {"text": "Roma"}]}, ["Rome", "Roma"]),
        ({"answers": {"text": ["1", "2"], "answer_start": [0, 5]}}, ["1", "2"]),
        ({"target": "apple " * 12 + "pear"}, ["apple " * 12 + "pear"]),
        ({"answer": [[1, 2], [3, 4]]}, ["1 2\n3 4", "<answer>1 2\n3 4</answer>"]),
        ({"answer": ["U", "R", "R"]}, ["U R R"]),
    ],
)
def test_every_gold_answer_of_a_row_pays_and_no_other(write, row, replies):
    assert play(write({"question": "Q?", **row}), [*replies, "U", "3 4"])[1] == replies


@pytest.mark.parametrize("reply_column", ["completion", "response", "target"])
@pytest.mark.parametrize("purpose", ["imitate", "grade"])
def test_class_zero_is_kept(write, reply_column, purpose):
    rows = [{"prompt": f"R{n}", "label": n % 2, reply_column: COLOURS[n % 2]} for n in range(4)]
    table, selection = select_rows(DataSource(path=write(*rows)), "all", purpose)
    assert (len(selection.items), table.skipped.lines()) == (4, [])


def list_programs(column, count=8):
    return [{"question": "Its output?", column: f"print({n})", "answer": n} for n in range(count)]


@pytest.mark.parametrize("column", ["code", "n", "source_code", "topic"])
def test_unread_column_that_decides_the_answers_is_refused(write, column):
    path = write(*list_programs(column))
    with pytest.raises(DataError, match=rf"a.jsonl:1 and a.jsonl:2 .* input=question\+{column}"):
        Questions(path)
    with pytest.raises(DataError, match=f"differ in {column}, "):
        make_env("pz/Math-v0", path=path)
    assert play(path, ["0"], input=f"question+{column}") == ("Its output?\n\nprint(0)", ["0"])
    assert play(path, [], join_columns=False)[0] == "Its output?"


@pytest.mark.parametrize(("column", "is_refused"), [("code", 1), ("source", 0), ("id", 0)])
def test_one_contradiction_is_refused_unless_only_metadata_differ(write, column, is_refused):
    others = ({"question": f"{n} + 0?", column: "", "answer": n} for n in range(20))
    path = write(*others, *list_programs(column, 2))
    with pytest.raises(DataError, match=column) if is_refused else contextlib.nullcontext():
        assert len(Questions(path, split="all").task_range) == 22


@pytest.mark.parametrize("mark", ["NaN", "nan", "#N/A", "#DIV/0!", "#NAME?"])
@pytest.mark.parametrize("header", ["A,B,C", "option1,option2,option3"])
def test_option_that_looks_like_a_missing_value_is_an_option(tmp_path, header, mark):
    for answer, paid in (("C", "C"), ("B", "B"), (mark, "B")):
        path = tmp_path / f"{paid}{len(answer)}.csv"
        path.write_text(f"question,input,{header},answer\nQ?,NaN,one,{mark},two,{answer}\n")
        assert play(str(path), "ABC") == (f"Q?\n\nA. one\nB. {mark}\nC. two", [paid])


def test_empty_option_moves_no_other(tmp_path):
    (tmp_path / "a.csv").write_text("question,op1,op2,op3,op4,answer\nQ?,one,,two,three,C\n")
    assert play(str(tmp_path / "a.csv"), ["two", "three"])[1] == ["two"]
