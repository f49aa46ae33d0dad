"""Checks an agent's arguments against the plain types that its constructor names.

Files and command lines often give a number or a switch as text, such as ``"20"`` or ``"false"``.
Such a text is read as what it says. Annotations are never evaluated.
"""

from __future__ import annotations

import contextlib
import inspect
import numbers
import re
from collections.abc import Mapping
from typing import Any

import pydantic

_TYPES: Mapping[str, tuple[type, type, str]] = {
    "int": (int, numbers.Integral, "a whole number"),
    "float": (float, numbers.Real, "a number"),
    "bool": (bool, numbers.Integral, "true or false"),
    "str": (str, str, "a text"),
    "None": (type(None), type(None), "null"),
}
"""For each annotation: what a value is converted to, what passes for it, and its name for users."""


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
