"""Remarks behind an answer, cut replies, lists of boxes, and suffixes of numbers."""

import csv
from contextlib import closing

import gymnasium
import pytest

import pz_envs
from pz_envs._wrapped import as_text_env
from pz_envs.mathqa.grading import normalize_answer
from pz_envs.replies import CutReply, parse_reply


@pytest.fixture
def grade(tmp_path):
    def grade(gold, reply, wrap=lambda env: env):
        path = tmp_path / "questions.csv"
        with path.open("w", newline="") as file:
            csv.writer(file).writerows([("question", "answer"), ("How much?", gold)])
        with closing(wrap(pz_envs.make_env("pz/Math-v0", path=str(path), split="all"))) as env:
            env.reset(seed=0)
            return env.step(reply)[1]

    return grade


@pytest.mark.parametrize(
    ("reply", "reward"),
    [
        ("Answer: 18\n\nExplanation: she sells 9 eggs.", 1),
        ("9 * 2 = 18. So the answer is 18.\nLet me know if you have 2 more questions!", 1),
        ("#### 18\nI hope this helps!", 1),
        ("**Answer:** 18\nConfidence: 95%", 1),
        ("### Final Answer\n\n$$\n18\n$$\nThat took 3 steps.", 1),
        ("Answer: Janet earns 18 dollars every day.\nI hope this helps!", 1),
        ("Answer: 18\nThe answer is correct, as 2 checks show.\nBye.", 1),
        ("答案：18\n希望对你有帮助。", 1),
        ("Answer: 16\nAt first I got 18.", 0),
        ("Answer: 16\nAnswer: 18\nThanks.", 1),
        ("Answer: 16\nWait, that is off.\nShe earns 18 dollars.", 1),
        ("Answer: 18\nActually, it is 16.", 0),
        ("Answer: Let's think.\nShe earns 18 dollars.", 1),
        ("Answer: 16 - 7 = 9 eggs\nShe earns 18 dollars.", 1),
        ("Answer:\n- Eggs: 9\nShe earns 18 dollars.", 1),
        ("#### 1. Eggs\nShe earns 18 dollars.", 1),
        ("**Answer:**\nShe sells 9 eggs.\nShe earns 18 dollars.", 1),
        ("Answer:\nShe has 18 eggs.\nShe earns 36 dollars.", 0),
        ("Answer:\nEggs = 9\nTotal = 18", 1),
        ("Answer: Janet sells 9 eggs.\nShe earns 18 dollars.", 1),
        ("Answer: Eggs = 9\nTotal = 18", 1),
        ("Answer: 18 dollars a day\nShe sells 9 eggs.", 1),
        ("The answer is simple.\n9 * 2 = 18", 1),
        ("The answer is 9 times 2.\n18", 1),
        ("Answer: 16\nTo check: 9 * 2 = 18, not 16.\nSo she earns 18 dollars.", 1),
        ("Answer: 18\nShe sells 9 eggs, not 16.", 1),
        ("Answer: 18\nSorry for the confusion!", 1),
        ("### ✅ Final Answer:\n**18**\nHope this helps!", 1),
        ("✅ **Answer: 18**\nHope this helps!", 1),
        ("My answer is 18.\nHope this helps!", 1),
        ("The correct answer is 16.\nAt first I got 18.", 0),
    ],
)
def test_stated_answer_counts_before_a_remark(grade, reply, reward):
    assert grade("18", reply) == reward


@pytest.mark.parametrize(
    ("reply", "reward"),
    [
        ("Let us see.\nNow we divide both sides by 3 to get the", 0),
        ("We must multiply by 3 because", 0),
        ("1. Name the sides.\n2. Add them.\n3.", 0),
        ("Answer: 3\nTo check it, we add 4 and", 1),
        ("It is \\boxed{3}. To check it, we add 4 and", 1),
        ("3", 1),
        ("Try it.\nThe answer is 3 times the length of", 0),
        ("Try it.\nThe answer is 3. To check it, we", 1),
    ],
)
def test_cut_reply_must_state_its_answer(grade, reply, reward):
    assert grade("3", CutReply(reply)) == reward
    assert grade("3", CutReply(reply), lambda env: as_text_env(gymnasium.Wrapper(env))) == reward


@pytest.mark.parametrize(
    ("reply", "command"),
    [
        (r"$\boxed{1}, \boxed{4}$, and \(\boxed{-9}\)", "1, 4, -9"),
        (r"\[\boxed{4} \quad \text{and} \quad \boxed{-9}\]", "4, -9"),
        (r"$x_1 = \boxed{4}$ or $x_2 = \boxed{-9}$", "4, -9"),
        (r"$x = \boxed{4}, y = \boxed{-9}$", "-9"),
        (r"\boxed{\frac12} or \boxed{0.5}", "0.5"),
        (r"\boxed{2^{10}} or \boxed{1024}", "1024"),
        (r"\boxed{1\frac{1}{2}} or \boxed{\frac{3}{2}}", r"\frac{3}{2}"),
        (r"\boxed{2 \text{ hours}} or \boxed{120 \text{ minutes}}", r"120 \text{ minutes}"),
        (r"\boxed{16} or \boxed{18}", "16, 18"),
        (r"\boxed{\frac12} or \boxed{-3}", r"\frac12, -3"),
        (r"\boxed{5}, \boxed{5}", "5"),
        (r"I get \boxed{-4}. No, it is \boxed{5}.", "5"),
    ],
)
def test_joined_boxes_are_one_list(reply, command):
    assert parse_reply(reply, "answer").command == command


@pytest.mark.parametrize(
    ("gold", "answer", "reward"),
    [
        ("7", r"7^{\mathrm{th}}", 1),
        ("2", r"2^\text{nd} \text{ place}", 1),
        ("7", r"6^{th}", 0),
        ("85", "85 MPH", 1),
        ("85", "85 GB", 1),
        ("3", "3:00 PM", 1),
        ("3", r"3\text{:}00\text{ PM}", 1),
        ("3", "3 o'clock", 1),
        ("3", "3:30 pm", 0),
        ("3 pm", "3:00 p.m.", 1),
        ("3 pm", "3 am", 0),
        (r"\sqrt{2}", r"\sqrt{2}c", 0),
        (r"\frac{4}{2}", "2c", 0),
        ("2", "2m", 1),
    ],
)
def test_suffix_of_a_number_is_read(grade, gold, answer, reward):
    assert grade(gold, f"<answer>{answer}</answer>") == reward


def test_forms_of_one_answer_are_normalized_alike():
    forms = ["18", "Answer: 18", "**The answer is $18.0$.**", "She earns 18 dollars.", "36/2"]
    assert {normalize_answer(form) for form in forms} == {"18"}
    assert normalize_answer("The answer is Paris.") == normalize_answer("paris")
