"""The model ``recipe:fresh``: a small untrained network, for RL in a game that lists its commands.

A run builds it in its own folder, with a tokenizer for the words that random play meets in the
training tasks. Outside a run it has no game, and reads bytes. Importing this loads no torch.
"""

import contextlib
from collections.abc import Iterator, Sequence
from pathlib import Path

from pz_agents.llm_rl.environments import RunEnv
from pz_agents.policy_records.play import PlayRecord, write_play_record
from pz_agents.pretraining._recipe import Recipe, make_record
from pz_agents.pretraining.kept import REVISION, KeptModel
from pz_envs.attempts import limit_attempts
from pz_envs.catalog import make_env
from pz_envs.seeding import derive_seed, generator
from pz_envs.textenv import TextEnv, known_commands

_RECIPE = Recipe(layers=2, max_new_tokens=64, trial_episodes=0)
_EPISODES, _TURNS = 300, 3000
"""Random play ends after so many episodes or turns of each game."""

_PHRASES = 200
_HEAD_SCALE = 0.1
"""Shrinks the output layer, so that the first policy is nearly uniform."""


class FreshModel(KeptModel):
    """An untrained model, whether it is built or not."""

    def __init__(self, name: str) -> None:
        self.name, self.recipe = name, _RECIPE
        self.identity = f"{derive_seed(name, _RECIPE.layers, _RECIPE.width, REVISION):016x}"

    @property
    def record(self) -> PlayRecord:
        """How the model plays: it cannot write a command, so it chooses a listed one."""
        return make_record(self.recipe).model_copy(update={"choose": True})

    def _make(self, folder: Path) -> None:
        self.make_for(folder, games=(), seed=0)

    def make_for(self, folder: Path, games: Sequence[RunEnv], seed: int) -> None:
        """Put a model with the words of ``games`` into the new ``folder``."""
        import torch
        from transformers import LlamaForCausalLM

        from pz_agents.models.chat.tokenizer import without_progress_bars
        from pz_agents.pretraining._fit import make_config
        from pz_agents.pretraining._make import new_model_folder
        from pz_agents.pretraining._tokenizer import find_phrases, save_tokenizer, train_tokenizer

        turns = [turn for game in games for turn in _play_at_random(game)]
        texts = [text for text, _ in turns]
        commands = [command for _, listed in turns for command in listed]
        phrases = find_phrases(texts)[:_PHRASES]
        tokenizer = train_tokenizer([*texts, *commands], self.recipe.vocabulary, phrases)

        config = make_config(tokenizer, self.recipe)
        # With the usual 0.02, a choice would hardly depend on the prompt.
        config.initializer_range = config.hidden_size**-0.5
        config.tie_word_embeddings = False
        with torch.random.fork_rng(devices=[]), torch.no_grad():
            torch.manual_seed(derive_seed(seed, "fresh") % 2**31)
            network = LlamaForCausalLM(config)
            network.lm_head.weight.mul_(_HEAD_SCALE)
        with new_model_folder(folder, self.recipe) as unfinished, without_progress_bars():
            network.save_pretrained(unfinished)
            save_tokenizer(tokenizer, unfinished)
            write_play_record(unfinished, self.record)


def _play_at_random(game: RunEnv) -> list[tuple[str, Sequence[str]]]:
    """Return the instructions and observations of random play, each with its listed commands."""
    turns: list[tuple[str, Sequence[str]]] = []
    kwargs = {"admissible_commands": True, **game.env_kwargs}
    with contextlib.closing(make_env(game.env, purpose="train", **kwargs)) as env:
        for number in range(_EPISODES):
            # A run survives an episode in which the game fails, and reports it.
            with contextlib.suppress(Exception):
                turns.extend(_play_episode(env, number, game.max_turns))
            if len(turns) >= _TURNS:
                break
    return turns


def _play_episode(env: TextEnv, number: int, max_turns: int) -> Iterator[tuple[str, Sequence[str]]]:
    rng = generator(0, "fresh", number)
    observation, info = env.reset(seed=number)
    yield info["instruction"].strip(), ()
    for _ in range(limit_attempts(env, max_turns)):
        commands = sorted(known_commands(info) or ())
        yield observation.strip(), commands
        if not commands:
            return
        observation, _, terminated, truncated, info = env.step(
            commands[rng.integers(len(commands))]
        )
        if terminated or truncated:
            return
