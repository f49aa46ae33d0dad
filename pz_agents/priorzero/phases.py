"""Decides which of PriorZero's two models learns in a step, and how many updates each takes."""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import NamedTuple, TypeGuard

from pz_agents.priorzero.settings import GuidedSettings
from pz_agents.unizero.settings import UniZeroSettings
from pz_agents.unizero.trainer import round_updates, world_updates

_ROUNDING = 1e-6
"""Of a rollout: what sums of shares may be short of one by."""


class Updates(NamedTuple):
    """How many updates each half does in a step."""

    world: int
    language: int


def collects(settings: UniZeroSettings, counters: Mapping[str, float]) -> bool:
    """Return whether the next step plays; otherwise it is the language model's alone.

    Of the counters, ``wm_turns`` and ``llm_turns`` are turns that a half has not learned from yet,
    ``stretch`` the world model's updates since the language model last learned in phase
    ``alternating``. Where the language model takes several updates at once (the rollouts of
    ``priorzero-ppo``), ``llm_owed`` are those that it is behind its share by, so that over many
    steps the share is what was asked for.
    """
    if not _learns_language(settings) or settings.phase != "alternating":
        return True
    if counters["stretch"] < settings.phase_updates:
        return True
    at_once = settings.updates_per_rollout
    return at_once > 0 and _whole(at_once, counters["llm_owed"]) == 0


def updates(settings: UniZeroSettings, counters: Mapping[str, float], step: int = 0) -> Updates:
    """Return what is learned in ``step``, whose turns are counted already.

    A half is due every `wm_every` or `llm_every` steps. It then learns at least once if there are
    turns to learn from. A language model that takes several updates at once waits until it is
    behind by so many.
    """
    world = world_updates(settings, counters, step)
    if not _learns_language(settings):
        return Updates(world, 0)
    odds, at_once = _odds(settings), settings.updates_per_rollout
    if not collects(settings, counters):
        if at_once:
            return Updates(0, _whole(at_once, counters["llm_owed"]))
        return Updates(0, round_updates(settings.phase_updates * odds))
    if settings.phase == "alternating" or step % settings.llm_every:
        return Updates(world, 0)
    if at_once:
        return Updates(world, _whole(at_once, counters["llm_owed"] + odds * world))
    return Updates(world, round_updates(counters["llm_turns"] * settings.replay_ratio * odds))


def counted(
    settings: UniZeroSettings, counters: Mapping[str, float], done: Updates
) -> dict[str, float]:
    """Return the counters that change when ``done`` has been done."""
    changed: dict[str, float] = {}
    if isinstance(settings, GuidedSettings) and settings.updates_per_rollout:
        pending = counters["llm_owed"] + _odds(settings) * done.world - done.language
        changed["llm_owed"] = pending
    if not collects(settings, counters):
        return changed | {"stretch": 0, "llm_turns": 0}
    if done.world:
        changed |= {"wm_turns": 0, "stretch": counters["stretch"] + done.world}
    if done.language:
        changed["llm_turns"] = 0
    return changed


def _learns_language(settings: UniZeroSettings) -> TypeGuard[GuidedSettings]:
    return isinstance(settings, GuidedSettings) and settings.trains_language


def _odds(settings: GuidedSettings) -> float:
    """Return the language model's updates for each of the world model's."""
    return (1 - settings.wm_llm_ratio) / settings.wm_llm_ratio


def _whole(size: int, pending: float) -> int:
    """Return as many of the updates that are pending as make up whole rollouts of ``size``."""
    return size * max(math.floor(pending / size + _ROUNDING), 0)
