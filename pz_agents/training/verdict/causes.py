"""Why a run shows no clear gain: the first cause that was measured, and one command against it.

``RUN`` in a command stands for the run's folder, which may move. ``build_verdict`` fills it in.
"""

from __future__ import annotations

import statistics
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from pz_agents.algorithms import imitates
from pz_agents.methods import LEARN
from pz_agents.training.ending import Ending, advise_training_on
from pz_agents.training.resuming import find_decay
from pz_agents.training.verdict import RUN, Comparison, Verdict, solves
from pz_agents.training.verdict.advice import Advice
from pz_agents.training.verdict.samples import FEWEST_SAMPLES
from pz_agents.training.verdict.trend import Rewards, pool_thirds
from pz_agents.training.verdict.warning_signs import Warnings
from pz_agents.types import Trajectory

_MOST = 0.5
_NEARLY_ALL = 0.9
_HARDLY_ANY = 0.1
_RATE_FACTOR = 3
_MEMORISING_GAP = 0.25
"""Between the share of wins in training, and the upper end of its interval on new tasks."""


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
    ending: Ending | None = None,
) -> Cause | None:
    """Return what keeps a run from learning more; None if nothing is left to explain.

    Args:
        verdict: of the run.
        settings: of the run.
        advice: knows which other settings or method to try.
        lines: of ``metrics.jsonl``.
        played: the trained player's episodes of the verdict.
        ending: why the run has stopped; None: it has taken its `steps`.
    """
    if any(comparison.only_avoids_costs for comparison in verdict.comparisons):
        text = (
            "Costs have taught it to give up before it found out how to win. Lower the game's "
            "costs, or reward progress. A run with another seed may also find the wins in time."
        )
        return Cause(
            text, advice.recommended_command() or _train_again(f"seed={settings.seed + 1}")
        )
    failed = [c for c in verdict.comparisons if c.before and not (c.learned or c.was_solved)]
    if not failed and all(solves(c.after) for c in verdict.comparisons):
        return None
    signs = Warnings(imitates=imitates(settings.algorithm))
    signs.recall(lines)
    if collapse := signs.describe_collapse():
        return Cause(
            f"The policy has collapsed: {collapse}.", advice.collapse_command(RUN, f"{RUN}-2")
        )
    ending = ending or Ending(verdict.step)
    more = _train_longer(settings, ending)
    thirds = [] if imitates(settings.algorithm) else pool_thirds(lines, settings)
    if thirds and (cause := _find_memorising(verdict, settings, advice, lines)):
        return cause
    rising = None
    if thirds and thirds[2].exceeds(thirds[1]):
        text = "The training reward was still rising"
        if ending.reason == "early_stopping":
            text = "The early stop may have come too soon: the last third of training still gained"
        rising = Cause(f"{text}, {_span(*thirds[1:])}.", more)
    if not failed:
        return None if ending.reason == "converged" else rising
    if all(comparison.has_too_few_tasks for comparison in failed):
        return Cause(
            f"A difference can be clear only over {FEWEST_SAMPLES} or more held-out tasks. Give "
            "the game more test tasks."
        )
    rate = getattr(settings, "learning_rate", None)
    if rate and any(comparison.over_start < 0 for comparison in failed):
        text = f"Training at `learning_rate={rate:g}` made the policy worse."
        return Cause(text, _train_again(f"learning_rate={rate / _RATE_FACTOR:.1e}"))
    if all(map(_wins, failed)):
        return _find_small_sample(failed, settings, advice) or rising
    if cause := _find_invalid_actions(settings, advice, played) or rising:
        return cause
    is_cut = len(list_cut(played, by_game=False)) >= _NEARLY_ALL * len(played) > 0
    needs_turns = is_cut and not any(_read_metric(lines, "success"))
    if not needs_turns and (cause := _find_small_sample(failed, settings, advice)):
        return cause
    if not thirds:
        return Cause(f"The run had {verdict.step:,} steps of imitation.", more)
    first, _, last = thirds
    if last.exceeds(first):
        text = f"The training reward rose {_span(first, last)}, but not clearly in the last third."
        return _advise_on_plateau(text, failed, advice, more)
    if any(better := _read_metric(lines, "improve")):
        text = f"{statistics.fmean(better):.0%} of the retries beat their base attempt."
        return Cause(f"{text} The base attempts have not clearly improved.", more)
    if needs_turns:
        text = "No training episode was won within the turn limit."
        return Cause(text, _train_again(f"max_turns={2 * settings.max_turns}"))
    groups, usable = (sum(_read_metric(lines, name)) for name in ("groups", "usable_groups"))
    if usable < _HARDLY_ANY * groups:
        text = f"The attempts earned different rewards in only {usable:.0f} of {groups:.0f} groups."
        larger_groups = _train_again(f"group_size={2 * settings.group_size}")
        return Cause(text, advice.next_command() or larger_groups)
    if verdict.step == 1 or last.samples < FEWEST_SAMPLES:
        text = "The training had too few episodes to show a trend."
        return Cause(text, advice.recommended_command() or more)
    span = _span(first, last)
    text = f"The training reward did not clearly rise in {verdict.step:,} steps: {span}."
    return _advise_on_plateau(text, failed, advice, more)


def list_cut(played: Sequence[Trajectory], *, by_game: bool) -> list[Trajectory]:
    """Return the episodes that the game's own limit, or else `max_turns`, ended before a win."""
    return [
        episode
        for episode in played
        if episode.truncated == "turns" and episode.cut_by_game == by_game and not episode.success
    ]


def _find_memorising(
    verdict: Verdict, settings: Any, advice: Advice, lines: Sequence[Mapping[str, Any]]
) -> Cause | None:
    """Return the cause of a run that wins its training tasks, and loses new ones."""
    comparison, *other_games = verdict.comparisons
    wins, held_out = _read_metric(lines, "success"), comparison.after.get("success")
    # The wins of training mix all games, and those of retries have had a hint.
    if other_games or not wins or held_out is None or _read_metric(lines, "improve"):
        return None
    if comparison.trained_tasks is None or comparison.trained_tasks >= _MOST * comparison.tasks:
        return None
    won = statistics.fmean(wins[-max(len(wins) // 3, 1) :])
    if not held_out.mean < _MOST < won or won - held_out.high < _MEMORISING_GAP:
        return None
    text = (
        f"It won {won:.0%} of its last training episodes, but {held_out.mean:.0%} of the new "
        "tasks. It has probably memorised its training tasks, so more steps will not help."
    )
    if command := advice.pretrained_command():
        return Cause(f"{text} Give it more varied tasks, or a pretrained model.", command)
    text += " Give it more varied tasks, or a stronger pretrained model."
    if getattr(settings, "has_both_priors", False) and not verdict.model_alone:
        alone = "pz-agents", "eval", "--agent", RUN, "--set", "mode=llm"
        return Cause(f"{text} Its model may play new tasks better alone.", alone)
    return Cause(text)


def _advise_on_plateau(
    text: str, failed: Sequence[Comparison], advice: Advice, more: Sequence[str]
) -> Cause:
    """Advise the command ``more`` only to a player that beats random play."""
    if all(comparison.over_random > 0 for comparison in failed if comparison.random):
        return Cause(text, more)
    if other_run := advice.next_command():
        return Cause(text, other_run)
    return Cause(f"{text} Try another model or method.")


def _wins(comparison: Comparison) -> bool:
    """Return whether the trained player wins nearly always, so that its method is not at fault."""
    return comparison.shares.get("after_success", 0.0) >= _NEARLY_ALL


def _find_small_sample(failed: Sequence[Comparison], settings: Any, advice: Advice) -> Cause | None:
    if not all(comparison.episodes_needed for comparison in failed):
        return None
    setting = f"verdict_episodes={max(comparison.episodes_needed for comparison in failed)}"
    text = "The trained player is ahead, but in so few episodes that may be luck."
    keeps_start = settings.algorithm == LEARN or advice.rebuilds_start
    if keeps_start or all(comparison.over_start > 0 for comparison in failed):
        return Cause(text, ("pz-agents", "train", "--out", RUN, "--set", setting))
    return Cause(f"{text} Only a new run can measure the start again.", _train_again(setting))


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


def _train_longer(settings: Any, ending: Ending) -> tuple[str, ...]:
    """Return the command that extends the run, or repeats it if its rate has decayed."""
    if find_decay(settings):
        return _train_again(f"steps={2 * ending.step}")
    return advise_training_on(settings, ending, RUN)


def _train_again(setting: str) -> tuple[str, ...]:
    """Return the command of a new run that differs from this one in one setting."""
    config = f"{RUN}/config.json"
    return "pz-agents", "train", "--config", config, "--set", setting, "--out", f"{RUN}-2"


def _read_metric(lines: Sequence[Mapping[str, Any]], name: str) -> list[float]:
    return [line[name] for line in lines if line.get(name) is not None]


def _span(earlier: Rewards, later: Rewards) -> str:
    return f"from {earlier.mean:z.4g} to {later.mean:z.4g}"
