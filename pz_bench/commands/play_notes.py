"""The lines that say where a table's scores may differ from those of runs, or of ``eval``."""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

from pz_agents.evaluation.plan import compare_with_run
from pz_agents.sdk.arguments import PLAY_SETTINGS
from pz_bench import store
from pz_bench.cell import CellSpec
from pz_bench.matrix.as_run import column_key
from pz_bench.runner import Job
from pz_bench.runner.evaluation import LIMITS, describe_play, evaluation_of, policy_of
from pz_bench.store.draws import find_draw
from pz_bench.store.episodes import mean_over_tasks, read_scores
from pz_envs.catalog import find

_SHOWN = 6
_ROUNDING = 5e-4


def describe_differences(specs: Sequence[CellSpec]) -> str | None:
    """Return one line that says where these cells play otherwise than their runs' verdicts."""
    rows = _group_seeds(specs)
    if any(spec.as_run for spec in specs) and not any(policy_of(row[0]).run for row in rows):
        return "`as_run` changes only the mean: none of these cells is played by a trained run"
    differences = [phrase for seeds in rows for phrase in _compare_with_run(seeds)]
    if not differences:
        return None
    remedy = "" if all(spec.as_run for spec in specs) else ". --as-run plays as the verdict does"
    return f"the table plays differently than a run's verdict: {_join(differences)}{remedy}"


def _group_seeds(specs: Sequence[CellSpec]) -> list[list[CellSpec]]:
    """Return the cells that differ only in their seed. `players` differ from a run on purpose."""
    rows: dict[str, list[CellSpec]] = {}
    for spec in specs:
        if not spec.plays_otherwise:
            rows.setdefault(spec.model_copy(update={"seed": 0}).model_dump_json(), []).append(spec)
    return list(rows.values())


def _compare_with_run(seeds: Sequence[CellSpec]) -> list[str]:
    policy = policy_of(seeds[0])
    spec = next((spec for spec in seeds if spec.seed == policy.run.get("seed")), seeds[0])
    played = evaluation_of(spec)
    if spec.is_trained:  # the matrix itself names its other tasks, and its seed
        own = {"env_kwargs": policy.record.in_env(spec.env).env_kwargs, "seed": policy.run["seed"]}
        played = played.model_copy(update=own)
    return compare_with_run(policy, played) if policy.run or played.decoding else []


def describe_unequal_rows(specs: Sequence[CellSpec]) -> str | None:
    """Return one line that names the settings in which the rows of a column differ."""
    columns: dict[tuple[str, str], dict[str, set[str]]] = {}
    for spec, *_ in _group_seeds(specs):
        values = columns.setdefault((find(spec.env).title, column_key(spec)), {})
        for name, value in _list_play(spec).items():
            values.setdefault(name, set()).add("none" if value is None else json.dumps(value))
    titles: dict[str, list[str]] = {}
    for (title, _), values in columns.items():
        for name, spelled in values.items():
            if len(spelled) > 1:
                titles.setdefault(f"{name} ({' or '.join(sorted(spelled))})", []).append(title)
    differences = [f"{setting} in {_join(names)}" for setting, names in titles.items()]
    return f"the rows of a column differ: {'; '.join(differences)}" if differences else None


def _list_play(spec: CellSpec) -> dict[str, Any]:
    """Return a cell's limits and its known decoding; a limit that ends no episode is None."""
    evaluation = evaluation_of(spec)
    play, flat = describe_play(spec, evaluation), evaluation.flatten()
    values = {name: play[name] for name in PLAY_SETTINGS if play.get(name) is not None}
    if values.get("choose") in (True, "whole"):
        values.pop("max_new_tokens", None)
    values |= {name: flat[name] for name in LIMITS}
    for name in ("max_invalid_streak", "max_repeats"):
        if (values[name] or 0) >= evaluation.turns:
            values[name] = None
    return values


def describe_mean(runs: Path, jobs: Sequence[Job]) -> Iterator[str]:
    """Yield a line if a score counts repeated tasks once, and so is not its episodes' mean."""
    as_run = {column_key(job.spec) for job in jobs if job.spec.as_run}
    for job in jobs:
        folder = store.cell_folder(runs, job.id)
        if column_key(job.spec) in as_run or store.peek_status(runs, job.id) != "done":
            continue
        cell, episodes = store.read_cell(folder), read_scores(folder)
        is_share = any(episode.max_score for episode in episodes)
        metric = (cell.metric or find(job.spec.env).metric) if is_share else "reward"
        shown, plain = (
            mean_over_tasks(episodes, metric, draw)
            for draw in (find_draw(cell.spec, cell.evaluation), "episodes")
        )
        if abs(shown - plain) > _ROUNDING:
            first, second = (f"{100 * x:.1f} %" if is_share else f"{x:.3g}" for x in (shown, plain))
            yield (
                "repeated tasks count once in this table, and each time in `eval` and verdicts. "
                f"So {job.title} has {first} here, and {second} over its {len(episodes)} episodes"
            )
            return


def _join(phrases: Sequence[str]) -> str:
    phrases = list(dict.fromkeys(phrases))
    more = len(phrases) - _SHOWN
    return ", ".join(phrases[:_SHOWN] + [f"and {more} more"] * (more > 0))
