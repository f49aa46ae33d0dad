"""Measures the episodes of a rehearsal, and names what would waste the real run."""

import math
import shlex
import statistics
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from itertools import pairwise

import numpy as np

from pz_agents.algorithms import load_algorithm
from pz_agents.algorithms.rows import TrainRow
from pz_agents.learner.memory import PromptTokens
from pz_agents.llm_rl.rehearsal_report import Problem, Rehearsal
from pz_agents.llm_rl.stand_in import role_of
from pz_agents.models.protocol import LanguageModel
from pz_agents.training.settings import TrainSettings, algorithm_options
from pz_agents.types import Sample, Step, Trajectory, shared_length

_LONG_LIST_TOKENS = 2000
"""A mean list of commands above this is a mistake; ALFWorld's have about 300."""

_MOST_OVERFLOWS = 0.2
"""Above this share of turns, the model remembers fewer than five."""


_MESSAGE_TOKENS = 64  # an allowance for what templates put around an observation


def count_new_tokens(episode: Trajectory) -> list[int]:
    """Return the prompt tokens of each turn that do not continue the last prompt and reply."""
    counts, before = [], None
    for step in episode.steps:
        count = 0
        for sample in step.samples:
            count += len(sample.prompt_ids) - _count_kept(before, sample)
            before = sample
        counts.append(count)
    return counts


def measure_prompts(episodes: Sequence[Trajectory]) -> tuple[PromptTokens, PromptTokens]:
    """Return the mean prompt tokens of ``episodes``, and those of the most wordy one."""
    counts = [count_new_tokens(episode) or [0] for episode in episodes] or [[0]]
    firsts, later = [turns[0] for turns in counts], [turns[1:] for turns in counts if turns[1:]]
    later = later or [[0]]
    mean = PromptTokens(round(statistics.fmean(firsts)), round(np.concatenate(later).mean()))
    return mean, PromptTokens(max(firsts), round(max(map(statistics.fmean, later))))


def judge_play(
    episodes: Sequence[Trajectory], settings: TrainSettings, model: LanguageModel
) -> Rehearsal:
    """Return the tokens of the first attempts, and the problems with prompts and games."""
    bases = [episode for episode in episodes if episode.kind == "base" and episode.steps]
    steps = [step for episode in bases for step in episode.steps]
    rehearsal = Rehearsal(len(bases), len(steps)).add(*check_failures(episodes))
    if not steps:
        return rehearsal
    tokens, most = measure_prompts(bases)
    room = model.max_context - settings.max_new_tokens
    pairs = (pair for episode in bases for pair in pairwise(episode.steps))
    overflows = sum(_overflows(before, step, model, room) for before, step in pairs)
    rehearsal = replace(rehearsal, tokens=tokens, most_tokens=most, overflows=overflows)
    return rehearsal.add(*_check_prompts(rehearsal, steps, model), *_check_replies(bases, settings))


def check_failures(episodes: Sequence[Trajectory]) -> Iterator[Problem]:
    """Yield a problem if an environment or the agent raised."""
    if failed := [episode for episode in episodes if episode.status == "failed"]:
        yield Problem(
            f"{len(failed)} of {len(episodes)} episodes failed, first with: {failed[0].error}",
            f"Check the game with `pz-envs check {shlex.quote(failed[0].env_id)}`, and the agent",
        )


def _count_kept(before: Sample | None, sample: Sample) -> int:
    """Return the length of the last prompt and reply if ``sample`` continues them, else 0."""
    if before is None:
        return 0
    whole = np.concatenate([before.prompt_ids, before.token_ids])
    return len(whole) if shared_length(whole, sample.prompt_ids) == len(whole) else 0


def _count_listed(step: Step, model: LanguageModel) -> int:
    return len(model.encode("; ".join(step.admissible_commands or ())))


def _overflows(before: Step, step: Step, model: LanguageModel, room: int) -> bool:
    """Return whether a turn dropped history for lack of room, and not by its template's rule."""
    if before.sample is None or step.sample is None or _count_kept(before.sample, step.sample):
        return False
    past = len(before.sample.prompt_ids) + len(before.sample.token_ids)
    new = len(model.encode(step.observation)) + _count_listed(step, model) + _MESSAGE_TOKENS
    return past + min(new, len(step.sample.prompt_ids)) > room


def _check_prompts(
    rehearsal: Rehearsal, steps: Sequence[Step], model: LanguageModel
) -> Iterator[Problem]:
    some = steps[:: max(len(steps) // 32, 1)]
    listed = statistics.fmean(_count_listed(step, model) for step in some)
    mend = "Lower `max_new_tokens`, shorten the observations, or take a longer context"
    if min(listed, max(rehearsal.tokens or (0,))) > _LONG_LIST_TOKENS:
        most = max(len(step.admissible_commands or ()) for step in steps)
        mend = "--set env_kwargs.admissible_commands=false"
        text = f"Each turn lists up to {most:,} commands, about {listed:,.0f} tokens on average"
        yield Problem(text, mend)
    context = f"the context of {model.max_context:,} tokens"
    if rehearsal.overflows > _MOST_OVERFLOWS * len(steps):
        share = rehearsal.overflows / len(steps)
        yield Problem(f"{share:.0%} of the turns overflow {context} and lose history", mend)
    if cut := sum("left_out_tokens" in step.notes for step in steps):
        yield Problem(f"{cut} messages do not fit {context} and lose their middle", mend)


def _check_replies(bases: Sequence[Trajectory], settings: TrainSettings) -> Iterator[Problem]:
    moves = [step for item in bases if role_of(item) == "expert" for step in item.steps]
    if any(step.cut_replies for step in moves):
        text = f"Some moves do not fit a reply of {settings.max_new_tokens} tokens"
        yield Problem(text, f"--set max_new_tokens={2 * settings.max_new_tokens}")
    elif moves and all(step.format_error for step in moves):
        text = "The game cannot read replies in the form that the template asks for"
        yield Problem(text, "--set template=chat, or --set env_kwargs.reply_format=auto")


def pays_wins(episodes: Sequence[Trajectory]) -> bool:
    """Return whether the best win earned more than every loss."""
    wins, losses = _list_returns(episodes)
    return max(wins, default=-math.inf) > max(losses, default=-math.inf)


def describe_unpaid(episodes: Sequence[Trajectory], model: LanguageModel) -> str:
    """Return a note if a user's reward paid nothing for any scripted reply; else nothing."""
    wins, losses = _list_returns(episodes)
    if not wins or max(wins) > 0 or max(wins) != max(losses, default=max(wins)):
        return ""
    step = next(item.steps[-1] for item in episodes if item.success)
    reply = model.decode(step.sample.token_ids) if step.sample else step.action
    return (
        "`reward_function` paid no scripted reply, so advantages are not rehearsed. Check that it "
        f"asks for another form than this winning reply has: {reply[-120:]!r}"
    )


def _list_returns(episodes: Sequence[Trajectory]) -> tuple[list[float], list[float]]:
    """Return the returns of the first attempts that were won, and of those that were lost."""
    bases = [item for item in episodes if item.kind == "base" and item.status != "failed"]
    wins = [item.reward for item in bases if item.success]
    return wins, [item.reward for item in bases if not item.success]


def judge_credit(
    rehearsal: Rehearsal,
    episodes: Sequence[Trajectory],
    rows: Sequence[TrainRow],
    settings: TrainSettings,
) -> Rehearsal:
    """Return ``rehearsal`` with whether wins get more advantage than losses at the same task.

    An episode without rows has the advantage 0. With a critic, returns are compared.
    """
    groups: defaultdict[str, list[Trajectory]] = defaultdict(list)
    for episode in episodes:
        if episode.kind == "base" and episode.status != "failed":
            groups[episode.group_id].append(episode)
    advantages = _mean_advantages(rows)
    if load_algorithm(settings.algorithm).critic:
        advantages = {episode.key: episode.reward for episode in episodes}
    mixed = [group for group in groups.values() if len({item.success for item in group}) == 2]
    wrong = [group for group in mixed if not _prefers_win(group, advantages)]
    rehearsal = replace(rehearsal, compared=len(mixed), preferred=len(mixed) - len(wrong))
    options = dict(algorithm_options(settings))
    if not mixed:
        rehearsal = rehearsal.add("No task was both won and lost, so the two were not compared")
    elif wrong and not str(options.get("accept")).endswith("%"):  # a top share leaves wins out
        rehearsal = rehearsal.add(_explain_preference(wrong, len(mixed), settings))
    if options.get("success_by") == "reward" and options["success_advantage"] is not None:
        wins = (item for group in groups.values() for item in group if item.success)
        given = [advantages.get(item.key, 0.0) for item in wins]
        if not np.allclose(given, options["success_advantage"]):
            text = "Some wins earn less than `success_reward`, and do not get `success_advantage`"
            rehearsal = rehearsal.add(Problem(text, "--set options.success_by=game"))
    return rehearsal if settings.choose else rehearsal.add(*_check_nonsense([*groups.values()]))


def _mean_advantages(rows: Sequence[TrainRow]) -> dict[str, float]:
    values = defaultdict(list)
    for row in rows:
        values[row.trajectory_id].append(row.advantages[row.mask])
    return {key: float(np.concatenate(parts).mean()) for key, parts in values.items()}


def _prefers_win(group: Sequence[Trajectory], advantages: Mapping[str, float]) -> bool:
    win = max(advantages.get(item.key, 0.0) for item in group if item.success)
    return all(advantages.get(item.key, 0.0) < win for item in group if not item.success)


def _explain_preference(
    wrong: Sequence[Sequence[Trajectory]], compared: int, settings: TrainSettings
) -> Problem:
    win = max(item.reward for item in wrong[0] if item.success)
    loss = max(item.reward for item in wrong[0] if not item.success)
    if hasattr(algorithm_options(settings), "accept"):
        mend = "--set options.accept=success"
    elif win <= loss:
        mend = "Pay a win more than any loss, in the game or in `reward_function`"
    else:
        mend = "Check the algorithm's `credit` and its options"
    return Problem(
        f"{settings.algorithm} does not prefer a win to a loss in {len(wrong)} of {compared} "
        f"tasks, such as one with the returns {win:g} and {loss:g}",
        mend,
    )


def _check_nonsense(groups: Sequence[Sequence[Trajectory]]) -> Iterator[Problem]:
    """Yield a problem if a fatal mistake makes progress worth less than never giving a command."""
    for group in groups:
        idle = max((item.reward for item in group if role_of(item) == "nonsense"), default=-np.inf)
        for item in group:
            before = sum(step.reward for step in item.steps[:-1])
            if item.terminated and not item.success and item.reward < idle < before and before > 0:
                mend = (
                    f"--set format_penalty={math.ceil(100 * (idle - item.reward)) / 100:g} "
                    "--set env_kwargs.reply_format=tags"
                )
                yield Problem(
                    f"Nonsense earns {idle:g}, and progress that ends in a mistake {item.reward:g}",
                    "--set env_kwargs.scoring=best" if "ScienceWorld" in item.env_id else mend,
                )
                return
