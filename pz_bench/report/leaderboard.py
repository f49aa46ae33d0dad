"""From cells to a leaderboard: rows, columns, ranks, comparisons, and what is missing.

A row is an algorithm with a model, a column an environment with its arguments; the macro mean over
families ranks rows that are complete over the whole suite. The result is plain data: every file and
the terminal show it, none computes. The same cells in any order give the same leaderboard. Labels
name no machine: an agent's file without its folder, a model without its server.

Beside the scores stand learning curves, from what training wrote into the store, and published
figures of other people's systems (``anchors.json``), which are never ranked.
"""

from __future__ import annotations

import functools
import hashlib
import itertools
import json
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import numpy as np

from pz_agents import algorithms
from pz_bench import scores, stats, store
from pz_bench.cell import canonical, is_trained, short_model
from pz_bench.scores import Comparison, Metric, Score, rounded, rounded_or_none
from pz_bench.stats import Aggregate, Standing
from pz_bench.store import CellResult
from pz_bench.texttable import ABSENT
from pz_envs import catalog

THRESHOLDS = tuple(round(0.02 * step, 2) for step in range(51))
"""Scores at which a performance profile is taken."""

MOST_POINTS = 24
"""Points of a learning curve; a longer training is averaged over equal runs of steps."""

_TEST_SPLITS = {"valid_seen": "seen", "valid_unseen": "unseen"}
_UNITS = {"percent": 0.01, "share": 1.0}


@dataclass(frozen=True, slots=True)
class Environment:
    """A column: one environment of the suite and what its number means.

    ``data`` says what was played, one entry for each difference: files by name with the beginning
    of their hash, ``generated`` in place of published files, or nothing where none are published.
    """

    name: str
    id: str
    short: str
    family: str
    family_title: str
    metric: Metric
    score_definition: str
    success_definition: str
    turns_name: str
    seeds: tuple[int, ...]
    data: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Macro:
    """The mean over families (each family the mean of its environments), in 0..1.

    Its interval combines those of the environments; there is none where one of them has none.
    """

    mean: float
    low: float | None
    high: float | None


@dataclass(frozen=True, slots=True)
class FamilyMean:
    """The mean over the environments of one family that has several, in 0..1."""

    family: str
    mean: float
    low: float | None
    high: float | None


@dataclass(frozen=True, slots=True)
class Row:
    """One line of the table.

    ``rank`` counts complete rows that are no anchors, ``standing`` is how sure it is; ``reason``
    says why a row is not complete, and then ``macro``, ``task_mean`` (each environment counting
    once), ``aggregate`` and ``profile`` (over seeds x environments) are None. ``scores`` has one
    entry for each environment the row was planned on, in the order of the columns; ``families`` one
    for each family with several environments on all of which the row is ranked, in a suite of
    several families.
    """

    label: str
    algorithm: str
    model: str | None
    settings: str
    anchor: bool
    trained: bool
    tiny: bool
    rank: int | None
    reason: str | None
    macro: Macro | None
    scores: tuple[Score, ...]
    standing: Standing | None = None
    task_mean: float | None = None
    aggregate: Aggregate | None = None
    families: tuple[FamilyMean, ...] = ()
    profile: tuple[float, ...] | None = None

    def score(self, environment: str) -> Score | None:
        """Return the score on the environment of that name, None when it was never planned."""
        return next((score for score in self.scores if score.environment == environment), None)


@dataclass(frozen=True, slots=True)
class Curve:
    """One row's training on one environment, a mean over ``seeds`` seeds.

    ``values`` are success rates in 0..1 (``measure`` ``success``), rewards an episode in the
    environment's units (``reward``), or the probability that the model gave an expert's token
    before it learned from it (``imitation``, a geometric mean). Each is the mean over the steps up
    to its place in ``steps``. ``tokens`` (sampled) and ``hours`` (wall clock) are cumulative; empty
    where they were not recorded.
    """

    row: str
    environment: str
    measure: str
    seeds: int
    steps: tuple[float, ...]
    tokens: tuple[float, ...]
    hours: tuple[float, ...]
    values: tuple[float, ...]


@dataclass(frozen=True, slots=True)
class Published:
    """One published figure: ``value`` is a share of one, ``printed`` as its source has it.

    ``success`` is the success rate where the source gives one; ``value`` is None where it gives
    that alone. Values below 0 (points lost) stay below 0.
    """

    environment: str
    system: str
    value: float | None
    printed: str
    source: str
    success: float | None = None


@dataclass(frozen=True, slots=True)
class Leaderboard:
    """Everything a report shows; made of plain values, ready for ``dataclasses.asdict``.

    ``published`` are other people's figures on these environments, ``curves`` what training
    measured. ``Row.profile`` has the share of runs above each of ``thresholds``.
    """

    suite: str
    title: str
    level: float
    resamples: int
    environments: tuple[Environment, ...]
    rows: tuple[Row, ...]
    comparisons: tuple[Comparison, ...]
    left_out: tuple[str, ...]
    versions: Mapping[str, tuple[str, ...]]
    thresholds: tuple[float, ...] = THRESHOLDS
    published: tuple[Published, ...] = ()
    curves: tuple[Curve, ...] = ()

    @property
    def not_run(self) -> tuple[tuple[str, Score], ...]:
        """(row's label, score) of everything that was planned and not run."""
        return tuple(
            (row.label, score)
            for row in self.rows
            for score in row.scores
            if score.status == "not_run"
        )

    @property
    def short_names(self) -> Mapping[str, str]:
        """What the tables call each environment, by its name."""
        return {environment.name: environment.short for environment in self.environments}

    def results(self, environment: Environment) -> list[tuple[Row, Score]]:
        """Return the rows that were planned on ``environment``, each with its score there."""
        scored = ((row, row.score(environment.name)) for row in self.rows)
        return [(row, score) for row, score in scored if score is not None]

    @property
    def averaged_families(self) -> list[str]:
        """Families that have a mean of their own in some row."""
        return list(dict.fromkeys(mean.family for row in self.rows for mean in row.families))

    @property
    def families(self) -> tuple[str, ...]:
        """Families of the suite, in the order of the catalogue."""
        return tuple(dict.fromkeys(environment.family for environment in self.environments))


Training = Sequence[Mapping[str, float]]
"""One mapping a step: ``step``, ``reward``, and where known ``success``, ``sampled_tokens`` and
``seconds``."""

Line = Mapping[str, list[CellResult]]
"""The cells of one row by the name of their column."""

Matrices = Mapping[str, Mapping[str, stats.Floats]]
"""Family -> environment -> [S, I], one row's numbers as seeds x instances."""


def build(
    results: Sequence[CellResult],
    suite: str,
    title: str = "",
    training: Mapping[str, Training] | None = None,
) -> Leaderboard:
    """Return the leaderboard of ``results``, whatever their order.

    Args:
        results: the cells of the suite, the ones not run among them.
        suite: the suite's name; files are called after it.
        title: a heading for people; the suite's name by default.
        training: cell id -> the steps of its training, where there were any.

    Raises:
        ConfigError: a cell's environment does not exist.
    """
    cells, left_out = choose_fullest(results)
    columns = group_cells(cells, column_name)
    environments = _environments(columns)
    lines = {label: group_cells(line, column_name) for label, line in label_rows(cells)}
    matrices = {label: _matrices(line, environments) for label, line in lines.items()}
    played = {name: scores.played_by_most(column) for name, column in columns.items()}
    rows = [
        _row(label, lines[label], environments, matrices[label], played) for label in sorted(lines)
    ]
    return Leaderboard(
        suite=suite,
        title=title or suite,
        level=stats.LEVEL,
        resamples=stats.RESAMPLES,
        environments=tuple(environments),
        rows=_rank_rows(rows, matrices),
        comparisons=tuple(_comparisons(rows, lines, environments)),
        left_out=(*left_out, *_steps_left_out(cells)),
        versions=_versions(cells),
        published=published_figures(environment.name for environment in environments),
        curves=tuple(_curves(lines, environments, training or {})),
    )


def choose_fullest(results: Sequence[CellResult]) -> tuple[list[CellResult], list[str]]:
    """Return one cell a place in the table, the fullest, and a sentence for each left out."""
    slots = group_cells(results, lambda cell: canonical(cell.spec.slot))
    kept, left_out = [], []
    for slot in sorted(slots):
        first, *others = sorted(slots[slot], key=_fullness)
        kept.append(first)
        left_out += [
            f"{scores.portable(cell.spec.title)}: {cell.status}, {len(cell.episodes)} episodes, "
            f"left out for {first.id}, a cell of the same place that is "
            + ("fuller" if _fullness(first)[:2] < _fullness(cell)[:2] else "as full")
            for cell in others
        ]
    return kept, left_out


def _steps_left_out(cells: Sequence[CellResult]) -> Iterator[str]:
    """Yield a sentence for each training that ended early, and for each earlier best checkpoint."""
    with_best = {
        cell.identity["spec"]["trained_on"] for cell in cells if cell.spec.best and cell.episodes
    }
    for cell in cells:
        metrics, title = cell.train_metrics or {}, scores.portable(cell.spec.title)
        if "planned_steps" not in metrics:
            continue
        steps, planned, best = (metrics[key] for key in ("steps", "planned_steps", "best_step"))
        if steps < planned:
            yield f"{title}: training was ended after step {steps} of {planned}"
        if best < steps and cell.id in with_best:
            yield f"{title}: the best checkpoint is that of step {best} of {steps}"


def _fullness(cell: CellResult) -> tuple[Any, ...]:
    status = ("done", "partial", "failed", "not_run").index(cell.status)
    return status, -len(cell.episodes), not cell.data, cell.id, cell.spec.model_dump_json()


def group_cells(
    cells: Sequence[CellResult], key: Callable[[CellResult], str]
) -> dict[str, list[CellResult]]:
    """Return the cells by key, each group and the groups in the order in which they came."""
    groups: dict[str, list[CellResult]] = {}
    for cell in cells:
        groups.setdefault(key(cell), []).append(cell)
    return groups


def column_name(cell: CellResult) -> str:
    """Return the name of the cell's column: the environment's id, and its arguments if any."""
    arguments = settings_text(_task_arguments(cell))
    name = catalog.find(cell.spec.env).name
    return f"{name} ({arguments})" if arguments else name


def short_name(cell: CellResult, only_one: bool) -> str:
    """Return what a column is called: without arguments when its id stands in it alone.

    Of two test splits that must be told apart it says which, the default one's too.
    """
    row = catalog.find(cell.spec.env)
    arguments = _task_arguments(cell)
    split = _TEST_SPLITS.get({**row.kwargs, **row.eval_kwargs, **arguments}.get("split", ""), "")
    if split:
        arguments.pop("split", None)
    extra = "" if only_one else settings_text(arguments)
    name = row.name.removeprefix("pz/").removesuffix("-v0")
    return " ".join(filter(None, (name, split, f"({extra})" if extra else "")))


def _task_arguments(cell: CellResult) -> dict[str, Any]:
    """Return the environment's arguments but those that say which commands a player is shown."""
    arguments = cell.spec.env_kwargs
    return {key: value for key, value in arguments.items() if not key.startswith("admissible_")}


def label_rows(cells: Sequence[CellResult]) -> list[tuple[str, list[CellResult]]]:
    """Return the table's rows by label; models that differ only by folder or server get a mark."""
    players = group_cells(cells, lambda cell: canonical([cell.spec.player, cell.spec.model]))
    rows = [(label, key, row) for key in players for label, row in _variants(players[key])]
    counts = Counter(label for label, _, _ in rows)
    marks = {key: hashlib.blake2b(key.encode(), digest_size=2).hexdigest() for key in players}
    return [
        (label if counts[label] == 1 else f"{label} #{marks[key]}", row) for label, key, row in rows
    ]


def _variants(cells: Sequence[CellResult]) -> list[tuple[str, list[CellResult]]]:
    """Return (label, cells); several only when one place was played with two settings."""
    player, model = cells[0].spec.player, model_name(cells[0].spec.model)
    label = scores.portable(f"{player} · {model}" if model else player)

    def key(cell: CellResult) -> str:
        return canonical(player_settings(cell))

    slots = group_cells(cells, lambda cell: f"{column_name(cell)} {cell.spec.seed}")
    if all(len(set(map(key, slot))) == 1 for slot in slots.values()):
        return [(label, list(cells))]
    variants = list(group_cells(cells, key).values())
    settings = [player_settings(variant[0]) for variant in variants]
    differing = {
        name
        for name in set().union(*settings)
        if len({canonical(values.get(name)) for values in settings}) > 1
    }
    texts = (
        settings_text({name: value for name, value in values.items() if name in differing})
        for values in settings
    )
    return [
        (f"{label} ({text or 'default settings'})", variant)
        for text, variant in zip(texts, variants, strict=True)
    ]


def model_name(model: str | None) -> str | None:
    """Return the model as a table shows it: no server's address, no machine's folders."""
    return None if model is None else short_model(model.partition("@")[0])


def player_settings(cell: CellResult) -> dict[str, Any]:
    """Return the training settings and the agent's arguments, and other tasks it was trained on."""
    source = replace(cell, spec=cell.spec.source) if cell.spec.trained_on else None
    elsewhere = source is not None and column_name(source) != column_name(cell)
    trained_on = {"trained_on": column_name(source)} if source and elsewhere else {}
    sft = {"sft": cell.spec.sft} if cell.spec.sft else {}
    return {**cell.spec.train, **cell.spec.agent_kwargs, **trained_on, **sft}


def settings_text(values: Mapping[str, Any]) -> str:
    """Return ``key=value`` pairs in order of their keys."""
    texts = {
        key: value if isinstance(value, str) else json.dumps(value, sort_keys=True)
        for key, value in values.items()
    }
    return scores.portable(", ".join(f"{key}={texts[key]}" for key in sorted(texts)))


def _environments(columns: Mapping[str, list[CellResult]]) -> list[Environment]:
    """Return the columns in the order of the catalogue."""
    positions = {row.id: position for position, row in enumerate(catalog.rows())}
    ids = Counter(cells[0].spec.env for cells in columns.values())
    environments = [
        _environment(name, cells, ids[cells[0].spec.env] == 1) for name, cells in columns.items()
    ]
    return sorted(
        environments, key=lambda column: (positions.get(column.id, len(positions)), column.name)
    )


def _environment(name: str, cells: Sequence[CellResult], only_one: bool) -> Environment:
    row = catalog.find(cells[0].spec.env)
    family = catalog.find_family(row.family)
    return Environment(
        name=name,
        id=row.name,
        short=short_name(cells[0], only_one),
        family=family.name,
        family_title=family.title,
        metric=row.metric,
        score_definition=family.score,
        success_definition=family.success,
        turns_name=family.turns,
        seeds=tuple(sorted({cell.spec.seed for cell in cells})),
        data=_data(cells, "generated" if row.dataset else ""),
    )


def _data(cells: Sequence[CellResult], without: str) -> tuple[str, ...]:
    """Return the different data that cells with episodes played; ``without`` where there is none.

    Hashes are cut to eight digits.
    """
    texts = {
        ", ".join(f"{file} {cell.data[file][:8]}" for file in sorted(cell.data)) or without
        for cell in cells
        if cell.episodes
    }
    return tuple(sorted(filter(None, texts)))


def _matrices(line: Line, environments: Sequence[Environment]) -> Matrices:
    matrices: dict[str, dict[str, stats.Floats]] = {}
    for column in environments:
        if column.name in line:
            matrix = scores.matrix(line[column.name], column.metric)
            matrices.setdefault(column.family, {})[column.name] = matrix
    return matrices


def _row(
    label: str,
    line: Line,
    environments: Sequence[Environment],
    matrices: Matrices,
    played: Mapping[str, Mapping[str, str]],
) -> Row:
    spec = next(iter(line.values()))[0].spec
    row_scores = tuple(
        scores.score(
            line[column.name],
            catalog.find(column.id),
            column.name,
            column.seeds,
            played[column.name],
        )
        for column in environments
        if column.name in line
    )
    reason = _row_reason(row_scores, environments)
    settings = {
        canonical(player_settings(cell)): settings_text(player_settings(cell))
        for cells in line.values()
        for cell in cells
    }
    row = Row(
        label=label,
        algorithm=scores.portable(spec.player),
        model=model_name(spec.model),
        settings=" | ".join(filter(None, (settings[key] for key in sorted(settings)))),
        anchor=spec.algorithm in scores.ANCHORS,
        trained=bool(spec.train) or is_trained(spec.algorithm),
        tiny=spec.model == "tiny",
        rank=None,
        reason=reason,
        macro=None,
        scores=row_scores,
        families=tuple(_family_means(row_scores, environments)),
    )
    if reason:
        return row
    aggregate, profile = _spread(matrices)
    return replace(
        row,
        macro=_macro(row_scores, environments),
        task_mean=rounded(sum(score.value or 0.0 for score in row_scores) / len(row_scores)),
        aggregate=aggregate,
        profile=profile,
    )


def _row_reason(row_scores: Sequence[Score], environments: Sequence[Environment]) -> str | None:
    """Return why a row has no macro mean: each environment it lacks, by kind of lack."""
    statuses = {score.environment: score.status for score in row_scores}
    lacks: dict[str, list[str]] = {}
    for column in environments:
        status = statuses.get(column.name, "not planned")
        if status != "ranked":
            lacks.setdefault(status.replace("_", " "), []).append(column.short)
    return "; ".join(f"{lack}: {', '.join(names)}" for lack, names in lacks.items()) or None


def _family_means(
    row_scores: Sequence[Score], environments: Sequence[Environment]
) -> Iterator[FamilyMean]:
    """Yield the means of the families that have several environments, all of them ranked."""
    ranked = {score.environment: score for score in row_scores if score.status == "ranked"}
    families: dict[str, list[str]] = {}
    for column in environments:
        families.setdefault(column.family, []).append(column.name)
    for family, names in families.items():
        if len(families) > 1 and len(names) > 1 and ranked.keys() >= set(names):
            members = [ranked[name] for name in names]
            yield FamilyMean(family, *_weighted_mean(members, [1 / len(names)] * len(names)))


def _macro(row_scores: Sequence[Score], environments: Sequence[Environment]) -> Macro:
    families = {column.name: column.family for column in environments}
    sizes = Counter(families[score.environment] for score in row_scores)
    weights = [1 / len(sizes) / sizes[families[score.environment]] for score in row_scores]
    return Macro(*_weighted_mean(row_scores, weights))


def _weighted_mean(
    row_scores: Sequence[Score], weights: Sequence[float]
) -> tuple[float, float | None, float | None]:
    """Return the weighted sum of scores with its interval, rounded."""
    values = [score.value or 0.0 for score in row_scores]
    mean = rounded(sum(w * value for w, value in zip(weights, values, strict=True)))
    intervals = [
        stats.Interval(score.low, score.high)
        for score in row_scores
        if score.low is not None and score.high is not None
    ]
    if len(intervals) < len(row_scores):
        return mean, None, None
    low, high = stats.combined_interval(list(zip(weights, values, intervals, strict=True)))
    return mean, rounded(low), rounded(high)


def _spread(matrices: Matrices) -> tuple[Aggregate | None, tuple[float, ...] | None]:
    """Return the IQM over seeds x environments, and the share of these runs above each threshold.

    Both are None for a suite of one environment.
    """
    means = {
        name: np.nanmean(matrix, axis=1)
        for family in matrices.values()
        for name, matrix in family.items()
    }
    if len(means) < 2:
        return None, None
    aggregate = stats.aggregate(means)
    iqm, low, high = map(rounded, aggregate[:3])
    profile = stats.performance_profile(means, THRESHOLDS)
    return aggregate._replace(iqm=iqm, low=low, high=high), tuple(map(rounded, profile))


def _rank_rows(rows: Sequence[Row], matrices: Mapping[str, Matrices]) -> tuple[Row, ...]:
    """Return complete rows by macro mean, then the others by label, anchors last.

    Equal means share a rank.
    """
    means = {row.label: row.macro.mean for row in rows if row.macro is not None}
    complete = sorted(
        (row for row in rows if row.label in means), key=lambda row: (-means[row.label], row.label)
    )
    competing = [row for row in complete if not row.anchor]
    ordered = [means[row.label] for row in competing]
    standings: Sequence[Standing | None] = [None] * len(competing)
    if len(competing) > 1:
        replicates = [stats.macro_replicates(matrices[row.label]) for row in competing]
        standings = stats.standings(replicates)
    ranked = {
        row.label: replace(row, rank=1 + ordered.index(means[row.label]), standing=standing)
        for row, standing in zip(competing, standings, strict=True)
    }
    others = (row for row in rows if row.label not in means)
    return (
        *(ranked.get(row.label, row) for row in complete),
        *sorted(others, key=lambda row: (row.anchor, row.label)),
    )


def _comparisons(
    rows: Sequence[Row], lines: Mapping[str, Line], environments: Sequence[Environment]
) -> list[Comparison]:
    """Return trained rows against their starting models, then their controls, then the anchors."""
    models = {label: next(iter(line.values()))[0].spec.model for label, line in lines.items()}
    found: dict[scores.ComparisonKind, list[Comparison]] = {
        "trained": [],
        "controls": [],
        "anchors": [],
    }
    compared = [
        (kind, row, against)
        for row, against in itertools.product(rows, rows)
        if models[row.label] == models[against.label] and (kind := _comparison_kind(row, against))
    ]
    for column, (kind, row, against) in itertools.product(environments, compared):
        pair = (row.score(column.name), against.score(column.name))
        if any(score is None or score.status != "ranked" for score in pair):
            continue
        comparison = scores.compare(
            lines[row.label][column.name],
            lines[against.label][column.name],
            column.metric,
            kind=kind,
            environment=column.name,
            row=row.label,
            against=against.label,
        )
        found[kind] += [] if comparison is None else [comparison]
    return [comparison for alike in found.values() for comparison in scores.correct(alike)]


def _comparison_kind(row: Row, against: Row) -> scores.ComparisonKind | None:
    """Return why a table compares one row with another of the same model; None: it does not."""
    name, other = row.algorithm, against.algorithm
    if (name, other) == ("expert", "random"):
        return "anchors"
    if not row.trained:
        return None
    after_sft = name.startswith("sft+")
    if other == ("sft" if after_sft else scores.STARTING_POINT):
        return "trained"
    is_control = name.endswith(("+more-sft", "-shuffled"))
    if other == f"{name}-shuffled" or (other == "sft+more-sft" and after_sft and not is_control):
        return "controls"
    return None


def _versions(cells: Sequence[CellResult]) -> dict[str, tuple[str, ...]]:
    """Return every version of everything that the played cells recorded, by name."""
    versions: dict[str, set[str]] = {}
    for cell in cells:
        if cell.episodes:
            for name, version in cell.versions.items():
                versions.setdefault(name, set()).add(str(version))
    return {name: tuple(sorted(versions[name])) for name in sorted(versions)}


def read_training(folder: Path) -> list[dict[str, float]]:
    """Return the steps of a cell's training, empty where nothing was trained.

    Raises:
        DataError: a line that is not the last is broken.
    """
    metrics, timings = (
        [line for line, _ in store.parse_lines(folder / "train" / name, folder, json.loads)]
        for name in ("metrics.jsonl", "timings.jsonl")
    )
    steps: dict[int, dict[str, float]] = {int(line["step"]): line for line in metrics}
    for line in timings:
        if int(line["step"]) in steps:
            steps[int(line["step"])]["seconds"] = line.get("seconds", 0.0)
    return [steps[step] for step in sorted(steps)]


def _curves(
    lines: Mapping[str, Line],
    environments: Sequence[Environment],
    training: Mapping[str, Training],
) -> Iterator[Curve]:
    for column in environments:
        for label in sorted(lines):
            cells = lines[label].get(column.name, [])
            seeds = [training.get(cell.id, ()) for cell in cells]
            imitates = any(algorithms.imitates(cell.spec.algorithm) for cell in cells)
            curve = average_curves(label, column.name, column.metric, seeds, imitates=imitates)
            if curve is not None:
                yield curve


def average_curves(
    row: str, environment: str, metric: Metric, seeds: Sequence[Training], *, imitates: bool = False
) -> Curve | None:
    """Return the curve of one row on one environment; None where no seed has one.

    Seeds are averaged step by step as far as all of them went.

    Args:
        row: the row's label.
        environment: the column's name.
        metric: what the column shows; a success rate is drawn only where it is one.
        seeds: the trainings, one a seed; those without a step are left out.
        imitates: an expert played in training, so that successes say nothing of the model.
    """
    trained = [seed for seed in seeds if seed]
    length = min((len(seed) for seed in trained), default=0)
    if length == 0:
        return None
    ends = np.unique(np.linspace(0, length, min(length, MOST_POINTS) + 1).round().astype(int))[1:]
    starts = np.concatenate([[0], ends[:-1]])

    def mean(name: str) -> stats.Floats | None:
        """Return [steps] means over seeds, None unless every step of every seed has the figure."""
        if not all(name in line for seed in trained for line in seed[:length]):
            return None
        values = np.array([[line[name] for line in seed[:length]] for seed in trained], np.float64)
        means: stats.Floats = values.mean(axis=0)
        return means if np.isfinite(means).all() else None

    def at_ends(values: stats.Floats | None, unit: float = 1.0) -> tuple[float, ...]:
        return () if values is None else tuple(map(rounded, values[ends - 1] / unit))

    def total(values: stats.Floats | None) -> stats.Floats | None:
        return None if values is None else np.cumsum(values)

    all_known = all("success" in line for seed in trained for line in seed[:length])
    measure = "success" if metric == "success" and all_known else "reward"
    values = mean("loss" if imitates else measure)
    if values is None:
        return None
    if imitates:
        measure, values = "imitation", np.exp(-values)
    return Curve(
        row,
        environment,
        measure,
        len(trained),
        steps=at_ends(mean("step")),
        tokens=at_ends(total(mean("sampled_tokens"))),
        hours=at_ends(total(mean("seconds")), 3600),
        values=tuple(map(rounded, np.add.reduceat(values, starts) / (ends - starts))),
    )


def published_figures(environments: Iterable[str]) -> tuple[Published, ...]:
    """Return the published figures of these columns, best first within a column and source.

    A figure belongs to a column only when the column's name is the same, arguments included: other
    splits are other tasks.
    """
    return tuple(
        figure
        for name in environments
        for source in read_sources()
        for figure in sorted(
            _figures_of(source, name),
            key=lambda figure: (-(figure.value or 0.0), -(figure.success or 0.0), figure.system),
        )
    )


@functools.cache
def read_sources() -> tuple[Mapping[str, Any], ...]:
    """Return the sources of published figures: key, source, protocol, how checked, and figures."""
    return tuple(json.loads((Path(__file__).parents[1] / "anchors.json").read_bytes()))


def _figures_of(source: Mapping[str, Any], environment: str) -> Iterator[Published]:
    """Yield a source's figures on one environment."""
    for system, row in source["rows"].items():
        if environment not in row:
            continue
        value = row[environment]
        share: float | None
        if value is None:
            share, printed = None, ABSENT
        elif source["unit"] == "points":
            most = source["most"][environment]
            share, printed = value / most, f"{value:g} of {most:g} points"
        else:
            share = value * _UNITS[source["unit"]]
            printed = f"{value:g} %" if source["unit"] == "percent" else f"{value:g} of 1"
        success = source.get("success", {}).get(system)
        success = None if success is None else rounded(success / 100)
        share = rounded_or_none(share)
        yield Published(environment, system, share, printed, source["key"], success)
