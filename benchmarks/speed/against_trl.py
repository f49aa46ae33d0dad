"""A GRPO step of pz beside one of TRL's GRPOTrainer, on the same prompts, in CPU seconds.

    python benchmarks/speed/against_trl.py [--steps N] [--tasks single multi] [--model NAME]

single: GSM8K, 1 question x 8 replies of at most 64 tokens.
multi:  ALFWorld, 1 game x 4 episodes x 6 turns of at most 12 tokens.

pz has its defaults, with its own learner and with `backend=trl`. Plain TRL has its fastest settings
on a CPU: bfloat16 weights where the CPU has the instructions, fused AdamW, no recomputation,
micro-batches of 4 rows, and in several turns a `rollout_func` that keeps the KV cache. The reward
is a hash of the reply, so all train on every row. Each side runs in a fresh process with one
thread; loading and compiling are not counted.
It needs the data: pz-envs data get math alfworld
"""

from __future__ import annotations

import argparse
import multiprocessing
import resource
import sys
import tempfile
import time
import zlib
from collections.abc import Callable, Sequence
from concurrent.futures import ProcessPoolExecutor
from contextlib import closing, redirect_stdout
from pathlib import Path
from typing import Any, NamedTuple

TASKS: dict[str, dict[str, Any]] = {
    "single": {"env": "pz/GSM8K-v0", "group_size": 8, "max_turns": 1, "max_new_tokens": 64},
    "multi": {"env": "pz/ALFWorld-v0", "group_size": 4, "max_turns": 6, "max_new_tokens": 12}
    | {"template": "brief"},
}
GROUPS = 1
MICRO_BATCH = 4

Prompts = list[tuple[int, list[int]]]
"""The seed and the first prompt of each task, in the order in which they were played."""


class Result(NamedTuple):
    """Means over the steps of one side, and the peak memory of its process."""

    seconds: float
    sampling: float
    tokens: float
    gigabytes: float


def reward(completions: Sequence[Any], **_: Any) -> list[float]:
    """Return a number for each reply that differs between different replies."""
    return [zlib.crc32(repr(completion).encode()) % 1000 / 1000 for completion in completions]


def summarize(steps: int, seconds: float, sampling: float, tokens: float) -> Result:
    """Return the result of totals over ``steps`` steps."""
    peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
    gigabytes = peak / 1e9 * (1 if sys.platform == "darwin" else 1024)
    return Result(seconds / steps, sampling / steps, tokens / steps, gigabytes)


def load_kernels() -> None:
    """Compile pz's kernels on a small network of the width at which they use integers."""
    import numpy as np
    from transformers import LlamaConfig, LlamaForCausalLM

    from pz_agents.models import GenerateRequest, _cpu
    from pz_agents.models._cpu.runner import CompiledRunner
    from pz_agents.models._trie_scores import Arithmetic, candidate_log_probs
    from pz_agents.models.sampler.replies import Reply
    from pz_agents.models.sampler.scheduler import Sampler

    sizes = {"hidden_size": _cpu.INTEGER_WIDTH, "intermediate_size": 64, "num_hidden_layers": 1}
    network, ids = LlamaForCausalLM(LlamaConfig(vocab_size=64, **sizes)), np.ones(3, np.int32)
    Sampler(CompiledRunner(network), 0).generate([Reply(GenerateRequest(ids, 1, seed=0))])
    scores, _ = candidate_log_probs(network, [ids], [[ids]], Arithmetic(integers=True))
    scores.sum().backward()


def run_pz(
    model: str, task: str, steps: int, lora_rank: int = 0, backend: str = "pz"
) -> tuple[Result, Prompts]:
    """Take the steps with pz; with an adapter it only samples."""
    from pz_agents.algorithms import find_trainer
    from pz_agents.training.run import settings_of

    values = {"model": model, "steps": steps, "groups_per_step": GROUPS, "lora_rank": lora_rank}
    values |= {"reward_function": f"{Path(__file__).resolve()}:reward", "backend": backend}
    settings = settings_of(TASKS[task] | values | {"preset": "none"}, __name__)
    prompts: Prompts = []
    sampling = tokens = 0.0
    load_kernels()
    with (
        tempfile.TemporaryDirectory() as folder,
        closing(find_trainer(settings)(settings, Path(folder), None)) as trainer,
    ):
        trainer.collector._make_env("train", trainer.collector.environments[0])(
            settings.env
        ).close()

        def collect(step: int) -> None:
            nonlocal sampling, tokens
            began = time.process_time()
            trainer.collect(step)
            sampling += time.process_time() - began
            tokens += sum(episode.sampled_tokens for episode in trainer._played)
            for first in trainer._played[:: settings.group_size]:
                prompts.append((first.env_seed, first.steps[0].sample.prompt_ids.tolist()))

        began = time.process_time()
        if lora_rank:
            collect(1)
        else:
            trainer.take_steps(1, steps, collect, lambda *_: True)
        seconds = time.process_time() - began
    return summarize(1 if lora_rank else steps, seconds, sampling, tokens), prompts


def make_rollout(model: str, task: dict[str, Any], seeds: dict[str, int]) -> Callable[..., Any]:
    """Return TRL's ``rollout_func``: all episodes in one padded batch with one KV cache."""
    import torch
    from torch.nn.utils.rnn import pad_sequence
    from transformers import DynamicCache

    from pz_agents.models import model_folder
    from pz_agents.models.weights.loading import read_tokenizer
    from pz_envs import make_env

    chat = read_tokenizer(model_folder(model), None)
    end = chat.end_of_turn_id
    envs = [make_env(task["env"], purpose="train") for _ in range(GROUPS * task["group_size"])]

    @torch.no_grad()
    def rollout(prompts: list[str], trainer: Any) -> dict[str, Any]:
        for env, prompt in zip(envs, prompts, strict=True):
            env.reset(seed=seeds[prompt])
        texts = trainer.processing_class(prompts).input_ids
        openings, is_own = [list(ids) for ids in texts], [[] for _ in texts]
        cache, read = DynamicCache(), [0] * len(texts)
        mask = torch.zeros(len(texts), 0, dtype=torch.long)
        for turn in range(1, task["max_turns"] + 1):
            starts, live = [*map(len, texts)], set(range(len(texts)))
            for _ in range(task["max_new_tokens"]):
                unread = [torch.tensor(ids[n:]).long() for ids, n in zip(texts, read, strict=True)]
                ids = pad_sequence(unread, batch_first=True, padding_value=-1, padding_side="left")
                mask, read = torch.cat([mask, ids >= 0], 1), [*map(len, texts)]
                positions = (mask.cumsum(1) - 1).relu()[:, -ids.shape[1] :]
                logits = trainer.model(ids.relu(), mask, positions, cache, logits_to_keep=1).logits
                drawn = logits[:, -1].float().softmax(-1).multinomial(1)[:, 0].tolist()
                for row in live:
                    texts[row].append(drawn[row])
                    is_own[row].append(1)
                if not (live := {row for row in live if drawn[row] != end}):
                    break
            for env, text, own, start in zip(envs, texts, is_own, starts, strict=True):
                message = {"role": "user", "content": env.step(chat.decode(text[start:]))[0]}
                if turn < task["max_turns"]:
                    answer = [end] * (text[-1] != end)
                    answer += chat.render([message], continuation=True).tolist()
                    text += answer
                    own += [0] * len(answer)
        replies = [text[len(ids) :] for text, ids in zip(texts, openings, strict=True)]
        return {
            "prompt_ids": openings,
            "completion_ids": replies,
            "logprobs": None,
            "env_mask": is_own,
        }

    return rollout


def run_trl(model: str, name: str, steps: int, prompts: Prompts) -> Result:
    """Take the steps with TRL, on the prompts that pz played."""
    import torch
    from datasets import Dataset
    from transformers import AutoTokenizer
    from trl import GRPOConfig, GRPOTrainer

    from pz_agents.cpu.features import has_bfloat16
    from pz_agents.models import model_folder

    torch.set_num_threads(1)
    task, folder = TASKS[name], str(model_folder(model))
    tokenizer = AutoTokenizer.from_pretrained(folder)
    texts = [tokenizer.decode(ids) for _, ids in prompts]
    if tokenizer(texts).input_ids != [ids for _, ids in prompts]:
        raise SystemExit(f"TRL would read other tokens than pz with the tokenizer of {model}")
    seeds = {text: seed for text, (seed, _) in zip(texts, prompts, strict=True)}
    totals = {"sampling": 0.0, "tokens": 0.0}

    class Timed(GRPOTrainer):
        def _generate_and_score_completions(self, inputs: Any) -> Any:
            began = time.process_time()
            batch = super()._generate_and_score_completions(inputs)
            totals["sampling"] += time.process_time() - began
            totals["tokens"] += int((batch["completion_mask"] * batch.get("tool_mask", 1)).sum())
            return batch

    with tempfile.TemporaryDirectory() as output, redirect_stdout(sys.stderr):
        config = GRPOConfig(
            output,
            max_steps=steps,
            num_generations=task["group_size"],
            max_completion_length=task["max_new_tokens"],
            per_device_train_batch_size=MICRO_BATCH,
            gradient_accumulation_steps=GROUPS * task["group_size"] // MICRO_BATCH,
            model_init_kwargs={"dtype": "bfloat16" if has_bfloat16() else "float32"},
            bf16=False,
            use_cpu=True,
            optim="adamw_torch_fused",
            gradient_checkpointing=False,
            shuffle_dataset=False,
            save_strategy="no",
            report_to="none",
            disable_tqdm=True,
        )
        rollout = make_rollout(model, task, seeds) if task["max_turns"] > 1 else None
        data = Dataset.from_dict({"prompt": texts})
        trainer = Timed(folder, reward, config, data, rollout_func=rollout)
        began = time.process_time()
        trainer.train()
        return summarize(steps, time.process_time() - began, **totals)


def in_process(function: Callable[..., Any], *arguments: Any) -> Any:
    """Return the function's result from a fresh process."""
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
        return pool.submit(function, *arguments).result()


def main() -> None:
    """Measure and print."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--model", default="HuggingFaceTB/SmolLM2-135M-Instruct")
    parser.add_argument("--steps", type=int, default=1)
    parser.add_argument("--tasks", nargs="+", choices=TASKS, default=list(TASKS))
    given = parser.parse_args()
    print(
        f"{'':<20}{'step s':>8}{'sampling s':>12}{'sampled tokens':>16}{'peak GB':>9}{'ratio':>7}"
    )
    for task in given.tasks:
        ours, prompts = in_process(run_pz, given.model, task, given.steps)
        theirs = in_process(run_trl, given.model, task, given.steps, prompts)
        backend, _ = in_process(run_pz, given.model, task, given.steps, 0, "trl")
        sides = {"pz": ours, "backend=trl": backend, "TRL": theirs}
        for side, (seconds, sampling, tokens, gigabytes) in sides.items():
            figures = f"{seconds:>8.1f}{sampling:>12.1f}{tokens:>16.0f}{gigabytes:>9.1f}"
            print(f"{task + ', ' + side:<20}{figures}{seconds / ours.seconds:>7.1f}", flush=True)
        print(f"{task}: backend=trl takes {backend.seconds / theirs.seconds:.2f} times TRL's time")
    adapted, _ = in_process(run_pz, given.model, task, given.steps, 16)
    print(
        f"{task}, pz with LoRA: sampling takes {adapted.sampling / ours.sampling:.2f} times as long"
    )


if __name__ == "__main__":
    main()
