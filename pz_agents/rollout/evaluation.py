"""How an agent is played and scored.

A run's evaluations, its verdict, ``eval``, ``pz_agents.evaluate`` and a table's cells each make an
``Evaluation``, which ``evaluate.py`` plays. It holds all that moves a score, except the weights. So
two scores of a policy differ only where ``list_differences`` says so.
"""

import json
import os
from collections.abc import Iterable, Mapping
from typing import Any, Literal, NamedTuple

from pz_agents.config import Settings
from pz_agents.config.files import spell_setting
from pz_agents.rollout.episode import NO_LIMIT, Limits
from pz_envs.families import short_name

_DEFAULT = Limits()
_LOCATIONS = frozenset({"folder", "slots", "agent", "reader", "root_policy"})
"""An agent's arguments that say where its weights and its code are, and how much room it has."""


class Evaluation(Settings):
    """All that decides a score, except the weights and the number of episodes."""

    env: str
    """The environment's full id."""

    env_kwargs: Mapping[str, Any] = {}
    """Its arguments."""

    tasks: tuple[int, ...] = ()
    """The tasks that are played, by their index in the split; empty: the held-out episodes."""

    protocol: Mapping[str, Any] = {}
    """A published protocol's prompt, restarts and score."""

    turns: int = _DEFAULT.turns
    """Turn limit of an episode."""

    invalid_streak: int = _DEFAULT.invalid_streak
    """Invalid commands in a row that end an episode."""

    repeats: int = _DEFAULT.repeats
    """Repeats of one command without an effect that end an episode."""

    tokens: int = _DEFAULT.tokens
    """Sampled tokens that end an episode."""

    seconds: float | None = None
    """Wall-clock limit of an episode."""

    decoding: Mapping[str, Any] = {}
    """What a language model takes from its run: temperature, template, `choose`, reply limit."""

    agent_kwargs: Mapping[str, Any] = {}
    """Arguments of the agent, over ``decoding``."""

    seed: int = 0
    """Seed of the agent's randomness. The tasks do not depend on it."""

    reward_function: str = ""
    """The function or the reward model that pays the episodes, if any."""

    mean: Literal["episodes", "tasks"] = "episodes"
    """What the score is a mean over. Only a stored cell can have `tasks`."""

    @property
    def limits(self) -> Limits:
        """The limits, as the episode loop takes them."""
        return Limits(
            turns=self.turns,
            tokens=self.tokens,
            seconds=self.seconds,
            invalid_streak=self.invalid_streak,
            repeats=self.repeats,
        )

    def flatten(self) -> dict[str, Any]:
        """Return the values that decide the episodes, under the names that users type."""
        arguments = {**self.decoding, **self.agent_kwargs}
        return {
            **{name: value for name, value in arguments.items() if name not in _LOCATIONS},
            **{f"env_kwargs.{name}": value for name, value in self.env_kwargs.items()},
            "max_turns": self.turns,
            "max_invalid_streak": self.invalid_streak if self.invalid_streak < NO_LIMIT else None,
            "max_repeats": self.repeats if self.repeats < NO_LIMIT else None,
            "max_tokens": self.tokens,
            "max_seconds": self.seconds,
            "seed": self.seed,
            "tasks": list(self.tasks) or None,
            "protocol": self.protocol.get("name", "own") if self.protocol else None,
            "reward_function": self.reward_function or None,
        }


class LoadedRun(NamedTuple):
    """What the agent of a run's folder knows of its run, in its attribute ``loaded_run``.

    Attributes:
        folder: the run's.
        evaluations: the run's, in each of its environments.
        agent_kwargs: the arguments that the user has given the agent.
    """

    folder: str
    evaluations: tuple[Evaluation, ...]
    agent_kwargs: Mapping[str, Any]

    def find_evaluation(self, env: str) -> Evaluation | None:
        """Return the run's evaluation in ``env``; None if the run did not play it."""
        name = short_name(env.removeprefix("pz_envs:"))
        return next((own for own in self.evaluations if short_name(own.env) == name), None)


def list_differences(played: Evaluation, run: Evaluation) -> list[str]:
    """Return a phrase for each value of ``played`` that may give another score than ``run``."""
    ours, theirs = played.flatten(), run.flatten()
    ignored = set()
    for name in ("max_invalid_streak", "max_repeats"):
        if min(side[name] or NO_LIMIT for side in (ours, theirs)) >= played.turns:
            ignored.add(name)
    if ours.get("choose") in (True, "whole") and theirs.get("choose") in (True, "whole"):
        ignored.add("max_new_tokens")  # a listed command has no reply limit
    if False not in (side.get("env_kwargs.admissible_commands") for side in (ours, theirs)):
        ignored.add("env_kwargs.admissible_commands")  # an agent that needs the list asks for it
    if not (ours.get("choose") or theirs.get("choose")):
        ignored.add("choose")
    pairs = {name: (ours.get(name), theirs.get(name)) for name in {**theirs, **ours}}
    return [
        _describe_difference(name, new, old)
        for name, (new, old) in pairs.items()
        if name not in ignored and new != old and not _is_same_file(new, old)
    ]


def _describe_difference(name: str, new: Any, old: Any) -> str:
    """Return a phrase such as ``max_turns=2 (the run: 3)``."""
    now = f"no {name}" if new is None else spell_setting(name, new)
    before = "not set" if old is None else json.dumps(old, default=str)
    return f"{now} (the run: {before})"


def describe_other_play(policy: str, differences: Iterable[str]) -> str:
    """Return the line that names the phrases of ``list_differences``."""
    return f"{policy} is played differently than in its run: {', '.join(differences)}"


def _is_same_file(first: Any, second: Any) -> bool:
    """Return whether both values are paths of one file, or of one object in a file."""
    if not (isinstance(first, str) and isinstance(second, str)):
        return False
    return os.path.abspath(os.path.expanduser(first)) == os.path.abspath(os.path.expanduser(second))
