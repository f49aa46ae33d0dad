"""What a trained model's folder has of the folder that it began in."""

from __future__ import annotations

import json
import shutil
from functools import partial
from pathlib import Path

import numpy as np
import pytest
import torch
from learner_cases import RECIPE
from safetensors import safe_open
from transformers import (
    AutoModelForCausalLM,
    AutoTokenizer,
    Gemma2Config,
    MixtralConfig,
    RwkvConfig,
)

pytest.importorskip("trl", reason="needs pz-agents[train]")

from tiny_recipe import tiny_config, tiny_tokenizer

from pz_agents.models import GenerateRequest, load_model, model_folder
from pz_agents.models.transformers import TransformersModel
from pz_agents.priors.training.loss import LanguageLearner
from pz_agents.priors.training.settings import LanguageLearnerSettings
from pz_agents.training import checkpoint
from pz_agents.training.run import train
from pz_agents.training.settings import TrainSettings

pytestmark = pytest.mark.timeout(200)

TINY = tiny_config(RECIPE)
SAME = (
    *("vocab_size", "hidden_size", "intermediate_size", "num_hidden_layers", "num_attention_heads"),
    *("num_key_value_heads", "max_position_embeddings", "pad_token_id", "eos_token_id"),
    "pz_template",
)
USUAL = {name: getattr(TINY, name) for name in SAME}
CONFIGS = {
    "tied": TINY,
    "capped": Gemma2Config(**USUAL, head_dim=32),
    "experts": MixtralConfig(**USUAL, num_local_experts=2, num_experts_per_tok=1),
}
ENDS = [1, 4]
"""`<|end|>`, which closes a turn, and `<|assistant|>`."""


def folder_of(path: Path, config: str = "tied", dtype: torch.dtype = torch.bfloat16) -> Path:
    """A model as people publish them: what transformers would write is not all of it."""
    torch.manual_seed(0)
    network = AutoModelForCausalLM.from_config(CONFIGS[config]).to(dtype)
    network.save_pretrained(path)
    tiny_tokenizer(RECIPE.context).save_pretrained(path)
    # transformers reads this and refuses to write it: top_p without do_sample.
    settings = {"eos_token_id": ENDS, "pad_token_id": 0, "top_p": 0.9, "temperature": 0.6}
    (path / "generation_config.json").write_text(json.dumps(settings))
    read = json.loads((path / "config.json").read_text())
    read["torch_dtype"] = read.pop("dtype")
    (path / "config.json").write_text(json.dumps(read, indent=4))
    for name in ("LICENSE", "special_tokens_map.json", "additional_chat_templates/tools.jinja"):
        (path / name).parent.mkdir(exist_ok=True)
        (path / name).write_text("{}\r\n")
    (path / "pytorch_model.bin").write_text("weights of before")
    return path


def files(folder: Path) -> dict[str, bytes]:
    """All but weights, and what a run records."""
    records = (checkpoint.MANIFEST, "trained_tasks.json", "pz_play.json")
    found = {str(path.relative_to(folder)): path for path in folder.rglob("*") if path.is_file()}
    return {
        name: path.read_bytes()
        for name, path in found.items()
        if path.suffix not in (".safetensors", ".bin") and name not in records
    }


def types(folder: Path) -> dict[str, str]:
    with safe_open(folder / "model.safetensors", "pt") as tensors:
        return {name: tensors.get_slice(name).get_dtype() for name in tensors.keys()}  # noqa: SIM118


def settings(model: Path, **changes) -> TrainSettings:
    given = {
        "env": "pz/Countdown-v0",
        "model": str(model),
        "steps": 2,
        "groups_per_step": 1,
        "group_size": 2,
        "learning_rate": 1e-3,
        "max_new_tokens": 4,
        "reward_function": f"{Path(__file__)}:by_turns",
        "save_every": 1,
    }
    return TrainSettings(**{**given, **changes})


def by_turns(completions, **columns) -> list[float]:
    """Pay every other episode, so that there is something to learn."""
    return [float(number % 2) for number in range(len(completions))]


@pytest.mark.parametrize("config", CONFIGS)
def test_a_trained_model_has_its_settings_tokenizer_and_types_as_they_were(tmp_path, config):
    dtype = torch.float16 if config == "capped" else torch.bfloat16
    start = folder_of(tmp_path / "start", config, dtype)
    options = {"critic_learning_rate": 1e-3}  # rounding would lose a smaller update
    policy = train(settings(start, algorithm="ppo", options=options), tmp_path / "run")
    newest = checkpoint.newest(tmp_path / "run" / "checkpoints")
    for folder in (policy, newest / "policy"):
        assert files(folder) == files(start)
        assert types(folder) == types(start)
        assert not (folder / "pytorch_model.bin").exists()
    assert checkpoint.problems(policy) == []
    critic = files(newest / "critic")
    own = "config.json"
    assert {**critic, own: b""} == {**files(start), own: b""}
    assert json.loads(critic[own])["architectures"][0].endswith("ForSequenceClassification")
    assert set(types(newest / "critic").values()) == set(types(start).values())

    loaded = AutoModelForCausalLM.from_pretrained(policy)
    before = AutoModelForCausalLM.from_pretrained(start)
    assert loaded.dtype == dtype
    assert loaded.generation_config.eos_token_id == ENDS
    shared = loaded.get_input_embeddings().weight is loaded.get_output_embeddings().weight
    assert shared == CONFIGS[config].tie_word_embeddings
    pairs = zip(loaded.parameters(), before.parameters(), strict=True)
    assert any(not torch.equal(now, then) for now, then in pairs)


def test_a_trained_model_still_stops_at_each_of_its_end_tokens(tmp_path):
    start = folder_of(tmp_path / "start", "experts", torch.float32)
    network = AutoModelForCausalLM.from_pretrained(start)
    prompt = torch.arange(20, 30)[None]
    with torch.no_grad():
        last = network.model(prompt).last_hidden_state[0, -1]
        # The end of a reply that is not the tokenizer's end token is by far the likeliest.
        network.lm_head.weight[ENDS[1]] = last * (20 / last.square().sum())
        (start / "generation_config.json").unlink()
        network.generation_config.eos_token_id = ENDS
        network.save_pretrained(start)
    policy = train(settings(start, learning_rate=1e-6), tmp_path / "run")
    trained = AutoModelForCausalLM.from_pretrained(policy)
    reply = trained.generate(prompt, max_new_tokens=20, do_sample=False)[0, prompt.shape[1] :]
    assert reply.tolist() == [ENDS[1]]


def test_training_can_begin_in_a_trained_folder(tmp_path):
    start = folder_of(tmp_path / "start")
    first = train(settings(start, steps=1), tmp_path / "first")
    second = train(settings(first, steps=1), tmp_path / "second")
    assert files(second) == files(start)
    assert checkpoint.problems(second) == []


def test_a_model_without_generation_settings_gets_none(tmp_path):
    start = folder_of(tmp_path / "start")
    (start / "generation_config.json").unlink()
    config = json.loads((start / "config.json").read_text())
    (start / "config.json").write_text(json.dumps({**config, "eos_token_id": ENDS}))
    policy = train(settings(start, steps=1), tmp_path / "run")
    assert files(policy) == files(start)
    assert AutoModelForCausalLM.from_pretrained(policy).generation_config.eos_token_id == ENDS


def test_weights_of_several_types_come_back_each_in_its_own(tmp_path):
    start = folder_of(tmp_path / "start", "experts")
    network = AutoModelForCausalLM.from_pretrained(start)
    network.model.norm.float()
    for layer in network.model.layers:
        layer.mlp.gate.float()
    network.save_pretrained(tmp_path / "mixed")
    for name, data in files(start).items():
        (tmp_path / "mixed" / name).parent.mkdir(exist_ok=True)
        (tmp_path / "mixed" / name).write_bytes(data)
    assert set(types(tmp_path / "mixed").values()) == {"BF16", "F32"}
    TransformersModel(tmp_path / "mixed").save(tmp_path / "saved")
    assert types(tmp_path / "saved") == types(tmp_path / "mixed")
    assert same_weights(tmp_path / "saved", tmp_path / "mixed")


def same_weights(*folders: Path) -> bool:
    read = AutoModelForCausalLM.from_pretrained
    left, right = (read(folder, dtype=torch.float32).state_dict() for folder in folders)
    return left.keys() == right.keys() and all(
        torch.equal(left[name], right[name]) for name in left
    )


@pytest.mark.parametrize("dtype", [torch.bfloat16, torch.float16])
@pytest.mark.parametrize(("change", "is_rounded"), [(1e-6, False), (1e-2, True)])
def test_weights_stay_float32_where_rounding_would_lose_the_update(
    tmp_path, dtype, change, is_rounded
):
    start = folder_of(tmp_path / "start", dtype=dtype)
    model = TransformersModel(start)
    for weight in model.network.float().parameters():
        weight.data += change * torch.randn_like(weight)
    model.save(tmp_path / "saved")
    loaded = AutoModelForCausalLM.from_pretrained(tmp_path / "saved")
    assert loaded.dtype == (dtype if is_rounded else torch.float32)
    pairs = zip(loaded.parameters(), model.network.parameters(), strict=True)
    assert all(torch.equal(saved, trained.to(saved.dtype)) for saved, trained in pairs)


def test_large_weights_are_listed_with_their_size(tmp_path):
    start = folder_of(tmp_path / "start")
    model = TransformersModel(start)
    # As it is by itself above 50 GB.
    model.network.save_pretrained = partial(model.network.save_pretrained, max_shard_size="20KB")
    model.save(tmp_path / "saved")
    parts = list((tmp_path / "saved").glob("*.safetensors"))
    index = json.loads((tmp_path / "saved" / "model.safetensors.index.json").read_text())
    assert len(parts) > 1
    assert index["metadata"]["total_size"] == 2 * index["metadata"]["total_parameters"]
    assert same_weights(tmp_path / "saved", start)


def test_weights_that_an_architecture_changes_while_it_answers_are_saved_as_they_were(tmp_path):
    sizes = {"vocab_size": 272, "hidden_size": 32, "attention_hidden_size": 32}
    config = RwkvConfig(**sizes, num_hidden_layers=4, rescale_every=2, context_length=64)
    AutoModelForCausalLM.from_config(config).save_pretrained(tmp_path / "start")
    tiny_tokenizer(RECIPE.context).save_pretrained(tmp_path / "start")
    model = TransformersModel(tmp_path / "start")
    model.generate([GenerateRequest(np.arange(20, 30, dtype=np.int32), 2, seed=0)])
    model.save(tmp_path / "saved")
    assert same_weights(tmp_path / "saved", tmp_path / "start")


@pytest.mark.parametrize("changes", [{"algorithm": "ppo"}, {"lora_rank": 2}])
def test_a_run_with_rounded_weights_resumes_as_if_it_was_never_cut_short(tmp_path, changes):
    start = folder_of(tmp_path / "start")
    train(settings(start, steps=1, **changes), tmp_path / "cut")
    shutil.rmtree(tmp_path / "cut" / "policy")
    for name in ("cut", "whole"):
        train(settings(start, steps=3, **changes), tmp_path / name)
    left, right = (checkpoint.newest(tmp_path / name / "checkpoints") for name in ("cut", "whole"))
    assert (left / "training_state.pt").read_bytes() == (right / "training_state.pt").read_bytes()
    assert (left / "optimizer/state.pt").read_bytes() == (right / "optimizer/state.pt").read_bytes()


def test_an_adapters_folder_has_the_settings_and_a_tokenizer_that_loads_alone(tmp_path):
    start = folder_of(tmp_path / "start")
    told = json.loads((start / "tokenizer_config.json").read_text())
    # transformers takes the class from the model's configuration then.
    told["tokenizer_class"] = "PreTrainedTokenizerFast"
    (start / "tokenizer_config.json").write_text(json.dumps(told))
    policy = train(settings(start, steps=1, lora_rank=2), tmp_path / "run")
    left, right = files(start), files(policy)
    for name in ("generation_config.json", "tokenizer.json", "chat_template.jinja", "LICENSE"):
        assert left[name] == right[name]
    assert "config.json" not in right
    plain, alone = AutoTokenizer.from_pretrained(start), AutoTokenizer.from_pretrained(policy)
    assert type(plain) is type(alone)
    assert load_model(str(policy)).end_of_turn_id == load_model(str(start)).end_of_turn_id

    merged = TransformersModel(start)
    merged.load_weights(policy)
    merged.save(tmp_path / "merged")
    assert files(tmp_path / "merged") == files(start)
    assert types(tmp_path / "merged") == types(start)


def test_the_language_model_of_priorzero_keeps_them_too(tmp_path):
    start = folder_of(tmp_path / "start")
    learner = LanguageLearner(load_model(str(start)), LanguageLearnerSettings(), seed=0)
    learner.save(tmp_path / "saved")
    assert files(tmp_path / "saved" / "model") == files(start)
    assert types(tmp_path / "saved" / "model") == types(start)


@pytest.mark.parametrize(
    ("manifest", "warns"), [({}, False), ({"step": 4}, False), ({"step": 2}, True)]
)
def test_a_policy_that_tells_its_step_is_compared_with_the_checkpoints(
    tmp_path, caplog, manifest, warns
):
    for folder in ("policy", "checkpoints/step_000004"):
        (tmp_path / folder).mkdir(parents=True)
    (tmp_path / "policy/config.json").write_text('{"model_type": "llama"}')
    (tmp_path / "policy/manifest.json").write_text(json.dumps(manifest))
    assert model_folder(str(tmp_path)) == tmp_path / "policy"
    assert ("holds step 2; the run has gone on to step 4" in caplog.text) == warns
