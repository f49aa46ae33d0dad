"""Seven data sets are read in their authors' layouts. The rows here are made up."""

import csv
import json
import re

import pytest

from pz_agents.data import Questions
from pz_envs.errors import DataError

COUNT = 24
GPQA = ("Question", "Correct Answer", *(f"Incorrect Answer {n}" for n in (1, 2, 3)))


def ask(n):
    return f"What is left of {n} after division by 4?"


def options(n):
    """Return the numbers 0 to 3, so that most are the index of another option."""
    return [str((place + n // 4) % 4) for place in range(4)]


def index(n):
    return options(n).index(str(n % 4))


def wrong(n):
    return [str((n + shift) % 4) for shift in (1, 2, 3)]


def arc_choices(n):
    labels = "1234" if n % 2 else "ABCD"
    pairs = zip(labels, options(n), strict=True)
    return [{"text": text, "label": label} for label, text in pairs], labels[index(n)]


def arc(n):
    choices, key = arc_choices(n)
    return {"id": f"X_{n}", "question": {"stem": ask(n), "choices": choices}, "answerKey": key}


def arc_on_hub(n):
    choices, key = arc_choices(n)
    columns = {name: [choice[name] for choice in choices] for name in ("text", "label")}
    return {"id": f"X_{n}", "question": ask(n), "choices": columns, "answerKey": key}


def agieval(n):
    listed = [f"({letter}){text}" for letter, text in zip("ABCD", options(n), strict=True)]
    row = {"passage": None, "question": ask(n), "options": listed, "label": "ABCD"[index(n)]}
    return {**row, "answer": None, "other": {"source": "none"}}


def sciq(n):
    distractors = {f"distractor{place}": text for place, text in enumerate(wrong(n), 1)}
    return {"question": ask(n), **distractors, "correct_answer": str(n % 4), "support": ""}


WITH_OPTIONS = {
    "mmlu.csv": lambda n: [ask(n), *options(n), "ABCD"[index(n)]],
    "mmlu.jsonl": lambda n: {"question": ask(n), "choices": options(n), "answer": index(n)},
    "gpqa.csv": lambda n: [ask(n), str(n % 4), *wrong(n)],
    "sciq.json": sciq,
    "arc.jsonl": arc,
    "arc_on_hub.jsonl": arc_on_hub,
    "agieval.jsonl": agieval,
}


def write(path, make_row):
    rows = list(map(make_row, range(COUNT)))
    with path.open("w", newline="") as file:
        if path.suffix == ".csv":
            csv.writer(file).writerows([GPQA, *rows] if path.stem == "gpqa" else rows)
        elif path.suffix == ".json":
            json.dump(rows, file, indent=2)
        else:
            file.writelines(json.dumps(row) + "\n" for row in rows)
    return str(path)


def count_wins(path, reply):
    env, wins = Questions(path, split="all"), 0
    for n in range(COUNT):
        question = env.reset(options={"index": n})[0]
        wins += env.step(f"<answer>{reply(n, question)}</answer>")[1]
    return wins


def letter_of(value, question):
    return re.search(rf"^([A-D])\. {value}$", question, re.MULTILINE)[1]


@pytest.mark.parametrize("name", WITH_OPTIONS)
@pytest.mark.parametrize(("error", "wins"), [(0, COUNT), (1, 0), (2, 0), (3, 0)])
def test_only_the_right_option_wins(tmp_path, name, error, wins):
    path = write(tmp_path / name, WITH_OPTIONS[name])
    assert count_wins(path, lambda n, _: (n + error) % 4) == wins
    assert count_wins(path, lambda n, question: letter_of((n + error) % 4, question)) == wins


@pytest.mark.parametrize(("error", "wins"), [(0, COUNT), (1, 0)])
@pytest.mark.parametrize("form", ["{}. {}", "({}) {}"])
def test_right_letter_needs_its_own_text(tmp_path, form, error, wins):
    path = write(tmp_path / "mmlu.csv", WITH_OPTIONS["mmlu.csv"])
    assert count_wins(path, lambda n, _: form.format("ABCD"[index(n)], (n + error) % 4)) == wins


def test_published_comments_get_no_warning(tmp_path, caplog):
    comments = dict.fromkeys(("Feedback_EV_1", "Feedback_NEV_3", "other"), "It took me an hour.")
    path = write(tmp_path / "gpqa.jsonl", lambda n: sciq(n) | comments)
    assert count_wins(path, lambda n, _: n % 4) == COUNT
    assert caplog.text == ""


def test_option_that_a_spreadsheet_has_damaged_is_asked_as_published(tmp_path):
    path = write(tmp_path / "mmlu.csv", lambda n: [ask(n), "a few", "some", "all", "#NAME?", "D"])
    assert count_wins(path, lambda _, question: letter_of(r"#NAME\?", question)) == COUNT


def test_options_are_read_as_datasets_writes_them_to_csv(tmp_path):
    path = tmp_path / "mmlu.csv"
    with path.open("w", newline="") as file:
        cell = """['one two' "it's" ' a ' 'b'\n 'c']"""
        csv.writer(file).writerows([("question", "choices", "answer"), ("Which?", cell, 1)])
    env = Questions(str(path), split="all")
    assert env.reset(seed=0)[0] == "Which?\n\nA. one two\nB. it's\nC. a\nD. b\nE. c"
    assert env.expert_action() == "B"


@pytest.mark.parametrize(
    "row",
    [
        {"alternatives": ["red", "blue"], "answer": "B"},
        {"answers": ["red", "blue"], "correct": 1},
        {"answers": ["red", "blue"], "correct_answer": "B"},
        {"Answer 1": "red", "Answer 2": "blue", "Correct Answer": 2},
    ],
)
def test_options_in_an_unknown_layout_are_refused(tmp_path, row):
    path = write(tmp_path / "quiz.jsonl", lambda n: {"question": ask(n), **row})
    with pytest.raises(DataError, match=r"quiz.jsonl:1: .* may hold options.* Present: question"):
        Questions(path, split="all")
    assert len(Questions(path, split="all", join_columns=False).task_range) == COUNT


@pytest.mark.parametrize(
    ("names", "trained"),
    [
        (("qaTrain", "qaTest"), {"qaTrain"}),
        (("gsm8ktrain", "gsm8kdev"), {"gsm8ktrain"}),
        (("pretrain", "contest"), {"pretrain", "contest"}),
    ],
)
def test_split_is_found_in_a_name_without_separators(tmp_path, names, trained):
    for name in names:
        write(
            tmp_path / f"{name}.jsonl",
            lambda n, name=name: {"question": f"{name} {n}", "answer": n},
        )
    env = Questions(str(tmp_path), split="train")
    assert {env.reset(options={"index": n})[0].split()[0] for n in env.task_range} == trained


def test_right_answer_beside_wrong_ones_changes_its_place(tmp_path):
    env = Questions(write(tmp_path / "sciq.json", sciq), split="all")
    asked = (env.reset(options={"index": n})[0] for n in range(COUNT))
    assert {letter_of(n % 4, question) for n, question in enumerate(asked)} == set("ABCD")


@pytest.mark.parametrize("column", ["answer", "label"])
@pytest.mark.parametrize(("error", "wins"), [(0, COUNT), (1, 0)])
def test_boolq(tmp_path, column, error, wins):
    def make_row(n):
        return {"question": f"is {n} even", "passage": "Halve it.", column: n % 2 == 0}

    path = write(tmp_path / "boolq.jsonl", make_row)
    assert count_wins(path, lambda n, _: ("Yes", "No")[(n + error) % 2]) == wins


@pytest.mark.parametrize(("error", "wins"), [(0, COUNT), (1, 0)])
def test_gsm8k(tmp_path, error, wins):
    def make_row(n):
        return {"question": ask(n), "answer": f"It is <<{n}%4={n % 4}>>{n % 4}.\n#### {n % 4}"}

    path = write(tmp_path / "gsm8k.jsonl", make_row)
    assert count_wins(path, lambda n, _: n % 4 + error) == wins


@pytest.mark.parametrize(
    ("name", "held_out"),
    [("mmlu.jsonl", [3]), ("gpqa.csv", [7, 20]), ("arc_on_hub.jsonl", [14, 15, 17, 18, 19])],
)
def test_held_out_rows_do_not_depend_on_the_letters(tmp_path, name, held_out):
    env = Questions(write(tmp_path / name, WITH_OPTIONS[name]))
    asked = (env.reset(options={"index": n})[0] for n in env.task_range)
    assert [int(re.search("[0-9]+", question)[0]) for question in asked] == held_out
