"""Turns the options of ``pz-agents train`` into a run's settings and its folder.

Settings come from presets, then from ``--config``, then from other options, then from ``--set``.
"""

import contextlib
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from pz_agents.algorithms import load_trainer, short_name
from pz_agents.config import has_place, merge_settings, new_place, set_nested
from pz_agents.config.files import read_settings_value, shorten
from pz_agents.methods import LEARN, METHODS, method_name
from pz_envs.errors import ConfigError, PzError, did_you_mean

_OPTIONS = (
    "preset",
    "algorithm",
    "model",
    "agent",
    "steps",
    "minutes",
    "epochs",
    "seed",
    "runtime",
    "workers",
)
_DATASET_KEYS = ("input", "output", "skip", "split", "join_columns")

Assignment = str | tuple[str, Any]
"""``a.b=value`` from the command line, or a key and its value from Python."""


def parse_assignments(
    assignments: Sequence[Assignment], values: Mapping[str, Any] = {}
) -> dict[str, Any]:
    """Return ``values`` with each ``a.b=value`` set. A value is YAML, so 1e-4 and [1, 2] work.

    Raises:
        ConfigError: an assignment has no key, or its value cannot be read.
    """
    result = dict(values)
    for assignment in assignments:
        key, value = _split_assignment(assignment)
        try:
            set_nested(result, key, value)
        except ConfigError as error:
            raise ConfigError(f"{_show_assignment(assignment)}: {error}") from None
    return result


def _split_assignment(assignment: Assignment) -> tuple[str, Any]:
    if not isinstance(assignment, str):
        return assignment
    key, equals, text = assignment.partition("=")
    if not equals or not all(key.split(".")):
        raise ConfigError(
            f"a setting is KEY=VALUE, e.g. --set group_size=16; got `{shorten(assignment)}`"
        )
    return key, read_settings_value(text, _show_assignment(assignment))


def _show_assignment(assignment: Assignment) -> str:
    return f"--set {shorten(assignment)}" if isinstance(assignment, str) else assignment[0]


def choose_settings(
    options: Mapping[str, Any], out: Path | None = None, from_run: Path | None = None
) -> tuple[Any, Path]:
    """Return the settings and the folder of a run, given the options of ``train`` or ``plan``.

    Where the options name no tasks, they change the settings of the run in ``out``.

    Raises:
        ConfigError: a setting does not exist or has a wrong value.
    """
    from pz_agents.settings import resolve
    from pz_agents.settings.games import limit_probes
    from pz_agents.settings.sources import change_settings, read_settings
    from pz_agents.training import checkpoint
    from pz_agents.training.ending import read_ending
    from pz_agents.training.resuming import keep_stored_values

    resume = options.get("resume", "auto")
    goes_on = from_run is None and names_no_tasks(options)
    if out is not None and goes_on and (saved := read_settings(out)):
        changed = change_settings(saved, _read_options(options), read_ending(out, saved))
        return keep_stored_values(changed, out, resume), out
    given = _read_options(options)
    named = given.pop("out", None)
    with limit_probes(given.get("minutes")):
        settings = resolve(given, str(options["config"] or "train"), from_run=from_run)
    folder = out or Path(str(named or _default_folder(settings, given)))
    saved = None
    with contextlib.suppress(PzError):  # a damaged run is reported when it is resumed
        saved = read_settings(folder) if list(checkpoint.candidates(folder, resume)) else None
    if saved is not None and _has_other_trainer(saved, settings):
        settings = change_settings(saved, given)
    return keep_stored_values(settings, folder, resume), folder


def _has_other_trainer(saved: Any, settings: Any) -> bool:
    """Return whether a stored run is of the same method, which pz now trains in another way."""
    is_same_method = method_name(saved.resolved()) == method_name(settings.resolved())
    is_other = (type(saved), saved.algorithm) != (type(settings), settings.algorithm)
    return is_same_method and is_other


def names_no_tasks(options: Mapping[str, Any]) -> bool:
    """Return whether the options of ``train`` leave the tasks to the run's ``config.json``."""
    from pz_agents.settings.sources import names_tasks

    if any(options.get(name) for name in ("config", "from_run", "env", "data")):
        return False
    given = parse_assignments(options["settings"], {"preset": options.get("preset")})
    return not names_tasks(given)


def _read_options(options: Mapping[str, Any]) -> dict[str, Any]:
    """Return all that the user set, in ``--config`` and on the command line."""
    from pz_agents.settings.sources import read_config

    flags = {name: options[name] for name in _OPTIONS if options.get(name) is not None}
    named = options.get("env") or ()
    envs = [named] if isinstance(named, str) else list(dict.fromkeys(named))
    if envs:
        flags["env"] = envs[0]
    if options["data"]:
        flags["datasets"] = [{"path": path, "split": "both"} for path in options["data"]]
    about_data = [text for text in options["settings"] if _is_about_datasets(text)]
    flags = parse_assignments([t for t in options["settings"] if t not in about_data], flags)
    file = read_config(Path(options["config"])) if options["config"] else {}
    given = merge_settings(file, flags)
    for assignment in about_data:
        given = _assign_to_datasets(given, assignment)
    return _mix_environments(given, envs[1:]) if envs[1:] else given


def _mix_environments(given: Mapping[str, Any], further: Sequence[str]) -> dict[str, Any]:
    """Return ``given`` with the ``further`` values of ``--env`` in `envs`, unless it lists them."""
    algorithm = str(given.get("algorithm", "grpo"))
    if not has_place(load_trainer(algorithm).Settings, "envs"):
        raise ConfigError(
            f"--env is given {len(further) + 1} times ({given['env']}, {', '.join(further)}), and "
            f"{algorithm} trains on one environment; give one, or use pz-bench run"
        )
    listed = given.get("envs") or []
    listed = listed if isinstance(listed, list | tuple) else [listed]
    names = [entry.get("env") if isinstance(entry, Mapping) else entry for entry in listed]
    return {**given, "envs": [*(env for env in further if env not in names), *listed]}


def _is_about_datasets(assignment: Assignment) -> bool:
    key, _ = _split_assignment(assignment)
    return key in _DATASET_KEYS or key.startswith("datasets.")


def _assign_to_datasets(values: Mapping[str, Any], assignment: Assignment) -> dict[str, Any]:
    """Apply ``output=answer`` to every data set, or ``datasets.0.output=answer`` to the first."""
    datasets = values.get("datasets")
    if not datasets:
        return parse_assignments([assignment], values)  # refused later as an unknown setting
    entries = list(datasets) if isinstance(datasets, list | tuple) else [datasets]
    key, value = _split_assignment(assignment)
    change, numbers = key.removeprefix("datasets."), range(len(entries))
    first, dot, rest = change.partition(".")
    if dot and first.isdecimal():
        if first not in map(str, numbers):
            raise ConfigError(
                f"{_show_assignment(assignment)}: the data sets are numbered 0 to {numbers[-1]}"
            )
        change, numbers = rest, range(int(first), int(first) + 1)
    for number in numbers:
        entry = entries[number]
        entry = entry if isinstance(entry, Mapping) else {"path": entry}
        entries[number] = parse_assignments([(change, value)], entry)
    return {**values, "datasets": entries}


def _default_folder(settings: Any, given: Mapping[str, Any]) -> str:
    """Return a folder that names the run: its algorithm, environment or files, model and seed."""
    algorithm = short_name(settings.algorithm)
    model = f"-{Path(settings.model).name}" if getattr(settings, "model", None) else ""
    if algorithm == LEARN:
        algorithm += f"-{Path(settings.agent).name.removesuffix('.py')}"
    name = str(given.get("algorithm"))
    if name in METHODS and (name != settings.algorithm or name == "planner"):
        algorithm, model = name, f"-{Path(given['model']).name}" if "model" in given else ""
    files = "+".join(Path(source.path).stem for source in getattr(settings, "datasets", ()))
    tasks = files[:80] or settings.env.rpartition("/")[2]
    return f"runs/{algorithm}-{tasks}{model}-s{settings.seed}".replace(".py:", "-").replace(
        ":", "-"
    )


def explain_unknown_word(word: str, algorithm: str | None, options: Sequence[str]) -> str:
    """Return what to say about a word on the command line that is none of train's ``options``."""
    if not word.startswith("-"):
        return f"train takes no argument `{word}`; write its option before it, such as --env"
    word = word.partition("=")[0]
    kind = load_trainer(algorithm or "").Settings
    name = word.lstrip("-").replace("-", "_")
    if has_place(kind, name):
        return f"No such option: {word}. It is a setting: --set {name}=VALUE"
    if place := new_place(kind, name):
        return f"No such option: {word}{place}. Settings are given as --set NAME=VALUE"
    return f"No such option: {word}.{did_you_mean(word, options)} All: pz-agents train --help"
