"""The one way from what a user gave to the settings of a run, and the settings of a stored run.

The command line, Python and the cells of a matrix all call ``build_settings``. It lists the sources
(``sources.py`` has their order), merges them and validates the result. The play record and the
computed presets need validated settings, so each adds sources, and the list is merged again.
"""

from __future__ import annotations

import contextlib
import functools
import logging
import shlex
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from pz_agents.algorithms import TRAINERS, Algorithm, find_trainer, load_algorithm, name_algorithm
from pz_agents.config import has_place, merge_settings, nest_model, parse_settings, set_nested
from pz_agents.methods import LEARN, METHODS, method_name, select_trainer, trainer_name
from pz_agents.models import merge_adapter
from pz_agents.models.files.folders import holds_model, is_adapter
from pz_agents.policy_records.play import PlayRecord, read_play_record
from pz_agents.prompting.conversation import NATIVE
from pz_agents.sdk.object_names import name_of
from pz_agents.training.configure.advised_command import advise_command
from pz_agents.training.configure.auto import choose_automatically, choose_native_limit
from pz_agents.training.configure.default_rate import count_parameters
from pz_agents.training.configure.gpu_fit import fit_memory, spread_over_gpus
from pz_agents.training.configure.inheritance import PLAY_RECORD, inherit_play, warn_of_other_play
from pz_agents.training.configure.origins import (
    DEFAULT,
    DERIVED,
    USER,
    Merged,
    Origin,
    SettingPath,
    Source,
    merge_sources,
    replace_origins,
    subtract_settings,
)
from pz_agents.training.configure.presets import (
    AUTO,
    PLANNER,
    RECOMMENDED,
    list_preset_sources,
    names_auto,
    names_recommended,
    preset_names,
)
from pz_agents.training.configure.recommended import explain_rule, lacks_model, recommend
from pz_agents.training.configure.remarks import list_remarks
from pz_agents.training.configure.route import Route, choose_route
from pz_agents.training.configure.sources import list_sources, resolve
from pz_agents.training.ending import Ending
from pz_agents.training.resuming import keep_stored_values, read_resumed_values, read_stored_run
from pz_agents.training.settings import (
    RunSettings,
    SomeSettings,
    TrainSettings,
    change_values,
    parse_merged,
)
from pz_envs._fetching import fetch_if_free
from pz_envs._records.splits import warn_once
from pz_envs.errors import ConfigError

_logger = logging.getLogger(__name__)

_CODE = ("env", "agent", "reward_function", "eval_metrics")
_WRONG_TYPES = (TypeError, ValueError, LookupError, AttributeError)
_AUTO, _FROM = Origin("preset", AUTO), Origin("user", "--from")


def settings_of(values: Mapping[str, Any], source: str = "settings") -> Any:
    """Return the settings that ``pz-agents train`` would take for ``values``, presets included.

    ``env``, ``agent``, ``agent_kwargs.tools``, ``algorithm``, ``reward_function`` and
    ``eval_metrics`` may be the class, the algorithm or the function itself, also one that a
    notebook defines. ``source`` names them in errors.

    Raises:
        ConfigError: a setting does not exist or has a wrong value, or there is no environment.
    """
    settings = build_settings(values, source)
    for line in list_remarks(settings):
        _logger.warning("%s", line)
    return settings


def build_settings(
    given: Mapping[str, Any],
    source: str,
    *,
    from_run: Path | None = None,
    folder: Path | None = None,
    record: PlayRecord | None = None,
    resume: str = "auto",
) -> Any:
    """Return the settings of a run, of the kind that its algorithm has.

    Args:
        given: all that the user set.
        source: names ``given`` in errors.
        from_run: a finished run whose policy this one begins with.
        folder: of this run. One that resumes there keeps every value that is not given.
        record: how the starting model plays. None: its stored record, with a warning where the
            user's settings differ from it.
        resume: what the run in ``folder`` goes on from, as for ``train``.

    Raises:
        ConfigError: a setting does not exist or has a wrong value, or there is no environment.
    """
    own = name_objects(given)
    given = choose_algorithm(own, from_run)
    kind: type[RunSettings] = find_trainer(given).Settings
    method = Origin("method", str(own.get("algorithm", AUTO)))
    implied = [Source(method, {name: given.pop(name) for name in list(given) if name not in own})]
    start = []
    if from_run is not None:
        tasks, weights = _read_start(from_run, {**implied[0].values, **given})
        implied, start = [*implied, tasks], [weights]
    given = nest_model(kind, given)
    resumed = read_resumed_values(folder, resume) if folder else {}
    deferred: dict[SettingPath, Any] = {}
    route = Route()
    if names_recommended(given.get("preset")) and kind.own_algorithm:
        with contextlib.suppress(*_WRONG_TYPES):  # validation names the setting
            known = merge_sources([*implied, Source(USER, given), *start]).values
            route = choose_route(known, kind.own_algorithm, chooses_tasks=record is None)
        if route.world_model_reason or route.warning:
            why = Origin(
                "preset", RECOMMENDED, reason=route.world_model_reason, warning=route.warning
            )
            implied.append(Source(why, {"world_model": route.world_model}))
            latent = kind
            kind = find_trainer({**given, "world_model": route.world_model}).Settings
            if trainer_name(resumed) == "priorzero":
                # The run stays latent, and takes what text would ignore, such as `device`.
                ignored = (latent.free & latent.model_fields.keys()) - kind.model_fields.keys()
                deferred = {(name,): given.pop(name) for name in given.keys() & ignored}
    given = kind._read_given(given)
    list_with = functools.partial(
        list_sources,
        given,
        kind.own_algorithm,
        matches=True,
        whole=kind._list_whole() if kind.own_algorithm else (),
        implied=implied,
        start=start,
    )

    recommended: list[Source] = []

    def merge(*fitted: Source) -> Any:
        merged = merge_sources(list_with(recommended=recommended, fitted=fitted))
        _check_tasks(merged.values)
        with _blame_unknown_algorithm(given):
            return parse_merged(kind, merged, source)

    with _blame_unknown_algorithm(given):
        named = [preset for preset in list_with() if preset.origin.kind == "preset"]
    has_rules, has_recipe = names_auto(given.get("preset")), False
    if names_recommended(given.get("preset")):
        known = merge_sources([*named, *implied, Source(USER, given), *start]).values
        _check_tasks(known)
        try:
            _check_model(known, own, kind.own_algorithm)
            choices, has_rules, has_recipe = recommend(
                known, kind.own_algorithm, route, record, stored_model=resumed.get("model", "")
            )
        except _WRONG_TYPES:
            merge()  # names the setting, if one of the wrong type is the cause
            raise
        recommended += [Source(why, subtract_settings(values, known)) for why, values in choices]
    settings = merge()
    if from_run is not None and (model := _find_adapters_model(from_run, settings)):
        own = merge_settings(own, {"language": {"model": model}})
        return build_settings(
            own, source, from_run=from_run, folder=folder, record=record, resume=resume
        )
    if isinstance(settings, TrainSettings):
        presets = [*recommended, *named]
        settings = _fit_to_model(settings, merge, given, presets, record, has_rules=has_rules)
    if has_recipe:
        settings = fit_memory(settings)
    if folder is not None:
        settings = keep_stored_values(settings, folder, resume)
        settings = change_values(settings, deferred, dict.fromkeys(deferred, USER))
    return spread_over_gpus(settings) if has_recipe else settings


@contextlib.contextmanager
def _blame_unknown_algorithm(given: Mapping[str, Any]) -> Iterator[None]:
    """Report a misspelt algorithm in place of the settings and presets that it makes unknown."""
    try:
        yield
    except ConfigError:
        name = given.get("algorithm")
        if isinstance(name, str) and name not in TRAINERS:
            load_algorithm(name)
        raise


def _fit_to_model(
    settings: TrainSettings,
    merge: Callable[..., TrainSettings],
    given: Mapping[str, Any],
    named: Sequence[Source],
    record: PlayRecord | None,
    *,
    has_rules: bool,
) -> TrainSettings:
    """Return ``settings`` with the model's play record and, if it ``has_rules``, those of `auto`.

    ``merge`` makes the settings again with further sources. What is ``given``, and what the
    ``named`` presets set, stays.
    """
    chosen = merge_sources([*named, Source(USER, given)]).values
    if record is None:
        record = read_play_record(settings.model)
        if settings.origin_of("model").name == RECOMMENDED:  # which has decided on the tasks
            record = record.without_tasks()
        else:
            asked = [preset for preset in named if preset.origin.name != RECOMMENDED]
            warn_of_other_play(
                record, settings, merge_sources([*asked, Source(USER, given)]).values
            )
    played = inherit_play(record, settings, chosen)
    settings = merge(played) if played.values else settings
    if has_rules and "auto_chosen" not in given:
        is_auto = names_auto(settings.preset)
        if not (is_auto or settings.datasets):
            fetch_if_free(settings.env, settings.env_kwargs)  # the probe needs the game
        choices = choose_automatically(settings, {**chosen, **played.values})
        origins = {name: _AUTO if is_auto else explain_rule(name) for name in choices}
        limits = [(origins["max_turns"], share["max_turns"]) for share in choices.pop("envs", ())]
        sources = [Source(origins[name], {name: value}) for name, value in choices.items()]
        settings = _limit_environments(merge(played, *sources), limits)
    if settings.template == NATIVE and settings.origin_of("max_new_tokens") == DEFAULT:
        path, limit = ("max_new_tokens",), choose_native_limit(settings.model)
        settings = change_values(settings, {path: limit}, {path: DERIVED})
    if "max_turns" in given:
        return settings
    return _limit_environments(settings, _find_own_limits(settings, record))


def choose_algorithm(given: Mapping[str, Any], from_run: Path | None = None) -> dict[str, Any]:
    """Return ``given`` with the trainer of the method that it names, or that `auto` means."""
    has_prior = from_run is not None and isinstance(read_settings(from_run), TrainSettings)
    return select_trainer(_fill_auto_algorithm(given, from_run), has_prior=has_prior)


def _fill_auto_algorithm(given: Mapping[str, Any], from_run: Path | None) -> dict[str, Any]:
    """Return ``given`` with the algorithm and the model that `auto` means where none is named."""
    given = dict(given)
    algorithm = str(given.get("algorithm"))
    if not names_auto(given.get("preset")):
        return given
    if algorithm in TRAINERS:
        return given | {"algorithm": METHODS[PLANNER].guided} if algorithm == "priorzero" else given
    if from_run is not None:
        before = read_settings(from_run)
        own = before.own_algorithm if before else ""
        return {"algorithm": own, **given} if own else given
    named = _list_named(given)
    if named.isdisjoint({"algorithm", "model", "datasets", "agent"}):
        return given | {"algorithm": PLANNER}
    return given if "model" in named else given | {"model": "mini"}


def _list_named(given: Mapping[str, Any], algorithm: str = "") -> set[str]:
    """Return the settings that the user gives, also by naming a preset."""
    names = preset_names(str(given.get("preset") or ""), algorithm)
    return set(given).union(*(preset.values for preset in list_preset_sources(names, algorithm)))


def _find_own_limits(
    settings: TrainSettings, record: PlayRecord
) -> list[tuple[Origin, int | None]]:
    """Return the turn limit that each of `envs` would have alone, where the run's is another."""
    usual = TrainSettings.model_fields["max_turns"].default
    limits = []
    for share in settings.envs:
        recorded = record.in_env(share.env).max_turns
        preset = resolve({"env": share.env}) if settings.preset else {}
        alone = recorded or preset.get("max_turns", usual)
        is_other = share.env != settings.env and alone != settings.max_turns
        limits.append((PLAY_RECORD if recorded else DERIVED, alone if is_other else None))
    return limits


def _limit_environments(
    settings: TrainSettings, limits: Sequence[tuple[Origin, int | None]]
) -> TrainSettings:
    """Return ``settings`` with ``limits`` for those of `envs` that have no turn limit."""
    values: dict[SettingPath, int] = {}
    origins: dict[SettingPath, Origin] = {}
    for number, (origin, turns) in enumerate(limits):
        if turns and settings.envs[number].max_turns is None:
            path = ("envs", str(number), "max_turns")
            values[path], origins[path] = turns, origin
    return change_values(settings, values, origins)


def parse_run_settings(values: Mapping[str, Any], source: str) -> Any:
    """Return ``values`` as settings of their algorithm; only presets that they name are added.

    Raises:
        ConfigError: a setting does not exist or has a wrong value, or there is no environment.
    """
    values = name_objects(values)
    _check_tasks(values)
    kind = find_trainer(values).Settings
    with _blame_unknown_algorithm(values):
        return parse_settings(kind, values, source)


def _check_tasks(values: Mapping[str, Any]) -> None:
    if not values.get("env") and not values.get("datasets"):
        raise ConfigError(
            "no environment to train on. Name one: --env pz/Countdown-v0; all ids: pz-envs list"
        )


def _check_model(known: Mapping[str, Any], given: Mapping[str, Any], trainer: str) -> None:
    """Refuse `recommended` where no bundled model fits; the advice keeps what was ``given``."""
    if lacks_model(known, trainer):
        tasks = {name: known[name] for name in ("env", "env_kwargs") if known.get(name)}
        kept = given if known.get("datasets") else merge_settings(tasks, given)
        command = advise_command(kept, has_no_list=True)
        raise ConfigError(
            "these tasks list no commands, and no bundled model can write replies to them. Name a "
            f"pretrained model, e.g.: {shlex.join(command)}"
        )


def name_objects(values: Mapping[str, Any]) -> dict[str, Any]:
    """Return ``values`` with names in place of code, so that every process can load it."""

    def name(value: Any) -> Any:
        if isinstance(value, Mapping) and "env" in value:  # one of `envs`
            return {**value, "env": name(value["env"])}
        return name_of(value) if callable(value) else value

    if isinstance(functions := values.get("reward_function"), list | tuple):
        if len(functions) > 1:
            raise ConfigError(
                f"`reward_function` is one function; got {len(functions)}. Add them up in one: "
                "def reward(**given): return [sum(row) for row in zip(f(**given), g(**given))]"
            )
        values = {**values, "reward_function": functions[0] if functions else ""}
    named = {key: name(value) if key in _CODE else value for key, value in values.items()}
    if isinstance(named.get("envs"), list | tuple):
        named["envs"] = [name(share) for share in named["envs"]]
    if isinstance(kwargs := named.get("agent_kwargs"), Mapping) and "tools" in kwargs:
        tools = kwargs["tools"]
        listed = list(map(name, tools)) if isinstance(tools, list | tuple) else name(tools)
        named["agent_kwargs"] = {**kwargs, "tools": listed}
    if isinstance(named.get("algorithm"), Algorithm):
        named["algorithm"] = name_algorithm(named["algorithm"])
    return named


def read_settings(folder: Path) -> Any:
    """Return the settings that the run in ``folder`` was started with; None before it was."""
    path = folder / "config.json"
    if not path.is_file():
        return None
    values, origins = read_stored_run(path, folder)
    stored = {key: origin._replace(is_stored=True) for key, origin in origins.items()}
    settings = parse_run_settings({**values, "preset": ""}, str(path))
    return settings._with_origins({(): DEFAULT._replace(is_stored=True), **stored})


def change_settings(
    saved: SomeSettings, given: Mapping[str, Any], ending: Ending | None = None
) -> SomeSettings:
    """Return the settings of a stored run with those that are ``given`` now, such as more steps.

    Whether the run can go on with them is checked when it is resumed. Given steps are all taken:
    they switch off `stop_early`, and the `early_stopping` or `minutes` of the run's ``ending``.

    Raises:
        ConfigError: a setting does not exist or has a wrong value, or the algorithm is another.
    """
    changes, values = name_objects(given), saved.resolved()
    if not changes:
        return saved
    method = method_name(values)
    if name_algorithm(changes.pop("algorithm", method)) not in (method, saved.algorithm):
        raise ConfigError(
            f"this run is of {method}, not of {given['algorithm']}. Leave --algorithm out to go on "
            "with it, or train into another folder"
        )
    changes = nest_model(type(saved), changes)
    own = saved.own_algorithm
    names = preset_names(str(changes.pop("preset", "")), own)
    foundation, *presets = list_preset_sources(names, own, values)
    named = merge_sources([foundation, *presets])
    changed = {name for name, new in named.values.items() if new != foundation.values.get(name)}
    sources = [
        Source(origin, {name: preset[name] for name in preset if name in changed})
        for origin, preset in (foundation, *presets)
    ]
    if "epochs" in changes:
        del values["steps"]
    if changes.keys() & {"steps", "epochs"}:
        if values.get("stop_early"):
            changes.setdefault("stop_early", False)
        if ending is not None and ending.reason == "early_stopping":
            changes.setdefault("early_stopping", None)
        if ending is not None and ending.reason == "minutes":
            changes.setdefault("minutes", None)
    new = merge_sources([*sources, Source(USER, type(saved)._read_given(changes))])
    merged = Merged(merge_settings(values, new.values), replace_origins(saved.origins, new.origins))
    return parse_merged(type(saved), merged, "train")


def resolve_from(run: Path, given: Mapping[str, Any]) -> dict[str, Any]:
    """Return ``given`` with presets filled in, for a new run that begins with another's policy.

    The environment is that run's, unless one is named. Presets match the model that it began with.

    Raises:
        ConfigError: ``run`` is not finished, a model is given too, or the algorithm cannot use it.
    """
    tasks, weights = _read_start(run, given)
    return merge_settings(resolve(tasks.values, given), weights.values)


def _read_start(run: Path, given: Mapping[str, Any]) -> tuple[Source, Source]:
    """Return what a new run takes from ``run`` unless it is given, and the policy's weights."""
    before, policy = read_settings(run), run.resolve() / "policy"
    if before is None or not policy.is_dir():
        raise ConfigError(
            f"--from {run}: needed is the folder of a finished run, with config.json and policy/. "
            f"To finish one that was stopped: pz-agents train --out {run}"
        )
    if "model" in given:
        raise ConfigError(f"--from {run} and the model {given['model']} are given; leave one out")
    kind = find_trainer(given).Settings
    places = ("model", "language.model") if isinstance(before, TrainSettings) else ("start_from",)
    has_model = not isinstance(before, TrainSettings) and holds_model(policy / "language")
    if has_model and issubclass(kind, TrainSettings):  # RL goes on with PriorZero's language model
        places, policy = ("model",), policy / "language"
    place = next((place for place in places if has_place(kind, place)), None)
    if place is None:
        trained = method_name(before.resolved())
        wanted = method_name({"algorithm": "grpo", **given})
        other = f"Leave --from out, or: --algorithm {trained}"
        same = f"To train it on: pz-agents train --out {run} --steps {2 * before.steps}"
        raise ConfigError(
            f"--from {run}: {wanted} cannot begin with what {trained} has trained. "
            f"{same if wanted == trained else other}"
        )
    inherited = (
        {"model": (before.language if has_model else before).model} if place == "model" else {}
    )
    if before.own_algorithm == kind.own_algorithm == LEARN:
        inherited = {name: getattr(before, name) for name in ("agent", "agent_kwargs", "model")}
    if getattr(before, "old_rooms", False) and has_place(kind, "old_rooms"):
        inherited["old_rooms"] = True
    named = _list_named(given, kind.own_algorithm)
    if not named & {"env", "datasets"} and not getattr(before, "datasets", ()):
        inherited |= {"env": before.env, "env_kwargs": before.env_kwargs}
        if place == "model" and before.envs:
            inherited["envs"] = before.resolved()["envs"]
    if place == "language.model" and not isinstance(given.get("language", {}), Mapping):
        raise ConfigError(f"--from {run} gives a language model, and so does `language`; drop one")
    weights: dict[str, Any] = {}
    set_nested(weights, place, str(merge_adapter(policy)))
    return Source(_FROM, inherited), Source(_FROM, weights)


def _find_adapters_model(run: Path, settings: RunSettings) -> str | None:
    """Return the model for the adapter of PriorZero's ``run``, where a preset's cannot take it.

    Whole weights replace a preset's model anyway. Where ``run`` has no weights, this only warns.
    """
    before, language = (getattr(item, "language", None) for item in (read_settings(run), settings))
    if not (before and language) or settings.origin_of("language", "model").kind == "user":
        return None
    trained = run.resolve() / "policy/language"
    if not trained.is_dir() and before.model != language.model:
        warn_once(
            f"{run} had the language model {before.model}, and this run takes {language.model}. "
            f"To keep it: --set language.model={before.model}"
        )
    if not is_adapter(trained):
        return None
    size = count_parameters(str(trained))
    if count_parameters(language.model) in (0, size):
        return None
    # A run that itself began with another's weights does not name them as its model.
    is_base = count_parameters(before.model) == size
    return str(before.model if is_base else merge_adapter(trained))
