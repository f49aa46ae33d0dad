"""Times the steps of TRL's ``GRPOTrainer``, with its fastest settings.

One trainer, and so one vLLM engine, does all works. A ``rollout_func`` plays pz's tasks with pz's
prompts, and gives each reply the length that it had in pz. Without pz's steps it draws tasks and
lengths of the same kind.
"""

import gc
import statistics
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

import numpy as np
import torch
from datasets import Dataset
from transformers import AutoTokenizer, PrinterCallback, TrainerCallback
from trl import GRPOConfig, GRPOTrainer
from trl.generation.vllm_generation import extract_logprobs

from gpu_step_parts.works import (
    BETA,
    TEMPLATE,
    Episode,
    Job,
    Report,
    Step,
    Work,
    hash_replies,
    read_clock,
    read_memory,
)
from pz_agents.prompting.conversation import find_template, for_family, system_text, user_text
from pz_envs import make_env

_PLAIN_WARM_UP_TOKENS = 16
"""``generate`` compiles nothing, so its warm-up has short replies. Whole ones may take a minute."""


@dataclass(slots=True)
class Row:
    """An episode as TRL takes it: a prompt, and a completion whose replies are in ``mask``."""

    prompt: list[int]
    completion: list[int] = field(default_factory=list)
    mask: list[int] = field(default_factory=list)
    log_probs: list[float] = field(default_factory=list)
    replies: list[int] = field(default_factory=list)

    def add_reply(self, ids: Sequence[int], log_probs: Sequence[float]) -> None:
        """Append sampled tokens."""
        self.completion += ids
        self.mask += [1] * len(ids)
        self.log_probs += log_probs
        self.replies.append(len(ids))

    def add_message(self, ids: Sequence[int]) -> None:
        """Append tokens that are not trained."""
        self.completion += ids
        self.mask += [0] * len(ids)
        self.log_probs += [0.0] * len(ids)


class Game:
    """An environment that speaks in the words of pz's prompts."""

    def __init__(self, env: str, tokenizer: Any) -> None:
        self._env = make_env(env, purpose="train", admissible_commands=True)
        self._template = for_family(find_template(TEMPLATE), self._env.family, self._env.reply_tag)
        self._tokenizer = tokenizer
        # The chat template's text after a past reply, and before and after the next message.
        turns = [("user", "?"), ("assistant", "REPLY"), ("user", "MESSAGE")]
        self._before, self._after = self._render(turns).split("REPLY")[1].split("MESSAGE")

    def reset(self, seed: int) -> str:
        """Begin a task, and return its first prompt."""
        observation, info = self._env.reset(seed=seed)
        system = system_text(self._template, info.get("instruction", ""), self._env.reply_tag)
        return self._render([("system", system), ("user", self._write(observation, info))])

    def step(self, reply: Sequence[int]) -> str | None:
        """Play a reply, and return the text that follows it; None if the episode is over."""
        text = self._tokenizer.decode(reply, skip_special_tokens=True)
        observation, _, terminated, truncated, info = self._env.step(text)
        if terminated or truncated:
            return None
        return self._before + self._write(observation, info) + self._after

    def _write(self, observation: str, info: Mapping[str, Any]) -> str:
        return user_text(self._template, observation, info.get("admissible_commands"))

    def _render(self, turns: Sequence[tuple[str, str]]) -> str:
        messages = [{"role": role, "content": content} for role, content in turns]
        return self._tokenizer.apply_chat_template(
            messages, add_generation_prompt=True, tokenize=False
        )


def draw_episodes(work: Work, step: int) -> list[Episode]:
    """Return tasks and lengths of replies for a step that pz has not played."""
    rng = np.random.default_rng(step)
    episodes = []
    for seed in rng.integers(2**31, size=work.groups).repeat(work.group_size).tolist():
        replies = [work.tokens] * work.turns
        if work.is_unequal:
            replies = rng.geometric(work.end_chance, work.turns).clip(max=work.tokens).tolist()
        episodes.append(Episode(seed=seed, prompt=(), replies=tuple(replies), length=0))
    return episodes


class Timer(TrainerCallback):
    """Plays the episodes of a job's works for one trainer, and reports its steps."""

    def __init__(self, job: Job, report: Report) -> None:
        self._job, self._report = job, report
        self._tokenizer = AutoTokenizer.from_pretrained(job.model, padding_side="left")
        self._work = job.works[0]
        self._games: list[Game] = []
        self._episodes: list[Episode] = []
        self._began = self._sampled = 0.0
        self._done = 0
        self._trainer = self._make_trainer()

    def _make_trainer(self) -> GRPOTrainer:
        job, work, has_card = self._job, self._work, torch.cuda.is_available()
        sampler: dict[str, Any] = {}
        if "vllm" in job.contender:
            sampler = {"use_vllm": True, "vllm_mode": "colocate"}
            sampler["vllm_gpu_memory_utilization"] = job.trl_engine_memory
        elif job.contender == "trl-compiled":
            sampler = {"cache_implementation": "static"}
        # A static cache refuses the bfloat16 values of float32 weights under autocast.
        dtype = "bfloat16" if job.contender in ("trl-vllm-bf16", "trl-compiled") else "float32"
        config = GRPOConfig(
            str(job.folder),
            beta=BETA,
            num_generations=work.group_size,
            per_device_train_batch_size=work.groups * work.group_size,
            model_init_kwargs={"dtype": dtype, "attn_implementation": "sdpa"},
            bf16=has_card,
            use_cpu=not has_card,
            optim="adamw_torch_fused",
            gradient_checkpointing=False,
            pad_to_multiple_of=None,
            shuffle_dataset=False,
            save_strategy="no",
            logging_strategy="no",
            logging_nan_inf_filter=False,
            report_to="none",
            disable_tqdm=True,
            **sampler,
        )
        trainer = GRPOTrainer(
            str(job.model),
            hash_replies,
            config,
            Dataset.from_dict({"prompt": [""] * work.groups * job.steps}),
            processing_class=self._tokenizer,
            rollout_func=self._play,
            callbacks=[self],
        )
        trainer.remove_callback(PrinterCallback)
        if not trainer.use_vllm:
            trainer.generation_config.suppress_tokens = trainer.eos_token_ids
            trainer.generation_config.disable_compile = job.contender != "trl-compiled"
        return trainer

    def time_work(self, work: Work) -> None:
        """Take the steps of a work, with the largest micro-batch that the card has room for."""
        count = work.groups * work.group_size
        self._work, self._done = work, 0
        self._games = [Game(work.env, self._tokenizer) for _ in range(count)]
        most = max(self._job.trl_tokens // self._estimate_row(), 1)
        while True:
            size = max(size for size in range(1, most + 1) if count % size == 0)
            try:
                return self._train(size, count // size)
            except torch.OutOfMemoryError:
                if size == 1:
                    raise
                self._report(f"{self._job.contender}, {work.name}: {size} rows do not fit")
                most = size - 1

    def _estimate_row(self) -> int:
        """Return about how many tokens the longest row of a step has."""
        work, lengths = self._work, []
        for episode in self._plan_step()[:: work.group_size]:
            prompt = self._games[0].reset(episode.seed)
            message = (self._games[0].step([]) or "") * (work.turns - 1)
            lengths.append(len(self._encode([prompt + message])[0]))
        return max(lengths) + work.turns * work.tokens

    def _train(self, micro_batch: int, micro_batches: int) -> None:
        trainer, arguments = self._trainer, self._trainer.args
        arguments.per_device_train_batch_size = trainer._train_batch_size = micro_batch
        arguments.gradient_accumulation_steps = arguments.steps_per_generation = micro_batches
        arguments.max_steps = self._job.steps - self._done
        trainer._buffered_inputs, trainer._last_loaded_step = None, -1
        trainer.model.zero_grad()
        gc.collect()
        if torch.cuda.is_available():
            torch.cuda.empty_cache()
            torch.cuda.reset_peak_memory_stats()
        self._began = read_clock()
        trainer.train()

    def _plan_step(self) -> Sequence[Episode]:
        played = self._job.played.get(self._work.name, ())
        if self._done < len(played):
            return played[self._done]
        return draw_episodes(self._work, self._done)

    def _encode(self, texts: Sequence[str]) -> list[list[int]]:
        return self._tokenizer(texts, add_special_tokens=False).input_ids if texts else []

    def _play(self, _: list[str], trainer: GRPOTrainer) -> dict[str, Any]:
        """Play a step's episodes, all turns in step; this is the ``rollout_func``."""
        plans, games = self._plan_step(), self._games
        prompts = [game.reset(plan.seed) for game, plan in zip(games, plans, strict=True)]
        rows = [Row(prompt) for prompt in self._encode(prompts)]
        live, turn = list(range(len(rows))), 0
        while live:
            self._sample([rows[index] for index in live], [plans[i].replies[turn] for i in live])
            turn += 1
            messages = {}
            for index in live:
                row = rows[index]
                message = games[index].step(row.completion[-row.replies[-1] :])
                if message is not None and turn < len(plans[index].replies):
                    messages[index] = message
            live = list(messages)
            for index, ids in zip(live, self._encode(list(messages.values())), strict=True):
                rows[index].add_message(ids)
        self._episodes = [
            Episode(
                seed=plan.seed,
                prompt=tuple(row.prompt),
                replies=tuple(row.replies),
                length=len(row.prompt) + len(row.completion),
            )
            for plan, row in zip(plans, rows, strict=True)
        ]
        self._sampled = read_clock()
        return {
            "prompt_ids": [row.prompt for row in rows],
            "completion_ids": [row.completion for row in rows],
            "logprobs": [row.log_probs for row in rows] if trainer.use_vllm else None,
            "env_mask": [row.mask for row in rows],
        }

    def _sample(self, rows: Sequence[Row], lengths: Sequence[int]) -> None:
        """Add a reply of the given length to each row."""
        trainer, prompts = self._trainer, [row.prompt + row.completion for row in rows]
        if trainer.use_vllm:
            from vllm import SamplingParams

            # TRL's own call, but for a limit for each request, and for texts that nobody reads.
            options = {"logprobs": 0, "ignore_eos": True, "detokenize": False}
            outputs = trainer.vllm_generation.llm.generate(
                [{"prompt_token_ids": prompt} for prompt in prompts],
                [SamplingParams(max_tokens=length, **options) for length in lengths],
                use_tqdm=False,
            )
            for row, output, scores in zip(
                rows, outputs, extract_logprobs(outputs)[0], strict=True
            ):
                row.add_reply(output.outputs[0].token_ids, [score[0] for score in scores])
            return
        # `generate` keeps a finished row in its batch, so cutting the replies costs the same.
        limit = max(lengths)
        if self._job.contender == "trl" and not self._done:
            limit = min(limit, _PLAIN_WARM_UP_TOKENS)
        trainer.generation_config.max_new_tokens = limit
        replies = trainer._generate_single_turn(prompts, None, 1)[0]
        for row, reply, length in zip(rows, replies, lengths, strict=True):
            row.add_reply(reply[:length], [0.0] * len(reply[:length]))

    def on_step_end(self, args: GRPOConfig, *_: Any, **__: Any) -> None:
        """Report a step."""
        ended = read_clock()
        remark = f"micro_batches={args.gradient_accumulation_steps}"
        metrics = self._trainer._metrics["train"]
        if gaps := metrics.pop("sampling/sampling_logp_difference/mean", None):
            remark += f" engine_gap={statistics.fmean(gaps):.3g}"
        self._report(
            Step(
                work=self._work.name,
                began=self._began,
                sampling=self._sampled - self._began,
                learning=ended - self._sampled,
                memory=read_memory(),
                episodes=self._episodes,
                remark=remark,
            )
        )
        self._done += 1
        self._began = read_clock()


def run(job: Job, report: Report) -> None:
    """Take the steps of all the job's works."""
    # cuDNN's attention builds a plan for every new length of a batch.
    torch.backends.cuda.enable_cudnn_sdp(False)
    timer = Timer(job, report)
    for work in job.works:
        timer.time_work(work)
    report(None)
