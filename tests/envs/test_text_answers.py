"""In a user's file, sequences, words and codes are compared as text, and never by algebra."""

import json
import random
import string

import pytest

from pz_envs.mathqa._answers import grade_answer
from pz_envs.mathqa.env import MathEnv
from pz_envs.mathqa.grading import Grader

pytest.importorskip("math_verify")

WORDS = ["alpha", "beta", "pi", "log", "up", "down", "left", "sin", "x", "cat", "北", "南", "юг"]
ALPHABETS = [
    string.digits[1:],
    "01",
    [str(number) for number in range(-20, 100, 7)],
    ["0.5", "1.25", "2.5", "7.75"],
    "UDLR",
    "abcxyz",
    WORDS,
]
LAYOUTS = [
    " ".join,
    ", ".join,
    "; ".join,
    "\n".join,
    " -> ".join,
    "|".join,
    lambda items: f"[{', '.join(items)}]",
    lambda items: f"({', '.join(items)})",
    lambda items: f"[{' '.join(items)}]",
]
CODES = ["ACGT", "bcdfxyz", "abcdef", "HOCN23", "NBfg34", "01", "()[]{}", ".-", "北京大学"]


def change(items, alphabet, rng):
    """Yield other lists: shuffled, reversed, sorted, shorter, longer, and with one other item."""
    at = rng.randrange(len(items))
    candidates = [
        rng.sample(items, len(items)),
        items[::-1],
        sorted(items),
        items[:-1],
        items[1:],
        items[-1:],
        [*items, items[-1]],
        [*items[:at], rng.choice(alphabet), *items[at + 1 :]],
    ]
    return [candidate for candidate in candidates if candidate != items]


def make_cases(seed, count):
    rng = random.Random(seed)
    for _ in range(count):
        is_code = rng.random() < 0.4
        alphabet = rng.choice(CODES if is_code else ALPHABETS)
        layouts = ["".join] if is_code else LAYOUTS
        items = rng.choices(alphabet, k=rng.randint(3, 6))
        layout = rng.choice(layouts)
        wrong = [
            rng.choice([layout, *layouts[:2]])(other) for other in change(items, alphabet, rng)
        ]
        if not is_code and all(item.lstrip("-").isdigit() for item in items):
            wrong.append(str(sum(map(int, items))))
        yield layout(items), wrong


@pytest.mark.parametrize(
    "seed", [0, *(pytest.param(seed, marks=pytest.mark.sweep) for seed in range(1, 6))]
)
def test_the_gold_always_pays_and_a_changed_one_never(tmp_path, seed):
    cases = list(make_cases(seed, 400))
    rows = [{"question": f"Q{n}", "answer": gold} for n, (gold, _) in enumerate(cases)]
    (tmp_path / "a.jsonl").write_text("".join(json.dumps(row) + "\n" for row in rows))
    env = MathEnv(path=str(tmp_path / "a.jsonl"))

    def pays(index, reply):
        env.reset(options={"index": index})
        return env.step(reply)[1]

    unpaid, paid = [], []
    for index, (gold, wrong) in enumerate(cases):
        unpaid += [
            gold for form in ("{}", "<answer>{}</answer>") if not pays(index, form.format(gold))
        ]
        paid += [(gold, reply) for reply in wrong if pays(index, f"<answer>{reply}</answer>")]
    assert (unpaid, paid) == ([], [])


@pytest.mark.parametrize(
    ("gold", "answer"),
    [
        ("1 5 9", "5 5 5"),
        ("15", "5 5 5"),
        ("3 -1", "2"),
        ("1, 2, 3", "x=3, x=2, x=1"),
        ("1, 2, 3", "{3, 2, 1}"),
        ("1,2", "2,1"),
        ("(1, 2)", "{2, 1}"),
        ("\\frac12, \\frac34", "\\frac34, \\frac12"),
        ("[[1, 2], [3, 4]]", "[[3, 4], [1, 2]]"),
        ("1 2\n3 4", "1\n2 3 4"),
        ("First line\nLast line", "Last line"),
        ("####\n#..#\n####.", "."),
        ("0011", "11"),
        ("101", "0101"),
        ("H2O", "HO2"),
        ("Nf3+", "3Nf+"),
        ("Bxe4", "bxe4"),
        ("aGkH", "agkh"),
        ("3f", "f3"),
        ("abc", "c*b*a"),
        ("A-B-C", "A-C-B"),
        ("a-b-c", "a-c-b"),
        ("AB-12", "BA-12"),
        ("CC(=O)O", "OC(=O)C"),
        ("usr/b/c", "usr/c/b"),
        ("+ a b", "+ b a"),
        ("this is it", "thisisit"),
        ("cats or dogs", "cats and dogs"),
        ("Mary Ann, Lee", "Mary, Ann Lee"),
        ("0,125", "125"),
        ("12", "12万"),
        ("12", "12个以上"),
        ("12", "12 тысяч"),
        ("12月", "12日"),
    ],
)
def test_a_changed_answer_is_not_paid(gold, answer):
    assert not grade_answer(gold, answer, "Sort 2 3 1.").right


@pytest.mark.parametrize(
    ("gold", "answer"),
    [
        ("1 5 9", "The answer is 1, 5, 9."),
        ("[1, 5, 9]", "1 5 9"),
        ("['a', 'b', 'c']", '["a","b","c"]'),
        ("1/2, 3", "0.5 and 3"),
        ("(1, 2)", "\\left(1,\\frac{4}{2}\\right)"),
        ("{1, 3}", "3, 1"),
        ("x=1 or x=3", "3, 1"),
        ("1 2\n3 4", "```\n1  2\n3  4\n```"),
        ("p - q - r", "p - r - q"),
        ("ax+b", "b+xa"),
        ("2k", "k*2"),
        ("sqrt(8)", "2√2"),
        ("0,125", "0.125"),
        ("1.234,5", "1234.5"),
        ("2.5", "2,5"),
        ("12", "12个"),
        ("12个", "12"),
        ("12", "答案：12"),
        ("12", "所以答案是１２个。"),
        ("12", "Ответ: 12 яблок"),
        ("12", "١٢"),
        ("北京", "答案为北京"),
    ],
)
def test_the_same_answer_in_another_form_is_paid(gold, answer):
    assert grade_answer(gold, answer).right


def test_the_question_can_free_the_order_of_a_list():
    assert grade_answer("1, 3", "x = 3 or x = 1", "Solve x^2 - 4x + 3 = 0.").right
    assert grade_answer("1, 3", "3, 1", "Name the odd digits of 13, in any order.").right
    assert not grade_answer("1, 3", "3, 1", "Sort 3, 1.").right


@pytest.mark.parametrize(("gold", "answer"), [("1 5 9", "5 5 5"), ("6", "3 1 2"), ("3 1 2", "6")])
def test_published_sets_add_up_no_row_of_numbers_either(gold, answer):
    assert not Grader().grade(gold, answer).right


def test_listed_answers_survive_a_snapshot(tmp_path):
    (tmp_path / "a.jsonl").write_text(json.dumps({"question": "Q", "answer": ["US", "U.S."]}))
    first, second = (MathEnv(path=str(tmp_path / "a.jsonl")) for _ in range(2))
    first.reset(seed=0)
    second.restore(first.snapshot())
    assert second.step("U.S.")[1] == 1
