"""TRL trains on a pz environment; ``test_partners.py`` runs this file with the newest TRL."""

from __future__ import annotations

import json
import random
from functools import partial
from pathlib import Path
from typing import Any, ClassVar

import pytest
import torch
import trl
from partners import move, read_snippet
from tiny_recipe import Recipe, tiny_config, tiny_tokenizer
from transformers import Qwen2ForCausalLM

import pz_envs
from pz_envs.bridges.chat import Game

ENV = "pz/NumberLine-v0"


class Recorded(Game):
    """Keeps what every rollout did: its seed, then commands and answers; at last the reward."""

    rollouts: ClassVar[list[list[Any]]] = []

    def reset(self, *, seed: int | None = None, **row: Any) -> str:
        text = super().reset(seed=seed, **row)
        self._record = [seed, text]
        self.rollouts.append(self._record)
        return text

    def act(self, command: str) -> str:
        """Do something.

        Args:
            command: What to do.
        """
        answer = super().act(command)
        self._record += [command, answer]
        return answer

    def get_reward(self) -> float:
        self._record.append(super().get_reward())
        return super().get_reward()


def test_trl_trains_on_groups_that_play_one_task(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    tokenizer = tiny_tokenizer(8192)
    template = Path(trl.__file__).parent / "chat_templates" / "qwen3.jinja"
    tokenizer.chat_template = template.read_text()
    torch.manual_seed(0)
    recipe = Recipe(layers=1, hidden=32, key_value_heads=1, feed_forward=32, context=8192)
    model = Qwen2ForCausalLM(tiny_config(recipe))
    before = model.model.embed_tokens.weight.detach().clone()
    luck = random.Random(0)

    def reply(prompt: str) -> str:
        """Call the tool as a model that often errs; say something when all is over."""
        if prompt.rstrip().rpartition("Target: ")[2].count("The episode is over."):
            return "Done."
        right = move(prompt)
        command = right if luck.random() < 0.6 else "+-".replace(right, "")
        call = json.dumps({"name": "act", "arguments": {"command": command}})
        return f"<tool_call>\n{call}\n</tool_call>"

    class Trainer(trl.GRPOTrainer):
        """Its model says what ``reply`` says; everything else is TRL's."""

        def _generate_single_turn(self, prompt_ids: Any, *_: Any, **__: Any) -> Any:
            texts = map(reply, map(tokenizer.decode, prompt_ids))
            return [[*tokenizer.encode(text), tokenizer.eos_token_id] for text in texts], None, None

    arguments = trl.GRPOConfig(
        str(tmp_path),
        use_cpu=True,
        max_steps=1,
        learning_rate=1e-2,
        num_generations=4,
        per_device_train_batch_size=4,
        gradient_accumulation_steps=2,
        max_completion_length=4096,
        report_to="none",
        disable_tqdm=True,
        save_strategy="no",
    )
    monkeypatch.setattr("pz_envs.bridges.chat.Game", Recorded)
    small = partial(Trainer, args=arguments, processing_class=tokenizer)
    monkeypatch.setattr(trl, "GRPOTrainer", small)
    snippet = read_snippet("TRL", "python", ENV).replace("tasks(500)", "tasks(2)")
    exec(snippet.replace('"Qwen/Qwen3-0.6B"', "model"), {"model": model})
    assert not torch.equal(before, model.model.embed_tokens.weight.detach())
    assert len(Recorded.rollouts) == 8
    env = pz_envs.make_env(ENV, purpose="train")
    rewards = []
    for seed, first, *played, reward in Recorded.rollouts:
        text, info = env.reset(seed=seed)
        assert text in first
        for command, answer in zip(played[::2], played[1::2], strict=True):
            text, _, _, _, info = env.step(command)
            assert text in answer
        assert reward == info["score_norm"]
        rewards.append(reward)
    groups = [Recorded.rollouts[start : start + 4] for start in range(0, 8, 4)]
    seeds = [sorted({rollout[0] for rollout in group}) for group in groups]
    assert sorted(seeds) == [[0], [1]]
    assert 0 < sum(rewards) < 8
