"""Models in 4 bits: how they load, sample, learn, resume and are planned, and what is refused."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch
from learner_cases import own_log_probs, random_rows
from stopping import check_resuming

pytest.importorskip("trl", reason="needs pz-agents[train]")

from pz_agents.errors import ModelError
from pz_agents.learner import proof
from pz_agents.learner.memory import Machine, plan_memory
from pz_agents.learner.memory.footprint import PromptTokens
from pz_agents.learner.memory.remedies import describe_remedy
from pz_agents.learner.memory.shapes import shape_of
from pz_agents.learner.policy import PolicyUpdater
from pz_agents.llm_rl.checks import check_conflicts
from pz_agents.models import (
    GenerateRequest,
    find_hub_weights,
    load_model,
    loads_in_4bit,
    model_identity,
    starting_model,
    tiny_folder,
)
from pz_agents.models._trie_scores import Arithmetic
from pz_agents.models.sampler.torch_runner import TorchRunner
from pz_agents.models.vllm import EngineSettings, VllmModel
from pz_agents.models.weights.quantized import import_bitsandbytes, is_4bit_layer
from pz_agents.settings import resolve
from pz_agents.training.metrics import read_metrics
from pz_agents.training.run import train
from pz_agents.training.settings import TrainSettings
from pz_envs.errors import ConfigError

pytestmark = pytest.mark.timeout(280)

TINY = "tiny?load_in_4bit=true"
QWEN = "Qwen/Qwen2.5-7B-Instruct"
PROMPT, REPLY = np.arange(20, 30, dtype=np.int32), np.arange(30, 50, dtype=np.int32)


@pytest.fixture
def bitsandbytes():
    import_bitsandbytes(required=False)
    return pytest.importorskip("bitsandbytes", reason="needs pz-agents[qlora]")


@pytest.fixture
def checkpoint(bitsandbytes, tmp_path) -> Path:
    """A 4-bit checkpoint as transformers writes it, with other choices than pz makes."""
    from transformers import AutoModelForCausalLM, BitsAndBytesConfig

    folder = Path(shutil.copytree(tiny_folder(), tmp_path / "checkpoint"))
    config = BitsAndBytesConfig(
        load_in_4bit=True, bnb_4bit_compute_dtype="float16", bnb_4bit_quant_storage="bfloat16"
    )
    network = AutoModelForCausalLM.from_pretrained(
        tiny_folder(), quantization_config=config, dtype=torch.bfloat16, device_map="cpu"
    )
    network.save_pretrained(folder)
    return folder


def settings(model: Any = TINY, **changes: Any) -> TrainSettings:
    given = {
        "env": "pz/Countdown-v0",
        "model": str(model),
        "reward_function": "pz_agents.llm_rl.gpu_check:alternate",
        "lora_rank": 4,
        "steps": 3,
        "groups_per_step": 2,
        "group_size": 4,
        "learning_rate": 1e-2,
        "max_new_tokens": 16,
        "max_turns": 1,
        "save_every": 1,
        "verdict_episodes": 0,
    }
    return TrainSettings(**given | changes)


def scores(model: Any) -> list[float]:
    loaded = load_model(str(model)) if isinstance(model, str | Path) else model
    return loaded.score(PROMPT, [REPLY])[0].tolist()


def update(model: Any, **changes: Any) -> PolicyUpdater:
    """Return the updater of ``model`` after one update."""
    learner = PolicyUpdater(model.network, settings(**changes))
    learner.take(learner.step_rows(own_log_probs(model.network, random_rows())))
    assert learner.updates == 1
    return learner


def test_argument_quantizes_every_layer_but_the_head(bitsandbytes):
    model = load_model(TINY)
    linear = [m for m in model.network.modules() if isinstance(m, torch.nn.Linear)]
    assert [is_4bit_layer(layer) for layer in linear] == [True] * 21 + [False]
    assert scores(model) != pytest.approx(scores("tiny"), abs=1e-3)
    assert np.corrcoef(scores(model), scores("tiny"))[0, 1] > 0.9
    assert model_identity(TINY) != model_identity("tiny")
    assert scores("tiny?load_in_4bit=false") == scores("tiny")


def test_paged_sampler_shares_the_weights_and_agrees_with_the_learner(bitsandbytes):
    model = load_model(TINY)
    before = scores(model)
    frozen = {name: w.clone() for name, w in model.network.state_dict().items()}
    update(model)
    assert scores(model) != pytest.approx(before, abs=1e-2)
    (reply,) = model.generate([GenerateRequest(PROMPT, 12, 0)])
    runner = model._sampler.runner
    assert isinstance(runner, TorchRunner)
    layers = [list(filter(is_4bit_layer, n.modules())) for n in (runner.twin.body, model.network)]
    assert all(a.weight is b.weight for a, b in zip(*layers, strict=True))
    ids = torch.tensor(np.concatenate([PROMPT, reply.token_ids])).long()
    every = model.network(ids[None]).logits[0, len(PROMPT) - 1 : -1].log_softmax(-1)
    expected = every.gather(-1, ids[len(PROMPT) :, None])[:, 0]
    assert reply.log_probs == pytest.approx(expected.tolist(), abs=1e-4)
    now = {name.replace(".base_layer", ""): w for name, w in model.network.state_dict().items()}
    assert all(torch.equal(now[name], weight) for name, weight in frozen.items())


def test_gradient_is_that_of_the_dequantized_network(bitsandbytes):
    quantized, plain = load_model(TINY).network, load_model("tiny").network
    for name, layer in quantized.named_modules():
        if is_4bit_layer(layer):
            weight = bitsandbytes.functional.dequantize_4bit(layer.weight, layer.weight.quant_state)
            plain.get_submodule(name).weight.data = weight
    rows, gradients = own_log_probs(plain, random_rows()), []
    for network, name in ((quantized, TINY), (plain, "tiny")):
        learner = PolicyUpdater(network, settings(name, gradient_checkpointing=True))
        learner.accumulate(learner.step_rows(rows))
        trained = [weight for weight in network.parameters() if weight.requires_grad]
        gradients.append(torch.cat([weight.grad.flatten() for weight in trained]))
    assert (gradients[0] - gradients[1]).norm() < 1e-4 * gradients[1].norm()


def test_kernel_proof_can_copy_4bit_layers(bitsandbytes):
    network = load_model(TINY).network
    PolicyUpdater(network, settings())
    body = proof._copy_last_layers(network.base_model)
    _, gradient = proof._score(body, proof._draw_trie(272), Arithmetic(None))
    assert 0 < gradient.norm() < float("inf")


def test_saved_adapter_loads_in_4_bits_without_the_argument(bitsandbytes, tmp_path):
    model = load_model(TINY)
    update(model)
    model.save(tmp_path / "adapter")
    assert loads_in_4bit(str(tmp_path / "adapter"))
    assert scores(tmp_path / "adapter") == scores(model)
    other = load_model(TINY)
    for version in (1, 2):  # without an adapter of its own, and with one
        assert other.load_weights(tmp_path / "adapter") == version
        assert scores(other) == pytest.approx(scores(model), abs=1e-4)
        update(model)
        shutil.rmtree(tmp_path / "adapter")
        model.save(tmp_path / "adapter")
    with pytest.raises(ModelError, match="takes only an adapter"):
        other.load_weights(tiny_folder())
    with pytest.raises(ModelError, match="is for 4-bit weights"):
        load_model("tiny").load_weights(tmp_path / "adapter")


def test_saved_4bit_model_gives_the_same_scores(bitsandbytes, tmp_path):
    load_model(TINY).save(tmp_path / "whole")
    assert scores(tmp_path / "whole") == scores(TINY)


def test_adapter_is_trained_on_and_is_the_reference(bitsandbytes, tmp_path):
    first = load_model(TINY)
    update(first)
    first.save(tmp_path / "adapter")
    spec = starting_model(str(tmp_path / "adapter"))
    model = load_model(spec)
    assert scores(model) == scores(first)
    learner = PolicyUpdater(model.network, settings(spec, options={"beta": 0.1}))
    learner.take(learner.step_rows(own_log_probs(model.network, random_rows())))
    ids = torch.tensor(REPLY[None]).long()
    assert torch.allclose(learner.reference(ids).logits, first.network(ids).logits, atol=1e-5)
    assert scores(model) != pytest.approx(scores(first), abs=1e-2)
    with pytest.raises(ModelError, match="`lora_rank` is 8; set it to the adapter's, 4"):
        PolicyUpdater(load_model(spec).network, settings(spec, lora_rank=8))
    assert resolve({"env": "pz/Countdown-v0", "algorithm": "grpo", "model": spec}).lora_rank == 4


@pytest.mark.slow
def test_checkpoint_trains_resumes_exactly_and_starts_another_run(checkpoint, tmp_path):
    policy, _ = check_resuming(settings(checkpoint, options={"beta": 0.1}), tmp_path, stop=2)
    assert scores(policy.parent) != pytest.approx(scores(checkpoint), abs=1e-2)
    second = train(settings(policy.parent, steps=1, learning_rate=1e-7), tmp_path / "second")
    expected = scores(policy)
    shutil.rmtree(policy.parent)
    assert scores(second) == pytest.approx(expected, abs=1e-3)


@pytest.mark.slow
def test_workers_sample_with_the_newest_adapter(bitsandbytes, tmp_path):
    train(settings(workers=1), tmp_path / "run")
    gaps = [row["engine_gap"] for row in read_metrics(tmp_path / "run" / "metrics.jsonl")]
    assert len(gaps) == 3
    assert max(gaps) < 1e-3


@pytest.mark.parametrize(
    ("changes", "named"),
    [
        ({"lora_rank": 0}, "`lora_rank`"),
        ({"lora_rank": 0, "trained_layers": 1}, "`trained_layers`"),
        ({"engines": 1}, "`engines`"),
        ({"learner_ranks": 2}, "`learner_ranks`"),
        ({"offload": True}, "`offload`"),
        ({"backend": "trl"}, "`backend=trl`"),
        ({"algorithm": "ppo"}, "`options.critic_model`"),
    ],
)
def test_setting_that_cannot_work_is_refused_by_name(changes, named):
    with pytest.raises(ConfigError, match=f"is loaded in 4 bits.*{re.escape(named)}"):
        check_conflicts(settings(**changes))


def test_vllm_refuses_the_argument():
    with pytest.raises(ModelError, match="Leave `vllm:` out"):
        VllmModel(tiny_folder(), EngineSettings(), template_arguments={"load_in_4bit": True})


def test_hub_does_not_stand_in_for_weights_that_pz_quantizes(monkeypatch):
    monkeypatch.setattr("pz_agents.models.parse_own_snapshot", lambda folder: "org/name")
    assert find_hub_weights("tiny") == "org/name"
    assert find_hub_weights(TINY) is None


def test_argument_must_be_a_switch():
    with pytest.raises(ModelError, match="load_in_4bit=nf4 must be true or false"):
        load_model("tiny?load_in_4bit=nf4")


def test_model_of_another_quantization_is_refused(bitsandbytes, tmp_path):
    folder = Path(shutil.copytree(tiny_folder(), tmp_path / "model"))
    config = json.loads((folder / "config.json").read_text())
    config["quantization_config"] = {"quant_method": "gptq", "bits": 4}
    (folder / "config.json").write_text(json.dumps(config))
    with pytest.raises(ModelError, match="quantized already"):
        load_model(f"{folder}?load_in_4bit=true")


def test_missing_bitsandbytes_is_named_with_its_install_command(monkeypatch):
    monkeypatch.setitem(sys.modules, "bitsandbytes", None)
    with pytest.raises(ConfigError, match=r"`bitsandbytes` is not installed\. Install it: pip"):
        load_model(TINY)


@pytest.mark.slow
def test_trainer_imports_bitsandbytes_without_asking_the_hub(bitsandbytes):
    code = "import sys, pz_agents.llm_rl.episode_trainer; assert 'bitsandbytes' in sys.modules"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert "kernels-community" not in done.stderr


def test_plan_counts_the_bytes_of_4bit_weights(checkpoint):
    for spec in (TINY, str(checkpoint)):
        held = sum(tensor.nbytes for tensor in load_model(spec).network.parameters())
        assert held < shape_of(spec).weight_bytes(4) < 1.1 * held
        assert shape_of(spec).parameters == shape_of("tiny").parameters


def plan_on_24_gb(env: str, model: str, prompts: PromptTokens | None = None):
    chosen = resolve({"env": env, "algorithm": "grpo", "model": model, "preset_gpus": "1x24"})
    return plan_memory(chosen, Machine.parse("1x24"), prompts)


def test_7b_fits_24_gb_in_countdown_with_lora_and_one_copy_of_its_weights():
    plan = plan_on_24_gb("pz/Countdown-v0", QWEN)
    assert plan.fits_every_row
    assert plan.fits_playing
    assert plan.settings.lora_rank
    assert not plan.engine
    assert not {"copies", "sampling"} & {*plan.playing, *plan.learner}
    assert 2 < plan.learner["weights"] / plan.shape.parameters < 2.1


def test_7b_fits_24_gb_in_alfworld_only_with_qlora():
    prompts = PromptTokens(first=810, later=298)
    plan = plan_on_24_gb("pz/ALFWorld-v0", f"{QWEN}?load_in_4bit=true", prompts)
    assert (plan.settings.max_turns, plan.settings.max_new_tokens) == (25, 512)
    assert plan.longest_row >= plan.row >= 25 * (512 + 298)
    assert plan.fits
    assert plan.fits_playing
    assert not plan.engine
    assert plan_on_24_gb("pz/ALFWorld-v0", f"{QWEN}?load_in_4bit=true").fits_every_row
    lora = plan_on_24_gb("pz/ALFWorld-v0", QWEN, prompts)
    assert not lora.fits_every_row
    assert describe_remedy(lora).endswith(f"--set 'model={QWEN}?load_in_4bit=true'")
