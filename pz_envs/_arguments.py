"""Checks a game's arguments, and reads numbers and flags that reach it as texts."""

import contextlib
import re
from annotationlib import Format
from collections.abc import Callable, Iterable, Mapping, Sequence
from inspect import Parameter, Signature, signature
from typing import Any

from pz_envs.errors import ConfigError, did_you_mean

_FLAGS = {"true": True, "false": False}


def read_signature(target: Callable[..., Any]) -> Signature:
    """Return a signature whose annotations are texts: they may name what is never imported."""
    return signature(target, annotation_format=Format.STRING)


def check_choice(name: str, value: object, choices: Iterable[str]) -> None:
    """Raise ConfigError, with the nearest choice, unless an argument is one of ``choices``."""
    allowed = tuple(choices)
    if value not in allowed:
        near = did_you_mean(str(value), allowed)
        raise ConfigError(f"{name}={value!r}: allowed are {', '.join(allowed)}.{near}")


def read_pair(name: str, value: int | Sequence[int]) -> tuple[int, int]:
    """Return one number, or the lowest and the highest, as two."""
    pair = (value, value) if isinstance(value, int) else tuple(value)
    if len(pair) != 2 or not all(isinstance(end, int) for end in pair):
        raise ConfigError(f"{name}={value!r}: needed is one number, or lowest and highest")
    return pair[0], pair[1]


def read_texts(kwargs: Mapping[str, Any], parameters: Mapping[str, Parameter]) -> dict[str, Any]:
    """Return ``kwargs`` with ``"6"`` as 6 where the annotation, else the default, is a number.

    So is ``6.0``, where the annotation allows no float.
    """
    return {
        name: _read(value, parameters[name])
        if isinstance(value, str | float) and name in parameters
        else value
        for name, value in kwargs.items()
    }


def _read(value: str | float, parameter: Parameter) -> Any:
    is_annotated = parameter.annotation is not Parameter.empty
    kinds = set(re.findall(r"\w+", str(parameter.annotation)))
    if isinstance(value, float):
        is_whole = value.is_integer() and "int" in kinds and not kinds & {"float", "Any"}
        return int(value) if is_whole else value
    if not is_annotated:
        kinds = {type(parameter.default).__name__}
    if kinds & {"str", "Literal", "Path", "Any"}:
        return value
    if "bool" in kinds and value.lower() in _FLAGS:
        return _FLAGS[value.lower()]
    for kind in (int, float):
        # A default of 1 may stand for a float.
        if kind.__name__ in kinds or (not is_annotated and "int" in kinds):
            with contextlib.suppress(ValueError):
                return kind(value)
    return value
