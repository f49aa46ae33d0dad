"""The verdict of a run: how it plays before and after training, beside random play.

All three play the same episodes. ``verdict.json`` holds each episode's figures and task, and
everything here follows from them. ``judge.py`` plays the episodes. Reading needs no torch.
"""

import functools
import math
import statistics
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from pz_agents.migrate import upgrade_verdict
from pz_agents.policy_records.runs import find_run_folder, read_run_settings
from pz_agents.policy_records.variant import Variant, describe_variant
from pz_agents.training._run_files import read_versioned_json
from pz_agents.training.verdict.attempts import describe_attempts
from pz_agents.training.verdict.measures import (
    Columns,
    avoids_costs,
    choose_measures,
    find_unscored,
    would_wins_pay,
)
from pz_agents.training.verdict.samples import (
    FEWEST_SAMPLES,
    SHARES,
    Estimate,
    count_needed_episodes,
    effect_size,
    estimate,
    paired_sign,
)
from pz_envs.pickles import unpickle_with_defaults

VERDICT = "verdict.json"

_SOLVED = 0.95
_FEW_TASKS = 10
"""A game with fewer tasks, all of them trained on, has no others to generalise to."""
_MIN_EFFECT = 0.17
"""A smaller lead, in standard deviations, is not worth the 280 episodes that would show it."""
_MAX_EPISODES_PER_TASK = 2
"""Beyond this, the held-out tasks are used up, and more episodes would only repeat them."""
_SIGN_WORDS = {1: "clearly better than", 0: "not clearly different from", -1: "clearly worse than"}


@unpickle_with_defaults
@dataclass(frozen=True, slots=True)
class Comparison:
    """The three players in one environment.

    Each player has an estimate for each measure: ``success``, and ``score`` (partial credit), both
    from 0 to 1; ``reward``; or ``loss`` for chats that are imitated.

    Attributes:
        env: the environment's id.
        before: the run's start; empty if it was not measured.
        after: the last checkpoint.
        random: random play; empty where it is not defined.
        measure: the one that the players are compared by.
        over_start: 1 if ``after`` is clearly better than ``before``, -1 if clearly worse, else 0.
        over_random: the same against ``random``.
        tasks: how many different tasks the episodes had; 0 if that is not known.
        trained_tasks: how many of these occur in training; None if that is not known.
        samples: on how many independent samples the test and the intervals rest.
        success_change: as ``over_start``, by success alone; None in a game without it.
        shares: the means of success and of the clipped score, by names like ``after_score``; also
            where the reward replaces them as the measure.
        episodes_needed: about how many episodes would confirm a lead that is not clear yet; 0 if
            there is no such lead, or if more episodes would not help.
        never_wins: whether ``after`` won no episode of a game that has wins and pays the reward.
        only_avoids_costs: whether it has ``learned`` only to pay less. It loses most episodes, and
            wins no more than random play (or else than its start), though winning would pay.
        expert: the game's own expert. It plays only where ``after`` may have given up.
    """

    env: str
    before: Mapping[str, Estimate]
    after: Mapping[str, Estimate]
    random: Mapping[str, Estimate]
    measure: str
    over_start: int
    over_random: int
    tasks: int = 0
    trained_tasks: int | None = 0
    samples: int = 0
    success_change: int | None = None
    shares: Mapping[str, float] = field(default_factory=dict)
    episodes_needed: int = 0
    never_wins: bool = False
    only_avoids_costs: bool = False
    expert: Mapping[str, Estimate] | None = None

    @property
    def learned(self) -> bool:
        """Whether the trained player is clearly better than its start and than random play."""
        return self.over_start > 0 and (self.over_random > 0 or not self.random)

    @property
    def was_solved(self) -> bool:
        """Whether nearly every episode is won, before and after, and winning is all that counts."""
        return _solves(self.before) and _solves(self.after)

    @property
    def has_too_few_tasks(self) -> bool:
        """Whether no difference could have been clear, as the episodes repeat a few tasks."""
        return self.samples < min(FEWEST_SAMPLES, self.after[self.measure].episodes)

    def headline(self) -> str:
        """Return in a sentence or two whether the run learned."""
        name = self.measure.capitalize()
        random = f"{_SIGN_WORDS[self.over_random]} random play" if self.random else ""
        if not self.before:
            return "the start was not measured." + (f" {name} is {random}." if random else "")
        if self.only_avoids_costs:
            other = "random play's" if self.random else "the start's"
            return (
                "it only learned to avoid costs, not to win. Reward is clearly better than before, "
                f"but success is not clearly above {other}."
            )
        if self.learned:
            rest = " and than random play" if random else ""
            if self.success_change == -1:
                rest += "; success has clearly fallen"
            elif self.success_change == 0 and self.after["success"].mean < _SOLVED:
                rest += "; success has not clearly risen"
            return f"it learned. {name} is clearly better than before{rest}."
        if self.was_solved and not self.over_start:
            return "there was nothing to learn. The start already wins nearly every episode."
        if self.has_too_few_tasks:
            return "too few tasks to tell whether it learned."
        openings = {1: "it improved, but not enough", 0: "no clear gain", -1: "it got worse"}
        opening = openings[self.over_start]
        if self.episodes_needed:
            opening = f"too few episodes to tell; about {self.episodes_needed} would do"
        rest = f", but {random}" if random else ""
        if random and self.over_start == self.over_random:
            rest = " and than random play" if self.over_start else " or from random play"
        return f"{opening}. {name} is {_SIGN_WORDS[self.over_start]} before{rest}."

    def describe_episodes(self) -> str:
        """Return what was played. Only tasks that training never had are called held-out."""
        count = self.after[self.measure].episodes
        unit = "rows" if self.measure == "loss" else "episodes"
        kind = "held-out " if self.trained_tasks == 0 else ""
        if self.tasks in (0, count):
            text = f"{count:,} {kind}{unit}"
        else:
            text = f"{count:,} {unit} of {self.tasks:,} {kind}task{'s' * (self.tasks > 1)}"
        if self.trained_tasks is None:
            return f"{text} (not known whether in training)"
        if self.trained_tasks == self.tasks > 0:
            return f"{text} ({'all ' * (self.tasks > 1)}in training)"
        return f"{text} ({self.trained_tasks:,} in training)" if self.trained_tasks else text

    def table(self, labels: tuple[str, str] = ("before", "after")) -> Iterator[str]:
        """Yield a line for each player that was measured; ``labels`` name the first two."""
        players = {labels[0]: self.before, labels[1]: self.after, "random": self.random}
        players["expert"] = self.expert or {}
        has_partial_credit = any(
            not math.isclose(player["score"].mean, player["success"].mean)
            for player in players.values()
            if "score" in player and "success" in player
        )
        for label, player in players.items():
            shown = [name for name in player if name != "score" or has_partial_credit]
            if shown:
                cells = "  ".join(f"{_format(name, player[name]):<26}" for name in shown)
                yield f"  {label:<7}{cells}".rstrip() + self._count_if_other(player)

    def _count_if_other(self, player: Mapping[str, Estimate]) -> str:
        episodes = next(iter(player.values())).episodes
        return "" if episodes == self.after[self.measure].episodes else f"  ({episodes} episodes)"


@unpickle_with_defaults
@dataclass(frozen=True, slots=True)
class Verdict:
    """Whether a run learned. ``print`` shows it as the command line does.

    Attributes:
        step: the step after which the run was measured.
        comparisons: one for each environment of the run.
        notes: what limits the figures.
        model_alone: where a language model guides a search, its play without the search, under
            "before" and "after" training. In these comparisons, ``before`` is the model alone and
            ``after`` is the whole agent.
        warm_start: likewise for the trained warm start alone, in a run that has one.
        variant: what ran, and whether the trained agent searches.
        attempts: by environment, the lines on each attempt of the trained player.
    """

    step: int
    comparisons: tuple[Comparison, ...]
    notes: tuple[str, ...] = ()
    model_alone: Mapping[str, tuple[Comparison, ...]] = field(default_factory=dict)
    warm_start: tuple[Comparison, ...] = ()
    variant: Variant | None = None
    attempts: Mapping[str, tuple[str, ...]] = field(default_factory=dict)

    @property
    def learned(self) -> bool:
        """Whether the run learned in every environment."""
        return all(comparison.learned for comparison in self.comparisons)

    def metrics(self) -> dict[str, float]:
        """Return the means under names like ``verdict/after_success``, over all environments."""
        means: dict[str, list[float]] = {}
        for comparison in self.comparisons:
            estimated = {
                f"{player}_{name}": value.mean
                for player in ("before", "after", "random")
                for name, value in getattr(comparison, player).items()
            }
            for name, mean in {**comparison.shares, **estimated}.items():
                means.setdefault(f"verdict/{name}", []).append(mean)
        alone = {f"model_{when}": comparisons for when, comparisons in self.model_alone.items()}
        for player, comparisons in (alone | {"warm_start": self.warm_start}).items():
            for comparison in comparisons:
                for name, value in comparison.before.items():
                    means.setdefault(f"verdict/{player}_{name}", []).append(value.mean)
        figures = {name: statistics.fmean(values) for name, values in means.items()}
        return {"verdict/learned": float(self.learned), **figures}

    def __str__(self) -> str:
        """Return the verdict in a few lines."""
        lines = []
        for comparison in self.comparisons:
            where = f" in {comparison.env}" if len(self.comparisons) > 1 else ""
            no_wins = ""
            if comparison.never_wins and not comparison.only_avoids_costs:
                no_wins = "no episode was won" + (", though " if comparison.learned else "; ")
            lines += [
                f"Verdict{where}: {no_wins}{comparison.headline()}",
                f"  {comparison.describe_episodes()}, with 95 % intervals:",
                *comparison.table(),
                *self.attempts.get(comparison.env, ()),
            ]
            for when, comparisons in self.model_alone.items():
                lines += [
                    _describe_alone(f"model alone, {when:<7}", alone)
                    for alone in comparisons
                    if alone.env == comparison.env
                ]
            lines += [
                _describe_alone("warm start alone  ", alone)
                for alone in self.warm_start
                if alone.env == comparison.env
            ]
        if self.variant is not None:
            no_search = " The trained agent does not search." * (self.variant.searches is False)
            lines.append(f"  Method: {self.variant.name}.{no_search}")
        return "\n".join((*lines, *(f"  {note}" for note in self.notes)))


class PolicyPath(Path):
    """The folder of a run's trained policy: a ``Path`` that also has the run's ``verdict``."""

    @property
    def verdict(self) -> Verdict | None:
        """The run's verdict; None if it has none."""
        return read_verdict(Path(self).parent)


def read_verdict(run: str | Path) -> Verdict | None:
    """Return the verdict of the run in the folder ``run``; None if it has none.

    Raises:
        DataError: its ``verdict.json`` cannot be read.
    """
    return build_verdict(read_stored_verdict(Path(run)), read_run_settings(run))


def read_stored_verdict(run: Path) -> dict[str, Any]:
    """Return what the ``verdict.json`` in the folder ``run`` holds; nothing without that file.

    Raises:
        DataError: it cannot be read.
    """
    path = run / VERDICT
    return upgrade_verdict(read_versioned_json(path)) if path.is_file() else {}


def count_verdict_episodes(run: str) -> int:
    """Return how many episodes a run's verdict has; 0 without one."""
    stored = read_stored_verdict(find_run_folder(run))
    return int(stored.get("played") or stored.get("episodes", 0))


def build_verdict(
    stored: Mapping[str, Any], settings: Mapping[str, Any] | None = None
) -> Verdict | None:
    """Return the verdict of what a run's ``verdict.json`` holds; None before it has ended.

    With the run's ``settings``, it says what ran.
    """
    if not stored.get("after"):
        return None

    def compare_alone(player: str, env: str) -> Comparison:
        """Compare on the episodes that both have played; `minutes` may have cut either's."""
        alone, whole = _find_columns(stored[player], env), stored["after"][env]
        count = min(len(values) for columns in (alone, whole) for values in columns.values())
        alone, whole = ({name: part[name][:count] for name in part} for part in (alone, whole))
        tasks, trained = stored["tasks"][env][:count], stored["trained_tasks"][env]
        return compare(env, alone, whole, {}, tasks, trained and min(trained, len(set(tasks))))

    envs = list(stored["after"])
    comparisons = tuple(
        compare(
            env,
            _find_columns(stored.get("before", {}), env),
            stored["after"][env],
            _find_columns(stored["random"], env),
            stored["tasks"][env],
            stored["trained_tasks"][env],
            expert=_find_columns(stored.get("expert", {}), env),
        )
        for env in envs
    )
    model_alone = {
        when: tuple(compare_alone(key, env) for env in envs if match_env(stored[key], env))
        for when in ("before", "after")
        if (key := f"model_{when}") in stored
    }
    warm_start = tuple(compare_alone("warm_start", env) for env in stored.get("warm_start", ()))
    notes = tuple(stored.get("notes", ()))
    variant = None
    if settings:
        variant = describe_variant(settings, imagined_steps=stored.get("imagined_steps"))
    attempts = {
        env: tuple(describe_attempts(episodes, stored["tasks"][env]))
        for env, episodes in stored.get("attempts", {}).items()
    }
    return Verdict(stored["step"], comparisons, notes, model_alone, warm_start, variant, attempts)


def _find_columns(by_env: Mapping[str, Columns], env: str) -> Columns:
    """Return a player's figures in ``env``."""
    return by_env.get(match_env(by_env, env), {})


def match_env(known: Collection[str], env: str) -> str:
    """Return which of ``known`` is ``env``, or nothing. A user's game may have moved."""
    moved = [old for old in known if ".py:" in old and Path(old).name == Path(env).name]
    return env if env in known else moved[0] if len(moved) == 1 else ""


def compare(
    env: str,
    before: Columns,
    after: Columns,
    random: Columns,
    tasks: Sequence[str] = (),
    trained_tasks: int | None = 0,
    *,
    expert: Columns | None = None,
) -> Comparison:
    """Compare the players by the first measure that has clearly changed.

    A reward or a loss that comes first decides alone. ``tasks`` has the task of each episode, and
    tasks are the samples. Episodes are the samples only in a game whose few tasks were all trained
    on: what varies there is luck. An episode that is not scored is left out for all players.
    """
    count, lost = len(set(tasks) - {""}), find_unscored((before, after, random))
    tasks = [task for number, task in enumerate(tasks) if number not in lost]
    before, after, random, expert = (
        {
            name: [v for n, v in enumerate(values) if n not in lost]
            for name, values in player.items()
        }
        for player in (before, after, random, expert or {})
    )
    shares = {
        f"{player}_{name}": statistics.fmean(columns[name])
        for player, columns in {"before": before, "after": after, "random": random}.items()
        for name in SHARES
        if len(columns.get(name, ()))
    }
    never_wins = shares.get("after_success") == 0 and "reward" not in after
    is_whole_game = count == trained_tasks < _FEW_TASKS if trained_tasks is not None else count == 1
    clusters = () if is_whole_game else tasks
    gives_up = (
        avoids_costs(after)
        and would_wins_pay(after, (before, random), expert)
        and paired_sign(after["success"], (random or before).get("success", ()), clusters) <= 0
    )
    before, after, random, expert = choose_measures((before, after, random, expert))

    others = {"before": before, "random": random}
    direction = -1 if "loss" in after else 1

    @functools.cache
    def lead(other: str, measure: str) -> int:
        baseline = others[other].get(measure, ())
        return direction * paired_sign(after[measure], baseline, clusters)

    start, end, chance, solver = (
        {name: estimate(name, values, clusters) for name, values in player.items()}
        for player in (before, after, random, expert)
    )
    measure = next(iter(after))
    if measure == "success":
        is_binary = all(p.get("score") == p.get("success") for p in (before, after, random))
        is_won = all(player["success"].mean >= _SOLVED for player in (start, end) if player)
        usual = "reward" if is_won and "reward" in after else "success" if is_binary else "score"
        measure = next((name for name in after if lead("before", name)), usual)
    unproven_effects = [
        direction * effect_size(after[measure], columns[measure], clusters)
        for other, columns in others.items()
        if columns and lead(other, measure) <= 0
    ]
    effect = min(unproven_effects, default=0.0)
    needed = 0
    if effect >= _MIN_EFFECT and len(clusters) <= _MAX_EPISODES_PER_TASK * count:
        needed = count_needed_episodes(effect, len(unproven_effects))
    comparison = Comparison(
        *(env, start, end, chance, measure, lead("before", measure), lead("random", measure)),
        tasks=count,
        trained_tasks=trained_tasks,
        samples=min(len(set(clusters)) or end[measure].episodes, (start or end)[measure].episodes),
        success_change=lead("before", "success") if "success" in after else None,
        shares=shares,
        episodes_needed=needed,
        never_wins=never_wins,
        expert=solver or None,
    )
    is_by_reward = comparison.learned and measure == "reward"
    return replace(comparison, only_avoids_costs=gives_up and is_by_reward)


def _solves(player: Mapping[str, Estimate]) -> bool:
    """Return whether a player wins nearly every episode, and no reward tells its wins apart."""
    return "reward" not in player and "success" in player and player["success"].mean >= _SOLVED


def _describe_alone(label: str, comparison: Comparison) -> str:
    """Return the line of a prior without its search, with the lead of the whole agent."""
    measure = comparison.measure
    alone = comparison.before[measure]
    gain = comparison.after[measure].mean - alone.mean
    amount = f"{100 * gain:+z.1f} %" if measure in SHARES else f"{gain:+z.3g}"
    return (
        f"  {label}{_format(measure, alone):<26}  the whole agent: {amount}"
        f" ({'clear' if comparison.over_start else 'not clear'})"
    )


def _format(measure: str, value: Estimate) -> str:
    if measure in SHARES:
        mean, low, high = (100 * share for share in value[:3])
        return f"{measure} {mean:5.1f} % [{low:.0f}, {high:.0f}]"
    # Enough digits to tell the interval's ends apart, also far from 0.
    width = value.high - value.low
    ratio = abs(value.mean) / width if 1e-9 < width < math.inf else 1000
    digits = max(3, math.ceil(math.log10(max(ratio, 1))) + 2)
    mean, low, high = (float(f"{number:.{digits}g}") for number in value[:3])
    return f"{measure} {mean:z.10g} [{low:z.10g}, {high:z.10g}]"
