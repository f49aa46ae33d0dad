"""From a recipe to a model's folder: gather the chats, train, and save."""

from __future__ import annotations

import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from pz_agents.config import Settings
from pz_agents.data.mixture import read_chat
from pz_agents.data.settings import DataSource
from pz_agents.data.table import select_rows
from pz_agents.pretraining._chats import Chat, play_chats
from pz_agents.pretraining._fit import fit_model
from pz_agents.pretraining._recipe import Recipe
from pz_agents.pretraining._tokenizer import ROLES
from pz_envs.errors import ConfigError, DataError
from pz_envs.files import write_atomic
from pz_envs.seeding import generator


def make_model(recipe: Recipe, folder: Path, say: Callable[[str], None]) -> None:
    """Train the model of ``recipe`` and put it, with the recipe, into the new ``folder``.

    Raises:
        ConfigError: the recipe names nothing to learn from, or the folder is in use.
        DataError: an environment has no expert, or a file holds no plain chats.
    """
    if not recipe.demonstrations and not recipe.data:
        raise ConfigError("nothing to learn from. Give --env ID, --data FILE or --recipe FILE")
    check_unused(folder)
    from_files = [chat for path in recipe.data for chat in _read_chats(path)]
    chats: list[Chat] = []
    for index, source in enumerate(recipe.demonstrations):
        say(f"playing {source.episodes:,} episodes of {source.env}")
        random = generator(recipe.seed, "advice", index)
        chats += play_chats(source, recipe.advice, random) * source.repeats

    with new_model_folder(folder, recipe) as unfinished:
        fit_model([*chats, *from_files], recipe, unfinished, say)


def check_unused(folder: Path) -> None:
    """Raise a ``ConfigError`` unless ``folder`` is new or empty."""
    if folder.exists() and (not folder.is_dir() or any(folder.iterdir())):
        raise ConfigError(f"{folder} is there already. Give a new folder as --out")


@contextmanager
def new_model_folder(folder: Path, recipe: Settings) -> Iterator[Path]:
    """Yield a path to save a model at. It then gets the recipe and is moved to ``folder``."""
    folder.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=folder.parent, prefix=f".{folder.name}.") as scratch:
        unfinished = Path(scratch, "model")
        yield unfinished
        write_atomic(unfinished / "recipe.json", recipe.model_dump_json(indent=1) + "\n")
        unfinished.replace(folder)


def _read_chats(path: str) -> list[Chat]:
    source = DataSource(path=path)
    chats = []
    for entry in select_rows(source, "all", "imitate")[1].items:
        chat = read_chat(entry, source)
        messages = [dict(message) for message in chat.messages]
        if chat.tools or any(
            message["role"] not in ROLES or message.keys() & {"tool_calls", "reasoning_content"}
            for message in messages
        ):
            raise DataError(f"{entry.name}: `pretrain` takes chats without tools or thoughts")
        chats.append(messages)
    return chats
