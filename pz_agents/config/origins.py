"""Where the value of a setting comes from, and how values from several sources are merged.

A setting is addressed by its path: ``("learner", "learning_rate")``, or ``("datasets", "0",
"split")`` for an entry of a list. ``pz_agents.settings`` has the order of the sources.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Literal, NamedTuple

from pz_agents.config import Settings, merge_settings

SettingPath = tuple[str, ...]

ABSENT: Any = object()
"""In place of a value: a mapping does not have the key."""

_LABELS = {
    "default": "default",
    "derived": "follows from other settings",
    "method": "default of {}",
    "preset": "preset {}",
    "rule": "chosen by pz",
    "user": "given{}",
    "machine": "chosen for this machine",
}


class Origin(NamedTuple):
    """What has decided a value.

    Attributes:
        kind: which sort of source it is.
        name: of the method, the preset, the rule, or the user's option.
        is_stored: the value was read from a stored run; the other fields say how that run got it.
        reason: why a rule chose the value. It is not stored.
    """

    kind: Literal["default", "derived", "method", "preset", "rule", "user", "machine"]
    name: str = ""
    is_stored: bool = False
    reason: str = ""

    def __str__(self) -> str:
        name = f" by {self.name}" if self.kind == "user" and self.name else self.name
        reason = f": {self.reason}" if self.reason else ""
        return "stored run" if self.is_stored else _LABELS[self.kind].format(name) + reason


DEFAULT, DERIVED = Origin("default"), Origin("derived")
USER, MACHINE = Origin("user"), Origin("machine")

Origins = Mapping[SettingPath, Origin]
"""The origin of each value. An entry also holds for all that is nested in its setting."""


class Source(NamedTuple):
    """Settings that have one origin."""

    origin: Origin
    values: Mapping[str, Any]


class Merged(NamedTuple):
    """Settings that are not validated yet, and the origin of each, as far as it is known."""

    values: dict[str, Any]
    origins: Origins


def merge_sources(sources: Iterable[Source]) -> Merged:
    """Return the settings of all ``sources``. Later ones win, and mappings merge key by key."""
    values: dict[str, Any] = {}
    origins: dict[SettingPath, Origin] = {}
    for source in sources:
        values = merge_settings(values, source.values)
        origins |= dict.fromkeys(dict(flatten_settings(source.values)), source.origin)
    return Merged(values, {path: origins[path] for path, _ in flatten_settings(values)})


def flatten_settings(
    values: Mapping[Any, Any], above: SettingPath = (), *, in_lists: bool = False
) -> Iterator[tuple[SettingPath, Any]]:
    """Yield the path and the value of each single setting; ``in_lists`` of sections too."""
    for key, value in values.items():
        is_list = in_lists and isinstance(value, list) and value
        has_sections = is_list and all(isinstance(entry, Mapping) for entry in value)
        inner = dict(enumerate(value)) if has_sections else value
        if isinstance(inner, Mapping) and inner:
            yield from flatten_settings(inner, (*above, str(key)), in_lists=in_lists)
        else:
            yield (*above, str(key)), value


def find_origin(origins: Origins, path: SettingPath, default: Origin = DEFAULT) -> Origin:
    """Return the origin of a setting. A section is the user's if one of its settings is."""
    inside = [origin for known, origin in origins.items() if known[: len(path)] == path]
    if inside:
        return max(inside, key=lambda origin: origin.kind == "user")
    above = (path[:length] for length in reversed(range(len(path))))
    return next((origins[known] for known in above if known in origins), default)


def replace_origins(origins: Origins, new: Origins) -> Origins:
    """Return ``origins`` with the ``new`` ones, which also replace those nested in them."""
    kept = (path for path in origins if not any(path[: len(other)] == other for other in new))
    return {**{path: origins[path] for path in kept}, **new}


def replace_value(section: Any, path: SettingPath, value: Any) -> Any:
    """Return what was set in ``section``, as a mapping or a list, with ``value`` at ``path``."""
    if not path:
        return value
    key, rest = path[0], path[1:]
    if isinstance(section, list | tuple):
        entries = list(section)
        entries[int(key)] = replace_value(entries[int(key)], rest, value)
        return entries
    if isinstance(section, Settings):
        section = {name: getattr(section, name) for name in section.model_fields_set}
    values = dict(section or {})
    values[key] = replace_value(values.get(key), rest, value)
    return {name: inner for name, inner in values.items() if inner is not ABSENT}
