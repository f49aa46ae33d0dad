"""The score of one row on one environment, with its interval and what its episodes cost."""

import re
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from operator import attrgetter
from statistics import fmean
from typing import Literal

import numpy as np

from pz_agents.models.metering import sum_spending
from pz_agents.models.prices import Spending
from pz_agents.rollout.doubts import list_doubts
from pz_agents.rollout.evaluate import wilson
from pz_agents.rollout.failures import is_scored, select_scored
from pz_bench import stats
from pz_bench.scores.decoding import Choice, how_played, list_changed_fields
from pz_bench.scores.eligibility import count_failures, first_reason, is_open, list_reasons
from pz_bench.scores.instances import (
    Metric,
    RowCells,
    clusters_of,
    count_needed_seeds,
    is_trained_on_one_game,
    matrix,
    rounded,
    values_by_instance,
)
from pz_bench.scores.listing import Listing, how_listed
from pz_bench.scores.returns import ReturnRange
from pz_bench.store import CellResult, EpisodeRecord
from pz_envs.families import EnvRow
from pz_envs.pickles import unpickle_with_defaults
from pz_envs.twx.repeats import first_equal_task

BEST_STEPS = 100
"""Within how many steps the best score of an episode is looked for."""


_SAME = 1e-9
_SMALL_SOKOBAN = 6
_SEARCHED = ("evaluator_step/searched", "collector_iter/searched_mean")


_Method = Literal["wilson", "bootstrap", "constant", "seeds"]


@unpickle_with_defaults
@dataclass(frozen=True, slots=True)
class Score:
    """What one row reached on one environment.

    ``value``, ``low`` and ``high`` are the environment's metric in 0..1 with its 95 % interval
    (none for a single episode); ``interval`` is how it was made (``wilson`` also of points that
    are all equal, as if they were successes; ``constant``, with no width, where the expert or a
    player of a single game had the same result in every episode; ``seeds``, Student's over the
    training seeds, in a single game, where one seed has none). ``success_rate`` and
    ``invalid_share`` (of turns), ``format_error_share`` (of turns) are in 0..1. ``score`` is the
    mean in the family's own units and ``max_score`` the most that can be had; where an environment
    does not tell that, it is None, and so is ``success_rate``. ``turns``,
    ``sampled_tokens``, ``prompt_tokens`` and ``seconds`` are means an episode. ``cut_replies`` is
    the share of a model's replies that ended at their greatest length, None without a model;
    ``truncated`` has (limit, share) of the episodes that a limit ended; ``tasks`` is how many
    different tasks were played. ``improve`` and
    ``improve_per_base`` are the shares of retries, and of base attempts, that a retry bettered
    while training, a mean over seeds. ``best`` is, in games that count points, the mean of the
    highest score shown within 100 steps, in the family's own units, over consecutive
    episodes; None where steps were not recorded. ``pass_at`` has (k, unbiased
    pass@k) of mathematics, from one model's samples, and a mean over trained seeds. Numbers are
    None where no episode was played. ``planned`` is the number of episodes a seed.
    ``on_training_data`` says that the row was trained on the game or tasks that it is scored on:
    on at most ``trained_tasks`` of ``evaluated_tasks`` in a seed, where they were counted.
    ``is_partial`` says that some episode's value lies between 0 and 1. ``temperature``,
    ``max_new_tokens`` and ``choose`` (``no``, ``tokens`` or ``whole``) say how a language model
    played; None where none did, or where that is not known. ``seeds_needed`` is how many more
    training seeds a statement about the algorithm needs. ``reward`` is the mean return.
    ``by_return`` says that ``value`` is the return, as a share of its column's range.
    ``searched`` is the share of moves that a planner's search chose; None for other players.
    ``usd``, ``requests``, ``cached_tokens`` and ``reasoning_tokens`` are what an API model has
    billed, summed over the seeds and with unfinished episodes. Without a price ``usd`` is None.
    ``commands`` says who got the admissible commands: the ``prompt``, the ``agent``, or ``no`` one;
    ``proposed``: a language model added its own.
    ``changes`` say where the requests to an API differed from what the agent asked for, and
    ``doubts`` why the value may not measure the model.
    ``training_usd`` is the part of ``usd`` that was billed while the seeds trained.
    ``agent_changed`` says that the agent changed while it was scored, in some seed.
    ``training_episodes`` and ``training_tokens`` (sampled) are those of a training, as means over
    seeds. They are None if not recorded, and in a further evaluation of another cell's weights.
    The same holds for ``training_cpu_seconds``. ``imagined_steps`` is the mean number of a world
    model's steps in an episode; None for a player that notes none. ``seed_values`` has the
    ``value`` of each of the ``seeds`` alone. ``training_turns`` are those that a training sent to
    the game, and ``retries_per_loss`` is the share of its lost attempts that it retried.
    ``learned_route``: the training returned to states, and learned the best route that it found.
    """

    environment: str
    status: Literal["ranked", "unranked", "not_run"]
    reason: str | None
    command: str | None
    metric: Metric
    value: float | None = None
    low: float | None = None
    high: float | None = None
    interval: _Method | None = None
    success_rate: float | None = None
    score: float | None = None
    max_score: float | None = None
    turns: float | None = None
    invalid_share: float | None = None
    format_error_share: float | None = None
    sampled_tokens: float | None = None
    prompt_tokens: float | None = None
    seconds: float | None = None
    improve: float | None = None
    improve_per_base: float | None = None
    best: float | None = None
    pass_at: tuple[tuple[int, float], ...] = ()
    cut_replies: float | None = None
    truncated: tuple[tuple[str, float], ...] = ()
    tasks: int = 0
    episodes: int = 0
    failures: int = 0
    seeds: tuple[int, ...] = ()
    planned: int = 0
    max_turns: int = 0
    on_training_data: bool = False
    trained_tasks: int | None = None
    evaluated_tasks: int | None = None
    is_partial: bool = False
    temperature: float | None = None
    max_new_tokens: int | None = None
    choose: Choice | None = None
    seeds_needed: int = 0
    reward: float | None = None
    by_return: bool = False
    searched: float | None = None
    usd: float | None = None
    requests: int | None = None
    cached_tokens: int | None = None
    reasoning_tokens: int | None = None
    commands: Listing | None = None
    changes: tuple[str, ...] = ()
    doubts: tuple[str, ...] = ()
    training_usd: float | None = None
    agent_changed: bool = False
    training_episodes: float | None = None
    training_tokens: float | None = None
    training_cpu_seconds: float | None = None
    imagined_steps: float | None = None
    seed_values: tuple[float, ...] = ()
    training_turns: float | None = None
    retries_per_loss: float | None = None
    learned_route: bool = False


def score(
    cells: Sequence[CellResult],
    row: EnvRow,
    name: str,
    seeds: Sequence[int],
    played: Mapping[str, str] | None = None,
    returns: ReturnRange | None = None,
) -> Score:
    """Return the score of one row of the table on one environment.

    Args:
        cells: its cells, one a seed.
        row: the environment's catalogue row, which says what the metric is.
        name: how the table calls the environment; also names the bootstrap's stream.
        seeds: those that a complete row has.
        played: what the rows of the column played (``played_by_most``); a row that played anything
            else is not ranked. None asks only that its own seeds agree.
        returns: the column's range, if ``scale_returns`` has scaled the cells.
    """
    row = replace(row, metric="score_norm") if returns else row
    cells = RowCells.of(cells)
    episodes = [episode for cell in cells for episode in cell.episodes]
    not_run = not episodes and all(cell.status == "not_run" for cell in cells)
    if not_run:
        reasons = list(dict.fromkeys(filter(None, map(first_reason, cells))))
    else:
        reasons = list_reasons(cells, seeds, played or {})
    commands = [cell.command for cell in cells if is_open(cell) and cell.command]
    result = Score(
        environment=name,
        status="not_run" if not_run else "unranked" if reasons or not episodes else "ranked",
        reason=portable("; ".join(reasons)) if reasons else None,
        command=portable(commands[0]) if commands else None,
        metric=row.metric,
        planned=max(cell.spec.episodes for cell in cells),
        max_turns=max(cell.turn_limit for cell in cells),
    )
    result = _with_spending(result, [cell for cell in cells if cell.spending])
    if trainings := [cell.training_usd for cell in cells if cell.training_usd is not None]:
        result = replace(result, training_usd=rounded(sum(trainings)))
    if not any(map(is_scored, episodes)):
        return replace(result, failures=len(episodes))
    scored = [episode for cell in cells for episode in select_scored(cell.episodes)]
    values = matrix(cells, row.metric)
    tasks = len(set(map(first_equal_task, {e.task_id for e in episodes} - {""})))
    is_game = tasks == 1 and row.metric == "score_norm"
    can_repeat = is_game or cells[0].spec.algorithm == "expert"
    good = (episode for episode in episodes if episode.status == "ok")
    is_partial = any(getattr(episode, row.metric) not in (0, 1) for episode in good)
    if is_trained_on_one_game(cells, row.metric):
        interval, method = _interval_over_seeds(np.nanmean(values, axis=1))
    else:
        interval, method = _interval(
            values, name, clusters_of(cells), is_partial=is_partial, can_repeat=can_repeat
        )
    most = max(episode.max_score for episode in episodes)
    told = most > 0 or count_failures(episodes) == len(episodes)
    mean = float(np.nanmean(values))
    played_cells = [cell for cell in cells if cell.episodes]
    play = how_played(played_cells[0])
    most_trained = max(played_cells, key=lambda cell: cell.trained_tasks or 0)
    result = replace(
        result,
        value=rounded(mean),
        low=None if interval is None else rounded(interval.low),
        high=None if interval is None else rounded(interval.high),
        interval=method,
        success_rate=rounded(float(np.nanmean(matrix(cells, "success")))),
        score=_mean(scored, lambda episode: episode.score if episode.status == "ok" else 0.0),
        max_score=rounded(most),
        turns=_mean(episodes, lambda episode: episode.turns),
        invalid_share=_share(episodes, "invalid", "turns") or 0.0,
        format_error_share=_share(episodes, "format_errors", "turns") or 0.0,
        sampled_tokens=_mean(episodes, lambda episode: episode.sampled_tokens),
        prompt_tokens=_mean(episodes, lambda episode: episode.prompt_tokens),
        seconds=_mean(episodes, lambda episode: episode.seconds),
        improve=_trained_mean(cells, "improve"),
        improve_per_base=_trained_mean(cells, "improve_per_base"),
        best=_best(cells) if row.metric == "score_norm" and not returns else None,
        pass_at=_pass_at_of_models(cells, row.metric) if row.family == "math" else (),
        cut_replies=_share(episodes, "cut_replies", "replies"),
        truncated=_truncated(episodes),
        tasks=tasks,
        episodes=len(episodes),
        failures=count_failures(episodes),
        seeds=tuple(cell.spec.seed for cell in played_cells),
        agent_changed=any(cell.agent_changed for cell in played_cells),
        on_training_data=any(
            _is_on_training_data(cell, row, is_game=is_game) for cell in played_cells
        ),
        trained_tasks=most_trained.trained_tasks,
        evaluated_tasks=most_trained.evaluated_tasks or None,
        is_partial=is_partial,
        temperature=play.temperature,
        max_new_tokens=play.max_new_tokens,
        choose=play.choose,
        commands=how_listed(played_cells[0], row),
        seeds_needed=count_needed_seeds(cells),
        reward=rounded(returns.to_return(mean)) if returns else _mean(scored, lambda e: e.reward),
        by_return=returns is not None,
        searched=_searched(played_cells),
        changes=tuple(map(portable, list_changed_fields(played_cells))),
        doubts=tuple(list_doubts(episodes)),
        seed_values=tuple(map(rounded, np.nanmean(values, axis=1))),
    )
    if all(times := [cell.training_cpu_seconds for cell in played_cells]):
        result = replace(result, training_cpu_seconds=rounded(sum(times) / len(times)))
    if any(episode.imagined_steps is not None for episode in episodes):
        result = replace(result, imagined_steps=_mean(episodes, lambda e: e.imagined_steps or 0))
    return result if told else replace(result, success_rate=None, max_score=None)


def _is_on_training_data(cell: CellResult, row: EnvRow, *, is_game: bool) -> bool:
    """Return whether a cell is scored on the very tasks that it was trained on.

    Where its tasks were counted, the count decides. Else that is so with the same arguments in
    training and evaluation, where these name a split, a data set or a single game. Other
    environments draw new tasks from new seeds.
    """
    spec, source = cell.spec, cell.spec.source
    if cell.on_training_data or _has_seen_sokoban_levels(cell, row):
        return True
    if cell.trained_tasks is not None and not is_game:
        return cell.trained_tasks > 0
    if not spec.is_trained or source.env != spec.env:
        return False
    trained = {**row.kwargs, **row.train_kwargs, **source._training_env_kwargs}
    evaluated = {**row.kwargs, **row.eval_kwargs, **spec.env_kwargs}
    if "split" in evaluated:
        # Earlier releases played the whole of a user's own file, whatever the split.
        is_own_file = row.family in ("math", "countdown") and row.dataset is None and cell.data
        is_whole = is_own_file and cell.earlier_tasks
        keys = ("dataset", "path", "source", *([] if is_whole else ["split"]))
        return all(trained.get(key) == evaluated.get(key) for key in keys)
    if row.family == "jericho":  # its arguments change how the one game is shown
        return True
    return trained == evaluated and (is_game or row.dataset is not None)


def _has_seen_sokoban_levels(cell: CellResult, row: EnvRow) -> bool:
    """Return whether a player learned on small Sokoban levels that are split by position.

    One move leads from such a training level to a test level, so counting first observations
    misses the overlap. Small boards have few rooms.
    """
    spec = cell.spec
    if row.family != "sokoban" or spec.env_kwargs.get("source", "generated") != "generated":
        return False
    is_pretrained = (spec.model or "").startswith("recipe:sokoban")
    has_learned = spec.is_trained and spec.source.env == spec.env
    is_small = np.max(spec.env_kwargs.get("size", _SMALL_SOKOBAN + 1)) <= _SMALL_SOKOBAN
    is_by_position = spec.env_kwargs.get("split_by") == "position"
    return bool(is_small) and (is_pretrained or (has_learned and is_by_position))


def portable(text: str) -> str:
    """Return ``text`` with the folders of absolute paths cut to ``…``: they name one machine."""
    return re.sub(r"(?<![\w.:/~…])/(?:[^\s/'\"`:;,]+/)+", "…/", text)


def _samples(cells: RowCells, metric: Metric) -> stats.Floats:
    """Return [n, I]: each whole time that a seed went through the tasks is a sample of them."""
    rows: list[Mapping[int, float]] = []
    for cell in cells:
        played = values_by_instance(cell, metric, cells.first_seeds)
        for time in range(min(map(len, played.values()), default=0)):
            rows.append({instance: values[time] for instance, values in played.items()})
    return stats.stack(rows)


def _interval(
    values: stats.Floats,
    stream: str,
    clusters: Sequence[str],
    *,
    is_partial: bool,
    can_repeat: bool,
) -> tuple[stats.Interval | None, _Method | None]:
    """Return the interval of the mean and how it was made; None for a single value.

    Episodes that all score 0 or 1 get Wilson's interval, whatever their metric is called.
    Points that are all equal have a bootstrap without width, which would say that nothing else can
    happen. They get Wilson's interval as if their mean were a rate of successes: of all numbers in
    0..1 with one mean, zeros and ones vary most. With ``can_repeat`` (the expert, or one game
    played again and again) equal results are expected, and their interval has no width.
    """
    if np.count_nonzero(~np.isnan(values)) < 2:
        return None, None
    mean = min(1.0, max(0.0, float(np.nanmean(values))))
    is_constant = np.nanmax(values) - np.nanmin(values) < _SAME
    if is_constant and can_repeat:
        return stats.Interval(mean, mean), "constant"
    if not is_partial:
        trials = stats.effective_trials(values, clusters)
    elif is_constant:
        trials = stats.units(values, clusters)
    else:
        low, high = stats.bootstrap_interval(values, stream=stream, clusters=clusters)
        return stats.Interval(max(0.0, low), min(1.0, high)), "bootstrap"
    return stats.Interval(*wilson(mean * trials, trials)), "wilson"


def _interval_over_seeds(means: stats.Floats) -> tuple[stats.Interval | None, _Method | None]:
    """Return the interval of the mean of the seeds' means [S] and how it was made."""
    if len(means) < 2:
        return None, None
    if np.ptp(means) < _SAME:
        return stats.Interval(float(means[0]), float(means[0])), "constant"
    low, high = stats.student_interval(means)
    return stats.Interval(max(0.0, low), min(1.0, high)), "seeds"


def _mean(episodes: Sequence[EpisodeRecord], of: Callable[[EpisodeRecord], float]) -> float:
    return rounded(sum(map(of, episodes)) / len(episodes))


def _share(episodes: Sequence[EpisodeRecord], part: str, whole: str) -> float | None:
    total = sum(map(attrgetter(whole), episodes))
    parts = sum(map(attrgetter(part), episodes))
    return rounded(parts / total) if total else None


def _truncated(episodes: Sequence[EpisodeRecord]) -> tuple[tuple[str, float], ...]:
    limits = Counter(episode.truncated for episode in episodes if episode.truncated)
    return tuple((limit, rounded(limits[limit] / len(episodes))) for limit in sorted(limits))


def _best(cells: Sequence[CellResult]) -> float | None:
    """Return the mean of the highest score within ``BEST_STEPS`` steps, failed episodes as 0.

    A game that ends earlier begins anew: the steps left are those of its next episode in the cell,
    after the last one the first.
    """
    good = [episode for cell in cells for episode in cell.episodes if episode.status == "ok"]
    if not good or not all(episode.steps for episode in good):
        return None
    games: dict[tuple[int, str], list[EpisodeRecord]] = {}
    for cell in cells:
        for episode in select_scored(cell.episodes):
            games.setdefault((cell.spec.seed, episode.task_id), []).append(episode)
    highest = [
        _highest(played[first:] + played[:first])
        for played in games.values()
        for first in range(len(played))
    ]
    return rounded(sum(highest) / len(highest))


def _highest(episodes: Sequence[EpisodeRecord]) -> float:
    """Return the highest score within ``BEST_STEPS`` steps of episodes that follow one another."""
    scores: list[float] = []
    for episode in episodes:
        if episode.status != "ok":
            break
        scores += [step["score"] for step in episode.steps]
        if not episode.terminated or len(scores) >= BEST_STEPS:
            break
    return max(scores[:BEST_STEPS], default=0.0)


def _pass_at_of_models(cells: RowCells, metric: Metric) -> tuple[tuple[int, float], ...]:
    """Return (k, pass@k). Each training seed is another model, whose samples stay apart."""
    if not cells[0].spec.is_trained:
        return _pass_at(_samples(cells, metric))
    played = (RowCells([cell]) for cell in cells if cell.episodes)
    first, *others = (dict(_pass_at(_samples(model, metric))) for model in played)
    shared = [k for k in first if all(k in other for other in others)]
    return tuple((k, rounded(fmean(model[k] for model in (first, *others)))) for k in shared)


def _pass_at(values: stats.Floats) -> tuple[tuple[int, float], ...]:
    """Return (k, pass@k) for k of 1, 2, 4 ... and the number of samples; empty for one."""
    whole = values[:, ~np.isnan(values).any(axis=0)]
    samples, instances = whole.shape
    if samples < 2 or instances == 0:
        return ()
    powers = [2**power for power in range(samples.bit_length()) if 2**power < samples]
    return tuple((k, rounded(stats.pass_at(whole, k))) for k in (*powers, samples))


def _searched(cells: Sequence[CellResult]) -> float | None:
    """Return the share of searched moves at the end of training; None where search is off."""
    shares = []
    for cell in cells:
        last = (cell.train_metrics or {}).get("last", {})
        settings = {**cell.spec.train, **cell.spec.agent_kwargs}
        is_warm_alone = "warm_start/plays_alone" in last and (
            last["warm_start/plays_alone"] or settings.get("mode") == "prior"
        )
        is_off = settings.get("search") == "none" or settings.get("mode") == "zeroshot"
        is_lesson = "teaching/tokens" in last  # its moves are the teacher's
        if not (is_off or is_warm_alone or is_lesson):
            shares += [last[name] for name in _SEARCHED if last.get(name) is not None][:1]
    return rounded(sum(shares) / len(shares)) if shares else None


def _trained_mean(cells: Sequence[CellResult], name: str) -> float | None:
    values = [cell.train_metrics.get(name) for cell in cells if cell.train_metrics]
    known = [value for value in values if value is not None]
    return rounded(sum(known) / len(known)) if known else None


def _with_spending(result: Score, billed: Sequence[CellResult]) -> Score:
    """Return ``result`` with what an API model has billed for these cells."""
    if not billed:
        return result
    total = sum_spending(cell.spending or Spending() for cell in billed)
    dollars = [cell.usd for cell in billed if cell.usd is not None]
    result = replace(result, usd=rounded(sum(dollars)) if len(dollars) == len(billed) else None)
    if not total.requests:  # formats before 5 have only the tokens
        return result
    cached, reasoning = total.cached_tokens, total.reasoning_tokens
    return replace(
        result, requests=total.requests, cached_tokens=cached, reasoning_tokens=reasoning
    )
