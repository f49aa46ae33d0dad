"""The settings of a run while they are being resolved: values, each with its origin."""

import copy
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from pz_agents.config import Settings, list_fields, merge_settings, set_nested
from pz_agents.config.origins import Origin, SettingPath, Source, flatten_settings, merge_sources
from pz_agents.policy_records.play import PlayRecord, read_play_record
from pz_agents.runtime._gpus import Machine
from pz_agents.settings.games import Games, list_games
from pz_agents.settings.model_facts import is_large
from pz_agents.settings.presets import list_defaults, read_table
from pz_agents.training.settings import RunSettings, change_values, parse_sources

type Rule = Callable[[Draft], None]


class Draft:
    """A run's settings before validation. Reading one tells its value, and never who set it.

    Attributes:
        kind: the class that validates them.
        record: in a matrix, how the starting model plays; else None.
    """

    def __init__(
        self, kind: type[RunSettings], sources: Sequence[Source], record: PlayRecord | None
    ) -> None:
        self.kind, self.record, self._rule = kind, record, ""
        given = merge_sources(sources).values
        self._sources = (*list_defaults(kind, given), *sources)
        defaults = kind.model_construct().model_dump()
        self._values = merge_settings(defaults, merge_sources(self._sources).values)
        self._settled = frozenset(p for p, v in flatten_settings(given) if not isinstance(v, dict))
        self._shares: dict[SettingPath, tuple[Any, Origin]] = {}

    @property
    def games(self) -> Games:
        """The run's games, with the arguments that they have so far."""
        return list_games(self._values)

    @property
    def model(self) -> str:
        """The language model that is trained, or is a search's prior; empty if there is none."""
        return str(self["language.model" if self.kind.own_algorithm else "model"] or "")

    @property
    def play_record(self) -> PlayRecord:
        """How the model that RL starts from plays; a prior's record says nothing here."""
        if self.kind.own_algorithm:
            return PlayRecord()
        return self.record or read_play_record(self.model)

    @property
    def machine(self) -> Machine:
        """The machine that the settings are chosen for. A small model ignores GPUs."""
        gpus = self["preset_gpus"] or "cpu"
        return Machine.parse(gpus if gpus == "cpu" or is_large(self.model) else "cpu")

    def apply(self, rule: Rule) -> None:
        """Let a rule fill in values, which get its name as their origin."""
        self._rule = rule.__name__
        rule(self)

    def fill(self, reason: str, /, **values: Any) -> None:
        """Set those of ``values`` that are still missing; ``--why`` prints the ``reason``."""
        origin = Origin("rule", self._rule, reason=reason)
        missing: dict[str, Any] = {}
        for path, value in flatten_settings({k: v for k, v in values.items() if v != {}}):
            if path[0] == "envs":  # an entry of that list, by its number
                self._shares = {path: (value, origin), **self._shares}
            elif self.is_open(".".join(path)):
                set_nested(missing, ".".join(path), value)
                self._settled |= {path}
        self._sources += (Source(origin, missing),)
        self._values = merge_settings(self._values, missing)

    def fill_case(self, *keys: str) -> None:
        """Fill in one case of ``tables/cases.toml``."""
        values = read_table("cases", *keys)
        self.fill(values.pop("why"), **values)

    def __getitem__(self, key: str) -> Any:
        """Return a dotted setting. If it is missing, no later rule can change its default."""
        value = self.peek(key)
        if not isinstance(value, Mapping | Settings):  # a section stays open, key by key
            self._settled |= {tuple(key.split("."))}
        return value

    def peek(self, key: str) -> Any:
        """Return a dotted setting as it is so far; None if this method does not have it."""
        if (field := list_fields(self.kind).get(key)) is None:
            return None
        value: Any = self._values
        for name in key.split("."):
            value = dict(value).get(name) if isinstance(value, Mapping | Settings) else None
        return None if value == "none" and not isinstance(field.default, str) else value

    def is_open(self, key: str) -> bool:
        """Return whether a dotted setting can still be filled. A rule asks only to skip a probe."""
        path = tuple(key.split("."))
        return not any(path[: len(other)] == other[: len(path)] for other in self._settled)

    def with_values(self, **values: Any) -> Draft:
        """Return a copy in which ``values`` are filled in, to try them."""
        trial = copy.copy(self)
        trial.fill("", **values)
        return trial

    def validate(self, name: str = "settings", **changes: Any) -> Any:
        """Return the settings with ``changes``; a ConfigError begins with ``name``."""
        sources = (*self._sources, Source(Origin("rule"), changes))
        settings: Any = parse_sources(self.kind, sources, name)
        for path, (value, origin) in self._shares.items():
            if getattr(settings.envs[int(path[1])], path[2]) is None:
                settings = change_values(settings, {path: value}, {path: origin})
        return settings
