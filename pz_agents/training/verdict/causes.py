"""Why a run shows no clear gain: the first cause that was measured, and one command against it.

``RUN`` in a command stands for the run's folder, which may move. ``build_verdict`` fills it in.
"""

from __future__ import annotations

import statistics
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from pz_agents.algorithms import imitates
from pz_agents.training.verdict import RUN, Verdict, solves
from pz_agents.training.verdict.advice import Advice
from pz_agents.training.verdict.samples import FEWEST_SAMPLES, paired_sign
from pz_agents.types import Trajectory

_MOST = 0.5
_NEARLY_ALL = 0.9
_HARDLY_ANY = 0.1
_RATE_FACTOR = 3


class Cause(NamedTuple):
    """What was measured, and the words of the command to run next; none if no command helps."""

    text: str
    command: Sequence[str] = ()


def find_cause(
    verdict: Verdict,
    settings: Any,
    advice: Advice,
    lines: Sequence[Mapping[str, Any]],
    played: Sequence[Trajectory],
) -> Cause | None:
    """Return what keeps a run from learning more; None if nothing is left to explain.

    Args:
        verdict: of the run.
        settings: of the run.
        advice: knows whether the planner can play the game.
        lines: of ``metrics.jsonl``.
        played: the trained player's episodes of the verdict.
    """
    failed = [c for c in verdict.comparisons if c.before and not (c.learned or c.was_solved)]
    if not failed and all(solves(c.after) for c in verdict.comparisons):
        return None
    more = ("pz-agents", "train", "--out", RUN, "--steps", str(2 * verdict.step))
    is_imitation = imitates(settings.algorithm)
    rewards = [] if is_imitation else _read_metric(lines, "reward")
    third = len(rewards) // 3
    first, middle, last = rewards[:third], rewards[-2 * third : -third], rewards[-third:]
    rising = None
    if third and paired_sign(last, middle) > 0:
        rising = Cause(f"The training reward was still rising, {_span(middle, last)}.", more)
    if not failed:
        return rising
    if all(comparison.has_too_few_tasks for comparison in failed):
        return Cause(
            f"A difference can be clear only over {FEWEST_SAMPLES} or more held-out tasks. Give "
            "the game more test tasks."
        )
    rate = getattr(settings, "learning_rate", None)
    if rate and any(comparison.over_start < 0 for comparison in failed):
        text = f"Training at `learning_rate={rate:g}` made the policy worse."
        return Cause(text, _train_again(f"learning_rate={rate / _RATE_FACTOR:.1e}"))
    if cause := _find_invalid_actions(settings, advice, played) or rising:
        return cause
    if third and paired_sign(last, first) > 0:
        text = f"The training reward rose {_span(first, last)}, and the evaluation did not follow."
        return Cause(text, more)
    if not rewards:
        return Cause(f"The run had {verdict.step:,} steps of imitation.", more)
    if any(better := _read_metric(lines, "improve")):
        text = f"{statistics.fmean(better):.0%} of the retries beat their base attempt."
        return Cause(f"{text} The base attempts have not improved yet.", more)
    is_cut = count_cut(played) >= _NEARLY_ALL * len(played) > 0
    if is_cut and not any(_read_metric(lines, "success")):
        text = "No training episode was won within the turn limit."
        return Cause(text, _train_again(f"max_turns={2 * settings.max_turns}"))
    planner = advice.planner_command()
    groups, usable = (sum(_read_metric(lines, name)) for name in ("groups", "usable_groups"))
    if usable < _HARDLY_ANY * groups:
        text = f"The attempts earned different rewards in only {usable:.0f} of {groups:.0f} groups."
        return Cause(text, planner or _train_again(f"group_size={2 * settings.group_size}"))
    ends = (first, last) if third else (rewards[:1], rewards[-1:])
    text = f"The training reward did not clearly rise in {verdict.step:,} steps: {_span(*ends)}."
    is_like_random = any(c.random and c.over_random <= 0 for c in failed)
    return Cause(text, planner if planner and is_like_random else more)


def count_cut(played: Sequence[Trajectory]) -> int:
    """Return how many episodes the turn limit ended before they were won."""
    return sum(episode.truncated == "turns" and not episode.success for episode in played)


def _find_invalid_actions(
    settings: Any, advice: Advice, played: Sequence[Trajectory]
) -> Cause | None:
    steps = [step for episode in played for step in episode.steps]
    if not steps or getattr(settings, "choose", True):
        return None
    replies = sum(episode.replies for episode in played)
    if (cut := sum(episode.cut_replies for episode in played)) > _MOST * replies:
        text = f"{cut / replies:.0%} of the replies were cut at `max_new_tokens`."
        return Cause(text, _train_again(f"max_new_tokens={2 * settings.max_new_tokens}"))
    if (invalid := statistics.fmean(not step.valid for step in steps)) <= _MOST:
        return None
    text = f"{invalid:.0%} of the trained player's actions were invalid."
    if advice.lists_commands:
        return Cause(text, _train_again(advice.restriction))
    return Cause(f"{text} {advice.for_invalid_actions()}.", ("pz-agents", "episodes", RUN))


def _train_again(setting: str) -> tuple[str, ...]:
    """Return the command of a new run that differs from this one in one setting."""
    config = f"{RUN}/config.json"
    return "pz-agents", "train", "--config", config, "--set", setting, "--out", f"{RUN}-2"


def _read_metric(lines: Sequence[Mapping[str, Any]], name: str) -> list[float]:
    return [line[name] for line in lines if line.get(name) is not None]


def _span(earlier: Sequence[float], later: Sequence[float]) -> str:
    return f"from {statistics.fmean(earlier):z.4g} to {statistics.fmean(later):z.4g}"
