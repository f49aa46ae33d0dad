"""What pz tells the user about a run's settings: where they come from, and what may surprise."""

from __future__ import annotations

import json
import logging
from collections.abc import Iterator
from pathlib import Path

from pz_agents.config.differences import compare_settings, describe_other_play, spell_setting
from pz_agents.config.origins import flatten_settings
from pz_agents.data import QUESTIONS_ENV
from pz_agents.models.bundled_tasks import describe_unfit_model
from pz_agents.policy_records.play import PlayRecord, read_play_record
from pz_agents.settings.ignored import list_ignored
from pz_agents.training.resuming import StoredRun, read_stored_run
from pz_agents.training.settings import RunSettings, TrainSettings
from pz_envs.errors import PzError

_SHOWN_CHOICES = ("algorithm", "variant", "env_kwargs", "max_turns")

_logger = logging.getLogger(__name__)


def explain_settings(settings: RunSettings, folder: Path) -> Iterator[str]:
    """Yield a line for each setting, with its value and its origin.

    A value that the run in ``folder`` has stored also says how that run got it, if it has a record.
    """
    stored = _read_run(folder)
    has_record = stored is not None and bool(stored.origins)
    values = settings.resolved() | {"preset": name_presets(settings, folder)}
    for path, value in flatten_settings(values, in_lists=True):
        is_word = isinstance(value, str) and value and value.isprintable()
        text = value if is_word else json.dumps(value)
        origin = settings.origin_of(*path)
        first = f": {origin._replace(is_stored=False)}" if origin.is_stored and has_record else ""
        yield f"{'.'.join(path)} = {text} ({origin}{first})"


def name_presets(settings: RunSettings, folder: Path) -> str:
    """Return a run's presets, also where its settings were read from ``folder`` without them."""
    if settings.preset or not settings.origin_of("preset").is_stored:
        return settings.preset
    if (stored := _read_run(folder)) and (names := stored.values.get("preset")):
        return str(names)
    # After a resume by its folder alone, only its origins name them.
    return ",".join(dict.fromkeys(o.name for o in settings.origins.values() if o.kind == "preset"))


def _read_run(folder: Path) -> StoredRun | None:
    try:
        return read_stored_run(folder / "config.json", folder)
    except PzError:  # a new run has no such file
        return None


def describe_language_model(settings: RunSettings) -> str:
    """Return the name of a run's language model, and whether the run trains it."""
    values = settings.resolved()
    if not (model := (values.get("language") or values).get("model")):
        return "language model none" + (", warm start" if values.get("warm_start") else "")
    is_trained = getattr(settings, "trains_language", isinstance(settings, TrainSettings))
    return f"language model {model}, {'trained' if is_trained else 'frozen'}"


def describe_choices(settings: RunSettings) -> str:
    """Return one line with those of pz's choices that decide who plays which tasks."""
    words = [
        spell_setting(".".join(path), value)
        for path, value in flatten_settings(settings.resolved())
        if path[0] in _SHOWN_CHOICES or path[-1] == "model"
        if value and (origin := settings.origin_of(*path)).kind == "rule" and not origin.is_stored
    ]
    return f"pz chose: {' '.join(words)}" if words else ""


def list_remarks(settings: RunSettings) -> list[str]:
    """Return the warnings about a run's settings, on which only the user can decide."""
    lines = [*_list_unfit_models(settings), _describe_long_warm_start(settings)]
    return list(filter(None, [*lines, *list_ignored(settings)]))


def warn_of_other_play(settings: RunSettings, record: PlayRecord | None) -> None:
    """Warn if given settings differ from how the starting model was trained to play."""
    if record is not None or not isinstance(settings, TrainSettings):
        return
    if settings.origin_of("model").kind == "rule":
        return
    record = read_play_record(settings.model)
    played = record.agent_kwargs() | record.in_env(settings.env).model_dump(exclude_none=True)
    then, now = (
        {".".join(path): value for path, value in flatten_settings(values)}
        for values in (played, settings.resolved())
    )
    kinds = {name: settings.origin_of(*name.split(".")).kind for name in then if name in now}
    given = (name for name in kinds if kinds[name] in ("user", "preset"))
    if differences := compare_settings(now, then, given):
        _logger.warning("%s", describe_other_play(settings.model, differences))


def _list_unfit_models(settings: RunSettings) -> list[str]:
    """Return a warning for each game that the run's bundled model cannot read."""
    values = settings.resolved()
    model = (values.get("language") or values).get("model") or ""
    games = [(QUESTIONS_ENV if values.get("datasets") else settings.env, settings.env_kwargs)]
    for share in getattr(settings, "envs", ()):
        env = getattr(share, "env", share)
        shared = settings.env_kwargs if isinstance(share, str) or env == settings.env else {}
        games.append((env, {**shared, **getattr(share, "env_kwargs", {})}))
    texts = (describe_unfit_model(model, env, kwargs) for env, kwargs in games)
    return [f"warning: {text}" for text in dict.fromkeys(texts) if text]


def _describe_long_warm_start(settings: RunSettings) -> str:
    """Return a line if the warm start may take all steps of the run."""
    warm_start = getattr(settings, "warm_start", None)
    if warm_start is None or warm_start.steps < settings.steps:
        return ""
    return (
        f"`steps` is {settings.steps} and `warm_start.steps` is {warm_start.steps}, so the world "
        "model may stay untrained. For a search, lower `warm_start.steps`"
    )
