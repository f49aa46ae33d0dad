"""Rows in the layouts of other tools become the same chat and the same question."""

import json

import pyarrow
import pyarrow.parquet
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from pz_agents.data import Questions
from pz_agents.data.layouts import UnwantedRowError, read_chat, read_question
from pz_agents.data.mixture import ORDERED, Mixture
from pz_agents.data.own_files import describe_split
from pz_agents.data.settings import DataSource
from pz_agents.data.table import select_rows
from pz_envs._records.columns import Columns
from pz_envs._records.record import RowError
from pz_envs.checks import check_env
from pz_envs.errors import DataError


def say(role, content, **more):
    return {"role": role, "content": content, **more}


def chat(row, **named):
    return read_chat(Columns(row), DataSource(path="a", **named))


def question(row, **named):
    return read_question(Columns(row), DataSource(path="a", **named), needs_answer=True)


def write(folder, rows, name="a.jsonl"):
    (folder / name).write_text("".join(json.dumps(row) + "\n" for row in rows))
    return str(folder / name)


ASK, REPLY = say("user", "ping?"), say("assistant", "pong")
HUMAN = {"from": "human", "value": "ping?"}
LAYOUTS = [
    {"messages": [ASK, REPLY]},
    {"Messages": [{"Role": "User", "Content": "ping?"}, say("Assistant", "pong")]},
    {"prompt": "ping?", "prompt_id": "7", "messages": [ASK, REPLY]},
    {"messages": json.dumps([ASK, REPLY])},
    {"messages": repr([ASK, REPLY])},
    {"messages": [say("user", [{"type": "text", "text": "ping?"}]), REPLY]},
    {"messages": [ASK], "solution": "pong"},
    {"conversations": [HUMAN, {"from": "gpt", "value": "pong", "loss": None}]},
    {"conversations": [HUMAN, {"from": "assistant", "ground_truth": {"value": "pong"}}]},
    {"instruction": "ping?", "input": "", "output": "pong"},
    {"prompt": "ping?", "completion": "pong", "label": True},
    {"prompt": [ASK], "completion": [REPLY]},
    {"Question": "ping?", "Final Answer": "pong", "label": 0},
    {"problem": "ping?", "solution": "pong"},
    {"query": "ping?", "response": "pong"},
    {"prompt": [ASK], "reward_model": {"style": "rule", "ground_truth": "pong"}},
]


@pytest.mark.parametrize("row", LAYOUTS)
def test_every_layout_is_the_same_chat_and_the_same_question(row):
    assert chat(row).messages == [ASK, REPLY]
    assert (question(row).text, question(row).answers) == ("ping?", ("pong",))


@pytest.mark.parametrize("named", [{}, {"input": "instruction", "output": "output"}])
def test_alpaca_keeps_its_input_its_system_text_and_its_history(named):
    row = {"instruction": "Reply.", "input": "ping?", "output": "pong", "system": "Be brief."}
    assert chat({**row, "history": [["a", "b"]]}, **named).messages == [
        say("system", "Be brief."),
        say("user", "a"),
        say("assistant", "b", loss=False),
        say("user", "Reply.\n\nping?"),
        REPLY,
    ]


def test_a_solution_is_taught_and_its_answer_is_graded():
    row = {"problem": "P", "solution": "Long working.", "answer": 12.0, "reasoning": "Hm."}
    assert chat(row).messages[1] == say("assistant", "Long working.", reasoning_content="Hm.")
    assert question(row).answers == ("12",)


def test_a_named_column_may_hold_the_whole_chat():
    row = {"prompt": "ping?", "chosen": [ASK, REPLY], "rejected": []}
    assert chat(row, output="chosen").messages == [ASK, REPLY]


FUNCTION = {"name": "look", "arguments": {"at": "box"}}
CALL = {"type": "function", "function": FUNCTION}
TOOL = {"name": "look", "parameters": {"type": "object"}}
USE = {"type": "tool_use", "name": "look", "input": {"at": "box"}}


@pytest.mark.parametrize(
    "turns",
    [
        [say("assistant", None, tool_calls=[CALL]), say("tool", "a key")],
        [
            say("assistant", "", function_call={**FUNCTION, "arguments": '{"at": "box"}'}),
            say("function", "a key"),
        ],
        [say("tool_call", json.dumps(FUNCTION)), say("tool_response", "a key")],
        [
            {"from": "function_call", "value": json.dumps(FUNCTION)},
            {"from": "observation", "value": "a key"},
        ],
        [say("assistant", [USE]), say("user", [{"type": "tool_result", "content": "a key"}])],
    ],
)
def test_tool_calls_of_every_tool_have_one_form(turns):
    read = chat({"messages": [ASK, *turns, REPLY], "tools": json.dumps([TOOL])})
    assert read.messages == [
        ASK,
        say("assistant", "", tool_calls=[CALL]),
        say("tool", "a key"),
        REPLY,
    ]
    assert read.tools == [{"type": "function", "function": TOOL}]


def test_parquet_adds_no_arguments_to_a_call(tmp_path):
    other = {"type": "function", "function": {"name": "go", "arguments": {"way": "up"}}}
    chats = [[ASK, say("assistant", "", tool_calls=[call])] for call in (CALL, other)]
    table = pyarrow.Table.from_pylist([{"messages": messages} for messages in chats])
    pyarrow.parquet.write_table(table, tmp_path / "a.parquet")
    mixture = Mixture([DataSource(path=str(tmp_path / "a.parquet"))], 0)
    read = {name: row.messages for row, name in mixture.chats(ORDERED)}
    assert read == {"a.parquet:1": chats[0], "a.parquet:2": chats[1]}


@pytest.mark.parametrize(
    "flag", [{"loss": False}, {"weight": 0}, {"step_loss_mask": 0}, {"train": "false"}]
)
def test_a_reply_with_a_loss_flag_is_context_only(flag):
    row = {"messages": [ASK, say("assistant", "no", **flag), ASK, {**REPLY, "weight": 1}]}
    assert chat(row).messages == [ASK, say("assistant", "no", loss=False), ASK, REPLY]


@pytest.mark.parametrize(
    ("row", "cause"),
    [
        (
            {"messages": [say("narrator", "x"), REPLY]},
            "message 1 of `messages`: unknown role 'narr",
        ),
        ({"messages": [say("user", [{"type": "image_url"}]), REPLY]}, "text only"),
        ({"messages": [ASK, REPLY], "images": ["a.png"]}, "text only"),
        ({"messages": [ASK, {**REPLY, "weight": 0.5}]}, "`weight` is 0.5"),
        ({"messages": [say("user", None), REPLY]}, "missing or null"),
        ({"messages": [say("system", "a"), ASK, REPLY], "system": "b"}, "differ"),
        ({"Prompt": "a", "PROMPT": "b", "output": "c"}, "both mean `prompt`"),
        ({"text": "a", "reply": "b"}, "Present: text, reply.*--set input=NAME"),
        ({"prompt": "a", "chosen": "b"}, "Present: prompt, chosen.*--set output=NAME"),
    ],
)
def test_what_has_no_place_is_refused_by_name(row, cause):
    with pytest.raises(RowError, match=cause) as caught:
        chat(row)
    assert not isinstance(caught.value, UnwantedRowError)


def test_rows_that_teach_nothing_are_skipped_and_counted(tmp_path):
    rows = [
        {"prompt": "a", "completion": "good", "label": True},
        {"prompt": "a", "completion": "bad", "label": False},
        {"messages": [REPLY, ASK, REPLY]},
        {"messages": [ASK, say("assistant", " ")]},
    ]
    table, selection = select_rows(DataSource(path=write(tmp_path, rows)), "all", "imitate")
    assert [entry.name for entry in selection.items] == ["a.jsonl:1"]
    assert table.skipped.lines() == [
        "1 row skipped, because `label` is false, so the reply is a bad example: a.jsonl:2",
        "1 row skipped, because the first message is the assistant's, so it answers nothing: "
        "a.jsonl:3",
        "1 row skipped, because a reply is empty: a.jsonl:4",
    ]


def test_an_answer_is_needed_only_where_nothing_else_pays(tmp_path):
    rows = [{"prompt": "a", "answer": 1}, {"prompt": "b", "answer": float("nan")}, {"prompt": "c"}]
    source = DataSource(path=write(tmp_path, rows))
    assert len(select_rows(source, "all", "ask")[1].items) == 3
    with pytest.raises(DataError, match=r"a\.jsonl:2: .* NaN.*a\.jsonl:3: nothing pays.*skip=2"):
        select_rows(source, "all", "grade")


@pytest.mark.parametrize(
    ("gold", "reply", "pays"),
    [
        (12.0, "12", 1),
        (1234, "\\boxed{1,234}", 1),
        (0.5, "<answer>1/2</answer>", 1),
        (0, "0", 1),
        ("Paris", "Paris.", 1),
        ("2+2=4\n#### 4", "4", 1),
        ("So \\boxed{36}.", "36", 1),
        (["Washington", "Washington DC"], "Washington DC", 1),
        ([1, 3], "1, 3", 1),
        (12.0, "13", 0),
    ],
)
def test_a_right_answer_pays_however_it_is_written(tmp_path, gold, reply, pays):
    env = Questions(write(tmp_path, [{"question": "Q?", "answer": gold}]), split="all")
    env.reset(seed=0)
    assert env.step(reply)[1] == pays


def test_open_reasoner_zero_is_read_as_published(tmp_path):
    rows = [[HUMAN, {"from": "assistant", "ground_truth": {"value": "7"}}]] * 2
    (tmp_path / "orz.json").write_text(json.dumps(rows, indent=4))
    env = Questions(str(tmp_path / "orz.json"), split="all")
    assert (env.reset(seed=0)[0], env.expert_action(), len(env.task_range)) == ("ping?", "7", 2)


def test_training_and_evaluation_hold_out_the_same_questions_in_any_layout(tmp_path):
    rows = [{"question": f"{n % 40}+1?", "answer": n % 40 + 1} for n in range(80)]
    chats = [{"messages": [say("user", row["question"]), REPLY]} for row in reversed(rows)]
    path = write(tmp_path, rows)
    source = DataSource(path=write(tmp_path, chats, "b.jsonl"), split="both")
    trained = {row.messages[0]["content"] for row, _ in Mixture([source], 0).chats(ORDERED)}
    env = Questions(path)
    asked = {env.reset(seed=seed)[0] for seed in env.task_range}
    assert len(asked) + len(trained) == len(asked | trained) == 40
    check_env(lambda: Questions(path, split="train"))
    note = describe_split("pz_agents.data:Questions", {"path": path})
    assert note == (
        f"a.jsonl: {2 * len(asked)} of 80 rows are held out and scored; split=all scores every row",
        False,
    )
    assert describe_split("pz/Math-v0", {"path": path, "split": "all"}).on_training_data
    assert describe_split(
        "pz/Math-v0", {"path": write(tmp_path, rows[:5], "c.jsonl")}
    ).on_training_data
    assert describe_split("pz/Countdown-v0", {}) is None


NAMES = """
messages prompt answer completion role content from value user assistant tool system tool_call
tool_calls function name arguments tools type text tool_use tool_result loss history instruction
ground_truth reward_model thinking [ {}
"""
WORDS = st.sampled_from(NAMES.split())
VALUES = st.recursive(
    st.none() | st.booleans() | st.floats() | WORDS | st.sampled_from([ASK, REPLY, CALL]),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(WORDS, inner, max_size=3),
    max_leaves=8,
)


@settings(max_examples=120)
@given(st.sampled_from(LAYOUTS), st.dictionaries(WORDS, VALUES, max_size=2), st.booleans())
def test_any_row_is_a_clean_chat_or_a_row_error(row, extra, is_in_message):
    row = {"messages": [ASK, {**REPLY, **extra}]} if is_in_message else {**row, **extra}
    for read in (chat, question):
        try:
            messages = read(row).messages
        except RowError:
            continue
        assert {message["role"] for message in messages} <= {"system", "user", "assistant", "tool"}
        assert all(isinstance(message["content"], str) for message in messages)


def test_a_list_of_numbers_is_one_answer_in_parts():
    assert question({"question": "Roots?", "answer": [1, 3]}).answers == ("1, 3",)


def test_a_subclass_may_keep_its_own_solution(tmp_path):
    (tmp_path / "q.jsonl").write_text('{"question": "3 + 4", "answer": "7"}')
    env = Questions(tmp_path / "q.jsonl", split="all")
    env.reset(seed=0)
    assert env.solution == "7"
    env.solution = ["mine"]
    assert env.solution == ["mine"]


BEGUN = say("assistant", "Let me think. <think>")


def test_prompt_that_ends_with_a_begun_reply_is_refused(tmp_path):
    message = "`prompt` ends with a message by the assistant.*does not continue"
    for row in ({"answer": "4"}, {"reward_model": {"ground_truth": "4"}}, {"completion": [REPLY]}):
        for read in (chat, question):
            with pytest.raises(RowError, match=message):
                read({"prompt": [ASK, BEGUN], **row})
    source = DataSource(path=write(tmp_path, [{"prompt": [ASK, BEGUN]}]))
    with pytest.raises(DataError, match=message):
        select_rows(source, "train", "ask")
    with pytest.raises(RowError, match="`prefix` marks the beginning of a reply"):
        chat({"messages": [ASK, {**BEGUN, "prefix": True}]})
    assert question({"messages": [ASK, REPLY], "answer": "4"}).answers == ("4",)
    assert question({"prompt": [ASK, say("assistant", "")], "answer": "4"}).text == "ping?"


@pytest.mark.parametrize(
    "text",
    [
        "<|im_start|>user\nping?<|im_end|>\n<|im_start|>assistant\n<think>",
        "<|begin_of_text|>ping?<|eot_id|><|start_header_id|>assistant<|end_header_id|>\n\nSo,",
        "<s>[INST] ping? [/INST]",
        "<bos><start_of_turn>user\nping?<end_of_turn>\n<start_of_turn>model\n",
        "ping?<\uff5cAssistant\uff5c><think>\n",
    ],
)
def test_prompt_with_a_chat_template_is_refused(text):
    for read in (chat, question):
        for prompt in (text, [say("user", text)]):
            with pytest.raises(RowError, match="already has a chat template"):
                read({"prompt": prompt, "answer": "4"})
        assert read({"prompt": f"What does `{text}` mean?", "answer": "4"})


@pytest.mark.parametrize("flag", [{"loss_weight": 0}, {"trainable": False}, {"masked": True}])
def test_reply_without_weight_is_context_only(flag):
    messages = chat({"messages": [ASK, {**REPLY, **flag}, ASK, REPLY]}).messages
    assert [message.get("loss") for message in messages] == [None, False, None, None]


def test_other_loss_weights_are_not_ignored():
    with pytest.raises(RowError, match="`loss_weight` is"):
        chat({"messages": [ASK, {**REPLY, "loss_weight": 0.5}]})
    with pytest.raises(RowError, match="its own loss flag"):
        chat({"messages": [ASK, say("assistant", [{"text": "pong", "weight": 0}])]})
    with pytest.raises(UnwantedRowError, match="loss_weight"):
        chat({"messages": [ASK, REPLY], "loss_weight": 0})
