"""The verdict of a run: how it plays before and after training, beside random play.

All three play the same held-out episodes. ``verdict.json`` holds each episode's figures, and
everything here follows from them. ``judge.py`` plays the episodes. Reading needs no torch.
"""

from __future__ import annotations

import math
import statistics
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

from pz_agents.rollout.evaluate import wilson
from pz_agents.training._run_files import read_json

VERDICT = "verdict.json"

Columns = Mapping[str, Sequence[float]]
"""One player's figures in one environment: for each measure, a value an episode."""

_Z = statistics.NormalDist().inv_cdf(0.975)
_SOLVED = 0.95
_SHARES = ("success", "score")


class Estimate(NamedTuple):
    """A mean over ``episodes`` episodes, with its 95 % interval."""

    mean: float
    low: float
    high: float
    episodes: int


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
    """

    env: str
    before: Mapping[str, Estimate]
    after: Mapping[str, Estimate]
    random: Mapping[str, Estimate]
    measure: str
    over_start: int
    over_random: int

    @property
    def learned(self) -> bool:
        """Whether the trained player is clearly better than its start and than random play."""
        return self.over_start > 0 and (self.over_random > 0 or not self.random)

    @property
    def was_solved(self) -> bool:
        """Whether nearly every episode is won, before and after."""
        return solves(self.before) and solves(self.after)

    def headline(self) -> str:
        """Return in a sentence or two whether the run learned."""
        name = self.measure.capitalize()
        words = {
            1: "clearly better than",
            0: "not clearly different from",
            -1: "clearly worse than",
        }
        random = f"{words[self.over_random]} random play" if self.random else ""
        if not self.before:
            return "the start was not measured." + (f" {name} is {random}." if random else "")
        if self.learned:
            rest = " and than random play" if random else ""
            rest += "; success has not clearly risen" if self.measure == "score" else ""
            return f"it learned. {name} is clearly better than before{rest}."
        if self.was_solved and not self.over_start:
            return "there was nothing to learn. The start already wins nearly every episode."
        opening = {1: "it improved, but not enough", 0: "no clear gain", -1: "it got worse"}
        rest = f", but {random}" if random else ""
        if random and self.over_start == self.over_random:
            rest = " and than random play" if self.over_start else " or from random play"
        return f"{opening[self.over_start]}. {name} is {words[self.over_start]} before{rest}."

    def table(self) -> Iterator[str]:
        """Yield a line for each player that was measured."""
        players = {"before": self.before, "after": self.after, "random": self.random}
        has_partial_credit = any(
            not math.isclose(player["score"].mean, player["success"].mean)
            for player in players.values()
            if "score" in player
        )
        for label, player in players.items():
            shown = [name for name in player if name != "score" or has_partial_credit]
            if shown:
                cells = "  ".join(f"{_format(name, player[name]):<26}" for name in shown)
                yield f"  {label:<7}{cells}".rstrip() + self._count_if_other(player)

    def _count_if_other(self, player: Mapping[str, Estimate]) -> str:
        episodes = next(iter(player.values())).episodes
        return "" if episodes == self.after[self.measure].episodes else f"  ({episodes} episodes)"


@dataclass(frozen=True, slots=True)
class Verdict:
    """Whether a run learned. ``print`` shows it as the command line does.

    Attributes:
        step: the step after which the run was measured.
        comparisons: one for each environment of the run.
        notes: what limits the figures, and what to try next.
    """

    step: int
    comparisons: tuple[Comparison, ...]
    notes: tuple[str, ...] = ()

    @property
    def learned(self) -> bool:
        """Whether the run learned in every environment."""
        return all(comparison.learned for comparison in self.comparisons)

    def metrics(self) -> dict[str, float]:
        """Return the means under names like ``verdict/after_success``, over all environments."""
        means: dict[str, list[float]] = {}
        for comparison in self.comparisons:
            for player in ("before", "after", "random"):
                for name, estimate in getattr(comparison, player).items():
                    means.setdefault(f"verdict/{player}_{name}", []).append(estimate.mean)
        figures = {name: statistics.fmean(values) for name, values in means.items()}
        return {"verdict/learned": float(self.learned), **figures}

    def __str__(self) -> str:
        """Return the verdict in a few lines."""
        lines = []
        for comparison in self.comparisons:
            where = f" in {comparison.env}" if len(self.comparisons) > 1 else ""
            count = comparison.after[comparison.measure].episodes
            unit = "rows" if comparison.measure == "loss" else "episodes"
            lines += [
                f"Verdict{where}: {comparison.headline()}",
                f"  {count:,} held-out {unit}, with 95 % intervals:",
                *comparison.table(),
            ]
        return "\n".join((*lines, *(f"  {note}" for note in self.notes)))


_Path = Path if TYPE_CHECKING else type(Path())  # before Python 3.12, Path has no subclasses


class PolicyPath(_Path):  # type: ignore[misc, valid-type]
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
    path = Path(run) / VERDICT
    return build_verdict(read_json(path)) if path.is_file() else None


def build_verdict(stored: Mapping[str, Any]) -> Verdict | None:
    """Return the verdict of what ``verdict.json`` holds; None before the run has ended."""
    if not stored.get("after"):
        return None
    comparisons = tuple(
        compare(env, stored.get("before", {}).get(env, {}), after, stored["random"].get(env, {}))
        for env, after in stored["after"].items()
    )
    return Verdict(stored["step"], comparisons, tuple(stored.get("notes", ())))


def compare(env: str, before: Columns, after: Columns, random: Columns) -> Comparison:
    """Compare the players by reward where there is one, else by success, else by score or loss.

    Success counts only if it has clearly changed or equals the score; else the score does.
    """

    def lead(other: Columns, measure: str) -> int:
        sign = -1 if measure == "loss" else 1
        return sign * paired_sign(after[measure], other.get(measure, ()))

    measure = next(name for name in ("reward", "success", "loss") if name in after)
    if measure == "success" and not lead(before, measure):
        is_binary = all(p.get("score") == p.get("success") for p in (before, after, random))
        measure = measure if is_binary else "score"
    estimates = (
        {name: estimate(name, values) for name, values in player.items()}
        for player in (before, after, random)
    )
    start, end, chance = estimates
    return Comparison(
        env, start, end, chance, measure, lead(before, measure), lead(random, measure)
    )


def solves(player: Mapping[str, Estimate]) -> bool:
    """Return whether a player wins nearly every episode."""
    return "success" in player and player["success"].mean >= _SOLVED


def paired_sign(first: Sequence[float], second: Sequence[float]) -> int:
    """Return 1 if ``first`` is clearly higher on the same episodes, -1 if lower, else 0.

    This is a two-sided sign-flip test at 5 %, in its normal approximation with a continuity
    correction: (|sum d| - max |d|) / sqrt(sum d^2). For wins and losses it is McNemar's test.
    """
    gaps = [a - b for a, b in zip(first, second, strict=False)]
    total, norm = math.fsum(gaps), math.hypot(*gaps)
    if not norm or (abs(total) - max(map(abs, gaps))) / norm <= _Z:
        return 0
    return 1 if total > 0 else -1


def estimate(measure: str, values: Sequence[float]) -> Estimate:
    """Return the mean with Wilson's interval for wins and losses, else with Student's."""
    count, mean = len(values), statistics.fmean(values)
    if measure in _SHARES and set(values) <= {0, 1}:
        return Estimate(mean, *wilson(sum(values), count), count)
    degrees = max(count - 1, 1)
    quantile = _Z + 2.38 / degrees + 3.2 / degrees**2  # Student's, by its series in 1 / degrees
    half = quantile * statistics.stdev(values) / math.sqrt(count) if count > 1 else math.inf
    low, high = mean - half, mean + half
    if measure in _SHARES:
        high = min(high, 1.0)
    if measure != "reward" and min(values) >= 0:
        low = max(low, 0.0)
    return Estimate(mean, low, high, count)


def _format(measure: str, value: Estimate) -> str:
    if measure in _SHARES:
        mean, low, high = (100 * share for share in value[:3])
        return f"{measure} {mean:5.1f} % [{low:.0f}, {high:.0f}]"
    return f"{measure} {value.mean:z.3g} [{value.low:z.3g}, {value.high:z.3g}]"
