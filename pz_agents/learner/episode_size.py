"""The tokens of a training episode, for a plan's estimate of the time.

A model that writes freely is assumed to use every turn. One that chooses among the listed commands
plays episodes like those of the probe, so their length and their texts are measured.
"""

from __future__ import annotations

from contextlib import suppress
from statistics import fmean
from typing import NamedTuple

from pz_agents.learner.memory import OBSERVATION_TOKENS, USED_REPLY, PromptTokens
from pz_agents.models._recipes import is_fresh
from pz_agents.models._specs import PRETRAINED
from pz_agents.training.settings import TrainSettings

_CHARS_PER_TOKEN = 4
_MESSAGE_MARKS = 2
"""Tokens that a chat template puts around a message."""


class EpisodeTokens(NamedTuple):
    """The tokens that a model reads and writes in one episode, each counted once."""

    reads: float
    writes: float


def estimate_episode(settings: TrainSettings, prompts: PromptTokens | None) -> EpisodeTokens:
    """Return the tokens of a mean episode; ``prompts`` are those that a rehearsal has measured."""
    if measured := measure_episode(settings, prompts):
        return measured
    turns = settings.max_turns
    reads = prompts.total(turns) if prompts else turns * OBSERVATION_TOKENS
    return EpisodeTokens(reads, turns * USED_REPLY * settings.max_new_tokens)


def measure_episode(settings: TrainSettings, prompts: PromptTokens | None) -> EpisodeTokens | None:
    """Return the tokens of a probed episode; None unless the model chooses listed commands."""
    from pz_agents.prompting.conversation import TEMPLATES, system_text, user_text
    from pz_agents.training.configure.env_probe import probe_environment

    if settings.choose not in (True, "whole") or settings.datasets or settings.envs:
        return None
    probe = None
    with suppress(Exception):  # a user's game; `train` reports its fault in full
        probe = probe_environment(settings.env, settings.env_kwargs)
    if probe is None or not any(probe.lists):
        return None

    turns = min(probe.random_turns or settings.max_turns, settings.max_turns)
    if prompts is None:
        is_small = settings.model in PRETRAINED or is_fresh(settings.model)
        usual = TEMPLATES["brief" if is_small else "chat"]
        template = TEMPLATES.get(settings.template or "", usual)
        states = zip(probe.observations, probe.lists, strict=True)
        message = round(fmean(_count_tokens(user_text(template, *state)) for state in states))
        system = round(_count_tokens(system_text(template, probe.instruction, probe.tag)))
        prompts = PromptTokens(system + message, message)
    reply = fmean(_count_tokens(command) for commands in probe.lists for command in commands)
    scored = reply * fmean(map(len, probe.lists)) if settings.choose == "whole" else 0.0
    return EpisodeTokens(prompts.total(turns) + turns * scored, turns * reply)


def _count_tokens(text: str) -> float:
    return len(text) / _CHARS_PER_TOKEN + _MESSAGE_MARKS
