"""Learning curves, from the metrics that training wrote into the store."""

import math
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np

from pz_agents import algorithms
from pz_agents.methods import LEARN
from pz_agents.rollout.failures import select_scored
from pz_bench import stats, store
from pz_bench.cell import CellSpec
from pz_bench.report.content.board import Curve, HeldOutCurve
from pz_bench.report.content.names import model_name
from pz_bench.report.content.pairs import starts_from
from pz_bench.scores import Metric, Score, rounded
from pz_bench.scores.decoding import how_played
from pz_bench.scores.instances import find_env_row
from pz_bench.store import CellResult
from pz_bench.store.files import parse_json

MOST_POINTS = 24
"""Points of a learning curve; a longer training is averaged over equal runs of steps."""

MEASURES = {
    "success": "success in {}, %",
    "reward": "reward in {}",
    "imitation": "chance of the expert's token, %",
}
"""What an axis calls each ``Curve.measure``; the braces take "training" or "evaluation"."""

Training = Sequence[Mapping[str, float]]
"""One mapping a step: ``step``, ``reward``, and where known ``success`` and ``sampled_tokens``."""

_MOST_HELD_OUT_POINTS = 60
_HELD_OUT_POINTS = "evaluator_step/reward_mean"
PLAYED = "episodes_so_far"

# What language models and world models call a measure in an evaluation during training.
_EVALUATED = {
    "success": ("eval_success", "evaluator_step/success"),
    "reward": ("eval_reward", _HELD_OUT_POINTS),
}


def read_training(folder: Path) -> list[dict[str, float]]:
    """Return the steps of a cell's training, empty where nothing was trained.

    Raises:
        DataError: a line that is not the last is broken.
    """
    lines = store.parse_lines(folder / store.TRAIN / "metrics.jsonl", folder, parse_json)
    steps: dict[int, dict[str, float]] = {int(line["step"]): line for line, _ in lines}
    return [steps[step] for step in sorted(steps)]


def learning_curve(
    label: str,
    cells: Sequence[CellResult],
    score: Score,
    training: Mapping[str, Training],
    column: Sequence[CellResult] = (),
) -> Curve | None:
    """Return one row's curve on one environment; None if another player played in its training.

    Args:
        label: the row's label.
        cells: its cells on the environment, one a seed.
        score: what the table shows of them.
        training: cell id -> the steps of its training.
        column: the cells of all rows on the environment; the starting model may be among them.
    """
    if _is_prior_alone(cells[0].spec):
        return None
    cells = sorted(cells, key=lambda cell: cell.spec.seed)
    cells = [cell for cell in cells if cell.run][:1] or cells  # all seeds play the one training
    seeds = [
        count_episodes(_algorithm(cell), _settings(cell), training.get(cell.id, ()))
        for cell in cells
    ]
    spec = cells[0].spec
    curve = average_curves(label, score.environment, score.metric, seeds, imitates=_imitates(cells))
    if curve is None or curve.measure == "imitation":
        return curve
    turns = (cells[0].run or spec.train).get("max_turns")
    is_shorter = isinstance(turns, int) and turns < score.max_turns
    curve = replace(curve, turn_limit=turns if is_shorter else None)
    if cells[0].run:
        return replace(curve, model=model_name(cells[0].run["model"]) or curve.model)
    if spec.model is None:
        return curve
    model = f"sft · {model_name(spec.model)}" if spec.sft else model_name(spec.model)
    counts = [int(line["eval_episodes"]) for line in seeds[0] if "eval_episodes" in line]
    untrained = _as_in_training(cells[0], column, counts[0], curve.measure) if counts else None
    return replace(curve, model=model, evaluation_start=untrained)


def add_training_totals(
    score: Score, cells: Sequence[CellResult], training: Mapping[str, Training]
) -> Score:
    """Return the score with the episodes, turns, tokens and retries of its seeds' training."""
    seeds = [
        count_episodes(_algorithm(cell), _settings(cell), steps)
        for cell in cells
        if cell.episodes and (steps := training.get(cell.id))
    ]
    if not seeds:
        return score
    episodes = np.mean([seed[-1][PLAYED] for seed in seeds])
    tokens = np.mean([sum(line.get("sampled_tokens", math.nan) for line in seed) for seed in seeds])
    turns = np.mean(list(map(_count_turns, seeds)))
    return replace(
        score,
        training_turns=None if np.isnan(turns) else rounded(float(turns)),
        retries_per_loss=_find_retries_per_loss([line for seed in seeds for line in seed]),
        learned_route=any(_settings(cell).get("return_to_states") for cell in cells),
        training_episodes=None if np.isnan(episodes) else rounded(float(episodes)),
        training_tokens=None if np.isnan(tokens) else rounded(float(tokens)),
    )


def _count_turns(steps: Training) -> float:
    """Return the turns of one training; NaN if not known. The searches log their total."""
    if totals := [line["env_steps"] for line in steps if "env_steps" in line]:
        return totals[-1]
    episodes = np.diff([0.0, *(line[PLAYED] for line in steps)])
    return math.fsum(
        line.get("played_turns", line.get("turns", math.nan) * count)
        for line, count in zip(steps, episodes, strict=True)
    )


def _find_retries_per_loss(steps: Training) -> float | None:
    """Return the share of lost attempts that were retried; None for a method without retries."""
    lost = retried = 0.0
    for line in steps:
        if "base_attempts" in line:  # up to 0.10.0, a step did not count its losses
            losses = line.get("lost_attempts", line["base_attempts"] * (1 - line.get("success", 0)))
            lost += losses
            retried += line.get("retried_losses", min(line.get("retries", 0.0), losses))
    return rounded(retried / lost) if lost else None


def running_curve(spec: CellSpec, steps: Training) -> Curve | None:
    """Return the curve of one cell that may still be training."""
    if _is_prior_alone(spec):
        return None
    cells = [CellResult(spec)]
    metric = find_env_row(cells).metric
    return average_curves(spec.player, spec.env, metric, [steps], imitates=_imitates(cells))


def _as_in_training(
    cell: CellResult, column: Sequence[CellResult], episodes: int, measure: str
) -> float | None:
    """Return the starting model's result in the first ``episodes``, which evaluations play too.

    None unless a cell played them as the evaluations of ``cell``'s training do.
    """
    settings = _settings(cell)
    if cell.spec.train.get("env_kwargs", cell.spec.env_kwargs) != cell.spec.env_kwargs:
        return None
    if settings.get("eval_tasks") == "set_aside":
        return None
    turns = settings.get("max_turns") or math.inf
    wanted = how_played(cell)._replace(temperature=settings.get("eval_temperature", 0.0))
    alike = (
        other
        for other in column
        if starts_from(cell.spec, other.spec) and how_played(other) == wanted
        if other.spec.max_turns >= turns and len(other.episodes) >= episodes
    )
    played = [episode for other in alike for episode in other.episodes[:episodes]]
    if measure == "reward" and any(episode.turns > turns for episode in played):
        return None
    values = [getattr(episode, measure) * (episode.turns <= turns) for episode in played]
    return rounded(math.fsum(values) / len(values)) if values else None


def _settings(cell: CellResult) -> dict[str, Any]:
    """Return a cell's training settings, with presets applied if it has started."""
    return {**cell.run, **cell.spec.train, **cell.identity.get("spec", {}).get("train", {})}


def _algorithm(cell: CellResult) -> str:
    """Return the algorithm that has trained a cell, or the run that plays in it."""
    return str(cell.run.get("algorithm", cell.spec.algorithm))


def _is_prior_alone(spec: CellSpec) -> bool:
    """Return whether a cell scores a search's prior or pupil, which did not play in training."""
    is_search = spec.algorithm in algorithms.TRAINERS and spec.algorithm != LEARN
    return is_search and spec.agent_kwargs.get("mode") in ("zeroshot", "llm", "prior")


def _imitates(cells: Sequence[CellResult]) -> bool:
    """Return whether an expert played in training; a user's own algorithm is not run to ask."""
    names = set(map(_algorithm, cells)) & algorithms.ALGORITHMS.keys()
    return any(map(algorithms.imitates, names))


def count_episodes(algorithm: str, settings: Mapping[str, Any], steps: Training) -> Training:
    """Return the steps, each with the episodes that were played up to it; NaN if not known."""
    total, counted = 0.0, []
    for line in steps:
        if algorithm in algorithms.TRAINERS:  # they log the total
            total = line.get("episodes", total or math.nan)
        elif "episodes" in line:
            total += line["episodes"]
        else:
            groups = line.get("groups", settings.get("groups_per_step", math.nan))
            total += groups * settings.get("group_size", math.nan)
        counted.append({**line, PLAYED: total})
    return counted


class CurveMeans(NamedTuple):
    """For each of some rows the mean over each seed's curve, and what the curves are made of."""

    means: list[list[float]]
    made_of: str


def means_over_curves(
    rows: Sequence[Sequence[CellResult]], metric: Metric, training: Mapping[str, Training]
) -> CurveMeans | None:
    """Return each seed's mean over its curve in 0..1, under one protocol for all ``rows``.

    That of the evaluations during training, if all have several at the same steps. Else that of
    the training episodes, unless an expert played them or their rewards are no shares. None where
    there is neither.
    """

    def read(name: str) -> list[list[dict[float, float]]]:
        return [
            [
                {line["step"]: line[name] for line in training.get(cell.id, ()) if name in line}
                for cell in cells
            ]
            for cells in rows
        ]

    def means(curves: list[list[dict[float, float]]]) -> list[list[float]]:
        return [[float(np.mean(list(seed.values()))) for seed in row] for row in curves]

    def are_shares(curves: list[list[dict[float, float]]]) -> bool:
        seeds = [seed.values() for row in curves for seed in row]
        return all(len(seed) > 1 and all(0 <= value <= 1 for value in seed) for seed in seeds)

    if any(_is_prior_alone(cell.spec) for cells in rows for cell in cells):
        return None
    evaluated = read(f"eval_{metric}")
    if are_shares(evaluated) and len({tuple(seed) for row in evaluated for seed in row}) == 1:
        return CurveMeans(means(evaluated), "evaluations during training")
    played = read("success" if metric == "success" else "reward")
    if are_shares(played) and not any(map(_imitates, rows)):
        return CurveMeans(means(played), "training episodes")
    return None


def held_out_curve(
    label: str, environment: str, cells: Sequence[CellResult], training: Mapping[str, Training]
) -> HeldOutCurve | None:
    """Return one row's evaluations in one game by environment steps; None without any.

    It begins where every seed has been evaluated. Seeds that are still training are left out.

    Args:
        label: the row's label.
        environment: the column's name.
        cells: the row's cells in the game, one a seed.
        training: cell id -> the steps of its training.
    """
    cells = [cell for cell in cells if cell.episodes and not _is_prior_alone(cell.spec)]
    seeds = [seed for cell in cells if (seed := _held_out(cell, training.get(cell.id, ())))]
    if not seeds:
        return None
    steps = np.unique([step for seed in seeds for step in seed])
    steps = steps[steps >= max(map(min, seeds))]
    if len(steps) > _MOST_HELD_OUT_POINTS:
        steps = np.linspace(steps[0], steps[-1], _MOST_HELD_OUT_POINTS).round()
    values = np.array([np.interp(steps, list(seed), list(seed.values())) for seed in seeds])
    lines = (steps, values.mean(axis=0), values.min(axis=0), values.max(axis=0))
    return HeldOutCurve(
        label, environment, len(seeds), *(tuple(map(rounded, line)) for line in lines)
    )


def _held_out(cell: CellResult, steps: Training) -> dict[float, float]:
    """Return environment steps -> mean points of a cell's evaluations, its final one last."""
    counted = [line for line in steps if "env_steps" in line]
    points = {
        line["env_steps"]: value
        for line in counted
        if (value := line.get(_HELD_OUT_POINTS)) is not None and math.isfinite(value)
    }
    if counted:
        final = [e.score if e.status == "ok" else 0.0 for e in select_scored(cell.episodes)]
        points[counted[-1]["env_steps"]] = float(np.mean(final))
    return points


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
    trained = [_fill_idle_steps(seed) for seed in seeds if seed]
    length = min((len(seed) for seed in trained), default=0)
    if length == 0:
        return None
    ends = np.unique(np.linspace(0, length, min(length, MOST_POINTS) + 1).round().astype(int))[1:]
    starts = np.concatenate([[0], ends[:-1]])

    def by_seed(name: str) -> stats.Floats | None:
        """Return [seeds, steps] of a figure, None unless every step of every seed has it."""
        lines = [[line.get(name) for line in seed[:length]] for seed in trained]
        values = np.array(lines, np.float64)
        return values if np.isfinite(values).all() else None

    def at_ends(name: str) -> tuple[float, ...]:
        values = by_seed(name)
        return () if values is None else tuple(map(rounded, values.mean(axis=0)[ends - 1]))

    measure = "success" if metric == "success" and by_seed("success") is not None else "reward"
    values = by_seed("loss" if imitates else measure)
    if values is None:
        return None
    means = values.mean(axis=0)
    if imitates:
        measure, values, means = "imitation", np.exp(-values), np.exp(-means)
    points = np.add.reduceat(values, starts, axis=1) / (ends - starts)
    evaluated = _evaluations(trained, _EVALUATED.get(measure, ()))
    evaluations = tuple((step, rounded(sum(own) / len(own))) for step, own in evaluated)
    played, steps = by_seed(PLAYED), [line["step"] for line in trained[0][:length]]
    at = [step for step, _ in evaluations]
    return Curve(
        row,
        environment,
        measure,
        len(trained),
        steps=at_ends("step"),
        values=tuple(map(rounded, np.add.reduceat(means, starts) / (ends - starts))),
        low=tuple(map(rounded, points.min(axis=0))),
        high=tuple(map(rounded, points.max(axis=0))),
        evaluations=evaluations,
        evaluation_bands=tuple((rounded(min(own)), rounded(max(own))) for _, own in evaluated),
        episodes=at_ends(PLAYED),
        evaluation_episodes=()
        if played is None
        else tuple(map(rounded, np.interp(at, steps, played.mean(axis=0)))),
    )


def _fill_idle_steps(steps: Training) -> Training:
    """Give a step that played no episode, as PriorZero's prior takes them, the last results."""
    filled = []
    last: dict[str, float] = {}
    for line in steps:
        if "reward" in line:
            last = {name: line[name] for name in ("reward", "success") if name in line}
        filled.append({**last, **line})
    return filled


def _evaluations(
    seeds: Sequence[Training], names: Sequence[str]
) -> list[tuple[float, list[float]]]:
    """Return (step, each seed's result) of the steps at which every seed was evaluated."""
    evaluations = []
    for lines in zip(*seeds, strict=False):
        values = [next((line[name] for name in names if name in line), None) for line in lines]
        known = [value for value in values if value is not None and math.isfinite(value)]
        if len(known) == len(seeds):
            evaluations.append((rounded(lines[0]["step"]), known))
    return evaluations
