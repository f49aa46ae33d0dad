"""The work of an RL run before it starts: the tokens that it samples and learns from, and the time.

Scripted players play a few tasks with the run's own prompts. They show what a turn adds, how long a
command is, and how many turns good and bad play take. How a model will play and how much it will
think is not known, so each result is a range. Its high end is the longest play with long replies.
Its low end is the shortest play with bare commands, but at least an eighth of the high end.

Only the episodes of the batches are counted: no evaluation, and nothing that an algorithm adds.
"""

import contextlib
import functools
import statistics
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import pairwise
from typing import Any, NamedTuple

import numpy as np

from pz_agents.algorithms import imitates
from pz_agents.errors import ModelError
from pz_agents.learner.memory import Plan
from pz_agents.learner.memory.footprint import COMMAND_TOKENS, Footprint
from pz_agents.llm_rl.collector import Player
from pz_agents.llm_rl.environments import list_environments
from pz_agents.llm_rl.rates import Rates
from pz_agents.llm_rl.rehearsal import is_unbuilt
from pz_agents.llm_rl.stand_in import CuedAgent, Role, StandIn, redirect_play
from pz_agents.prompting.conversation import NATIVE, choose_template
from pz_agents.rollout import RolloutContext, Task
from pz_agents.rollout.episode import EpisodeSpec
from pz_agents.rollout.programs import single
from pz_agents.settings.model_facts import look_at_model
from pz_agents.training.settings import TrainSettings
from pz_agents.types import Ids, Trajectory, shared_length
from pz_envs._fetching import missing_for
from pz_envs.errors import DataError, EnvError, PzError

WIDEST = 8
"""The largest factor between the ends of a range of tokens."""

CHARACTERS_PER_TOKEN = 4
"""Assumed without the model's tokenizer. It is usual for English."""

_ROLES: tuple[Role, ...] = ("expert", "random", "nonsense")

_MOST_TURNS = 30
"""Turns that an episode is played for. One that lasts so long is taken to reach the run's limit."""

_MOST_BATCHES, _ENOUGH_TURNS = 4, 40
"""Batches of one task for each game are played until either is reached. Some games are slow."""

_MARGIN = 1.5
"""The factor by which a run's turns and commands may differ from those of so few tasks."""

_THOUGHT_TOKENS = 256
"""A long reply with a thought has so many tokens, or half of its limit if that is more."""

_CHATTER = 6
"""A reply may have so many times a command's tokens: that of a chat model which is asked for the
command alone, and that of a taught model which works out an answer (mini-countdown: 3.5)."""

_COMMAND_TOKENS = 10
"""Assumed for a command where the game is not played."""


class Range(NamedTuple):
    """The two ends of an estimate."""

    low: float
    high: float


@dataclass(frozen=True, slots=True)
class Play:
    """The mean episode of one kind of player.

    Attributes:
        turns: how many it takes.
        first: tokens of the first prompt.
        later: new tokens in each later prompt.
        command: tokens of a reply without a thought.
        listed: tokens of the other commands that a turn scores, with ``choose=whole``.
    """

    turns: float
    first: float
    later: float
    command: float
    listed: float

    def count_read(self, turns: float) -> float:
        """Return the tokens of an episode of ``turns`` that are read and not sampled."""
        return self.first + (turns - 1) * self.later + turns * self.listed


@dataclass(frozen=True, slots=True)
class Work:
    """What all steps of a run take together.

    Attributes:
        episodes: in its batches.
        turns: of an episode, at the high end.
        reply: tokens of a reply, at the high end.
        sampled: tokens of replies.
        read: tokens of prompts and scored commands. An episode reads each once.
        learned: tokens in training rows, prompts included, in all passes over them. What the rows
            of an episode share counts once.
        notes: what is assumed, because it could not be played.
    """

    episodes: int
    turns: float
    reply: float
    sampled: Range
    read: Range
    learned: Range
    notes: tuple[str, ...]


def estimate_work(plan: Plan, tokenizer: str | None = None) -> Work:
    """Return the work of a planned RL run; ``tokenizer`` stands in for one that is not here."""
    settings, notes = plan.settings, list[str]()
    try:
        plays, may_think = _measure_plays(settings, tokenizer, notes)
    except PzError as error:
        prompts = Footprint(settings, plan.machine).prompts
        listed = COMMAND_TOKENS * (settings.choose == "whole")
        longest = Play(
            settings.episode_turns, prompts.first, prompts.later, _COMMAND_TOKENS, listed
        )
        plays, may_think = [replace(longest, turns=1), longest], True
        notes = [
            f"No prompt was played. Assumed: {prompts.first:,} tokens in the first turn, and "
            f"{prompts.later:,} more in each later one. The cause: {error}"
        ]
    shortest, longest = (pick(plays, key=lambda play: play.turns) for pick in (min, max))
    most_turns = max(min(_MARGIN * longest.turns, _count_most_turns(settings)), longest.turns)
    turns = Range(max(shortest.turns / _MARGIN, 1), most_turns)
    reply = _estimate_reply(settings, [play.command for play in plays], may_think)
    episodes = settings.steps * settings.groups_per_step * settings.group_size
    replies = _narrow(episodes * turns.low * reply.low, episodes * turns.high * reply.high)
    most_read = _MARGIN * max(play.count_read(turns.high) for play in plays)
    read = _narrow(episodes * shortest.count_read(turns.low) / _MARGIN, episodes * most_read)
    most_learned = settings.iterations * (read.high + replies.high)
    # Groups with equal rewards are not learned from, and there may be many.
    learned = _narrow(0, most_learned)
    if imitates(settings.algorithm):
        replies = read = Range(0, 0)
    return Work(episodes, turns.high, reply.high, replies, read, learned, tuple(notes))


def estimate_seconds(work: Work, plan: Plan, measured: Sequence[Rates]) -> Range:
    """Return the time of the least work at the best rates, and of the most at the worst.

    Reading a token takes a third of the time of learning from it. A pass of the sampler takes
    between the same time and the same time for each weight and reply as in the measurement.
    Several cards share the work without loss.
    """
    settings, cards = plan.settings, max(plan.gpus, 1)
    replies = min(settings.groups_per_step * settings.group_size / cards, settings.concurrency)
    lows, highs = [], []
    for rates in measured:
        size, batch = plan.shape.parameters / rates.parameters, rates.replies / replies
        sampling = work.sampled.low / rates.sampling * min(size, 1) * min(batch, 1)
        lows.append(sampling + (work.learned.low + work.read.low / 3) / rates.learning * size)
        sampling = work.sampled.high / rates.sampling * max(batch, 1)
        learning = (work.learned.high + work.read.high / 3) / rates.learning
        highs.append((sampling + learning) * max(size, 1))
    return Range(min(lows) / cards, max(highs) / cards)


def count_distinct(sequences: Iterable[Ids | Sequence[int]]) -> int:
    """Return the tokens of sequences, counting once those that several of them begin with."""
    ordered = sorted((np.asarray(ids, np.int32) for ids in sequences), key=np.ndarray.tobytes)
    return sum(map(len, ordered)) - sum(shared_length(*pair) for pair in pairwise(ordered))


def _narrow(low: float, high: float) -> Range:
    return Range(max(low, high / WIDEST), high)


def _count_most_turns(settings: TrainSettings) -> int:
    attempts = settings.episode_turns // settings.max_turns
    return attempts * max([settings.max_turns, *(share.max_turns or 0 for share in settings.envs)])


def _estimate_reply(settings: TrainSettings, commands: Sequence[float], may_think: bool) -> Range:
    """Return the mean tokens of a reply, from those of the players' commands."""
    low, high, limit = min(commands) / _MARGIN, max(commands) * _MARGIN, settings.max_new_tokens
    if settings.choose in (True, "whole") or imitates(settings.algorithm):
        return Range(low, high)
    facts = look_at_model(settings.model)
    is_chat = facts.template.by_family  # pz has not taught it a short form of reply
    if settings.choose == "think" or facts.thinks or (is_chat and may_think):
        high = max(high, _THOUGHT_TOKENS, limit / 2)
    elif is_chat or may_think:
        high = _CHATTER * max(commands)
    return Range(min(low, limit), min(high, limit))


def _measure_plays(
    settings: TrainSettings, tokenizer: str | None, notes: list[str]
) -> tuple[list[Play], bool]:
    """Return how each player plays, and whether a reply may have a thought; add to ``notes``.

    Raises:
        PzError: the game cannot be played here.
    """
    for game in () if settings.datasets else list_environments(settings):
        if lack := missing_for(game.row, game.env_kwargs):
            raise DataError(lack)
    if is_unbuilt(settings.model):
        raise ModelError(f"{settings.model} is not built yet")
    if settings.agent != "zeroshot":
        notes.append(f"The agent {settings.agent} is not run; the tokens are those of zeroshot")
    try:
        model, is_counted = StandIn(settings.model), True
    except ModelError:
        model, is_counted = StandIn(settings.model, tokenizer or "tiny"), bool(tokenizer)
        how = (
            f"that of {tokenizer} counts"
            if tokenizer
            else f"{CHARACTERS_PER_TOKEN} characters count as a token"
        )
        notes.append(f"The model's tokenizer is not here, so {how}")
    if not is_counted:  # tiny's tokens are shorter, and must not fill the context sooner
        model.max_context *= CHARACTERS_PER_TOKEN
    episodes, tags = _play(settings, model)
    if failed := [episode for episode in episodes if episode.status == "failed"]:
        raise EnvError(f"an episode failed with: {failed[0].error}")
    by_role = defaultdict(list)
    for episode in episodes:
        if any(step.samples for step in episode.steps):
            by_role[_ROLES[episode.attempt]].append(episode)
    if not by_role:
        raise EnvError("no episode had a turn")
    scale = 1.0
    if not is_counted:
        prompts = [
            step.sample.prompt_ids for item in episodes for step in item.steps if step.sample
        ]
        characters = sum(len(model.decode(ids)) for ids in prompts[::10])
        scale = characters / CHARACTERS_PER_TOKEN / sum(map(len, prompts[::10]))
    plays = {role: _measure_play(own, settings, scale) for role, own in by_role.items()}
    if "nonsense" in plays and "expert" in plays:  # its one sentence is no command of this game
        plays["nonsense"] = replace(plays["nonsense"], command=plays["expert"].command)
    template = choose_template(settings.template, model.template)
    asks_thought = template.by_family and template.name != NATIVE
    return list(plays.values()), asks_thought or "answer" in tags


def _play(settings: TrainSettings, model: StandIn) -> tuple[list[Trajectory], set[str]]:
    """Return a few episodes of each role, and the tags of their games' replies."""
    changes: dict[str, Any] = {
        "groups_per_step": 1 + len(settings.envs),
        "group_size": 1 if imitates(settings.algorithm) else len(_ROLES),
        "return_to_states": False,
        "eval_tasks": "held_out",
    }
    if not (settings.datasets and imitates(settings.algorithm)):  # such rows are only recited
        changes |= {"algorithm": "grpo", "options": {}}
    if settings.agent != "zeroshot":
        changes |= {"agent": "zeroshot", "agent_kwargs": {}}
    template, tags = choose_template(settings.template, model.template), set[str]()

    def play(context: RolloutContext, specs: list[EpisodeSpec], _: Any) -> Iterator[Trajectory]:
        agent = CuedAgent(context.agent, model, template, not settings.choose, pads=False)
        agent.roles, agent.tags = {spec.key: _ROLES[spec.attempt] for spec in specs}, tags
        limits = replace(context.limits, turns=min(context.limits.turns, _MOST_TURNS))
        return replace(context, limits=limits, together=True).play(specs, agent)

    def program(context: RolloutContext, tasks: Sequence[Task]) -> Iterator[Trajectory]:
        return single(redirect_play(context, functools.partial(play, context)), tasks)

    with contextlib.closing(Player(settings.model_copy(update=changes), model)) as player:
        player.algorithm = player.algorithm._replace(program=program)
        episodes: list[Trajectory] = []
        for number in range(1, _MOST_BATCHES + 1):
            episodes += player.play(number)
            if sum(len(episode.steps) for episode in episodes) >= _ENOUGH_TURNS:
                break
    return episodes, tags


def _measure_play(episodes: Sequence[Trajectory], settings: TrainSettings, scale: float) -> Play:
    """Return the mean of one player's episodes, with tokens multiplied by ``scale``."""
    turns, firsts, later, commands, listed = [], [], 0, [], 0
    for episode in episodes:
        samples = [sample for step in episode.steps for sample in step.samples]
        is_cut = episode.truncated == "turns" and len(episode.steps) >= _MOST_TURNS
        turns.append(_count_most_turns(settings) if is_cut else len(samples))
        firsts.append(len(samples[0].prompt_ids))
        lengths = [len(sample.token_ids) for sample in samples]
        distinct = count_distinct(np.append(item.prompt_ids, item.token_ids) for item in samples)
        later += max(distinct - firsts[-1] - sum(lengths), 0)
        commands += lengths
        listed += sum(count_distinct(s.choices) - len(s.token_ids) for s in samples if s.choices)
    return Play(
        turns=statistics.fmean(turns),
        first=scale * statistics.fmean(firsts),
        later=scale * later / max(len(commands) - len(episodes), 1),
        command=scale * statistics.fmean(commands),
        listed=scale * listed / len(commands),
    )
