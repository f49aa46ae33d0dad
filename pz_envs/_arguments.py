"""Reads numbers and flags that reach a constructor as texts, as from a quoted value in a file."""

from __future__ import annotations

import contextlib
import re
from collections.abc import Mapping
from inspect import Parameter
from typing import Any

_FLAGS = {"true": True, "false": False}


def read_texts(kwargs: Mapping[str, Any], parameters: Mapping[str, Parameter]) -> dict[str, Any]:
    """Return ``kwargs`` with ``"6"`` as 6 where the annotation, else the default, is a number."""
    return {
        name: _read(value, parameters[name])
        if isinstance(value, str) and name in parameters
        else value
        for name, value in kwargs.items()
    }


def _read(text: str, parameter: Parameter) -> Any:
    is_annotated = parameter.annotation is not Parameter.empty
    kinds = set(re.findall(r"\w+", str(parameter.annotation)))
    if not is_annotated:
        kinds = {type(parameter.default).__name__}
    if kinds & {"str", "Literal", "Path", "Any"}:
        return text
    if "bool" in kinds and text.lower() in _FLAGS:
        return _FLAGS[text.lower()]
    for kind in (int, float):
        # A default of 1 may stand for a float.
        if kind.__name__ in kinds or (not is_annotated and "int" in kinds):
            with contextlib.suppress(ValueError):
                return kind(text)
    return text
