"""The learner on a GPU with a model of a real size; without one there is nothing to see."""

from __future__ import annotations

from dataclasses import replace
from functools import partial

import numpy as np
import pytest
import torch
from learner_cases import prompted_rows, tiny_updaters, update_gradient
from transformers import Qwen2Config, Qwen2ForCausalLM

from pz_agents.algorithms import grpo
from pz_agents.algorithms.rows import TrainRow
from pz_agents.learner.policy import PolicyUpdater
from pz_agents.models import _gpu
from pz_agents.training.settings import TrainSettings

pytestmark = [
    pytest.mark.gpu,
    pytest.mark.timeout(600),
    pytest.mark.skipif(not torch.cuda.is_available(), reason="needs a CUDA device"),
]


def qwen_1_5b() -> Qwen2ForCausalLM:
    """Random weights in the shape of Qwen2.5-1.5B."""
    config = Qwen2Config(
        vocab_size=151936,
        hidden_size=1536,
        intermediate_size=8960,
        num_hidden_layers=28,
        num_attention_heads=12,
        num_key_value_heads=2,
        tie_word_embeddings=True,
    )
    torch.manual_seed(0)
    with torch.device("cuda"):
        return Qwen2ForCausalLM(config).bfloat16().eval()


def rows(lengths=(900, 400, 650, 300, 800, 120, 500, 700)) -> list[TrainRow]:
    rng = np.random.default_rng(0)
    found = []
    for index, length in enumerate(lengths):
        mask = np.arange(length) >= length // 2
        zeros = np.zeros(length, np.int32)
        found.append(
            TrainRow(
                ids=rng.integers(5, 150_000, size=length).astype(np.int32),
                mask=mask,
                log_probs=np.where(mask, -12.0, 0.0).astype(np.float32),
                versions=zeros,
                turns=zeros,
                advantages=np.where(mask, (-1.0) ** index, 0.0).astype(np.float32),
                trajectory_id=str(index),
                group_id="g",
            )
        )
    return found


def updater(module, **changes) -> PolicyUpdater:
    given = {
        "env": "pz/Countdown-v0",
        "steps": 2,
        "learning_rate": 1e-5,
        "correction": "token_truncate",
        **changes,
    }
    return PolicyUpdater(module, TrainSettings(**given), partial(grpo.loss, options=grpo.Options()))


@pytest.mark.parametrize(
    "changes",
    [
        {"algorithm": "ppo", "options": {"beta": 0.1, "critic_update_steps": 1}},
        {"lora_rank": 4, "options": {"beta": 0.1}, "gradient_checkpointing": True},
    ],
    ids=["critic", "lora-recomputed"],
)
def test_fast_kernels_are_chosen_and_agree_with_plain_ones(changes, monkeypatch):
    if not _gpu.has_kernels(torch.device("cuda")):
        pytest.skip("needs Triton, and Ampere or a later card")
    monkeypatch.setattr(_gpu, "LEAST_COMPILED", 0)
    make = partial(tiny_updaters, config={"head_dim": 64}, device="cuda", **changes)
    fast = make()
    monkeypatch.setattr(_gpu, "has_kernels", lambda device: False)
    for one, plain in zip(fast, make(), strict=True):
        assert (one.is_fast, plain.is_fast) == (True, False)
        for prompt in (10, 700):
            found, expected = (
                update_gradient(updater, prompted_rows(prompt=prompt)) for updater in (one, plain)
            )
            assert (found - expected).norm() < 0.05 * expected.norm()


def test_fused_adamw_goes_on_from_a_checkpoint(tmp_path, monkeypatch):
    monkeypatch.setattr(_gpu, "has_kernels", lambda device: False)
    (first,), (second,) = tiny_updaters(device="cuda"), tiny_updaters(device="cuda")
    first.take(first.step_rows(prompted_rows()))
    second.resume(first.checkpoint(tmp_path), tmp_path)
    second.take(second.step_rows(prompted_rows()))
    assert second.optimizer.param_groups[0]["fused"]
    assert {float(state["step"]) for state in second.optimizer.state.values()} == {2}


@pytest.mark.parametrize("rank", [0, 16])
def test_a_step_of_a_model_of_a_billion_weights_moves_what_is_trained(rank):
    module = qwen_1_5b()
    one = updater(module, lora_rank=rank)
    assert one.autocast == torch.bfloat16
    trained = [p for p in module.parameters() if p.requires_grad]
    assert {p.dtype for p in trained} == {torch.float32}
    before = [p.detach().clone() for p in trained]
    step = one.step_rows(rows())
    torch.cuda.reset_peak_memory_stats()
    for _ in range(2):
        one.accumulate(step)
        metrics = one.clip_and_set_lr()
        one.optimizer.step()
        module.zero_grad(set_to_none=True)
    assert one.updates == 2
    assert 0 < metrics["grad_norm"] < float("inf")
    moved = [not torch.equal(p, old) for p, old in zip(trained, before, strict=True)]
    assert sum(moved) > len(moved) / 2
    weights = sum(p.numel() for p in module.parameters())
    assert torch.cuda.max_memory_allocated() < weights * (20 if rank == 0 else 8) + 40e9


def test_out_of_memory_on_the_gpu_recomputes_activations():
    module = qwen_1_5b()
    one = updater(module, max_tokens_per_microbatch=0, lora_rank=16)
    step = one.step_rows([replace(row) for row in rows((1024,) * 16)])
    torch.cuda.empty_cache()
    total = torch.cuda.get_device_properties(0).total_memory
    used = torch.cuda.memory_allocated()
    # Too little room for the activations of all rows.
    torch.cuda.set_per_process_memory_fraction(min((used + 12e9) / total, 1.0))
    try:
        one.accumulate(step)
    finally:
        torch.cuda.set_per_process_memory_fraction(1.0)
    assert one.out_of_memory >= 1
    assert one.recomputes
    assert np.isfinite(one.clip_and_set_lr()["grad_norm"])
