"""An answer in a last sentence is paid, and a hedge is not."""

import json
from contextlib import closing

import pytest

from pz_envs import make_env
from pz_envs.mathqa._answers import grade_answer
from pz_envs.mathqa.grading import Grader

GRADER = Grader(exact=True)


@pytest.mark.parametrize(
    "sentence",
    [
        "So, there are now {} liters of water in the tank.",
        "Therefore, the tank holds {} liters",
        "The tank now has **{} liters** in it.",
        "Thus, Mr. Lee earns ${} a day.",
        "Thus, she earns \\${}.00.",
        "She has a total of ${}$ apples.",
        "So x = {}.",
        "She earns ${}/hour.",
        "Total: {}",
        "The value of $f(2)$ is \\({}\\).",
        "The number of pupils who did not pass is {}.",
        "He has {} more apples than Tom.",
        "It is {} percent of all.",
        "First he had 30. Then he got 60. Now he has {}.",
        "The final answer is {}. I hope it is correct.",
        "So the tank has 30 + 60 = {} liters.",
        "Total = 30 liters + 60 liters = {} liters",
        "The answer is {0}, so he pays {0} dollars.",
        "Therefore, the largest possible value of $x$ is ${}$.",
        "So there are {} arrangements possible.",
        "The remainder when 490 is divided by 100 is {}.",
        "So the minimum of $x^2 + 4y^2$ is ${}.$",
        "There are 9 rows and 10 seats, so there are 9 * 10 = {} guests.",
        "Step 3: The tank holds {} liters.",
        "4. The tank holds {} liters.",
        "- The tank holds {} liters.",
        "所以水箱里有{}升水。",
    ],
)
def test_sentence_is_graded_by_its_value(sentence):
    assert GRADER.grade("90", sentence.format(90)).right
    for other in (91, -90, 190, 90.5, "1,090"):
        assert not GRADER.grade("90", sentence.format(other)).right
    assert GRADER.grade("90", sentence.format(91)).how == "number"


@pytest.mark.parametrize(
    "sentence",
    [
        "It is 80 or 90.",
        "It is 90 or eighty.",
        "It is 80, 85, 90.",
        "It is 80 90.",
        "It is eighty, 90, seventy.",
        "It is nine, 90.",
        "It is 80-90 liters.",
        "It is 80/90.",
        "It holds 80 liters, 90 liters.",
        "It holds 90 liters (80 liters).",
        "It holds 90 liters and x80.",
        "It is 80 = 90.",
        "So x = 80, x = 90.",
        "It holds 80 liters, then 30 + 60 = 90.",
        "It is between 80 and 90.",
        "The answer is 80. The answer is 90.",
        "The answer is 90. It is 80.",
        "It is 80. Or maybe 90.",
        "It could be 80. It could be 90.",
        "It is 80. 90 is also possible.",
        "A possible answer is 90.",
        "The answer is about 80. The answer is 90.",
        "The first is 80 and the second is 90.",
        "The sum of 3 and 4 is 80 and 90.",
        "It is not 90.",
        "It doesn't hold 90 liters.",
        "It holds more than 90 liters.",
        "It holds at least 90 liters.",
        "So x > 90.",
        "It holds 90 million liters.",
        "It holds 90 and a half liters.",
        "It holds half of 90 liters.",
        "It is negative 90.",
        "It is 90x.",
        "Is it 90?",
        "90 is the wrong answer.",
        "Step 90: Add them.",
        "Let us add the 90 liters:",
        "不是90",
        "答案大于90",
        "She pays $.90 each.",
        "So the number of ways is $90!$.",
        "So the result is a + 90.",
        "So the result is 90 + a.",
        "**Step 90:** Calculate the total",
        "### **Step 90: Find the total cost**",
        "90 cannot be the answer.",
        "The value 90 doesn't work.",
        "So 90 eggs is not the answer.",
        "It is not x = 90.",
    ],
)
def test_hedge_is_not_paid(sentence):
    assert not any(GRADER.grade(gold, sentence).right for gold in ("80", "85", "90"))


QUESTION = "A tank has 80 liters and 85 more come. Its 2 pumps run for 3 hours. What is left?"


@pytest.mark.parametrize(
    "sentence",
    [
        "So, after 3 hours, the tank holds {} liters.",
        "The tank holds {} liters after 3 hours.",
        "The 2 pumps leave 30 + 60 = {} liters after 3 hours.",
    ],
)
def test_sentence_may_repeat_the_question(sentence):
    assert grade_answer("90", sentence.format(90), QUESTION).right
    assert not grade_answer("90", sentence.format(91), QUESTION).right
    assert not grade_answer("3", sentence.format(90), QUESTION).right


@pytest.mark.parametrize(
    "sentence",
    [
        "It is 2, 3, 80, 90.",
        "It is 3 and 90.",
        "It holds 80 liters, 90 liters.",
        "It holds 90 liters after 2 hours.",
        "It takes 3 hours or 90 minutes.",
        "It has 2 pumps for 3 hours.",
    ],
)
def test_hedge_with_the_questions_numbers_is_not_paid(sentence):
    assert not any(grade_answer(gold, sentence, QUESTION).right for gold in ("2", "3", "80", "90"))


def test_quantity_of_the_question_can_be_the_answer():
    assert grade_answer("3", "So it takes 3 hours.", QUESTION).right


@pytest.mark.parametrize(
    ("gold", "sentence", "right"),
    [
        ("1200", "She saves $1,200 a year.", True),
        ("-3", "The root is -3.", True),
        ("\\frac{1}{2}", "The probability is $\\frac{1}{2}$.", True),
        ("3\\sqrt{2}", "So the side is $3\\sqrt{2}$.", True),
        ("(1,2)", "So the point is $(1, 2)$.", True),
        ("5 km", "The way is 5 kilometres long.", True),
        ("5 km", "The way is 5 miles long.", False),
        ("x+1", "sin x + 1", False),
        ("B", "Given all this, the correct answer is (B).", True),
        ("B", "The answer is A, or the answer is B.", False),
        ("0.75", "So she pays $.75 each.", True),
        ("yes", "It is not true that the answer is yes", False),
        ("B", "It is not A, so the answer is B.", True),
        ("Paris", "From the map, the answer is Paris.", True),
    ],
)
def test_sentence_with_other_kinds_of_answers(gold, sentence, right):
    assert grade_answer(gold, sentence).right is right


@pytest.mark.slow
@pytest.mark.parametrize("game", ["math", "questions"])
def test_unclear_sentence_is_invalid_and_a_wrong_one_is_valid(game, tmp_path):
    pytest.importorskip("math_verify")
    path = tmp_path / "tank.jsonl"
    path.write_text(json.dumps({"question": "30 liters and 60 more in 3 days?", "answer": "90"}))
    if game == "math":
        env = make_env("pz/GSM8K-v0", path=str(path), split="all")
    else:
        env = pytest.importorskip("pz_agents.data").Questions(str(path), split="all")
    graded = []
    with closing(env):
        for ending in (
            "It has 90 liters.",
            "It has 80 liters.",
            "In 3 days it has 90.",
            "In 2 days it has 90.",
            "No idea.",
        ):
            env.reset(seed=0)
            _, reward, _, _, info = env.step(f"30 + 60 = 90.\n\n{ending}")
            graded.append((reward, info["valid"]))
    assert graded == [(1, True), (0, True), (1, True), (0, False), (0, False)]
