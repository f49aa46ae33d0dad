"""The parts of ``pz-agents doctor gpu`` that sample and train a language model.

Each takes a folder of its own, and returns what it did or raises why it could not. Nothing is
downloaded: the model has random weights, and the sizes of Qwen2.5-0.5B where a GPU has room for
them. Without a GPU the same code runs on the CPU.
"""

import gc
import shutil
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import numpy as np
import torch

from pz_agents.algorithms.rows import TrainRow
from pz_agents.cluster.placement import local_devices
from pz_agents.learner.critic import policy_and_critic
from pz_agents.learner.memory import Machine, Shape, plan_memory, shape_of, size_text
from pz_agents.learner.micro_batch import log_probs_of, micro_batch
from pz_agents.learner.policy import PolicyUpdater
from pz_agents.llm_rl.modes import train_both
from pz_agents.llm_rl.rates import Rates, record_rates
from pz_agents.models import GenerateRequest, _gpu, open_model, tiny_folder, vllm
from pz_agents.models._trie_scores import Arithmetic
from pz_agents.models.chat.tokenizer import without_progress_bars
from pz_agents.models.grammar import Grammar, OneOf
from pz_agents.training.metrics import read_metrics
from pz_agents.training.settings import TrainSettings
from pz_agents.types import _UNSCORED, Ids
from pz_envs.errors import InfraError

LARGE_MODEL = "qwen2.5-0.5b"
"""Whose sizes the model has on a GPU."""

_SMALL = Shape(2, 128, 256, 128, 64, 1024, 4096, tied=True, heads=2)

MOST_GAP = 1.0
"""Nats between an engine's log-prob and the learner's. Rounding gives less, old weights more."""

_MOST_GRADIENT_ERROR = 0.1  # relative; bfloat16 gives a few percent
_ROWS, _ROW_TOKENS, _TIMED_UPDATES = 8, 512, 3
_REPLIES, _PROMPT_TOKENS = 96, 256  # as many replies as a step of the recipe has on one card

_RUN: dict[str, Any] = {
    "env": "pz/NumberLine-v0",
    "steps": 2,
    "verdict_episodes": 0,
    "groups_per_step": 2,
    "group_size": 4,
    "max_turns": 1,
    "max_new_tokens": 8,
    "warmup_updates": 0,
    "reward_function": f"{__name__}:alternate",
}
_COLOCATED: dict[str, Any] = {"colocate_all": True, "engines": 1, "learner_ranks": 0}


def alternate(completions: Sequence[Any], **_: Any) -> list[float]:
    """Return rewards that differ within every group, so that no update is skipped."""
    return [float(number % 2) for number in range(len(completions))]


def compare_sampler(folder: Path) -> str:
    """Compare a sampler's log-probs with the learner's: sampled, scored, and under a grammar."""
    model = build_model(folder)
    sampler = open_model(f"vllm:{model}?memory=0.3&context=256" if vllm.available() else model)
    prompt = sampler.render([{"role": "user", "content": "1 + 1"}])
    grammar = Grammar.sequence("go ", OneOf(("north", "south", "east")))
    free, held = sampler.generate(
        [GenerateRequest(prompt, 16, seed=0), GenerateRequest(prompt, 16, seed=0, grammar=grammar)]
    )
    cases = {
        "sampling": (free, free.log_probs),
        "scoring": (free, sampler.score(prompt, [free.token_ids])[0]),
        "a grammar": (held, held.log_probs),
    }
    learner, gaps = _make_learner(model), {}
    for name, (reply, log_probs) in cases.items():
        row = _make_row(np.append(prompt, reply.token_ids), len(prompt), reply.masks)
        with torch.no_grad():
            expected = _log_probs(learner, [row])[0, len(prompt) :].cpu().numpy()
        gaps[name] = float(np.abs(expected - log_probs).max())
    listed = ", ".join(f"{gap:.2g} nats for {name}" for name, gap in gaps.items())
    text = f"the log-probs of {_name_sampler()} differ from the learner's by up to {listed}"
    if not all(gap < MOST_GAP for gap in gaps.values()):
        raise InfraError(f"{text}. Rounding gives less than {MOST_GAP:g}")
    return text


def train_whole_weights(folder: Path) -> str:
    """Train with an FSDP2 rank and an engine on each of up to two GPUs."""
    count = min(len(local_devices()), 2) or 1
    return f"{count} x (FSDP2 rank + engine): {_train(folder, engines=count)}"


def train_adapter(folder: Path) -> str:
    """Train a LoRA adapter beside one engine."""
    return _train(folder, learner_ranks=1, lora_rank=8)


def compare_backends(folder: Path) -> str:
    """Take a step on the same rows with both backends; compare their gradients and speeds."""
    from pz_agents.llm_rl.trl_backend.models import TrlModels

    model = build_model(folder)
    learner = _make_learner(model)
    settings = learner.settings.model_copy(update={"backend": "trl"})
    expected, own_speed = _try_learner(learner)
    del learner
    gc.collect()  # a small card has room for one
    gradients, speed = _try_learner(TrlModels(settings, model).updater)
    error = _relative_difference(expected, gradients)
    text = (
        f"the gradients of the backends differ by {error:.2g} of their norm. pz learns from "
        f"{own_speed:,.0f} tokens a second, and trl from {speed:,.0f}"
    )
    if not error < _MOST_GRADIENT_ERROR:
        raise InfraError(f"{text}. The difference is more than rounding")
    return text


def train_trl_backend(folder: Path) -> str:
    """Train with ``backend=trl``: a rank with its engine on each of up to two GPUs."""
    count = min(len(local_devices()), 2) or 1
    rank = 8 if vllm.runs_on_cpu() else 0  # TRL cannot sync a tied head to that build
    return (
        f"{count} x (TRL + engine): {_train(folder, engines=count, backend='trl', lora_rank=rank)}"
    )


def train_by_trl(folder: Path) -> str:
    """Train as a TRL script does, and resume."""
    from trl import GRPOConfig

    from pz_agents.llm_rl.episode_trainer import EpisodeTrainer

    machine = Machine.here()
    device = {"use_cpu": not machine.gpus, "bf16": bool(machine.gpus and machine.bfloat16)}
    given = {name: _RUN[name] for name in ("env", "max_turns", "reward_function")}
    for steps in (1, 2):
        args = GRPOConfig(
            str(folder),
            max_steps=steps,
            max_completion_length=8,
            lr_scheduler_type="constant",
            **device,
        )
        EpisodeTrainer("tiny", args=args, **given).train(resume_from_checkpoint=steps > 1 or None)
    read_last_step(folder)
    return "`EpisodeTrainer` took a step with TRL's default arguments, and one after a resume"


def measure_learner(folder: Path) -> str:
    """Time updates, put their memory beside the plan's, and check a trie's gradients.

    A card for which pz has fast kernels must pass their proof.
    """
    learner = _make_learner(build_model(folder))
    if _gpu.has_kernels(learner.device) and not learner.is_fast:
        raise InfraError(
            "the learner's fast kernels failed their proof, so runs take the plain ones and are "
            "slower. A warning has named the cause"
        )
    plan = plan_memory(learner.settings, Machine.here())
    _time_updates(learner, [_ROW_TOKENS])  # makes the optimizer's state
    repeated = _time_updates(learner, [_ROW_TOKENS] * _TIMED_UPDATES)
    varied = _time_updates(learner, [_ROW_TOKENS - 7 * n for n in range(1, _TIMED_UPDATES + 1)])
    flops = (8 if learner.recomputes else 6) * plan.shape.parameters * repeated
    kernels = "fast" if learner.is_fast else "plain"
    text = (
        f"{plan.shape.parameters:,} parameters learn from {repeated:,.0f} tokens a second at one "
        f"length, and {varied:,.0f} at new lengths, on the {kernels} kernels"
    )
    if plan.gpus:
        text += (
            f". That is {flops / 1e12:.1f} TFLOP/s. "
            f"Tensors took {size_text(torch.cuda.max_memory_allocated())}; the plan "
            f"says {size_text(plan.learner_bytes)}"
        )
    else:
        text += f". The plan says {size_text(plan.host_bytes)} of memory"
    error = _compare_trie(learner)
    text += f". The gradients of a trie differ from those of padded rows by {error:.2%}"
    if not error < _MOST_GRADIENT_ERROR:
        raise InfraError(f"{text}, which is more than rounding")
    return text


def measure_speed(folder: Path) -> str:
    """Time pz's sampler and learner, and record their rates for ``plan``."""
    model, machine = build_model(folder), Machine.here()
    parameters, sampler = shape_of(model).parameters, open_model(model)
    reply_tokens = 128 if shape_of(model).width > _SMALL.width else 8
    _time_replies(sampler, reply_tokens, seed=0)  # compiles, and captures graphs
    sampling = _time_replies(sampler, reply_tokens, seed=1)
    del sampler
    gc.collect()
    learner = _make_learner(model)
    _time_updates(learner, [_ROW_TOKENS, _ROW_TOKENS - 7])  # compiles, also for other lengths
    learning = _time_updates(learner, [_ROW_TOKENS] * _TIMED_UPDATES)
    rates = Rates(
        card=torch.cuda.get_device_name() if machine.gpus else "",
        gpu_bytes=machine.gpu_bytes,
        parameters=parameters,
        sampler="pz",
        source="doctor",
        replies=_REPLIES,
        sampling=sampling,
        learning=learning,
    )
    record_rates(rates)
    return (
        f"{parameters:,} parameters sample {sampling:,.0f} tokens a second in {_REPLIES} replies, "
        f"and learn from {learning:,.0f}. `pz-agents plan` now has these rates"
    )


def _time_replies(sampler: Any, tokens: int, seed: int) -> float:
    """Return the tokens a second of replies to random prompts, each of which a group shares."""
    rng, vocabulary = np.random.default_rng(seed), sampler.network.config.vocab_size
    prompts = rng.integers(vocabulary, size=(_REPLIES // 8, _PROMPT_TOKENS), dtype=np.int32)
    requests = [GenerateRequest(prompts[n // 8], tokens, seed=n) for n in range(_REPLIES)]
    began = time.perf_counter()
    replies = sampler.generate(requests)
    return sum(len(reply.token_ids) for reply in replies) / (time.perf_counter() - began)


def read_last_step(folder: Path) -> dict[str, Any]:
    """Return the metrics of a run's second step; raise if it or an update is missing."""
    last = dict(read_metrics(folder / "metrics.jsonl")[-1])
    if last["step"] != 2:
        raise InfraError(f"the run ended at step {last['step']} of 2")
    if any(value for name, value in last.items() if name.endswith("skipped_updates")):
        raise InfraError("an update was skipped, because its loss or gradient was not finite")
    return last


def _name_sampler() -> str:
    return "vLLM" if vllm.available() else "transformers (vLLM is not installed)"


def build_model(folder: Path) -> str:
    """Return the model, which all parts share. It lies beside ``folder``."""
    from transformers import AutoConfig, AutoModelForCausalLM

    model = folder.with_name("model")
    if model.is_dir():
        return str(model)
    machine = Machine.here()
    large = TrainSettings(**_RUN, **_COLOCATED, model=LARGE_MODEL)
    shape = shape_of(LARGE_MODEL) if machine.gpus and plan_memory(large, machine).fits else _SMALL
    config = AutoConfig.for_model(
        "qwen2",
        **{"hidden_size": shape.width, "intermediate_size": shape.inner},
        **{"num_hidden_layers": shape.layers, "num_attention_heads": shape.heads},
        num_key_value_heads=shape.heads * shape.keys // shape.queries,
        **{"vocab_size": shape.vocabulary, "max_position_embeddings": _SMALL.context},
        **{"tie_word_embeddings": shape.tied, "pz_template": "compact"},
        eos_token_id=AutoConfig.from_pretrained(tiny_folder()).eos_token_id,
    )
    torch.manual_seed(0)
    unfinished = shutil.copytree(tiny_folder(), folder / "model")  # for its tokenizer
    with without_progress_bars():
        AutoModelForCausalLM.from_config(config, dtype=torch.bfloat16).save_pretrained(unfinished)
    return str(unfinished.rename(model))


def _train(folder: Path, **layout: Any) -> str:
    """Train two steps. In the second, the engines must sample with the weights of the first."""
    model = build_model(folder)
    rate = 2.5 / shape_of(model).width  # so high that one update changes every answer
    settings = TrainSettings(**_RUN, **_COLOCATED | layout, model=model, learning_rate=rate)
    train_both(settings, folder)
    gap = read_last_step(folder)["engine_gap"]
    if not gap < MOST_GAP:
        raise InfraError(
            f"after new weights, a log-prob of an engine is {gap:.2f} nats from the learner's, so "
            "it does not sample with them"
        )
    return (
        f"{_name_sampler()} took up an update at `engine_memory` {settings.engine_share:g}, and "
        f"agrees with the learner to {gap:.2g} nats"
    )


def _make_learner(model: str) -> PolicyUpdater:
    sizes: Any = {"groups_per_step": _ROWS, "max_tokens_per_microbatch": _ROWS * _ROW_TOKENS}
    policy: Any = open_model(model)
    return policy_and_critic(TrainSettings(**_RUN | sizes, model=model), policy)[0]


def _make_row(ids: Ids, first: int, masks: Sequence[bytes] = ()) -> TrainRow:
    """Return a row whose tokens from ``first`` on are trained, under a grammar's ``masks``."""
    mask, unused = np.arange(len(ids)) >= first, np.zeros(len(ids), np.int32)
    log_probs = np.where(mask, _UNSCORED, 0.0).astype(np.float32)
    fields = (ids.astype(np.int32), mask, log_probs, unused, unused, mask.astype(np.float32))
    return TrainRow(*fields, "", "", token_masks=dict(enumerate(masks, first)))


def _log_probs(learner: PolicyUpdater, rows: Sequence[TrainRow], trie: bool = False) -> Any:
    batch = micro_batch(rows, np.arange(len(rows)), [0] * len(rows), learner.device)
    if trie:  # as the learner reads them
        return learner.measure_log_probs(batch)
    return log_probs_of(learner.module, batch, 1.0, Arithmetic(learner.autocast))[0]


def _draw_ids(learner: PolicyUpdater, length: int) -> Any:
    vocabulary = learner.module.config.vocab_size
    return np.random.default_rng(length).integers(vocabulary, size=(_ROWS, length))


def _time_updates(learner: PolicyUpdater, lengths: Sequence[int]) -> float:
    """Return the tokens a second of one update at each of these row lengths."""
    began = time.perf_counter()
    for length in lengths:
        rows = [_make_row(ids, length // 2) for ids in _draw_ids(learner, length)]
        learner.take_one(learner.step_rows(rows))
    if learner.device.type == "cuda":
        torch.cuda.synchronize()
    return _ROWS * sum(lengths) / (time.perf_counter() - began)


def _try_learner(learner: PolicyUpdater) -> tuple[list[torch.Tensor], float]:
    """Return the gradients of fixed rows, on the host, and then the tokens a second of updates."""
    rows = [_make_row(ids, 64) for ids in _draw_ids(learner, 128)]
    learner.accumulate(learner.step_rows(rows))
    gradients = [weight.grad.cpu() for weight in learner.module.parameters()]
    learner.module.zero_grad(set_to_none=True)
    _time_updates(learner, [_ROW_TOKENS])  # makes the optimizer's state
    return gradients, _time_updates(learner, [_ROW_TOKENS] * _TIMED_UPDATES)


def _compare_trie(learner: PolicyUpdater) -> float:
    """Return the relative difference of the gradients of a trie and of padded rows."""
    ids, shared = _draw_ids(learner, 128), 112
    ids[:, :shared] = ids[0, :shared]
    rows = [_make_row(row, shared) for row in ids]
    weights = [weight for weight in learner.module.parameters() if weight.requires_grad]
    plain, trie = (
        torch.autograd.grad(_log_probs(learner, rows, trie).sum(), weights)
        for trie in (False, True)
    )
    return _relative_difference(plain, trie)


def _relative_difference(expected: Sequence[torch.Tensor], found: Sequence[torch.Tensor]) -> float:
    pairs = zip(expected, found, strict=True)
    error = sum(float((one - other).norm()) ** 2 for one, other in pairs)
    return float((error / sum(float(one.norm()) ** 2 for one in expected)) ** 0.5)
