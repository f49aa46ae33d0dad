"""A thought is never the answer, however a model marks it."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from pz_envs._thoughts import THOUGHT_TAGS, drop_thoughts, unify_thoughts
from pz_envs.replies import parse_reply

FORMS = [
    *THOUGHT_TAGS.items(),
    ("<|channel|>analysis<|message|>", "<|end|><|start|>assistant<|channel|>final<|message|>"),
    (" to=self<|message|>", "<|eom|><|start|>assistant to=user<|message|>"),
    ("<|content_thinking|>", "<|end_message|><|message_model|><|content_text|>"),
]
DRAFTS = ["<answer>1</answer>", "<answer>", "\\boxed{2}", "{", "}", "\n", "```", " maybe 3 ", "<"]
THOUGHTS = st.lists(st.sampled_from(DRAFTS), max_size=12).map("".join)
MARKUP = [*DRAFTS, *(tag for form in FORMS for tag in form), "<|channel|>", "<|message|>", " to=f"]
seeded = settings(derandomize=True, max_examples=60, deadline=None)


@seeded
@given(st.sampled_from(FORMS), THOUGHTS, st.sampled_from(["36", "<answer>36</answer>"]))
def test_the_answer_follows_the_thought_and_a_cut_thought_has_none(form, thought, answer):
    opener, closer = form
    assert parse_reply(opener + thought + closer + answer, "answer") == ("36", None)
    assert parse_reply(opener + thought, "answer") == (None, "<think> is never closed")


@seeded
@given(st.lists(st.sampled_from(MARKUP) | st.text(max_size=3), max_size=30).map("".join))
def test_any_mix_of_marks_gives_a_command_or_a_problem(text):
    command, problem = parse_reply(text, "answer")
    assert command or problem
    assert len(drop_thoughts(text).text) <= len(text)


@pytest.mark.parametrize(
    ("text", "unified"),
    [
        ("<|channel|>final<|message|>north", "north"),
        ("<|channel|>analysis", "<think>"),
        ("<|channel|>analysis<|message|>a<|end|><|channel|>analysis<|message|>b", "<think>ab"),
        (" to=functions.go<|channel|>commentary json<|message|>{}", "to=functions.go {}"),
        ("<|channel|>commentary to=functions.go <|constrain|>json<|message|>", "to=functions.go "),
        ("a <| b [think] c", "a <| b [think] c"),
    ],
)
def test_channel_headers_become_tags(text, unified):
    assert unify_thoughts(text) == unified
