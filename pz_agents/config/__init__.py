"""User configuration: frozen pydantic models that refuse unknown keys by naming the nearest one."""

import contextlib
import difflib
import functools
import tomllib
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from types import NoneType, UnionType
from typing import Annotated, Any, Literal, Union, get_args, get_origin

import pydantic
from pydantic.fields import FieldInfo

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
    """Check ``values`` against ``kind``; raise ConfigError, which begins with ``source``."""
    try:
        return kind.model_validate(dict(values), context=context)
    except pydantic.ValidationError as error:
        problems = error.errors()
        # A list with a broken part is also reported as too short, by what is left without it.
        parents = {p["loc"][:length] for p in problems for length in range(len(p["loc"]))}
        problems = [p for p in problems if p["type"] != "too_short" or p["loc"] not in parents]
        shown = problems[:_MAX_PROBLEMS_SHOWN]
        lines = [_explain(kind, p, values, p is shown[-1]) for p in shown]
        if len(problems) > len(lines):
            lines.append(f"and {len(problems) - len(lines)} more problems")
        raise ConfigError(f"{source}: " + "; ".join(lines)) from None


def set_nested(values: dict[str, Any], key: str, value: Any) -> None:
    """Set the dotted ``key``, merging dictionaries; raise ConfigError if a value is in the way."""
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
    """Return the words to put behind another tool's ``name`` of a training setting; else empty."""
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
def old_names(section: str = "tools") -> Mapping[str, Mapping[str, Any]]:
    """Return a section of ``old_names.toml``; its head says how to read it."""
    text = Path(__file__).with_name("old_names.toml").read_text("utf-8")
    return dict(tomllib.loads(text)[section])


def accept_names(algorithm: str, values: Mapping[str, Any]) -> dict[str, Any]:
    """Return ``values`` with our names in place of another tool's that ``algorithm`` accepts."""
    renamed = dict(values)
    for name, setting in old_names("accepted").get(algorithm, {}).items():
        if name in renamed and renamed.setdefault(setting, values[name]) != renamed.pop(name):
            raise ConfigError(
                f"`{name}` and `{setting}` ({renamed[setting]!r}) are one setting and differ; "
                "leave one out"
            )
    return renamed


@functools.lru_cache(maxsize=256)
def list_fields(kind: type[pydantic.BaseModel], prefix: str = "") -> Mapping[str, FieldInfo]:
    """Return every setting of ``kind`` and of its sections, by its dotted name."""
    fields = {}
    for name, field in kind.model_fields.items():
        fields[prefix + name] = field
        if (inner := _model_in(field.annotation)) and name not in prefix.split("."):
            fields |= list_fields(inner, f"{prefix}{name}.")
    return fields


def has_place(kind: type[pydantic.BaseModel], place: str) -> bool:
    """Return whether ``kind`` has the dotted ``place``; any key of a plain mapping counts."""
    fields = list_fields(kind)
    parent = fields.get(place.rpartition(".")[0])
    return place in fields or (parent is not None and not _model_in(parent.annotation))


def convert_scalars(kind: Any, values: Mapping[str, Any]) -> dict[str, Any]:
    """Return ``values`` with ``"12"``, ``12.0`` and ``"no"`` converted as validation will."""
    read = dict(values)
    for name in values.keys() & kind.model_fields.keys():
        value, field = values[name], kind.model_fields[name]
        is_scalar = any(member in (int, float, bool) for member in _union_members(field.annotation))
        if isinstance(value, Mapping) and (inner := _model_in(field.annotation)):
            read[name] = convert_scalars(inner, value)
        elif isinstance(value, str | float) and is_scalar:
            with contextlib.suppress(pydantic.ValidationError):  # validation names the setting
                read[name] = pydantic.TypeAdapter(field.annotation).validate_python(value)
    return read


def _explain(kind: type[Settings], problem: Any, values: Mapping[str, Any], is_last: bool) -> str:
    location, value = [shorten(str(part)) for part in problem["loc"]], problem["input"]
    path, hint = shorten(".".join(location)), ""
    if problem["type"] == "extra_forbidden":
        return f"unknown key `{path}`{_suggest_key(kind, location, values, is_last)}"
    if problem["type"] == "missing":
        return f"`{path}` is missing; give it a value"
    if problem["type"] in ("string_type", "literal_error") and isinstance(value, bool):
        hint = ". YAML reads yes, no, on, off, true and false as switches; put text in quotes"
    elif problem["type"] == "string_type" and isinstance(value, int | float):
        hint = ". Put it in quotes to make it text"
    elif problem["type"] == "literal_error" and isinstance(value, Mapping):
        top_level = sorted(value.keys() & kind.model_fields.keys())
        hint = f". Here `{top_level[0]}` is a setting at the top level" if top_level else ""
    said = problem["msg"].removeprefix("Value error, ")
    return f"`{path}`: {said} (got {shorten(repr(value), 200)}){hint}"


def _suggest_key(kind: Any, location: list[str], values: Mapping[str, Any], is_last: bool) -> str:
    """Return what to say behind an unknown key. Of equal names, the nearest is suggested."""
    *above, key = location
    if place := new_place(kind, key):
        return place
    places = dict.fromkeys(list_fields(kind), "") | dict(kind._keys_in_mappings(values))
    prefix = ""
    for part in above:  # pydantic also names positions and types
        prefix += f"{part}." if prefix + part in places else ""
    local = [path.removeprefix(prefix) for path in places if path.rpartition(".")[0] == prefix[:-1]]
    known = f" Known: {', '.join(local)}" if is_last else ""
    if not above:
        local += getattr(kind, "replaced_names", ())
        local += old_names("accepted").get(getattr(kind, "own_algorithm", ""), ())
    by_name = {name: name for name in local}
    for path in sorted(places, key=lambda path: (not path.startswith(prefix), path.count("."))):
        by_name.setdefault(path.rpartition(".")[2], path)
    if not (above or key in by_name) and (reason := kind._explain_foreign_key(key, values)):
        return f": {reason}"
    name = key.lower().replace("-", "_").rpartition(".")[2]
    # Other sections have many names, so one of them must be closer to count.
    for names, cutoff in ((by_name, 1.0), (local, 0.8), (by_name, 0.85), (local, 0.6)):
        if nearest := difflib.get_close_matches(name, names, n=1, cutoff=cutoff):
            path = by_name[nearest[0]]
            is_top_level = prefix and "." not in path and path not in local
            remark = "at the top level" if is_top_level else places.get(path)
            return f". Did you mean `{path}`" + (f" ({remark})?" if remark else "?") + known
    return f".{known}" if known else ""


def _model_in(annotation: Any) -> Any:
    """Return the settings model inside an annotation such as ``tuple[Model, ...] | None``."""
    if isinstance(annotation, type) and issubclass(annotation, pydantic.BaseModel):
        return annotation
    return next(filter(None, map(_model_in, get_args(annotation))), None)
