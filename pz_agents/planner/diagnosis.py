"""Decides from the replay how a game is played: with memory or without, with search or without.

1. Messages beside a display are dropped while they tell nothing.
2. If a command has different results in the same observation, a board game is taken to have chance
   or an opponent, and is still searched. Any other game is taken as partially observed: it gets
   memory, for good, and the world model is no longer trained.
3. A game also gets memory if the world model cannot write its steps, or stays poor at them.
"""

from collections.abc import Sequence
from dataclasses import replace
from typing import NamedTuple

from pz_agents.planner.model_learner import Record
from pz_agents.planner.policy import Policy
from pz_agents.planner.profile import (
    Profile,
    are_messages_idle,
    find_common_sentences,
    measure_profile,
)
from pz_agents.planner.reader.display import split_display
from pz_agents.planner.replay import Episode, Steps, View, find_steps
from pz_agents.planner.settings import PlannerSettings

_MIN_CONTRADICTIONS = 3
_MIN_WRITABLE, _MAX_WRITTEN_TOKENS = 0.7, 16
"""The world model is trained only if this share of the steps write at most so many tokens."""

_SAMPLED_STEPS = 64
_LIST_EPISODES = 96
"""From so many episodes on, unforeseen commands are no longer put down to a small replay."""

_HIDDEN = "the same command had different results in the same observation"
_CLOCK = "every turn has a cost and only the turn limit ends an episode, so the turn matters"
_POOR = "the world model cannot predict the game from its observations"
_UNWRITABLE = "the game's steps change too much text for the world model"
_UNLISTED = "the commands of an imagined state cannot be foreseen"


class Diagnosis(NamedTuple):
    """The game's profile, and its steps where it is played without memory."""

    profile: Profile
    steps: Steps | None


def diagnose(
    episodes: Sequence[Episode], policy: Policy, record: Record, settings: PlannerSettings
) -> Diagnosis:
    """Return how the game of ``episodes`` is played from now on."""
    before, tuning = policy.profile, policy.tuning
    drops = tuning.drop_messages and are_messages_idle(episodes)
    common = find_common_sentences(episodes, policy.tokenizer)
    view = policy.view._replace(common=common, drops_messages=drops)
    if before.remembers:
        reason = before.no_search or "the critic reads earlier turns"
        return _with_memory(episodes, view, policy, reason)
    profile = measure_profile(episodes, view, tuning)
    if all(len(episode.commands) == 1 for episode in episodes):
        return Diagnosis(replace(profile, no_search="an episode has one turn"), None)
    steps = find_steps(episodes, view)
    may_remember = settings.memory == "auto" and settings.search != "environment"
    is_contradictory = steps.contradictions >= _MIN_CONTRADICTIONS
    first = split_display(episodes[-1].observations[0], tuple(episodes[-1].lists[0]))
    may_be_chance = (
        (drops and first.has_board) if may_remember else settings.search != "environment"
    )
    has_chance = is_contradictory and may_be_chance and tuning.chance_weight > 0
    if may_remember and not has_chance:
        if is_contradictory:
            return _with_memory(episodes, view, policy, _HIDDEN)
        if profile.is_dense and profile.low < 0 and not any(map(steps.is_real_end, episodes)):
            return _with_memory(episodes, view, policy, _CLOCK)
    reason = _explain_useless_model(profile, steps, record)
    is_final = reason != _UNLISTED or len(episodes) >= _LIST_EPISODES
    if reason and is_final and may_remember and not has_chance:
        return _with_memory(episodes, view, policy, reason)
    profile = replace(profile, has_chance=has_chance, no_search=reason)
    return Diagnosis(profile, find_steps(episodes, view, distinct=False) if has_chance else steps)


def _with_memory(episodes: Sequence[Episode], view: View, policy: Policy, reason: str) -> Diagnosis:
    profile = measure_profile(episodes, view._replace(remembers=True), policy.tuning)
    return Diagnosis(replace(profile, no_search=reason), None)


def _explain_useless_model(profile: Profile, steps: Steps, record: Record) -> str:
    """Return why the world model cannot be searched; empty if it can."""
    if record.has_failed:
        return _POOR
    sample = steps.transitions[:: len(steps.transitions) // _SAMPLED_STEPS + 1]
    sizes = [sum(map(len, step.edits.values())) for step in sample if step.edits is not None]
    if sum(size <= _MAX_WRITTEN_TOKENS for size in sizes) < _MIN_WRITABLE * len(sample):
        return _UNWRITABLE
    return "" if profile.knows_lists else _UNLISTED
