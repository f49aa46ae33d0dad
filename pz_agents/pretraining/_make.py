"""From a recipe to a model's folder: gather the chats, train, save, and try the model."""

import itertools
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from pz_agents.config import Settings
from pz_agents.data.mixture import read_chat
from pz_agents.data.settings import DataSource
from pz_agents.data.table import Entry, count_rows, select_rows
from pz_agents.models import open_model
from pz_agents.policy_records.play import PlayRecord, write_play_record
from pz_agents.policy_records.trained_tasks import chat_key, count_trained, write_trained
from pz_agents.pretraining._chats import Chat, play_chats
from pz_agents.pretraining._fit import FitInterrupted, fit_model
from pz_agents.pretraining._recipe import Recipe, make_record
from pz_agents.pretraining._teachers import write_drills
from pz_agents.pretraining._tokenizer import ROLES
from pz_agents.pretraining.trial import judge_trials, try_chats, try_env
from pz_envs.errors import ConfigError, DataError, PzError
from pz_envs.files import check_output, move_into_place, write_atomic
from pz_envs.seeding import generator

_LEAST_REPLY_TOKENS = 16


def make_model(
    recipe: Recipe, folder: Path, say: Callable[[str], None], *, keeps_unfinished: bool = False
) -> None:
    """Train the model of ``recipe`` and put it, with the recipe, into the new ``folder``.

    The folder also records how the model plays and which tasks it was trained on. Then the model
    plays a few held-out tasks, and ``say`` gets whether it is usable. With ``keeps_unfinished``,
    Ctrl-C during training leaves the model in a folder beside ``folder``.

    Raises:
        ConfigError: the recipe names nothing to learn from, or the folder is in use.
        DataError: an environment has no expert, or a file holds no plain chats.
    """
    if not recipe.demonstrations and not recipe.data:
        raise ConfigError("nothing to learn from. Give --env ID, --data FILE or --recipe FILE")
    check_output(folder)
    from_files = [chat for path in recipe.data for chat in _read_training_chats(path, recipe, say)]
    tasks = set(map(chat_key, from_files))
    chats: list[Chat] = []
    for index, source in enumerate(recipe.demonstrations):
        say(f"playing {source.episodes:,} episodes of {source.env}")
        random = generator(recipe.seed, "advice", index)
        is_scored = recipe.report == "scored"
        chats += play_chats(source, recipe.advice, random, tasks, is_scored) * source.repeats
    drills = write_drills(recipe.arithmetic_drills, generator(recipe.seed, "drills"))
    chats += [[{"role": "assistant", "content": text}] for text in drills]

    with new_model_folder(folder, recipe) as unfinished:
        try:
            longest_reply = fit_model([*chats, *from_files], recipe, unfinished, say)
        except FitInterrupted as stop:
            if keeps_unfinished:
                _write_records(unfinished, recipe, stop.longest_reply, tasks)
                names = (
                    folder.with_name(f"{folder.name}-interrupted-{n}") for n in itertools.count(1)
                )
                kept = unfinished.replace(next(name for name in names if not name.exists()))
                say(f"interrupted; the model as trained so far is in {kept}")
            raise (stop.__cause__ or stop) from None  # it tells which signal came
        record = _write_records(unfinished, recipe, longest_reply, tasks)
    if recipe.trial_episodes:
        try:
            _try_model(recipe, folder, record, tasks, say)
        except PzError as error:
            say(f"warning: the model is saved, but could not be tried: {error}")


def _write_records(folder: Path, recipe: Recipe, longest_reply: int, tasks: set[str]) -> PlayRecord:
    reply_tokens = min(max(_LEAST_REPLY_TOKENS, 2 * longest_reply), recipe.context // 2)
    record = make_record(recipe, reply_tokens)
    write_play_record(folder, record)
    write_trained(folder, tasks)
    return record


def _try_model(
    recipe: Recipe, folder: Path, record: PlayRecord, tasks: set[str], say: Callable[[str], None]
) -> None:
    model, count = open_model(str(folder.resolve()), device="cpu"), recipe.trial_episodes
    trials = []
    distinct = {repr((each.env, each.env_kwargs)): each for each in recipe.demonstrations}
    for source in distinct.values():
        trials.append(try_env(model, record, source, count, tasks))
        say(trials[-1].text)
    for path in recipe.data:
        source_file = DataSource(path=path, split="both")
        entries = select_rows(source_file, "test", "imitate")[1].items[:count]
        chats = [_read_plain_chat(entry, source_file) for entry in entries]
        trials.append(try_chats(model, record, path, chats))
        seen = count_trained(tasks, map(chat_key, chats)).text
        say(trials[-1].text + (f" ({seen})" if seen else ""))
    say(judge_trials(trials))


@contextmanager
def new_model_folder(folder: Path, recipe: Settings) -> Iterator[Path]:
    """Yield a path to save a model at. It then gets the recipe and is moved to ``folder``."""
    folder.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=folder.parent, prefix=f".{folder.name}.") as scratch:
        unfinished = Path(scratch, "model")
        yield unfinished
        write_atomic(unfinished / "recipe.json", recipe.model_dump_json(indent=1) + "\n")
        move_into_place(unfinished, folder)


def _read_training_chats(path: str, recipe: Recipe, say: Callable[[str], None]) -> list[Chat]:
    source = DataSource(path=path, split="both")
    table, selection = select_rows(source, recipe.data_split, "imitate")
    used = len(selection.items)
    held_out = f"{selection.total - used:,} held out" if selection.total else "its training split"
    say(f"{path}: {count_rows(used)} for training, {held_out}; {table.describe()}")
    for line in (*table.skipped.lines(), *table.changed.lines()):
        say(f"warning: {path}: {line}")
    return [_read_plain_chat(entry, source) for entry in selection.items]


def _read_plain_chat(entry: Entry, source: DataSource) -> Chat:
    chat = read_chat(entry, source)
    messages = [dict(message) for message in chat.messages]
    if chat.tools or any(
        message["role"] not in ROLES or message.keys() & {"tool_calls", "reasoning_content"}
        for message in messages
    ):
        raise DataError(f"{entry.name}: `pretrain` takes chats without tools or thoughts")
    return messages
