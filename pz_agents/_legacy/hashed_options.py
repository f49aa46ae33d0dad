"""Keeps the hash of a script's algorithm when pz's own options gain a field or a choice.

``hashed_options.json`` lists the options of release 0.5.0 with their choices. Never add to it.
A hash leaves out all newer ones, unless an option is set to another value than its default.
"""

from __future__ import annotations

import functools
import inspect
import json
import operator
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Literal, get_args, get_origin

import pydantic

_NEW_IN_0_5 = ("divergence", "scored")
"""The option and the choice that release 0.4.0 lacked."""


def find_substitutes(value: Any, *, as_of_0_4: bool) -> Iterator[tuple[Any, Any]]:
    """Yield the parts of options, or of their class, each with what is hashed in its place."""
    distill = sys.modules.get("pz_agents.algorithms.distill")  # else nothing has its loss
    if as_of_0_4 and distill and type(value).__module__ == "pz_agents.algorithms.parts":
        yield distill.loss, distill.grpo.loss  # it had no loss of its own
    kind: Any = value if isinstance(value, type) else type(value)
    if pydantic.BaseModel not in kind.__mro__ or not (inherited := _list_inherited(kind)):
        return
    fields, known = kind.model_fields, _read_known()
    lacking = _NEW_IN_0_5 if as_of_0_4 else ()
    new = {name for name in inherited if name not in known or name in lacking}
    if value is not kind:
        unused = {name for name in new if getattr(value, name) == fields[name].default}
        yield vars(value), {name: item for name, item in vars(value).items() if name not in unused}
        yield value.model_fields_set, value.model_fields_set - (unused - known.keys())
        return
    kept = {name: field for name, field in fields.items() if name not in new}
    yield fields, kept
    for cell in getattr(kind.__hash__, "__closure__", None) or ():  # pydantic's lists the fields
        if isinstance(cell.cell_contents, operator.itemgetter):
            yield cell.cell_contents, operator.itemgetter(*kept)
    for name in inherited - new:
        if get_origin(annotation := fields[name].annotation) is Literal:
            choices = tuple(
                c for c in get_args(annotation) if c in known[name] and c not in lacking
            )
            if choices != get_args(annotation):
                yield annotation, Literal[choices]


def add_new_options(kind: Any) -> None:
    """Give a stored subclass of pz's options the fields that those have gained since."""
    if not isinstance(kind, type) or not issubclass(kind, pydantic.BaseModel):
        return
    bases = (base for base in reversed(kind.__mro__[1:]) if issubclass(base, pydantic.BaseModel))
    fields = {name: field for base in bases for name, field in base.model_fields.items()}
    if new := _list_inherited(kind) - kind.model_fields.keys():
        kind.model_fields.update({name: fields[name] for name in sorted(new & fields.keys())})
        kind.model_rebuild(force=True)


def _list_inherited(kind: Any) -> set[str]:
    """Return the options of ``kind`` that pz defines; none if it is no algorithm's options."""
    if not any(base.__module__.startswith("pz_agents.algorithms.") for base in kind.__mro__):
        return set()
    owners = {
        name: base
        for base in reversed(kind.__mro__)
        for name in inspect.get_annotations(base)
        if name in vars(base).get("__pydantic_fields__", ())
    }
    return {name for name, base in owners.items() if base.__module__.startswith("pz_agents.")}


@functools.cache
def _read_known() -> dict[str, list[str]]:
    known: dict[str, list[str]] = json.loads(Path(__file__).with_suffix(".json").read_bytes())
    return known
