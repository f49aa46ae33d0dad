"""The settings of a run while they are being resolved: values, each with its origin."""

import copy
import functools
from collections.abc import Callable, Iterable, Mapping
from typing import Any, NamedTuple

from pz_agents.config import Settings, merge_settings, set_nested
from pz_agents.config.origins import Origin, SettingPath, Source, flatten_settings, merge_sources
from pz_agents.methods import list_preset_names
from pz_agents.policy_records.play import PlayRecord
from pz_agents.settings.games import Games, list_games
from pz_agents.settings.model_facts import ModelFacts, look_at_model
from pz_agents.settings.presets import list_defaults, read_table
from pz_agents.training.settings import RunSettings, change_values, parse_sources
from pz_envs.errors import ConfigError


class Choice(NamedTuple):
    """Values that a rule proposes, and the reason that ``--why`` prints for them."""

    reason: str
    values: Mapping[str, Any]


def read_case(*keys: str) -> Choice:
    """Return one case of ``tables/cases.toml``."""
    values = read_table("cases", *keys)
    return Choice(values.pop("why"), values)


Rule = Callable[["Draft"], Iterable[Choice]]


class Draft:
    """A run's settings before validation. Reading one tells its value, and never who set it.

    Attributes:
        kind: the class that validates them.
        record: in a matrix, how the starting model plays; else None.
    """

    def __init__(self, kind: type[RunSettings], source: str, record: PlayRecord | None) -> None:
        self.kind, self.record, self._source = kind, record, source
        self._defaults: tuple[Source, ...] = ()
        self._sources: tuple[Source, ...] = ()
        self._settled: frozenset[SettingPath] = frozenset()
        self._shares: dict[SettingPath, tuple[Any, Origin]] = {}
        self._values: dict[str, Any] = {}
        self._with_defaults: dict[str, Any] = {}

    def set(self, source: Source) -> None:
        """Lay a source over the earlier ones."""
        self._sources += (source,)
        self._values = merge_settings(self._values, source.values)
        self._with_defaults = merge_settings(self._with_defaults, source.values)

    def set_defaults(self) -> None:
        """Lay the method's tables over the defaults of its fields. They count as missing."""
        variant = self["variant"] if "variant" in self.kind.model_fields else None
        self._defaults = tuple(list_defaults(self.kind.own_algorithm, self["algorithm"], variant))
        self._with_defaults = merge_settings(merge_sources(self._defaults).values, self._values)

    @property
    def games(self) -> Games:
        """The run's games, with the arguments that they have so far."""
        if self["datasets"]:
            return Games()
        shares, is_search = self.peek("envs") or (), bool(self.kind.own_algorithm)
        return list_games(self["env"], self["env_kwargs"], shares, is_search=is_search)

    @property
    def model(self) -> str:
        """The language model that is trained, or is a search's prior; empty if there is none."""
        return str(self["language.model" if self.kind.own_algorithm else "model"] or "")

    @functools.cached_property
    def model_facts(self) -> ModelFacts:
        """What that model's files say."""
        return look_at_model(self.model)

    @property
    def presets(self) -> list[str]:
        """The names in the setting `preset`."""
        return list_preset_names({"preset": self["preset"]})

    def apply(self, rule: Rule) -> None:
        """Fill in what a rule proposes. The rule can read each choice after it has yielded it."""
        try:
            for reason, values in rule(self):
                self.fill(values, Origin("rule", rule.__name__, reason=reason))
        except TypeError, ValueError, LookupError, AttributeError:
            self.fill({"steps": 1}, Origin("default"))
            self.validate()  # names the setting, if one of the wrong type is the cause
            raise

    def fill(self, values: Mapping[str, Any], origin: Origin) -> None:
        """Set those of ``values`` that are still missing."""
        missing: dict[str, Any] = {}
        for path, value in flatten_settings(values):
            if path[0] == "envs":  # an entry of that list, by its number
                self._shares = {path: (value, origin), **self._shares}
            elif self._is_missing(path):
                set_nested(missing, ".".join(path), value)
        self.set(Source(origin, missing))

    def __getitem__(self, key: str) -> Any:
        """Return a dotted setting. If it is missing, no later rule can change its default."""
        value = self.peek(key)
        if not isinstance(value, Mapping | Settings):  # a section stays open, key by key
            self._settled |= {tuple(key.split("."))}
        return value

    def peek(self, key: str) -> Any:
        """Return a dotted setting as it is so far; None if this method does not have it."""
        value: Any = self._with_defaults
        field = self.kind.model_fields.get(top := key.partition(".")[0])
        default: Any = {} if field is None or field.is_required() else {top: field.default}
        for name in key.split("."):
            is_section = isinstance(default, Mapping | Settings)
            default = dict(default).get(name) if is_section else None
            if not isinstance(value, Mapping | Settings):
                return None
            value = dict(value).get(name, default)
        return None if value == "none" and not isinstance(default, str) else value

    def is_open(self, *keys: str) -> bool:
        """Return whether one of ``keys`` can still be filled. A rule asks only to skip a probe."""
        return any(self._is_missing(tuple(key.split("."))) for key in keys)

    def with_values(self, *values: Mapping[str, Any]) -> Draft:
        """Return a copy in which ``values`` are filled in, to try them."""
        trial = copy.copy(self)
        for choice in values:
            trial.fill(choice, Origin("rule"))
        return trial

    def check_tasks(self) -> None:
        """Raise ConfigError unless the run has a game or data."""
        if not (self.peek("env") or self.peek("datasets")):
            raise ConfigError(
                "no environment to train on. Name one: --env pz/Countdown-v0; all ids: pz-envs list"
            )

    def validate(self) -> Any:
        """Return the settings; raise ConfigError for an unknown key or a wrong value."""
        settings: Any = parse_sources(self.kind, (*self._defaults, *self._sources), self._source)
        for path, (value, origin) in self._shares.items():
            if getattr(settings.envs[int(path[1])], path[2]) is None:
                settings = change_values(settings, {path: value}, {path: origin})
        return settings

    def _is_missing(self, path: SettingPath) -> bool:
        section: Any = self._values
        for name in path[:-1]:
            section = section.get(name, {})
            if not isinstance(section, Mapping):  # the section is switched off, or is an object
                return False
        return path[-1] not in section and path not in self._settled
