"""What a run does differently on GPUs, tested with faked device counts and a faked vLLM."""

from __future__ import annotations

import contextlib
import importlib.util
from dataclasses import replace
from types import SimpleNamespace

import numpy as np
import pytest
import torch

pytest.importorskip("trl", reason="needs pz-agents[train]")

from stored_samples import store_config

from pz_agents.acting.root_prior import PriorInput
from pz_agents.cluster.engine import Engine, engine_model
from pz_agents.errors import EngineFailureError, ModelError
from pz_agents.learner.memory import Machine, check_plan, plan_memory, shortened_context
from pz_agents.learner.policy import PolicyUpdater
from pz_agents.llm_rl.publishing import Publisher, load_published
from pz_agents.llm_rl.trainer import update_policy
from pz_agents.models import load_model, parse_name, tiny_folder, transformers
from pz_agents.models.remote import pack_files
from pz_agents.models.size import ALWAYS_GPU, ANY_GPU
from pz_agents.models.transformers import HOST
from pz_agents.models.vllm import EngineSettings
from pz_agents.models.weights.adapters import add_adapter, has_adapter, merged_state
from pz_agents.priors.language import LanguagePrior, LanguageSettings
from pz_agents.runtime import Resources
from pz_agents.training import checkpoint
from pz_agents.training.resuming import keep_stored_values
from pz_agents.training.run import settings_of
from pz_agents.training.settings import TrainSettings
from pz_agents.worldmodel.network import NetworkSettings, WorldModel, choose_device
from pz_envs.errors import ConfigError
from tests.support.learner_cases import random_rows
from tests.support.written_out import written_out

ONE_CARD = Machine.parse("1x24")


def settings(**given):
    return written_out(TrainSettings, {"env": "pz/Countdown-v0", "steps": 200, **given})


# The old log-probs.


def gspo_step(micro, noise, **changes):
    """Take a step on rows whose log-probs are the learner's plus ``noise``; count its passes."""
    chosen = settings(algorithm="gspo", model=str(micro), max_tokens_per_microbatch=0, **changes)
    updater = PolicyUpdater(load_model(str(micro)).network, chosen)
    rows = random_rows((9, 12, 7, 8))
    updater.reference = None
    updater.measure = lambda batch: updater._log_probs(batch)[0]
    rows = [
        replace(row, log_probs=(own + noise * row.mask).astype(np.float32))
        for row, own in zip(rows, updater.per_token(rows), strict=True)
    ]
    passes, run = [], updater.run
    updater.run = lambda *arguments: passes.append(1) or run(*arguments)
    metrics = update_policy(updater, 1, rows)
    return metrics["clip_low"] + metrics["clip_high"], metrics, len(passes)


@pytest.mark.parametrize("sampler", ["engines", "bfloat16", "integers"])
def test_gspo_does_not_clip_the_rounding_of_an_inexact_sampler(micro, sampler, monkeypatch):
    monkeypatch.setattr("pz_agents.learner.devices.bfloat16_is_quick", lambda: True)
    if sampler == "integers":
        monkeypatch.setattr("pz_agents.learner.policy.rounding_gap", lambda network: 0.25)
    changes = {"engines": {"engines": 1}, "bfloat16": {"precision": "bfloat16"}}.get(sampler, {})
    clipped, metrics, passes = gspo_step(micro, 0.01, **changes)
    assert (clipped, passes) == (0, 1)
    assert metrics["engine_gap"] == pytest.approx(0.01, abs=2e-3)
    assert "correction" not in metrics


def test_later_minibatches_get_old_log_probs_from_before_the_first_update(micro):
    changes = {"engines": 1, "policy_update_steps": 2, "learning_rate": 1e-12}
    clipped, _, passes = gspo_step(micro, 0.01, **changes)
    assert (clipped, passes) == (0, 4)


@pytest.mark.parametrize("changes", [{}, {"engines": 1, "max_staleness": 1}])
def test_the_ratio_is_to_a_sampler_that_is_exact_or_has_older_weights(micro, changes):
    assert gspo_step(micro, 0.01, **changes)[0] > 0


@pytest.mark.parametrize("correction", ["none", "token_truncate"])
def test_an_engine_that_samples_from_another_model_stops_the_run(micro, correction):
    with pytest.raises(EngineFailureError, match="does not sample with them"):
        gspo_step(micro, -3.0, engines=1, correction=correction)


@pytest.mark.parametrize(
    ("changes", "gap", "tokens", "stops"),
    [
        ({}, 1e-3, 5000, True),
        ({"precision": "bfloat16"}, 0.02, 5000, False),
        ({"precision": "bfloat16"}, 0.1, 5000, True),
        ({"precision": "bfloat16"}, 0.1, 10, False),
        ({"precision": "bfloat16", "temperature": 0.3}, 0.1, 5000, False),
        ({"correction": "token_truncate"}, 0.5, 5000, False),
        ({"correction": "token_truncate"}, 1.5, 5000, True),
    ],
)
def test_own_sampler_stops_the_run_at_a_gap_beyond_rounding(
    micro, monkeypatch, changes, gap, tokens, stops
):
    monkeypatch.setattr("pz_agents.learner.devices.bfloat16_is_quick", lambda: True)
    updater = PolicyUpdater(load_model(str(micro)).network, settings(model=str(micro), **changes))
    metrics = {"engine_gap": 2.0, "mismatch_ratio": 1.0, "mismatch_square": 1.0, "tokens": tokens}
    with pytest.raises(ModelError, match="PZ_SAMPLER") if stops else contextlib.nullcontext():
        updater.step_metrics([{**metrics, "mismatch_kl": gap}])


@pytest.mark.parametrize(
    ("changes", "cause"),
    [({"precision": "bfloat16"}, "rounding to bfloat16"), ({"engines": 1}, "An engine sampled")],
)
def test_the_warning_of_a_gap_names_its_cause(micro, monkeypatch, caplog, changes, cause):
    monkeypatch.setattr("pz_agents.learner.devices.bfloat16_is_quick", lambda: True)
    monkeypatch.setattr("pz_agents.learner.policy.check_sampler", lambda *_, **__: None)
    gspo_step(micro, -1.1, **changes)
    assert cause in caplog.text
    assert "another model" not in caplog.text


@pytest.mark.parametrize(("mean", "warns"), [(0.002, False), (0.03, True)])
def test_one_token_of_a_rounding_engine_is_no_warning(micro, monkeypatch, caplog, mean, warns):
    monkeypatch.setattr("pz_agents.learner.devices.bfloat16_is_quick", lambda: True)
    chosen = settings(model=str(micro), engines=1, precision="bfloat16")
    updater = PolicyUpdater(load_model(str(micro)).network, chosen)
    gap = {"engine_gap": 2.0, "mismatch_kl": mean, "mismatch_ratio": 1.0, "mismatch_square": 1.0}
    updater.step_metrics([gap])
    assert ("An engine sampled" in caplog.text) == warns


# Adapters.


@pytest.fixture
def slightly_trained(micro, monkeypatch):
    """A network in bfloat16 whose adapter has moved by less than bfloat16 can add."""
    monkeypatch.setattr(
        "pz_agents.models.transformers.default_device", lambda: torch.device("cuda")
    )  # it decides the type alone
    network = load_model(str(micro), device=HOST).network
    add_adapter(network, 2, seed=1)
    with torch.no_grad():
        for name, weight in network.named_parameters():
            if "lora_B" in name:
                weight += 1e-6
    return network


def assert_has_the_adapter(model, network):
    adapters = [
        {n: w for n, w in each.named_parameters() if "lora_" in n}
        for each in (model.network, network)
    ]
    torch.testing.assert_close(*adapters, atol=0, rtol=2**-8)


def test_an_engine_in_bfloat16_keeps_an_adapter_apart(micro, slightly_trained):
    start = load_model(str(micro), device=HOST).network.state_dict()
    merged = merged_state(slightly_trained)
    unmoved = [float((merged[name] == start[name]).float().mean()) for name in start]
    assert min(unmoved) > 0.9
    engine = Engine(str(micro), device=HOST, lora_rank=2)
    engine.load(pack_files(slightly_trained.save_pretrained), 1)
    assert_has_the_adapter(engine.model, slightly_trained)


def test_an_explorer_in_bfloat16_keeps_an_adapter_apart(micro, slightly_trained, tmp_path):
    learner = SimpleNamespace(module=slightly_trained, trains_adapter=True, updates=3)
    Publisher(learner, None, None, tmp_path).publish(1)
    model = load_model(str(micro), device=HOST)
    assert load_published(model, 2, checkpoint.newest_weights(tmp_path))
    assert model.version == 3
    assert_has_the_adapter(model, slightly_trained)


def test_an_engine_in_float32_merges_adapters(micro):
    assert not has_adapter(Engine(str(micro), lora_rank=2).model.network)


@pytest.fixture
def with_vllm(monkeypatch):
    find = importlib.util.find_spec
    monkeypatch.setattr("importlib.util.find_spec", lambda n, *a: n == "vllm" or find(n, *a))
    monkeypatch.setattr("pz_agents.models.vllm.runs_on_cpu", lambda: False)


@pytest.mark.parametrize("source", ["tiny", "tiny?enable_thinking=false"])
@pytest.mark.parametrize("lora_rank", [24, {"r": 24}])
def test_vllm_is_started_with_room_for_the_adapter(with_vllm, source, lora_rank):
    spec = engine_model(settings(engines=1, lora_rank=lora_rank), source, Resources(gpus=1))
    expected = EngineSettings(required=True, lora_rank=24, sleeps=False)
    assert parse_name(spec, EngineSettings) == (source, expected)


def test_choosing_token_by_token_is_refused_before_vllm_starts(with_vllm):
    chosen = settings(preset="qwen2.5-1.5b,8x80gb-1.5b", choose=True)
    with pytest.raises(ConfigError, match="vLLM engines cannot"):
        engine_model(chosen, "tiny", Resources(gpus=1))
    with pytest.raises(ConfigError, match=r"vLLM engines cannot.*--set choose=whole"):
        check_plan(plan_memory(chosen, Machine.parse("8x80")))


def test_the_plan_counts_whole_commands_and_frozen_layers():
    def plan(**given):
        given |= {"gradient_checkpointing": True}
        chosen = settings(preset="qwen2.5-1.5b", max_turns=25, engines=1, **given)
        return plan_memory(chosen, Machine.parse("2x80"))

    free, whole, top = plan(), plan(choose="whole"), plan(trained_layers=7)
    assert (whole.row - free.row, whole.engine) == (4000, free.engine)
    assert whole.learner_bytes > free.learner_bytes
    assert top.learner["optimizer"] == 8 * 7 * top.shape.layer
    assert top.learner["weights"] == free.learner["weights"]


def test_an_engine_gets_the_context_that_its_card_has_room_for(with_vllm, monkeypatch):
    chosen = settings(preset="qwen2.5-1.5b,gpu-16gb", engines=1, colocate_all=True)
    contexts = []
    for card in ("1x24", "1x12.5", "1x8"):
        monkeypatch.setattr(Machine, "here", lambda card=card: Machine.parse(card))
        contexts.append(shortened_context(chosen))
    whole, shortened, too_small = contexts
    assert (whole, too_small) == (0, 0)
    assert plan_memory(chosen, Machine()).row <= shortened < 32_768
    spec = engine_model(chosen, "tiny", Resources(gpus=1), shortened)
    assert parse_name(spec, EngineSettings)[1].context == shortened


@pytest.mark.parametrize("preset", ["gpu-lora", "gpu-8gb", "gpu-16gb"])
def test_adapter_presets_have_an_adapters_rate_and_old_runs_keep_theirs(preset, tmp_path):
    chosen = settings_of({"env": "pz/Countdown-v0", "preset": f"qwen2.5-1.5b,{preset}"})
    assert chosen.learning_rate == 1e-4
    store_config(tmp_path, chosen.resolved() | {"learning_rate": 1e-6})
    assert keep_stored_values(chosen, tmp_path, "auto").learning_rate == 1e-6


# Nodes of 8 GPUs.


@pytest.mark.parametrize("algorithm", ["grpo-paper", "r3l", "ppo"])
@pytest.mark.parametrize("size", ["1.5b", "7b"])
@pytest.mark.parametrize("gigabytes", [40, 80])
def test_every_gpu_of_a_node_samples_and_learns(gigabytes, size, algorithm):
    preset = f"study,{algorithm},qwen2.5-{size},8x{gigabytes}gb-{size}"
    shared, machine = settings(preset=preset, env="pz/ALFWorld-v0"), Machine.parse(f"8x{gigabytes}")
    plan = plan_memory(shared, machine)
    assert (plan.gpus, plan.ranks, shared.engines, plan.problems) == (8, 8, 8, ())
    assert plan.fits_every_row
    split = settings(preset=preset, env="pz/ALFWorld-v0", colocate_all=False)
    assert split.identity() == shared.identity()


@pytest.mark.parametrize(
    ("given", "expected"),
    [({"max_staleness": 1}, (4, 4)), ({"engines": 2}, (4, 2)), ({"learner_ranks": 2}, (2, 4))],
)
def test_a_node_that_is_split_takes_overlap_and_other_numbers(given, expected):
    for chosen in (
        settings(preset="8x80gb-7b-split", **given),
        settings_of(
            {"env": "pz/Countdown-v0", "steps": 1, "preset": "8x80gb-7b-split", **given}, "test"
        ),
    ):
        assert (chosen.learner_ranks, chosen.engines) == expected
        assert (chosen.colocate_all, chosen.engine_share) == (False, 0.85)


def test_the_plan_counts_the_attention_matrix_of_padded_float32_rows():
    def activations(tokens, precision):
        given = {"precision": precision, "max_turns": 1, "max_tokens_per_microbatch": tokens}
        given |= {"backend": "trl", "gradient_checkpointing": True}
        chosen = settings(preset="qwen2.5-1.5b", **given)
        return plan_memory(chosen, Machine.parse("1x800")).learner["activations"]

    matrices = 3 * 12 * 16384**2 * 4
    assert matrices < activations(16384, "float32") < 1.5 * matrices
    assert activations(16384, "bfloat16") < matrices / 4


# One card.


def test_only_a_large_world_model_takes_a_gpu_by_itself(monkeypatch):
    monkeypatch.delenv(ALWAYS_GPU, raising=False)
    with torch.device("meta"):
        small, large = WorldModel(NetworkSettings(embed=128)), WorldModel()
    device = settings(algorithm="unizero", steps=1).device
    for has_gpu, expected in ((False, "cpu"), (True, "cuda")):
        monkeypatch.setattr("torch.cuda.is_available", lambda has_gpu=has_gpu: has_gpu)
        assert (choose_device(device, large), choose_device("cpu", large)) == (expected, "cpu")
        assert (choose_device(device, small), choose_device("cuda", small)) == ("cpu", "cuda")


def test_only_a_large_language_model_takes_a_gpu_by_itself(monkeypatch, tmp_path):
    monkeypatch.delenv(ALWAYS_GPU, raising=False)
    monkeypatch.setattr("torch.cuda.is_available", lambda: True)
    sizes = '{"hidden_size": 576, "num_hidden_layers": 30, "vocab_size": 49152}'
    (tmp_path / "config.json").write_text(sizes)
    (tmp_path / "model.safetensors").touch()
    assert transformers.choose_device(tmp_path).type == "cuda"
    bundled = [path.parent for path in tiny_folder().parent.glob("*_model/config.json")]
    assert {transformers.choose_device(folder).type for folder in bundled} == {"cpu"}
    for device in ("cuda", ANY_GPU, HOST):
        assert transformers.choose_device(tiny_folder(), device).type == "cuda"
    monkeypatch.setenv(ALWAYS_GPU, "1")
    assert transformers.choose_device(tiny_folder()).type == "cuda"


@pytest.mark.parametrize("kind", ["score", "reason"])
@pytest.mark.parametrize("fails", [False, True])
def test_roots_are_scored_in_one_batch_where_the_model_can(micro, kind, fails):
    model, batches, singles = load_model(str(micro)), [], []
    options = LanguageSettings(kind=kind, max_new_tokens=4)
    roots = [
        PriorInput(text, "Play.", ("go", "wait")) for text in ("A hall.", "A cave.", "A hall.")
    ]
    expected = LanguagePrior(model, options).score_actions(roots)
    score = model.score

    def score_batch(requests):
        batches.append(len(requests))
        if fails:
            raise ModelError("one prefix is too long")
        return [score(*request) for request in requests]

    model.score_batch = score_batch
    model.score = lambda *request: singles.append(1) or score(*request)
    scored = LanguagePrior(model, options).score_actions(roots)
    assert (batches, len(singles)) == ([2], 2 * fails)
    for one, other in zip(scored, expected, strict=True):
        assert one.scores.tolist() == other.scores.tolist()
