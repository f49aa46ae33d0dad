"""An adapter's base: it can learn to end a turn, and a run goes on only with the same one."""

import json

import pytest

pytest.importorskip("trl", reason="needs pz-agents[train]")

import torch
import transformers
import trl

import pz_agents
from pz_agents.errors import WrongModelError
from pz_agents.llm_rl.episode_trainer import EpisodeTrainer
from pz_agents.models import GenerateRequest, load_model, model_folder
from pz_agents.models.files.adapter_base import hash_model, read_base
from pz_agents.training.base_model import find_untrained_end, keep_base_model
from pz_envs.errors import ConfigError


def make_base(folder, rows="twins", *, tied=True, has_other_end=True, **options):
    """Save `mini-math` with a template whose last mark is a new, untrained token."""
    torch.manual_seed(0)
    source = model_folder("mini-math")
    tokenizer = transformers.AutoTokenizer.from_pretrained(source)
    network = transformers.AutoModelForCausalLM.from_pretrained(source, dtype=torch.float32)
    known, spare = len(tokenizer), 0 if rows == "mean" else 16
    marks = [*(f"<|spare_{number}|>" for number in range(spare)), "<|turn_end|>"]
    tokenizer.add_tokens(marks, special_tokens=True)
    tokenizer.chat_template = tokenizer.chat_template.replace("<|end|>", "<|turn_end|>")
    weight = network.resize_token_embeddings(len(tokenizer), mean_resizing=False).weight.data
    twin = torch.randn(weight.shape[1]) * weight.std()
    weight[known:] = {"twins": twin, "mean": weight[:known].mean(0), "zeros": 0}[rows]
    if not tied:
        network.config.tie_word_embeddings = False
        network.lm_head.weight = torch.nn.Parameter(weight.clone())
        weight[known:] = twin.flip(0)
    if not has_other_end:
        network.generation_config.eos_token_id = len(tokenizer) - 1
    network.save_pretrained(folder, **options)
    tokenizer.save_pretrained(folder)
    return str(folder)


def ask(number):
    return {"role": "user", "content": f"What is {number} + 1?"}


@pytest.mark.parametrize("rows", ["twins", "mean", "zeros"])
def test_adapter_on_a_base_model_learns_to_end_its_reply(tmp_path, no_plots, rows):
    base, run = make_base(tmp_path / "base", rows), tmp_path / "base/run"
    before = hash_model(tmp_path / "base")
    chats = ({"messages": [ask(n), {"role": "assistant", "content": "42"}]} for n in range(200))
    (tmp_path / "chats.jsonl").write_text("\n".join(map(json.dumps, chats)))
    settings = {"algorithm": "sft", "datasets": [{"path": str(tmp_path / "chats.jsonl")}]}
    settings |= {"model": base, "lora_rank": 16, "groups_per_step": 8, "learning_rate": 2e-3}
    pz_agents.train(**settings, steps=40, out=run)
    model = load_model(str(run))
    requests = [GenerateRequest(model.render([ask(500 + n)]), 8, seed=n) for n in range(16)]
    expected = [*model.encode("42"), model.end_of_turn_id]
    assert sum(reply.token_ids.tolist() == expected for reply in model.generate(requests)) >= 14
    assert read_base(run / "policy") == str(run / "base-model")
    assert hash_model(tmp_path / "base") == before


@pytest.mark.parametrize("options", [{}, {"tied": False, "max_shard_size": "500KB"}])
def test_copy_differs_only_in_the_end_tokens_row_of_the_head(tmp_path, options):
    base = make_base(tmp_path / "base", **options)
    kept = keep_base_model(base, tmp_path / "run", "any_replies")
    old, new = (load_model(spec).network.state_dict() for spec in (base, kept))
    changed = {name for name in old if not old[name].equal(new[name])}
    assert changed == {"lm_head.weight", *(() if options else ["model.embed_tokens.weight"])}
    assert old["lm_head.weight"][:-1].equal(new["lm_head.weight"][:-1])
    assert find_untrained_end(kept, "any_replies") is None


def test_model_that_can_end_its_turns_is_not_copied(tmp_path):
    load_model("mini-math").save(tmp_path / "tuned")
    base, begun = make_base(tmp_path / "base"), tmp_path / "begun"
    (begun / "checkpoints/step_000001").mkdir(parents=True)
    for spec, run, lessons in (
        (str(tmp_path / "tuned"), tmp_path / "run", "any_replies"),
        (base, tmp_path / "run", "own_replies"),  # its own stop token ends them
        (base, tmp_path / "run", None),
        (base, begun, "any_replies"),
    ):
        assert keep_base_model(spec, run, lessons) == spec


def test_trl_script_is_refused_where_no_stop_token_is_trained(tmp_path):
    base = make_base(tmp_path / "base", has_other_end=False)
    arguments = trl.GRPOConfig(str(tmp_path / "run"), max_steps=1, use_cpu=True, bf16=False)
    with pytest.raises(ConfigError, match=r"cannot learn to end a turn.*<\|turn_end\|>"):
        EpisodeTrainer(base, arguments, env="pz/Math-v0", lora_rank=2)


def test_run_does_not_resume_on_another_base(tmp_path, no_plots):
    load_model("tiny").save(tmp_path / "base")
    settings = {"algorithm": "grpo", "env": "pz/NumberLine-v0", "preset": "smoke", "lora_rank": 2}
    settings |= {"model": str(tmp_path / "base"), "out": tmp_path / "run"}
    pz_agents.train(**settings, steps=1)
    config = transformers.AutoConfig.from_pretrained(tmp_path / "base")
    transformers.AutoModelForCausalLM.from_config(config).save_pretrained(tmp_path / "base")
    with pytest.raises(WrongModelError, match="was trained on other weights"):
        pz_agents.train(**settings, steps=2)


@pytest.mark.parametrize(
    ("argument", "changes"),
    [
        ("", {"engines": 1}),
        ("", {"backend": "trl"}),
        ("?load_in_4bit=true", {}),
    ],
)
def test_every_backend_trains_and_resumes_on_the_copy(tmp_path, no_plots, argument, changes):
    if argument:
        pytest.importorskip("bitsandbytes", reason="needs pz-agents[qlora]")
    base, run = make_base(tmp_path / "base", has_other_end=False), tmp_path / "run"
    settings = {"algorithm": "grpo", "env": "pz/Math-v0", "preset": "smoke", "lora_rank": 2}
    for steps in (1, 2):
        pz_agents.train(**settings, **changes, model=base + argument, steps=steps, out=run)
    assert read_base(run / "policy") == str(run / "base-model")
    rows = load_model(str(run)).network.lm_head.weight
    assert not rows[-1].equal(rows[-2])


def test_priorzero_trains_its_adapter_on_the_copy(tmp_path, no_plots):
    settings = {"algorithm": "priorzero", "env": "pz/NumberLine-v0", "preset": "smoke,lora"}
    pz_agents.train(**settings, model=make_base(tmp_path / "base"), out=tmp_path / "run")
    assert read_base(tmp_path / "run/policy/language") == str(tmp_path / "run/base-model")
