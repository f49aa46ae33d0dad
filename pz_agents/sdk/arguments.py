"""An agent's arguments: which settings of a run its constructor takes, and their plain types.

Files and command lines often give a number or a switch as text, such as ``"20"`` or ``"false"``.
Such a text is read as what it says. Annotations are never evaluated.
"""

import contextlib
import inspect
import numbers
import re
from collections.abc import Mapping
from typing import Any

import pydantic

from pz_envs._arguments import read_signature

_TYPES: Mapping[str, tuple[type, type, str]] = {
    "int": (int, numbers.Integral, "a whole number"),
    "float": (float, numbers.Real, "a number"),
    "bool": (bool, numbers.Integral, "true or false"),
    "str": (str, str, "a text"),
    "None": (type(None), type(None), "null"),
}
"""For each annotation: what a value is converted to, what passes for it, and its name for users."""

PLAY_SETTINGS = ("temperature", "max_new_tokens", "template", "choose")
"""The settings of a run that an agent gets if its constructor takes them."""

_NEEDED_BY_CHOOSE = {"whole": "temperature", "think": "max_new_tokens"}
"""What an agent itself must know of the run for these values of ``choose``."""


def select_play_settings(target: Any, play: Mapping[str, Any]) -> dict[str, Any]:
    """Return those of a run's ``play`` settings that the class or factory ``target`` takes.

    It takes all that it names. If it passes ``**options`` on to a base class, it also gets that
    class's ``choose`` and ``template``, where the run sets them.
    """
    named = list_parameters(target)
    inherited: set[str] = set()
    for base in getattr(target, "__mro__", ()):
        if "__init__" in vars(base):
            parameters = list_parameters(vars(base)["__init__"])
            inherited |= parameters.keys()
            if not any(item.kind is item.VAR_KEYWORD for item in parameters.values()):
                break
    wanted = {name for name in ("template", "choose") if play.get(name)}
    if "choose" in inherited and play.get("choose") in _NEEDED_BY_CHOOSE:
        wanted.add(_NEEDED_BY_CHOOSE[play["choose"]])
    return {name: play[name] for name in play if name in named or name in wanted & inherited}


def list_parameters(target: Any) -> Mapping[str, inspect.Parameter]:
    """Return the parameters of a class or a function; an agent object has none."""
    try:
        return read_signature(target).parameters
    except TypeError, ValueError:
        return {}


def convert_arguments(
    parameters: Mapping[str, inspect.Parameter], arguments: Mapping[str, Any]
) -> tuple[dict[str, Any], list[str]]:
    """Return the arguments in their parameters' types, and a sentence on each that has none."""
    converted, problems = dict(arguments), []
    for name, value in arguments.items():
        kinds = _read_types(parameters[name]) if name in parameters else []
        if not kinds or any(isinstance(value, passing) for _, passing, _ in kinds):
            continue
        for kind, _, _ in kinds if isinstance(value, str) else ():
            with contextlib.suppress(pydantic.ValidationError):
                converted[name] = pydantic.TypeAdapter(kind).validate_python(value)
                break
        else:
            allowed = " or ".join(words for _, _, words in kinds)
            problems.append(f"`{name}` should be {allowed}; got {value!r:.80}")
    return converted, problems


def _read_types(parameter: inspect.Parameter) -> list[tuple[type, type, str]]:
    """Return the types that a parameter takes; none unless all of them are plain."""
    given = parameter.annotation
    text = given if isinstance(given, str) else inspect.formatannotation(given)
    names = re.sub(r"^Optional\[(\w+)\]$", r"\1 | None", text).split(" | ")
    if parameter.default is None and "None" not in names:
        names.append("None")
    return [_TYPES[name] for name in names] if _TYPES.keys() >= set(names) else []
