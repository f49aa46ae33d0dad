"""Converts the files of a result store from earlier formats to today's.

Each function takes the JSON values of a file and its format, and returns today's values. Only the
function that opens that kind of file calls it, and the file stays as it is. `pack` and a resumed
cell write an old cell under a newer format, so a step mostly asks whether its key is missing.

A cell's ``identity`` is never converted, because its id is the hash of that. Its training settings
are copied to ``upgraded_train`` instead.
"""

from __future__ import annotations

import functools
import random
import re
from collections.abc import Callable, Mapping
from typing import Any

from pz_agents.config import parse_settings
from pz_agents.migrate import upgrade_episode as add_failure
from pz_agents.migrate import upgrade_game, upgrade_settings
from pz_bench.cell import CellSpec
from pz_bench.cell.changes import CHANGES, is_before
from pz_bench.cell.contents import PZ_CODE, is_pz_code
from pz_bench.cell.given import DEBUG_MODE, list_given, list_inputs
from pz_bench.word_games import Crates, Opposite

Values = dict[str, Any]

_WORD_GAMES = {"Crates": Crates, "Opposite": Opposite}
_WORD_TASK_BY_SEED = re.compile(r"(Crates|Opposite)/(train|dev|test)/([0-9]+)")
_R3L = ("r3l", "r3l-trinity-fork", "r3l-trinity-release")
_PROMPTED = ("zeroshot", "best-of-n", "self-consistency", "few-shot", "react", "reflexion", "tools")
_GRID_TITLE = "Seven methods in six environments"

_PICKLED_FIELDS = """
    spec id identity status reason command sha256 seconds train_metrics code episodes release
    gpu_seconds on_training_data trained_tasks evaluated_tasks play warnings weights
    start_weights row_label column_label folders spending usd superseded misplayed metric given
    inputs created changes findings other_defaults training_usd agent_changed no_update
    needs_all_columns current_data training_cpu_seconds included regraded evaluation
"""


def upgrade_cell(
    values: Values, format: int, read_training: Callable[[], Mapping[str, Any]]
) -> Values:
    """Return the values of a ``cell.json``.

    Args:
        values: as they are stored.
        format: of the file.
        read_training: returns the stored settings of the cell's training; empty without any.
    """
    if format >= 13:
        return values
    values = dict(values)
    misplayed = values.pop("misplayed", "")
    if misplayed and "changes" not in values:
        values["changes"] = [_name_change(misplayed)]
    if not values.get("given"):
        values |= _derive_lookup_keys(values, read_training)
        warnings = values.get("warnings", ())
        values["no_update"] = any(text.startswith("no update") for text in warnings)
    if train := values.get("identity", {}).get("spec", {}).get("train"):
        values["upgraded_train"] = _upgrade_train(values["identity"]["spec"], train)
    if "evaluation" not in values:
        values["evaluation"] = _derive_evaluation(values["spec"])
    if defaults := _list_old_model_defaults(values["spec"], values.get("play") or {}):
        for name in ("spec", "given", "evaluation"):
            kwargs = defaults | (values[name].get("agent_kwargs") or {})
            values[name] = values[name] | {"agent_kwargs": kwargs}
    return values | _keep_tasks(values)


def _keep_tasks(cell: Values) -> Values:
    """Return the parts of a cell that name its tasks, with the defaults that its games had.

    Without ALFWorld's files, generated households were played in their place.
    """
    env, hashes = cell["spec"]["env"], cell.get("identity", {}).get("data")
    had_no_files = hashes is not None and all(name.startswith("train ") for name in hashes)
    source = {"source": "generated"} if env == "pz/ALFWorld-v0" and had_no_files else {}
    names = ("spec", "given", "evaluation")
    parts = {name: _upgrade_games(cell[name], env) for name in names if cell.get(name)}
    for part in parts.values() if source else ():
        part["env_kwargs"] = source | part.get("env_kwargs", {})
    return parts


def _upgrade_games(spec: Values, env: str) -> Values:
    """Return a cell's settings with the defaults that each of its games had."""
    spec = dict(upgrade_game(spec, env))
    if trained_on := spec.get("trained_on"):
        env = trained_on.get("env", env)
        spec["trained_on"] = upgrade_game(trained_on, env)
    for name in ("train", "sft"):
        if "env_kwargs" in (spec.get(name) or ()):
            spec[name] = upgrade_game(spec[name], env)
    return spec


def _name_change(sentence: str) -> str:
    """Return the change that 0.6.0 stored as a sentence. Of a request, it named the one field."""
    names = (change.name for change in CHANGES if change.sentence.startswith(sentence))
    return next(names, "request-fields")


def _list_old_model_defaults(spec: Values, play: Values) -> Values:
    """Return what a built-in agent took for a chat model up to format 12, unless it was given."""
    algorithm, kwargs = spec["algorithm"], spec.get("agent_kwargs") or {}
    if algorithm not in _PROMPTED:
        return {}
    if not str(spec.get("model")).removeprefix("supervised:").startswith("openai:"):
        return {"template": "chat"} if play.get("template") == "chat" else {}
    if algorithm == "tools":
        return {"max_new_tokens": 256}
    tokens = play.get("max_new_tokens") or (4096 if kwargs.get("template") == "native" else 512)
    reflection = {"reflection_tokens": 256} if algorithm == "reflexion" else {}
    return {"template": "chat", "max_new_tokens": tokens, **reflection}


def _derive_lookup_keys(values: Values, read_training: Callable[[], Mapping[str, Any]]) -> Values:
    """Return ``given`` and ``inputs``, which formats 0 to 6 lack.

    Those formats do not say which settings pz had filled in, so all of ``spec`` counts as given.
    """
    spec, parts = parse_settings(CellSpec, values["spec"], "spec"), values.get("identity", {})
    inputs = list_inputs(spec, parts)
    if is_pz_code(spec.algorithm) and not spec.is_trained:  # up to 0.5.0, the hash of pz's file
        inputs["agent"] = PZ_CODE
    given = list_given(spec, parts)
    given.pop(DEBUG_MODE, None)  # today's variable says nothing of that run
    if spec.train.get("preset") is None:
        preset = read_training().get("preset")
        if _had_debug_mode(spec, preset, values.get("release", "")):
            given[DEBUG_MODE] = True
    return {"given": given, "inputs": inputs}


def _had_debug_mode(spec: CellSpec, preset: str | None, release: str) -> bool:
    """Return whether a training got `debug` unasked, or UniZero missed its default, `cpu`."""
    if preset == "" and spec.algorithm == "unizero" and not is_before(release, "0.5.0"):
        return spec.train.keys().isdisjoint({"steps", "tasks", "frontier"})
    return preset == "debug"


def _upgrade_train(spec: Values, stored: Values) -> Values:
    """Return the training settings of an identity under today's names.

    Up to format 12 an identity left out each later setting that had its first default.
    """
    algorithm = spec["algorithm"]
    train = upgrade_settings({**stored, "algorithm": algorithm}, 12)
    del train["algorithm"]
    train = dict(upgrade_game(train, spec["env"]))
    if isinstance(train.get("tuning"), dict):
        train["tuning"].setdefault("drop_partial_credit", False)
    if algorithm in _R3L and train.get("max_turns") != 1:
        train.setdefault("options", {}).setdefault("guidance", "system")
    return train


def _derive_evaluation(spec: Values) -> Values:
    """Return what the settings of a cell before 0.12.0 tell of its evaluation.

    Its ``mean`` is the one that 0.11.0 took for the game.
    """
    env = spec["env"]
    if "draw" in spec.get("env_kwargs", {}) or env.startswith("pz_bench.word_games:"):
        mean = "episodes"
    else:
        mean = "tasks" if env.startswith("pz/") else None
    names = ("env", "env_kwargs", "agent_kwargs", "tasks", "protocol", "seed")
    limits = ("turns", "tokens", "seconds", "invalid_streak", "repeats")
    evaluation = {name: spec[name] for name in names if name in spec}
    evaluation |= {name: spec[f"max_{name}"] for name in limits if f"max_{name}" in spec}
    return evaluation | {"mean": mean}


def upgrade_pickled_cell(state: Values | list[Any]) -> Values:
    """Return the fields of a pickled ``CellResult``. Up to 0.12.0, they were a list."""
    if isinstance(state, dict):
        return state
    values = zip(_PICKLED_FIELDS.split(), state, strict=False)
    return {name: value for name, value in values if name not in ("misplayed", "findings")}


def upgrade_episode(values: Values, format: int) -> Values:
    """Return the values of a line of ``episodes.jsonl``."""
    if format >= 13:
        return values
    values = add_failure(values)
    if match := _WORD_TASK_BY_SEED.fullmatch(values["task_id"]):
        return values | {"task_id": _name_word_task(*match.groups())}
    return values


@functools.cache
def _name_word_task(game: str, split: str, seed: str) -> str:
    """Return the id of a task that the word games named by its seed up to 0.10.0."""
    # The id had the seed that `_start` gets, which `reset` derives from its own.
    question = _WORD_GAMES[game](split)._draw_question(random.Random(int(seed)))
    return f"{game}/{split}/{question.word}"


def upgrade_suite(values: Values, format: int) -> Values:
    """Return the values of a suite's file."""
    if format >= 13:
        return values
    cells = [{key: cell[key] for key in cell if key != "findings"} for cell in values["cells"]]
    cells = [cell | {"spec": _upgrade_games(cell["spec"], cell["spec"]["env"])} for cell in cells]
    unselected = [_upgrade_games(spec, spec["env"]) for spec in values.get("unselected", ())]
    values = values | {"cells": cells, "unselected": unselected}
    if values["title"] == "By hand":  # that of a suite without a matrix, up to 0.10.0
        values["title"] = ""
    if _is_grid_of_0_7(values):
        values["edition"] = "0.7.0"
    return values


def _is_grid_of_0_7(suite: Values) -> bool:
    """Return whether a suite has the labels of `grid`, and the models and settings of 0.7.0.

    Only later grids name Zork's release.
    """
    if (suite["name"], suite["title"]) != ("grid", _GRID_TITLE):
        return False
    specs = [cell["spec"] for cell in suite["cells"] if not cell.get("added")]
    specs += suite.get("unselected", ())
    return not any("release" in spec.get("env_kwargs", {}) for spec in specs)
