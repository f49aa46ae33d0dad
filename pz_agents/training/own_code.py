"""Finds the user's files that a stored run names, and refuses those that came with the run."""

import contextlib
import json
import os
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

from pz_agents.models import is_hub_id
from pz_agents.models.files.commits import strip_backend
from pz_agents.policy_records.runs import find_run_folder
from pz_agents.sdk._external import command_prefix, command_words
from pz_agents.training.inputs import find_working_folder, walk_texts
from pz_envs.errors import ConfigError, PzError


def find_own_file(env: str, policy: str) -> str | None:
    """Return the name by which the user's file ``env``, of the run in ``policy``, is found here.

    Code in a downloaded run is run only on request. So the file must lie outside the run's folder.
    """
    if is_hub_id(strip_backend(policy)):
        return None
    path, _, name = env.rpartition(":")
    run = find_run_folder(os.path.realpath(os.path.expanduser(policy)))
    if not (path.endswith(".py") and policy and os.path.isfile(run / "run.lock")):
        return None
    home = find_working_folder(run)
    file = (home or Path()) / Path(path).expanduser()
    if not file.is_file() or file.resolve().is_relative_to(run):
        return None
    return f"{file}:{name}" if home else env


def find_own_code(name: str, policy: str) -> str | None:
    """Return ``find_own_file`` of a name that may be a file alone, such as ``./mine.py``."""
    found = find_own_file(f"{name}:" if name.endswith(".py") else name, policy)
    return found and found.removesuffix(":")


def check_stored_code(run: Path, given: Any) -> None:
    """Refuse to train with code that lies in the folder of ``run``, unless ``given`` names it.

    Only the stored texts are read, because parsing the settings may already import the code.

    Args:
        run: a run, or its policy or checkpoint, whose settings the command will take over.
        given: all that the user gave, as plain values.

    Raises:
        ConfigError: names the file.
    """
    top = find_run_folder(os.path.realpath(run.expanduser()))
    stored = [text for file in _list_setting_files(top) for text in _read_texts(file)]
    homes = (Path(), find_working_folder(top) or Path())
    named = {file for _, text in walk_texts(given) for file in _list_code(text, homes)}
    for text in stored:
        for file in _list_code(text, homes):
            if file.is_relative_to(top) and file not in named:
                raise ConfigError(
                    f"the run in {run} names `{text}`, which is code inside its own folder "
                    f"({file}). To run it, name it in the command, as with --set SETTING=VALUE"
                )


def _list_setting_files(run: Path) -> Iterator[Path]:
    for folder in (run, *run.glob("checkpoints/step_*")):
        for part in (folder, folder / "policy", folder / "policy/language"):
            yield from filter(Path.is_file, (part / "config.json", part / "pz_play.json"))


def _read_texts(file: Path) -> list[str]:
    try:
        return [text for _, text in walk_texts(json.loads(file.read_bytes()))]
    except OSError, ValueError:  # whatever reads the settings reports it
        return []


def _list_code(text: str, homes: Sequence[Path]) -> set[Path]:
    """Return the files of code that a text names: Python files, modules, or a command's files."""
    place = text.rpartition(":")[0]
    names = [name for name in (text, place) if name.endswith(".py")]
    if prefix := command_prefix(text):
        with contextlib.suppress(PzError):  # whatever starts the program reports it
            names = command_words(text.removeprefix(prefix))
    elif all(word.isidentifier() for word in place.split(".")):
        names += [place.replace(".", "/") + end for end in (".py", "/__init__.py")]
    paths = (home / os.path.expanduser(name) for home in homes for name in names)
    return {path.resolve() for path in paths if os.path.isfile(path)}
