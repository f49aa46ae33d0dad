"""Usual forms of answers, in the Math environment and in users' own question files."""

import importlib.util

import pytest

from pz_envs.mathqa._answers import final_answer, grade_answer
from pz_envs.mathqa.grading import MAX_ANSWER, Grader, Verdict
from pz_envs.replies import parse_reply

needs_math_verify = pytest.mark.skipif(
    importlib.util.find_spec("math_verify") is None, reason="math-verify is not installed"
)


@pytest.mark.parametrize(
    ("gold", "answer"),
    [
        (12.0, "12"),
        (12, "12.0"),
        (0.5, "1/2"),
        (1e-7, "0.0000001"),
        (1e22, "10^{22}"),
        (1234, "1,234"),
        (0, "0"),
        (False, "false"),
        ("2+2=4\n#### 4", "4"),
        ("4", "#### 4"),
        ("So it is $\\boxed{36}$.", "36"),
        ("<think>35?</think><answer>36</answer>", "36.0"),
        ("Four times nine.\nAnswer: 36", "36"),
        ("Roses are red\nViolets are blue", "roses are red\nviolets are blue"),
        ("Paris", "Paris."),
        ("Paris", "The answer is: **paris**!"),
        ("Paris.", '"Paris"'),
        ("New York, NY", "new york, ny"),
        ("caf\u00e9", "Cafe\u0301"),
        ("it's", "It\u2019s"),
        ("北京", "北京。"),
        ("Москва", "москва"),
        ("B", "(B)"),
        ("B", "B) Paris"),
        ("(B)", "Option B"),
        ("09:30", "9:30"),
        ("2020-01-05", "2020-01-05."),
        ("5 km", "5 kilometres"),
        ("60 mph", "60 miles per hour"),
        ("15\\mbox{ cm}^2", "15 square centimeters"),
        ("12 apples", "12"),
        ("5", "5 apples remain in the basket after the party!"),
        ("word " * 400, "Word " * 400),
    ],
)
def test_a_right_answer_to_an_own_question_is_paid(gold, answer):
    assert grade_answer(gold, answer).right


@pytest.mark.parametrize(
    ("gold", "answer"),
    [
        (float("nan"), "nan"),
        (None, "None"),
        ("", ""),
        (12.0, "13"),
        ("2+2=4\n#### 4", "2"),
        ("Paris", "Pairs"),
        ("\\text{east}", "seat"),
        ("no", "on"),
        ("dog bites man", "man bites dog"),
        ("Paris", "Paris or Rome"),
        ("Paris", "not Paris"),
        ("B", "C"),
        ("B", "B) or C)"),
        ("2020-01-05", "2020-05-01"),
        ("1990-1995", "2000-2005"),
        ("3:30", "1:10"),
        ("5 km", "5 m"),
        ("12 apples", "12 oranges"),
        ("12 March", "12 May"),
        ("12 March", "12"),
        ("11/2", "1 1/2"),
        ("y = 3", "x = 3"),
        ("70", "70,70"),
        ("70", "70 or 70.0"),
        ("1,3", "1, 3, 3"),
    ],
)
def test_a_wrong_answer_to_an_own_question_is_not_paid(gold, answer):
    assert not grade_answer(gold, answer).right


@pytest.mark.parametrize(
    "gold",
    ["\\boxed{36}", "<answer>36</answer>", "Nine fours.\nThe answer is 36", "Nine fours.\n#### 36"],
)
def test_a_reply_equal_to_the_gold_is_paid(gold):
    assert final_answer(gold).removeprefix("The answer is ") == "36"
    assert grade_answer(gold, parse_reply(gold, "answer").command).right


@needs_math_verify
@pytest.mark.parametrize(
    ("gold", "answer", "right"),
    [
        ("1,3", "x=3, x=1", True),
        ("1,3", "x_1=3; x_2=1", True),
        ("1,3", "3 and 1", True),
        ("1,3", "x=3, x=2", False),
        ("1,3", "x=3", False),
        ("x=1 \\text{ or } x=3", "3, 1", True),
        ("5,1", "x=5 \\text{ or } x=1", True),
        ("1,3,5", "5, 3, and 1", True),
        ("1,3", "x \\in \\{1,3\\}", True),
        ("1,3", "x ∈ {3, 1}", True),
        ("1,3", "x \\in \\{1,4\\}", False),
        ("[1,3)", "x \\in [1,3)", True),
        ("[1,3)", "1 <= x < 3", True),
        ("x=1, y=2", "y=2 and x=1", True),
        ("x=1, y=2", "x=2, y=1", False),
        ("-2,2", "x = +/-2", True),
        ("\\lceil n / 2\\rceil+1", "⌈n/2⌉+1", True),
        ("\\lceil n / 2\\rceil+1", "1+ceil(n/2)", True),
        ("\\lceil n / 2\\rceil+1", "floor(n/2)+1", False),
        ("\\left\\lfloor\\frac{n+1}{2}\\right\\rfloor", "math.floor((n+1)/2)", True),
        ("\\binom{n}{2}", "binomial(n, 2)", True),
        ("|x-1|", "abs(x-1)", True),
        ("$f(x)=2 x$", "2x", True),
        ("2x", "f(x) = 2x", True),
        ("f(x)=2x", "y = 2x", True),
        ("a_n = 2n+1", "1+2n", True),
        ("\\frac{\\pi}{3}", "θ = π/3", True),
        ("2 n", "2 n m", False),
        ("3 n+2", "3 n+2 m", False),
        ("3m+2s", "2 s + 3 m", True),
        ("2 n", "2 n \\text{ m}", True),
        ("2 n", "2n apples", True),
        ("2", "2 xyz", False),
        ("$mgh$", "hmg", True),
        ("$2ac$", "2ca", True),
        ("1000\\pi", "1,000\\pi", True),
        ("2^{2024}", "4^{1012}", True),
        ("2^{2^{2024}}", "2^{(2^{2024})}", True),
    ],
)
def test_forms_of_formulas(gold, answer, right):
    assert grade_answer(gold, answer, "Give all values, in any order.").right is right


@needs_math_verify
@pytest.mark.parametrize(
    "answer",
    [
        "9^{9^{9^{9}}}",
        "999999999!",
        "(10^{10})!",
        "e^{e^{e^{100}}}",
        "(x+1)^{10^9}",
        "\\prod_{n=1}^{10^8} n",
        "(1, 9^{9^9})",
    ],
)
def test_a_huge_number_is_refused_and_the_grading_process_lives_on(answer):
    assert grade_answer("x+1", "1+x").right  # keeps the process between the cases
    grader = Grader()
    assert grader.grade("x+1", "1+x").right
    worker = grader._judge._child.worker
    pid = worker.pid
    assert grader.grade("7", answer) == Verdict(False, "failed")
    assert worker.pid == pid


@pytest.mark.parametrize(
    "answer",
    [
        "3. Subtract the eggs that she uses for baking from the total: 16 - 7",
        "12 \\text{ different arrangements are possible in total, by symmetry}",
        "5 " + "a" * 100 + "?",
        "^(" * (MAX_ANSWER // 2),
        "1=" * (MAX_ANSWER // 2),
        "5 apples " * 20_000 + "?",
    ],
)
def test_words_behind_a_number_and_long_answers_are_graded(answer):
    assert not Grader(exact=True).grade("7919", answer).right


@needs_math_verify
@pytest.mark.slow
def test_a_long_computation_is_given_up_and_the_grading_process_lives_on():
    grader = Grader()
    assert grader.grade("x+1", "1+x").right
    worker = grader._judge._child.worker
    pid = worker.pid
    assert grader.grade("7", "\\sum_{j=1}^{9999} \\sum_{k=1}^{9999} k^{j+k}").how == "failed"
    assert worker.pid == pid
    assert grader.grade("x+2", "2+x").right
