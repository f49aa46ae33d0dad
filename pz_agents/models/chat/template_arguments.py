"""Arguments of a chat template, given after a model's name: ``MODEL?enable_thinking=false``.

A value is read as JSON where it is JSON (``false``, ``512``), else as text (``high``). A model that
is trained with arguments has them in a file in its folder, so that it is asked as it was trained.
``chat_template`` is no variable: it names a template that replaces the model's own.
"""

import difflib
import importlib.util
import json
from collections.abc import Collection, Mapping
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl

from pz_agents.errors import WrongModelError
from pz_envs._formats import FORMAT_KEY, FORMAT_VERSION, check_format
from pz_envs.errors import did_you_mean

ARGUMENTS_FILE = "pz_template_arguments.json"
"""The file in a trained model's folder that holds its template arguments."""

TEMPLATE_ARGUMENT = "chat_template"

_WORDS = {"true": True, "false": False, "none": None, "null": None}


def split_arguments(spec: str) -> tuple[str, dict[str, Any]]:
    """Return a local model's name without its template arguments, and the arguments.

    Raises:
        WrongModelError: an argument has no value, or is given twice.
    """
    name, mark, query = spec.partition("?")
    if not mark or Path(spec).expanduser().exists():
        return spec, {}
    arguments: dict[str, Any] = {}
    for key, value in parse_qsl(query, keep_blank_values=True):
        if not value or key in arguments:
            problem = "is given twice" if value else "has no value"
            raise WrongModelError(
                f"`{spec}`: the template argument `{key}` {problem}. Write "
                "MODEL?NAME=VALUE&NAME=VALUE, e.g. MODEL?enable_thinking=false"
            )
        arguments[key] = parse_value(value)
    return name, arguments


def separate_options(query: str, options: Collection[str]) -> tuple[str, str]:
    """Split ``query`` into a server's ``options``, misspelt ones too, and template arguments."""
    parts: dict[bool, list[str]] = {True: [], False: []}
    for pair in filter(None, query.replace("?", "&").split("&")):
        parts[bool(difflib.get_close_matches(pair.partition("=")[0], options))].append(pair)
    return "&".join(parts[True]), "&".join(parts[False])


def parse_value(text: str) -> Any:
    """Return the value of one template argument."""
    try:
        return _WORDS[text.lower()] if text.lower() in _WORDS else json.loads(text)
    except ValueError:
        return text


def check_arguments(arguments: Mapping[str, Any], variables: Collection[str], name: str) -> None:
    """Check ``arguments`` against the ``variables`` of the chat template in the folder ``name``.

    Raises:
        WrongModelError: the template would ignore one, or a switch is neither true nor false.
    """
    for key, value in arguments.items():
        if key not in variables:
            raise WrongModelError(
                f"The chat template in {name} reads no argument `{key}`."
                f"{did_you_mean(key, sorted(variables))} Leave it out of the model's name"
            )
        if key.startswith("enable_") and not isinstance(value, bool):
            raise WrongModelError(f"The template argument {key}={value} must be true or false")


def read_template(name: str) -> str:
    """Return the source of the chat template in a file, or of one that TRL has by this name.

    Raises:
        WrongModelError: there is neither, or the file cannot be read.
    """
    trl = importlib.util.find_spec("trl")
    folder = Path(trl.origin).parent / "chat_templates" if trl and trl.origin else None
    stored = {path.stem: path for path in folder.glob("*.jinja")} if folder else {}
    try:
        return stored.get(name, Path(name).expanduser()).read_text("utf-8")
    except (OSError, ValueError) as error:
        raise WrongModelError(
            f"{TEMPLATE_ARGUMENT}={name} cannot be read ({error}).{did_you_mean(name, stored)} "
            "Give a Jinja file, or the name of one of TRL's templates, such as qwen2_5"
        ) from None


def read_arguments(folder: Path) -> dict[str, Any]:
    """Return the template arguments that are saved in a model's ``folder``; most have none.

    Raises:
        WrongModelError: the file cannot be read.
    """
    path = folder / ARGUMENTS_FILE
    if not path.is_file():
        return {}
    try:
        saved = json.loads(path.read_text("utf-8"))
        check_format(saved.get(FORMAT_KEY), path)
        return dict(saved["arguments"])
    except (OSError, ValueError, LookupError, TypeError, AttributeError) as error:
        raise WrongModelError(f"{path} cannot be read ({error!r}). Delete it") from error


def dump_arguments(arguments: Mapping[str, Any]) -> bytes:
    """Return the content of ``ARGUMENTS_FILE``."""
    saved = {FORMAT_KEY: FORMAT_VERSION, "arguments": dict(arguments)}
    return json.dumps(saved, indent=2, sort_keys=True).encode() + b"\n"
