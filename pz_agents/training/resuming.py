"""A run's stored settings: how they are written and read, and what may change when it resumes.

A stored run stands above presets and below the user: it keeps every value that the command does not
give. So a preset or a default can change, and its runs go on as they began. ``origins.json`` says
where each value of ``config.json`` came from. With it, a setting or a preset that the command had
and now leaves out counts as a change, and is refused like any other.
"""

import contextlib
import logging
from collections.abc import Iterator, Mapping
from pathlib import Path
from shlex import quote
from typing import Any, NamedTuple

from pz_agents.algorithms import short_name
from pz_agents.config import parse_settings
from pz_agents.config.files import shorten
from pz_agents.config.origins import ABSENT, Merged, Origin, find_origin, flatten_settings
from pz_agents.methods import list_preset_names, trainer_name
from pz_agents.migrate import upgrade_origins
from pz_agents.models.transport import is_equivalent
from pz_agents.training import checkpoint
from pz_agents.training._run_files import read_config_json, read_json, write_json
from pz_agents.training.ending import has_open_length
from pz_agents.training.moves import align_paths, find_moved
from pz_agents.training.settings import RunSettings, change_values
from pz_envs.errors import ConfigError, PzError

ORIGINS = "origins.json"

_ALSO_FREE = ("max_env_steps", "max_tokens_per_microbatch")
"""Settings that a resumed run may change, also in `language_learner`, though cell ids have them."""

_SET_BACK = "; set it back, or train into another folder"

_logger = logging.getLogger(__name__)


class _Change(NamedTuple):
    """A setting that differs between a stored run and today's command."""

    path: tuple[str, ...]
    old: Any
    new: Any

    def is_free(self, settings: RunSettings) -> bool:
        """Return whether a run may go on with this change, since no weight depends on it."""
        is_same_model = is_equivalent(self.old, self.new)
        name = ".".join(self.path).removeprefix("language_learner.")
        return self.path[0] in settings.free or name in _ALSO_FREE or is_same_model

    def refuse(self, folder: str, advice: str = _SET_BACK) -> ConfigError:
        """Return the error that names this change."""
        then = f"`{'.'.join(self.path)}` was {_show(self.old)} when the run in {folder} began"
        return ConfigError(f"{then} and is {_show(self.new)} now{advice}.")


def write_settings(folder: Path, settings: RunSettings) -> None:
    """Write the run's ``config.json`` and ``origins.json``."""
    values = settings.resolved()
    origins = {
        ".".join(path): f"{origin.kind} {origin.name}".strip()
        for path, _ in flatten_settings(values, in_lists=True)
        if (origin := settings.origin_of(*path)).kind != "default"
    }
    write_json(folder / ORIGINS, {"origins": origins}, indent=1)
    write_json(folder / "config.json", values, indent=1)


def read_stored_run(config: Path, run: Path, settings: RunSettings | None = None) -> Merged:
    """Return what ``config``, of the folder ``run`` or of a checkpoint, has stored.

    A path that has the same input as in ``settings`` is spelled as there. Raises DataError if
    ``config`` cannot be read, or a later release wrote it.
    """
    values = find_moved(read_config_json(config), run)
    values = align_paths(values, settings.resolved(), run) if settings else values
    above = config.resolve().parents[1:3] if config.parent != run else ()
    home = next((folder.parent for folder in above if folder.name == "checkpoints"), run)
    try:
        stored: Any = upgrade_origins(read_json(home / ORIGINS)["origins"])
        origins = {tuple(name.split(".")): Origin(*stored[name].split(" ", 1)) for name in stored}
    except PzError, LookupError, TypeError, AttributeError:  # a run can do without the file
        origins = {}
    return Merged(values, origins)


def keep_stored_values[SomeSettings: RunSettings](
    settings: SomeSettings, folder: Path, resume: str, *, is_shared: bool = False
) -> SomeSettings:
    """Return ``settings`` with what the run to resume has for all that the user does not give.

    They are returned as they are where nothing is resumed, or where the user has changed what the
    run depends on; ``check_stored`` refuses that. A run that ``is_shared`` by an explorer and a
    trainer has its values before its first checkpoint.
    """
    configs = list(map(checkpoint.settings_path, checkpoint.candidates(folder, resume)))
    if is_shared and resume == "auto":
        configs.append(folder / "config.json")
    for config in configs:
        with contextlib.suppress(PzError):  # a damaged checkpoint is reported later too
            return _keep_values(read_stored_run(config, folder, settings), settings)
    return settings


def check_stored(config: Path, settings: RunSettings, run: Path) -> None:
    """Raise ConfigError unless the run whose settings are in ``config`` can go on with these."""
    refuse_changes(read_stored_run(config, run, settings), settings, str(run))


def find_decay(settings: RunSettings) -> str | None:
    """Return the run's `schedule` if it depends on `steps`, so that the run cannot be extended."""
    schedule = getattr(settings, "schedule", None)
    return schedule if schedule in ("linear", "cosine") else None


def _keep_values[Kind: RunSettings](stored: Merged, settings: Kind) -> Kind:
    """Return ``settings`` with the stored values; raise ConfigError if the run cannot go on so."""
    changes = _list_changes(stored, settings, "")
    if not (kept := [change for change in changes if not _is_asked_for(change, stored, settings)]):
        return settings
    values = {change.path: change.old for change in kept}
    if settings.origin_of("preset").kind != "user":
        values["preset",] = stored.values.get("preset", "")
    origins = {path: find_origin(stored.origins, path)._replace(is_stored=True) for path in values}
    resumed = change_values(settings, values, origins)
    refuse_changes(stored, resumed, "")
    named = ", ".join(f"`{'.'.join(path)}` {_show(old)} ({_show(new)})" for path, old, new in kept)
    message = "the run goes on with the values that it began with (a new run's in brackets): %s"
    _logger.warning(message, shorten(named, 500))
    return resumed


def _is_asked_for(change: _Change, stored: Merged, settings: RunSettings) -> bool:
    """Return whether a change comes from what the user gives, or no longer gives.

    Free settings also follow the command, but for how pz has the run saved and evaluated.
    """
    then, now = find_origin(stored.origins, change.path), settings.origin_of(*change.path)
    if now.kind == "user" or now.is_stored:
        return True
    if change.is_free(settings):
        was_chosen = then.kind in ("preset", "method", "rule") and change.path != ("preset_gpus",)
        if not (was_chosen and change.path[0] in RunSettings.model_fields):
            return True
    toggled = set(list_preset_names(stored.values)) ^ set(list_preset_names(dict(settings)))
    if any(origin.kind == "preset" and origin.name in toggled for origin in (then, now)):
        return True
    return then.kind == "user" and (change.path != ("steps",) or change.new > change.old)


def refuse_changes(stored: Merged, settings: RunSettings, folder: str) -> None:
    """Raise ConfigError for a change that weights depend on; the user's own comes first.

    ``steps`` may grow while the learning rate does not depend on them.
    """
    was_limit = has_open_length(settings) and stored.values.get("stop_early")
    changes = (c for c in _list_changes(stored, settings, folder) if not c.is_free(settings))
    for change in sorted(changes, key=lambda c: not _is_asked_for(c, stored, settings)):
        if change.path != ("steps",) or (change.new < change.old and not was_limit):
            raise change.refuse(folder)
        if schedule := find_decay(settings):
            cause = f", and the {schedule} `schedule` depends on it; set it back, or train on"
            raise change.refuse(folder, f"{cause} in another folder with --from {quote(folder)}")


def _list_changes(stored: Merged, settings: RunSettings, folder: str) -> list[_Change]:
    """Return the settings that differ, but `preset`; raise ConfigError for another trainer."""
    kind, algorithm = type(settings), stored.values.get("algorithm")
    if short_name(str(algorithm)) != short_name(settings.algorithm):  # a file may move
        raise _Change(("algorithm",), algorithm, settings.algorithm).refuse(folder)
    then = stored.values | {"algorithm": settings.algorithm}
    if trainer_name(then) != trainer_name(dict(settings)):
        old, new = stored.values.get("world_model", "latent"), dict(settings).get("world_model")
        raise _Change(("world_model",), old, new).refuse(folder)
    values = {name: value for name, value in then.items() if name in kind.model_fields}
    began = parse_settings(kind, values | {"preset": ""}, folder)
    changes = compare_values(began.resolved(), settings.resolved())
    return [change for change in changes if change.path[0] != "preset"]


def compare_values(old: Any, new: Any, path: tuple[str, ...] = ()) -> Iterator[_Change]:
    """Yield what differs, key by key, and entry by entry in lists of sections."""
    if old == new:
        return
    is_pair = isinstance(old, list) and isinstance(new, list) and len(old) == len(new)
    if is_pair and all(isinstance(entry, Mapping) for entry in old + new):
        old, new = dict(enumerate(old)), dict(enumerate(new))
    if not (isinstance(old, Mapping) and isinstance(new, Mapping)):
        yield _Change(path, old, new)
        return
    for key in sorted(old.keys() | new.keys()):
        if old.get(key) != new.get(key):
            yield from compare_values(old.get(key, ABSENT), new.get(key, ABSENT), (*path, str(key)))


def _show(value: Any) -> str:
    return "None" if value is ABSENT else repr(value)
