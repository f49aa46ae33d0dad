"""From a recipe to a prior's folder: gather the lessons, train, save, and test what was saved."""

import json
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path

import numpy as np
import torch
from safetensors.torch import load_file, save_file
from transformers import LlamaConfig, LlamaForCausalLM

from pz_agents.models import is_named, model_folder, open_model
from pz_agents.models._cpu import uses_bfloat16
from pz_agents.models.chat.tokenizer import without_progress_bars
from pz_agents.models.files.adapter_base import make_portable
from pz_agents.models.files.folders import ADAPTER_CONFIG, MERGE_FILE, is_adapter, read_config
from pz_agents.models.protocol import LanguageModel
from pz_agents.models.transformers import TransformersModel
from pz_agents.models.weights.adapters import SCALE, add_adapter, linear_layers
from pz_agents.policy_records.trained_tasks import task_key, write_trained
from pz_agents.pretraining._make import new_model_folder
from pz_agents.pretraining._prior.fit import fit_prior
from pz_agents.pretraining._prior.lessons import (
    Lesson,
    Turn,
    make_lessons,
    play_explored,
    play_walkthrough,
    read_turns,
    write_turns,
)
from pz_agents.pretraining._prior.recipe import PriorRecipe
from pz_agents.pretraining._tokenizer import END, PAD, save_tokenizer, train_tokenizer
from pz_agents.priors.language import LanguageSettings, TranscriptPrior
from pz_envs._formats import FORMAT_KEY, FORMAT_VERSION
from pz_envs.errors import ConfigError, DataError
from pz_envs.files import check_output, write_atomic

PRIOR_SETTINGS = LanguageSettings(kind="transcript", reduction="sum", history=2)
"""How a taught prior is asked, in its lessons and in play."""

_HEAD_WIDTH = 32
_CONTEXT = 1024

_Say = Callable[[str], None]


def make_taught_prior(recipe: PriorRecipe, folder: Path, cache: Path, say: _Say) -> None:
    """Teach the prior of ``recipe`` and put it, with the recipe, into the new ``folder``.

    Args:
        recipe: what to teach, and to which model.
        folder: appears whole or not at all.
        cache: keeps the games that were played, for the next prior.
        say: gets lines of progress.

    Raises:
        ConfigError: the folder is in use, or the model is an adapter.
        DataError: a story file is missing, or the games give no lesson.
        ModelError: there is no such model.
    """
    check_output(folder)
    if recipe.model is not None and is_adapter(model_folder(recipe.model)):
        raise ConfigError(f"`model` is the adapter {recipe.model}. Name a whole model")
    lessons, tests = [], []
    for game in recipe.games:
        lessons += _gather_lessons(game, recipe, cache, say)
    for game in recipe.held_out:
        tests += _gather_lessons(game, recipe, cache, say)
    if not lessons:
        raise DataError(f"{', '.join(recipe.games)} gave no lesson. Raise `turns` or add games")
    with new_model_folder(folder, recipe) as unfinished:
        teach = _teach_small_model if recipe.model is None else _teach_adapter
        teach(lessons, recipe, unfinished, say)
        _halve_weights(unfinished)
        write_trained(unfinished, map(_game_key, recipe.games), recipe.model or "")
    if tests:
        hits = find_hits(open_model(str(folder), device="cpu"), tests)
        chance = np.mean([lesson.chance for lesson in tests])
        say(
            f"in {len(tests)} states of held-out games, the favourite is the walkthrough's "
            f"command in {np.mean(hits):.1%}; chance is {chance:.1%}"
        )


def _game_key(game: str) -> str:
    """Return the key of a Jericho game in ``trained_tasks``. Every id of the family gives it."""
    return task_key("pz/Zork1-v0", game, "")


def find_hits(model: LanguageModel, lessons: Sequence[Lesson]) -> list[bool]:
    """Return for each lesson whether the model's favourite command is a right one."""
    prior_outputs = TranscriptPrior(model, PRIOR_SETTINGS).score_actions(
        [row.state for row in lessons]
    )
    return [
        prior_output.scores is not None and int(prior_output.scores.argmax()) in lesson.right
        for prior_output, lesson in zip(prior_outputs, lessons, strict=True)
    ]


def _gather_lessons(game: str, recipe: PriorRecipe, cache: Path, say: _Say) -> list[Lesson]:
    """Return a game's lessons; ``explore`` does not play held-out games."""
    scripts: dict[str, Callable[[], list[Turn]]] = {
        f"walkthrough-{recipe.turns}-{recipe.seconds:g}": partial(
            play_walkthrough, game, recipe.turns, recipe.seconds
        )
    }
    if recipe.explore_steps and game not in recipe.held_out:
        scripts[f"explore-{recipe.explore_steps}-{recipe.explore_seconds:g}"] = partial(
            play_explored, game, recipe.explore_steps, recipe.explore_seconds
        )
    lessons = []
    for name, play in scripts.items():
        path = cache / f"{game}-{name}.json"
        if not path.is_file():
            write_turns(path, play())
        lessons += make_lessons(read_turns(path), PRIOR_SETTINGS.history)
    say(f"{game}: {len(lessons)} lessons")
    return lessons


def _teach_small_model(
    lessons: Sequence[Lesson], recipe: PriorRecipe, folder: Path, say: _Say
) -> None:
    """Train a tokenizer and a Llama from random weights, and save both in ``folder``."""
    states = [lesson.state for lesson in lessons]
    texts = {state.observation for state in states}
    texts |= {f"> {command}\n" for state in states for command in state.commands}
    tokenizer = train_tokenizer(sorted(texts), recipe.vocabulary, phrases=0)
    config = LlamaConfig(
        vocab_size=tokenizer.get_vocab_size(),
        hidden_size=recipe.width,
        intermediate_size=recipe.width * 5 // 2,
        num_hidden_layers=recipe.layers,
        num_attention_heads=recipe.width // _HEAD_WIDTH,
        max_position_embeddings=_CONTEXT,
        tie_word_embeddings=True,
        bos_token_id=None,
        eos_token_id=tokenizer.token_to_id(END),
        pad_token_id=tokenizer.token_to_id(PAD),
        pz_template="compact",
    )
    with torch.random.fork_rng(devices=[]), without_progress_bars():
        torch.manual_seed(recipe.seed)
        LlamaForCausalLM(config).save_pretrained(folder)
    save_tokenizer(tokenizer, folder)
    model = TransformersModel(folder, device="cpu")
    fit_prior(model.network, TranscriptPrior(model, PRIOR_SETTINGS), lessons, recipe, say)
    with without_progress_bars():
        model.origin.save(model.network, folder)


def _teach_adapter(lessons: Sequence[Lesson], recipe: PriorRecipe, folder: Path, say: _Say) -> None:
    """Train an adapter on the recipe's model, and save it so that it is merged when loaded."""
    assert recipe.model is not None
    base = model_folder(recipe.model)
    model = TransformersModel(base, device="cpu")
    network = model.network
    if uses_bfloat16(recipe.precision):  # else each pass would convert all frozen weights
        for weight in network.parameters():
            weight.data = weight.data.bfloat16()
    count = network.config.get_text_config(decoder=True).num_hidden_layers
    lora = {
        "r": recipe.lora_rank,
        "lora_alpha": SCALE * recipe.lora_rank,
        "target_modules": sorted({name.rpartition(".")[2] for name in linear_layers(network)}),
        "layers_to_transform": list(range(count))[-recipe.lora_layers :],
    }
    add_adapter(network, lora, recipe.seed)
    network.disable_input_require_grads()
    fit_prior(network, TranscriptPrior(model, PRIOR_SETTINGS), lessons, recipe, say)
    with without_progress_bars():
        network.save_pretrained(folder)
    (folder / "generation_config.json").unlink(missing_ok=True)
    config = read_config(folder / ADAPTER_CONFIG) | {
        "base_model_name_or_path": recipe.model if is_named(recipe.model) else str(base.resolve()),
        "target_modules": lora["target_modules"],
    }
    write_atomic(folder / ADAPTER_CONFIG, json.dumps(config, indent=1) + "\n")
    make_portable(folder)
    write_atomic(folder / MERGE_FILE, json.dumps({FORMAT_KEY: FORMAT_VERSION}) + "\n")


def _halve_weights(folder: Path) -> None:
    """Store the weights in ``folder`` as float16; on a CPU they are loaded as float32 again."""
    for file in folder.glob("*.safetensors"):
        tensors = {name: tensor.half() for name, tensor in load_file(file).items()}
        save_file(tensors, file, {"format": "pt"})
