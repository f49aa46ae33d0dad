"""What pz tells the user about a run's settings: where they come from, and what may surprise."""

import json
from collections.abc import Iterator

from pz_agents.config.files import spell_setting
from pz_agents.config.origins import flatten_settings
from pz_agents.data import QUESTIONS_ENV
from pz_agents.models.bundled_tasks import describe_unfit_model
from pz_agents.settings.games import list_games
from pz_agents.settings.ignored import list_ignored
from pz_agents.training.settings import RunSettings, TrainSettings

_SHOWN_CHOICES = ("algorithm", "variant", "env_kwargs", "max_turns")


def explain_settings(settings: RunSettings) -> Iterator[str]:
    """Yield a line for each setting, with its value and its origin.

    A stored value also says how its run got it, unless that was by default or is not known.
    """
    for path, value in flatten_settings(settings.resolved(), in_lists=True):
        is_word = isinstance(value, str) and value and value.isprintable()
        text = value if is_word else json.dumps(value)
        origin = settings.origin_of(*path)
        is_known = origin.is_stored and origin.kind != "default"
        first = f": {origin._replace(is_stored=False)}" if is_known else ""
        yield f"{'.'.join(path)} = {text} ({origin}{first})"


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
    values = settings.resolved()
    model = (values.get("language") or values).get("model") or ""
    env = QUESTIONS_ENV if values.get("datasets") else settings.env
    is_search = bool(settings.own_algorithm)
    games = list_games(env, settings.env_kwargs, values.get("envs", ()), is_search=is_search)
    unfit = dict.fromkeys(describe_unfit_model(model, *game) for game in games)
    return [*(f"warning: {text}" for text in unfit if text), *list_ignored(settings)]
