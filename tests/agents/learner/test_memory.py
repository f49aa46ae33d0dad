"""The memory plan: against what updaters hold, and what it refuses and advises."""

from __future__ import annotations

import re
from dataclasses import replace
from types import SimpleNamespace

import pytest
import torch
from memory_cases import KL, PPO, Case, make_updaters, measure, update, write_case
from transformers import GPT2Config

from pz_agents.errors import WrongModelError
from pz_agents.learner.memory import (
    SHAPES,
    Machine,
    Shape,
    advice,
    check_plan,
    nearest_fit,
    parks_state,
    plan_memory,
    plan_passes,
    plan_text,
    shape_of,
    size_caches,
)
from pz_agents.models import load_model
from pz_agents.training.settings import TrainSettings
from pz_envs.errors import ConfigError
from tests.support.written_out import written_out

NARROW = Shape(2, 112, 592, 112, 16, 4752, 0, tied=False)
"""Two layers of the 7B shape, every size divided by 32."""

SHARED = {"colocate_all": True, "engines": 4, "learner_ranks": 4}


def study(preset="qwen2.5-7b", **changes):
    changes = {"max_new_tokens": 512, **changes}
    return written_out(TrainSettings, preset=f"study,scienceworld,grpo-paper,{preset}", **changes)


@pytest.mark.parametrize(
    ("tokens", "settings"),
    [
        (8, {"learner_ranks": 4, **KL}),
        (64, {"learner_ranks": 2, "gradient_checkpointing": False, **PPO}),
        (64, {"lora_rank": 4}),
    ],
)
def test_the_plan_is_within_a_tenth_of_what_a_rank_holds(tokens, settings):
    sizes = measure(Case("", NARROW, tokens, settings), meta=False)
    assert sizes.planned_rest == pytest.approx(sizes.rest, rel=0.01)
    assert sizes.planned_peak == pytest.approx(sizes.peak, rel=0.1)


@pytest.mark.gpu
@pytest.mark.skipif(not torch.cuda.is_available(), reason="needs a CUDA device")
def test_the_plan_is_within_a_tenth_of_what_cuda_allocates(tmp_path):
    settings = write_case(Case("", SHAPES["qwen2.5-0.5b"], 8192, KL), tmp_path)
    before = torch.cuda.memory_allocated()
    updaters = make_updaters(settings, None, "cuda")
    torch.cuda.reset_peak_memory_stats()
    update(updaters, 8192, 2)
    planned = plan_memory(settings, Machine.here()).learner_bytes
    assert planned == pytest.approx(torch.cuda.max_memory_allocated() - before, rel=0.1)


def test_shapes_have_the_parameters_of_their_models():
    assert shape_of("tiny").parameters == load_model("tiny").network.num_parameters()
    assert shape_of("Qwen/Qwen2.5-7B-Instruct").parameters == 7_615_616_512
    assert shape_of("vllm:Qwen/Qwen2.5-1.5B?memory=0.5").parameters == 1_543_714_304


@pytest.mark.parametrize("card", [80, 40])
@pytest.mark.parametrize(("size", "ranks"), [("1.5b", 2), ("7b", 4)])
def test_presets_fit_their_nodes_and_change_no_id(card, size, ranks):
    settings = study(f"qwen2.5-{size},8x{card}gb-{size}")
    split = study(f"qwen2.5-{size},8x{card}gb-{size}-split")
    for chosen, count in ((settings, 8), (split, ranks)):
        plan = plan_memory(chosen, Machine.parse(f"8x{card}"))
        assert (plan.ranks, plan.gpus, plan.fits_every_row) == (count, 8, True)
    assert settings.identity() == study(f"qwen2.5-{size}").identity()


@pytest.mark.parametrize(
    ("gpus", "given", "problem", "change"),
    [
        ("8x80", {"engines": 6, "learner_ranks": 4}, "take 10 GPUs", {"engines": 4}),
        ("1x80", {}, "a learner with one turn", {"offload": True}),
        ("4x40", {**SHARED, "offload": True}, "an engine needs", {"engine_memory": 0.6}),
        ("4x80", {**SHARED, "engine_memory": 0.8}, "with its learner", {"engine_memory": 0.3}),
    ],
)
def test_what_cannot_fit_is_refused_with_a_change_that_fits(gpus, given, problem, change):
    machine = Machine.parse(gpus)
    with pytest.raises(ConfigError, match=problem):
        check_plan(plan_memory(study(**given), machine))
    assert nearest_fit(study(**given), machine) == change
    assert plan_memory(study(**given | change), machine).fits_every_row


def test_the_host_holds_pinned_weights_only_for_adapters_and_new_weights_once_if_shared():
    node, weights = Machine.parse("8x80"), 2 * SHAPES["qwen2.5-7b"].parameters
    whole = study("qwen2.5-7b,8x80gb-7b", options={"beta": 0})
    assert plan_memory(whole, node).host_bytes == 10 * weights
    assert plan_memory(whole, replace(node, shared_bytes=weights)).host_bytes == 3 * weights
    adapter = plan_memory(study("qwen2.5-7b,8x80gb-7b", lora_rank=8), node)
    assert adapter.host_bytes == pytest.approx(weights + 8 * 28.7e9, rel=0.01)
    assert {"CUDA graphs", "adapter"} < adapter.engine.keys()


def test_a_card_without_bfloat16_is_planned_in_float32():
    t4 = Machine(1, 15 * 2**30, bfloat16=False)
    usual, exact, half = (
        plan_memory(study("qwen2.5-1.5b,gpu-lora", precision=precision), t4)
        for precision in ("auto", "float32", "bfloat16")
    )
    assert usual.longest_row == exact.longest_row < half.longest_row / 2
    with pytest.raises(ConfigError, match=r"these GPUs lack.* --set precision=float32"):
        check_plan(half)


@pytest.mark.parametrize(("cards", "parks"), [("8x40", True), ("8x24", False)])
def test_offloaded_ranks_learn_on_their_gpus_where_that_fits(monkeypatch, cards, parks):
    monkeypatch.setattr(Machine, "here", lambda: Machine.parse(cards))
    settings = study("qwen2.5-7b,8x40gb-7b")
    assert parks_state(settings) == parks
    assert ("optimizer" in plan_memory(settings, Machine.here()).learner) == parks
    assert not parks_state(study("qwen2.5-7b,8x40gb-7b", colocate_all=False))


def test_offload_is_not_advised_where_the_host_has_no_room():
    assert nearest_fit(study(), Machine(1, 80 * 2**30, 64 * 2**30)) == {"lora_rank": 16}


def test_long_rows_that_do_not_fit_are_told_and_not_refused():
    machine = Machine.parse("1x80")
    plan = plan_memory(study(lora_rank=32, gradient_checkpointing=False), machine)
    assert plan.fits
    assert plan.learner_bytes == pytest.approx(machine.usable, rel=1e-3)
    assert re.search(r"rows are cut.* --set gradient_checkpointing=true$", plan_text(plan))


def plan_here(monkeypatch, cards, **changes):
    monkeypatch.setattr(Machine, "here", lambda: Machine.parse(cards))
    given = {"model": "qwen2.5-1.5b", "max_turns": 1, "max_new_tokens": 512, "engines": 0}
    settings = written_out(TrainSettings, env="pz/Countdown-v0", steps=1, **given, **changes)
    return plan_memory(settings, Machine.here())


@pytest.mark.parametrize(
    ("cards", "recomputes", "is_halved", "keeps_logits"),
    [("1x140", False, False, True), ("1x56", False, True, False), ("1x40", True, False, False)],
)
def test_learner_saves_memory_only_where_the_plan_demands_it(
    monkeypatch, cards, recomputes, is_halved, keeps_logits
):
    plan = plan_here(monkeypatch, cards)
    limits = plan_passes(plan.settings)
    assert (limits.recomputes, limits.keeps_logits) == (recomputes, keeps_logits)
    assert plan.recomputes == ("Activations are recomputed" in plan_text(plan)) == recomputes
    assert plan.tokens == min(limits.budget, 8192)
    assert (plan.tokens < 8192) == is_halved
    assert limits.longest == plan_here(monkeypatch, cards, gradient_checkpointing=True).longest_row
    assert plan.learner_bytes <= plan.machine.usable


@pytest.mark.parametrize("cards", ["1x40", "1x140"])
def test_kv_cache_takes_the_room_that_the_plan_leaves(monkeypatch, cards):
    plan, model = plan_here(monkeypatch, cards), SimpleNamespace()
    size_caches(model, plan.settings)
    assert model.cache_bytes == plan.playing["KV cache"]
    assert sum(plan.playing.values()) == plan.machine.usable
    assert plan.learner_bytes + model.idle_cache_bytes == plan.machine.usable
    assert plan.learner["16-bit weights"] == 2 * plan.shape.parameters


def test_advice_prices_changes_and_says_which_ones_the_run_can_go_on_with():
    text = advice(written_out(TrainSettings, preset="tiny-countdown"), 300)
    now, *prices = map(float, re.findall(r"([\d.]+) MB", text))
    assert max(prices) < now
    assert re.search(r"go on: .*another folder: lora_rank=16 \(", text)


def test_another_architecture_has_no_plan_no_limit_and_advice_without_prices(tmp_path):
    GPT2Config().save_pretrained(tmp_path)
    settings = study(model=str(tmp_path))
    with pytest.raises(WrongModelError, match="No memory plan"):
        plan_memory(settings, Machine())
    assert plan_passes(settings).longest == 0
    assert "lora_rank=16, max_turns=15" in advice(settings, 300)


def plan_on_trl(**changes):
    presets = "r3l-study,r3l-alfworld,grpo,qwen2.5-7b,8x80gb-7b"
    settings = written_out(
        TrainSettings, preset=presets, backend="trl", options={"beta": 0.01}, **changes
    )
    return plan_memory(settings, Machine.parse("8x80"))


def test_trl_ranks_load_two_float32_models_on_the_host():
    plan = plan_on_trl()
    assert plan.fits
    assert plan.host_bytes >= 8 * 2 * 4 * plan.shape.parameters


def test_ddp_keeps_buckets_and_a_float32_reference():
    plan = plan_on_trl(trl={"fsdp": False})
    sizes = [plan.learner[name] / plan.shape.parameters for name in ("gradients", "reference")]
    assert sizes == [8, 4]


def test_plan_refuses_offload_with_trl():
    with pytest.raises(ConfigError, match=r"`backend=trl` cannot follow `offload`.*backend=pz"):
        check_plan(plan_on_trl(offload=True))


def test_plan_counts_the_stored_episodes():
    short, long = plan_on_trl(steps=1), plan_on_trl(steps=100)
    assert long.experience_bytes == pytest.approx(100 * short.experience_bytes)
    assert "experience.db" in plan_text(long)
