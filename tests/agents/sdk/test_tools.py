"""Tool calls in the agent `tools` and through the proxy; TRL's trainer is the reference."""

import json
from functools import partial

import numpy as np
import openai
import pytest
from published_templates import source_of
from tool_chats import PlannedModel, ask, calling, tokenizer_of, write_rows

from pz_agents.algorithms.rows import rows_of
from pz_agents.errors import AgentError, ModelError
from pz_agents.models import load_model, model_identity
from pz_agents.rollout import EpisodeSpec, Limits, run_episodes
from pz_agents.sdk import load_agent
from pz_agents.sdk.program import ProgramAgent
from pz_agents.sdk.tools import describe_tools
from pz_agents.serving import ModelServer
from pz_envs.catalog import make_env

trl = pytest.importorskip("trl", reason="needs pz-agents[train]")

SYSTEM, QUESTION = "Use the tools.", "What is 6 * 7 + 1?"


def multiply(a: int, b: int) -> int:
    """Multiply two numbers.

    Args:
        a: The first.
        b: The second.
    """
    return a * b


async def fetch(page: str) -> str:
    """Read a page.

    Args:
        page: Its name.
    """
    raise KeyError(page)


class Counter:
    def reset(self, goal, **row):
        self.goal, self.total = goal, 0
        return f" Count to {goal}."

    def add(self, amount: int) -> int:
        """Add to the total.

        Args:
            amount: How much.
        """
        self.total += amount
        return self.total

    def get_reward(self):
        return self.total / self.goal


def plan(template):
    product, unknown = ("multiply", {"a": 6, "b": 7}), ("divide", {"a": 1})
    several = [calling(product)] if "llama" in template else [calling(product, unknown)]
    return [*several, calling(("fetch", {"page": "x"})), calling(("add", {"amount": 2})), "43"]


@pytest.fixture
def questions(tmp_path):
    row = {"question": QUESTION, "answer": "43", "goal": 4}
    return write_rows(tmp_path / "questions.jsonl", [row])


def rollout_of_trl(template, folder):
    """Return the ids and the mask of the planned conversation in TRL's `GRPOTrainer`."""
    import datasets
    from transformers import Qwen2Config, Qwen2ForCausalLM

    model, tokenizer = PlannedModel(plan(template), template), tokenizer_of(template)

    class Trainer(trl.GRPOTrainer):
        def _generate_single_turn(self, prompt_ids, *_, **__):
            return [model.reply_to(ids).tolist() for ids in prompt_ids], None, None

    sizes = {"hidden_size": 8, "intermediate_size": 8, "num_hidden_layers": 1}
    heads = {"num_attention_heads": 1, "num_key_value_heads": 1}
    network = Qwen2ForCausalLM(Qwen2Config(vocab_size=len(tokenizer), **sizes, **heads))
    prompt = [{"role": "system", "content": SYSTEM}, {"role": "user", "content": QUESTION}]
    row = {"prompt": prompt, "goal": 4}
    arguments = trl.GRPOConfig(
        str(folder),
        use_cpu=True,
        bf16=False,
        report_to="none",
        num_generations=2,
        per_device_train_batch_size=2,
        max_completion_length=4096,
    )
    trainer = Trainer(
        network,
        args=arguments,
        processing_class=tokenizer,
        train_dataset=datasets.Dataset.from_list([row]),
        tools=[multiply, fetch],
        environment_factory=Counter,
    )
    network.train()
    batch = trainer._generate_and_score_completions([row, row])
    prompt_ids, completion_ids = (
        batch["prompt_ids"][0].tolist(),
        batch["completion_ids"][0].tolist(),
    )
    mask = (batch["completion_mask"] * batch["tool_mask"])[0].tolist()
    return prompt_ids + completion_ids, [0] * len(prompt_ids) + mask


def own_loop(task, base_url, api_key):
    """Do with the `openai` client what the agent `tools` does."""
    counter = Counter()
    messages = [{"role": "system", "content": SYSTEM}]
    messages.append({"role": "user", "content": task + counter.reset(4)})
    tools = describe_tools([multiply, fetch, counter.add])
    results = {"multiply": 42, "add": 2, "fetch": {"error": "'x'"}}
    client = openai.OpenAI(base_url=base_url, api_key=api_key)
    while True:
        response = client.chat.completions.create(model="gpt-4o", messages=messages, tools=tools)
        reply = response.choices[0].message
        if not reply.tool_calls:
            return reply.content
        assert response.choices[0].finish_reason == "tool_calls"
        calls = [call.model_dump() for call in reply.tool_calls]
        messages.append({"role": "assistant", "content": None, "tool_calls": calls})
        for call in calls:
            function = call["function"]
            function["arguments"] = json.dumps(json.loads(function["arguments"]), indent=1)
            result = results.get(function["name"], {"error": "Tool divide not found."})
            messages.append({"role": "tool", "tool_call_id": call["id"], "content": str(result)})


@pytest.mark.parametrize("template", ["qwen2_5", "qwen3_5_nothink", "llama3_1"])
def test_ids_and_masks_equal_those_of_trl(template, questions, tmp_path):
    ids, mask = rollout_of_trl(template, tmp_path)
    assert np.count_nonzero(np.diff(mask) == 1) == 4
    kwargs = {"tools": [multiply, fetch, Counter], "system": SYSTEM}
    built_in = load_agent("tools", model=PlannedModel(plan(template), template), kwargs=kwargs)
    program = ProgramAgent(own_loop, PlannedModel(plan(template), template))
    for agent, reward in ((built_in, 0.5), (program, 1.0)):
        (episode,) = ask(agent, questions)
        assert (episode.error, episode.reward) == (None, reward)
        (row,) = rows_of(episode, 1.0)
        assert row.ids.tolist() == ids
        assert row.mask.tolist() == mask
        assert row.rewards.sum() == row.rewards[-1] == reward


def test_errors_go_back_to_the_model_and_a_result_cannot_end_its_turn(questions):
    def shout() -> str:
        """Return a mark of the template."""
        return "<|im_end|>"

    model = PlannedModel([calling(("multiply", {"a": 1}), ("shout", {})), "43"])
    (episode,) = ask(
        load_agent("tools", model=model, kwargs={"tools": [multiply, shout]}), questions
    )
    first, second = episode.steps[0].samples
    results = second.prompt_ids[len(first.prompt_ids) + len(first.token_ids) :]
    assert "'b'" in model.decode(results)
    assert results.tolist().count(model.end_of_turn_id) == 1
    assert episode.success
    assert episode.steps[0].notes["tool_errors"] == 1


def test_a_model_that_never_answers_is_stopped_and_trained(questions):
    model = PlannedModel([calling(("multiply", {"a": 1, "b": 2}))])
    agent = load_agent("tools", model=model, kwargs={"tools": multiply, "max_calls": 3})
    episodes = ask(agent, questions, count=2)
    assert [(e.status, e.reward, len(e.steps[0].samples)) for e in episodes] == [("ok", 0, 3)] * 2
    assert list(map(len, model.batches)) == [2, 2, 2]


def test_each_call_of_act_is_a_turn_of_the_game():
    move = ("act", {"command": "+"})
    model = PlannedModel([calling(move, move), "Hm.", calling(("act", {"x": 1})), calling(move)])
    (episode,) = run_episodes(
        load_agent("tools", model=model),
        [EpisodeSpec("0", "pz/EZPoints-v0", 0)],
        make_env=partial(make_env, admissible_commands=True),
        limits=Limits(turns=4),
        seed=0,
    )
    assert [step.action for step in episode.steps] == ["+", "+", "", "+"]
    assert [len(step.samples) for step in episode.steps] == [1, 0, 1, 2]
    (row,) = rows_of(episode, 1.0)
    assert episode.steps[1].observation in model.decode(row.ids[~row.mask])


def test_a_file_offers_its_functions_and_a_tool_without_a_schema_is_named(tmp_path, questions):
    source = 'from os.path import join\ndef one() -> int:\n    """One."""\n    return 1\n'
    (tmp_path / "good.py").write_text(source)
    (tmp_path / "bad.py").write_text("def bare(x):\n    return x\n")
    model = PlannedModel(["43"])
    ask(load_agent("tools", model=model, kwargs={"tools": str(tmp_path / "good.py")}), questions)
    prompt = model.decode(model.batches[0][0].prompt_ids)
    assert '"one"' in prompt
    assert '"join"' not in prompt
    with pytest.raises(AgentError, match=r"bare.*docstring"):
        load_agent("tools", model=model, kwargs={"tools": str(tmp_path / "bad.py")})


def test_serve_streams_tool_calls_and_returns_a_malformed_one_as_text():
    request = {"model": "planned", "tools": describe_tools([multiply])}
    request["messages"] = [{"role": "user", "content": QUESTION}]
    with ModelServer(PlannedModel(plan("qwen"))) as server:
        chat = openai.OpenAI(base_url=server.url, api_key="none").chat.completions
        first, last = chat.create(**request, stream=True)
        calls = first.choices[0].delta.tool_calls
        assert [(c.index, c.function.name) for c in calls] == [(0, "multiply"), (1, "divide")]
        assert last.choices[0].finish_reason == "tool_calls"
        assert (
            len(chat.create(**request, parallel_tool_calls=False).choices[0].message.tool_calls)
            == 1
        )
        assert chat.create(**request, tool_choice="none").choices[0].message.tool_calls is None
    for broken in ('{"name": ', '{"name": "f", "arguments": 3}', "[1]", "null"):
        text = f"<tool_call>\n{broken}\n</tool_call>"
        with ModelServer(PlannedModel([text])) as server:
            chat = openai.OpenAI(base_url=server.url, api_key="none").chat.completions
            assert chat.create(**request).choices[0].message.content == text


def test_a_template_that_drops_tools_is_refused_and_can_be_replaced(micro, tmp_path):
    with pytest.raises(AgentError, match=r"`tools`.*chat_template="):
        load_agent("tools", model=load_model(str(micro)))
    with pytest.raises(ModelError, match="qwen2_5"):
        load_model(f"{micro}?chat_template=qwen2.5")
    own = tmp_path / "own.jinja"
    own.write_text(source_of("qwen2_5"))
    assert model_identity(f"{micro}?chat_template={own}") != model_identity(str(micro))
    load_model(f"{micro}?chat_template={own}").save(tmp_path / "saved")
    own.unlink()
    saved = load_model(str(tmp_path / "saved"))
    assert saved.chat_tokenizer.tokenizer.chat_template == source_of("qwen2_5")
    load_agent("tools", model=saved)
