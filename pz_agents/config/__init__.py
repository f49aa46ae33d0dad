"""User configuration: frozen pydantic models that refuse unknown keys by naming the nearest one."""

import contextlib
import difflib
import functools
import tomllib
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from types import NoneType, UnionType
from typing import Annotated, Any, Literal, Union, get_args, get_origin

import pydantic

from pz_agents.config.files import MAX_DEPTH, shorten
from pz_envs.errors import ConfigError

_MAX_PROBLEMS_SHOWN = 10


class Settings(pydantic.BaseModel):
    """Base of every user-facing configuration model."""

    model_config = pydantic.ConfigDict(
        frozen=True, extra="forbid", protected_namespaces=(), defer_build=True
    )

    def __setstate__(self, state: dict[Any, Any]) -> None:
        """Unpickle; fields that are newer than the pickle get their defaults."""
        super().__setstate__(state)
        for base in type(self).__mro__:
            for name, field in vars(base).get("__pydantic_fields__", {}).items():
                if name not in vars(self) and not field.is_required():
                    vars(self)[name] = field.get_default(call_default_factory=True)

    @pydantic.field_validator("*", mode="before")
    @classmethod
    def _read_short_forms(cls, value: Any, info: pydantic.ValidationInfo) -> Any:
        """Read a single value as a list of one, and YAML's ``off`` as the choice of that name."""
        if value is None or isinstance(value, list | tuple):
            return value
        types, takes_only_lists = _read_annotation(cls, str(info.field_name))
        if value is False and bool not in types and any("off" in get_args(t) for t in types):
            return "off"
        if not takes_only_lists:
            return value
        is_single = isinstance(value, str | Mapping | Settings) or not isinstance(value, Iterable)
        return [value] if is_single else value

    @classmethod
    def _keys_in_mappings(cls, values: Mapping[str, Any]) -> Mapping[str, str]:
        """Return the dotted keys that plain mappings of these settings take, each with a remark.

        They are suggested for an unknown key. ``values`` are the settings that the user gave.
        """
        return {}

    @classmethod
    def _explain_foreign_key(cls, key: str, values: Mapping[str, Any]) -> str:
        """Return why these settings lack a key that others of their family have; else empty."""
        return ""


@functools.lru_cache(maxsize=4096)
def _read_annotation(kind: type[Settings], name: str) -> tuple[list[Any], bool]:
    """Return the types that a field allows, and whether all of them are lists."""
    types = _union_members(kind.model_fields[name].annotation)
    return types, all(map(_is_list, types))


def _is_list(annotation: Any) -> bool:
    """Return whether an annotation is a sequence of any length. Stored objects name this."""
    return get_origin(annotation) in (list, Sequence) or get_args(annotation)[1:] == (...,)


def _is_scalar(annotation: Any) -> bool:
    return any(member in (int, float, bool) for member in _union_members(annotation))


def _union_members(annotation: Any) -> list[Any]:
    """Return the types that an annotation allows, None left out."""
    if get_origin(annotation) is Annotated:
        return _union_members(get_args(annotation)[0])
    if get_origin(annotation) in (Union, UnionType):
        return [member for part in get_args(annotation) for member in _union_members(part)]
    return [] if annotation is NoneType else [annotation]


def _check_episodes(value: object) -> object:
    if value == "all" or (type(value) is int and value >= 0):
        return value
    raise ValueError("needed is a number of episodes, or `all` for each task of a finite set once")


EpisodeCount = Annotated[int | Literal["all"], pydantic.PlainValidator(_check_episodes)]
"""How many episodes to evaluate; `all` plays each task of a finite set once."""


def parse_settings[AnySettings: Settings](
    kind: type[AnySettings], values: Mapping[str, Any], source: str, context: Any = None
) -> AnySettings:
    """Check ``values`` against ``kind``.

    Args:
        kind: the settings model.
        values: what was read.
        source: where from, for the message (a path, or ``"--set"``).
        context: for the validators of ``kind``.

    Raises:
        ConfigError: one line a problem, each with its path, value and what is allowed.
    """
    try:
        return kind.model_validate(dict(values), context=context)
    except pydantic.ValidationError as error:
        problems = error.errors()
        # A list with a broken part is also reported as too short, by what is left without it.
        parents = {p["loc"][:length] for p in problems for length in range(len(p["loc"]))}
        problems = [p for p in problems if p["type"] != "too_short" or p["loc"] not in parents]
        shown = problems[:_MAX_PROBLEMS_SHOWN]
        lines = [_explain(kind, p, values, lists_keys=p is shown[-1]) for p in shown]
        if len(problems) > len(lines):
            lines.append(f"and {len(problems) - len(lines)} more problems")
        raise ConfigError(f"{source}: " + "; ".join(lines)) from None


def set_nested(values: dict[str, Any], key: str, value: Any) -> None:
    """Set the dotted ``key`` in nested dictionaries, which are made where they are missing.

    A dictionary is merged into one that is there.

    Raises:
        ConfigError: a single value is in the way, or the key is nested too deeply.
    """
    *parents, last = key.split(".")
    if len(parents) >= MAX_DEPTH:
        raise ConfigError(f"the key is nested more than {MAX_DEPTH} deep")
    for parent in parents:
        values = values.setdefault(parent, {})
        if not isinstance(values, dict):
            raise ConfigError(f"`{parent}` is a single value; it has no `{last}`")
    if value and isinstance(value, dict) and isinstance(values.get(last), dict):
        value = merge_settings(values[last], value)
    values[last] = value


def merge_settings(under: Mapping[str, Any], over: Mapping[str, Any]) -> dict[str, Any]:
    """Return ``under`` with ``over``'s values, mappings merged key by key."""
    values = dict(under)
    for key, value in over.items():
        both = isinstance(value, Mapping) and isinstance(values.get(key), Mapping)
        values[key] = merge_settings(values[key], value) if both else value
    return values


def new_place(kind: type[Settings], name: str) -> str:
    """Return where the setting is that another tool calls ``name``, to go on behind that name.

    Args:
        kind: the settings of a training run; others have no such names.
        name: what was typed, in any case.

    Returns:
        E.g. `` of PriorZero's: here it is `steps` ``; empty where nothing is known of the name.
    """
    if "steps" not in kind.model_fields:
        return ""
    for tool, names in old_names().items():
        owner = "" if tool == "several" else f" of {tool}'s"
        for entry in names.get(name.lower(), ()):
            place, _, remark = entry.partition(": ")
            if place == "none":
                return f"{owner}: {remark}"
            if place.startswith("--") or has_place(kind, place):
                return f"{owner}: here it is `{place}`" + (f" ({remark})" if remark else "")
    return ""


@functools.cache
def _names() -> Mapping[str, Any]:
    """Return ``old_names.toml``; its head says how to read it."""
    return tomllib.loads(Path(__file__).with_name("old_names.toml").read_text("utf-8"))


def old_names() -> Mapping[str, Mapping[str, list[str]]]:
    """Return names of settings in other tools: tool to name to places here."""
    return {tool: names for tool, names in _names().items() if tool != "accepted"}


def accepted_names(algorithm: str) -> Mapping[str, str]:
    """Return another tool's names that an algorithm takes as settings, each with its own name."""
    names: Mapping[str, str] = _names()["accepted"].get(algorithm, {})
    return names


def accept_names(algorithm: str, values: Mapping[str, Any]) -> dict[str, Any]:
    """Return ``values`` with each of the ``accepted_names`` replaced by the setting's own.

    Raises:
        ConfigError: a setting has two different values under its two names.
    """
    renamed = dict(values)
    for name, setting in accepted_names(algorithm).items():
        if name in renamed and renamed.setdefault(setting, values[name]) != renamed.pop(name):
            raise ConfigError(
                f"`{name}` and `{setting}` ({renamed[setting]!r}) are one setting and differ; "
                "leave one out"
            )
    return renamed


def has_place(kind: type[pydantic.BaseModel], place: str) -> bool:
    """Return whether ``kind`` has the dotted ``place``; any key of a plain mapping counts."""
    first, _, rest = place.partition(".")
    if first not in kind.model_fields:
        return False
    inner = _model_in(kind.model_fields[first].annotation)
    return not rest or inner is None or has_place(inner, rest)


def nest_model(kind: type[pydantic.BaseModel], values: Mapping[str, Any]) -> dict[str, Any]:
    """Return ``values`` with `model` moved to `language.model`, if ``kind`` has that setting."""
    values = dict(values)
    if "model" not in values or not has_place(kind, "language.model"):
        return values
    return merge_settings(values, {"language": {"model": values.pop("model")}})


def convert_scalars(kind: type[pydantic.BaseModel], values: Mapping[str, Any]) -> dict[str, Any]:
    """Return ``values`` with ``"12"``, ``12.0`` and ``"no"`` converted as validation will."""
    read = dict(values)
    for name in values.keys() & kind.model_fields.keys():
        value = values[name]
        annotation: Any = kind.model_fields[name].annotation
        if isinstance(value, Mapping) and (inner := _model_in(annotation)):
            read[name] = convert_scalars(inner, value)
        elif isinstance(value, str | float) and _is_scalar(annotation):
            with contextlib.suppress(pydantic.ValidationError):  # validation names the setting
                read[name] = pydantic.TypeAdapter(annotation).validate_python(value)
    return read


def _explain(
    kind: type[Settings], problem: Any, values: Mapping[str, Any], *, lists_keys: bool
) -> str:
    path = shorten(".".join(str(part) for part in problem["loc"]))
    if problem["type"] == "extra_forbidden":
        *section, key = problem["loc"]
        if place := new_place(kind, str(key)):
            return f"unknown key `{path}`{place}"
        places = dict.fromkeys(_dotted_keys(kind), "") | dict(kind._keys_in_mappings(values))
        is_nested = any(place.rpartition(".")[2] == key for place in places)
        if not (section or is_nested) and (reason := kind._explain_foreign_key(str(key), values)):
            return f"unknown key `{path}`: {reason}"
        inner = _find_section(kind, section)
        hint = _suggest_key(shorten(str(key)), section, inner, places)
        known = f" Known: {', '.join(inner.model_fields)}" if lists_keys else ""
        return f"unknown key `{path}`.{hint}{known}".removesuffix(".")
    if problem["type"] == "missing":
        return f"`{path}` is missing; give it a value"
    said = problem["msg"].removeprefix("Value error, ")
    value = problem["input"]
    hint = ""
    if problem["type"] in ("string_type", "literal_error") and isinstance(value, bool):
        hint = ". YAML reads yes, no, on, off, true and false as switches; put text in quotes"
    elif problem["type"] == "string_type" and isinstance(value, int | float):
        hint = ". Put it in quotes to make it text"
    elif problem["type"] == "literal_error" and isinstance(value, Mapping):
        top_level = sorted(value.keys() & kind.model_fields.keys())
        hint = f". Here `{top_level[0]}` is a setting at the top level" if top_level else ""
    return f"`{path}`: {said} (got {shorten(repr(value), 200)}){hint}"


def _suggest_key(key: str, section: Sequence[Any], kind: Any, places: Mapping[str, str]) -> str:
    """Return `` Did you mean `x`?`` for an unknown key in ``section``, whose class is ``kind``.

    ``places`` are all dotted keys, each with a remark. A key in the wrong section is sent to the
    right one before a similar name is suggested. Of equal names, the nearest comes first.
    """
    prefix = "".join(f"{part}." for part in section if isinstance(part, str))
    local = [*kind.model_fields, *getattr(kind, "replaced_names", ())]
    local += accepted_names(getattr(kind, "own_algorithm", ""))
    paths = sorted(places, key=lambda path: (not path.startswith(prefix), path.count(".")))
    by_name = {name: name for name in local}
    for path in paths:
        by_name.setdefault(path.rpartition(".")[2], path)
    name = key.lower().replace("-", "_").rpartition(".")[2]
    # Other sections have many names, so one of them must be closer to count.
    for names, cutoff in ((by_name, 1.0), (local, 0.8), (by_name, 0.85), (local, 0.6)):
        if nearest := difflib.get_close_matches(name, names, n=1, cutoff=cutoff):
            break
    else:
        return ""
    path = by_name[nearest[0]]
    is_top_level = prefix and "." not in path and path not in local
    remark = "at the top level" if is_top_level else places.get(path)
    return f" Did you mean `{path}`" + (f" ({remark})?" if remark else "?")


def _dotted_keys(kind: type[pydantic.BaseModel], prefix: str = "") -> Iterator[str]:
    """Yield the dotted name of every setting of ``kind`` and of its sections."""
    for name, field in kind.model_fields.items():
        yield prefix + name
        inner = _model_in(field.annotation)
        if inner is not None and name not in prefix.split("."):
            yield from _dotted_keys(inner, f"{prefix}{name}.")


def _find_section(kind: Any, path: Iterable[int | str]) -> Any:
    """Return the model at ``path``, in which pydantic also names positions and types."""
    for part in path:
        if part in kind.model_fields:
            kind = _model_in(kind.model_fields[part].annotation) or kind
    return kind


def _model_in(annotation: Any) -> Any:
    """Return the settings model inside an annotation such as ``tuple[Model, ...] | None``."""
    if isinstance(annotation, type) and issubclass(annotation, pydantic.BaseModel):
        return annotation
    return next(filter(None, map(_model_in, get_args(annotation))), None)
