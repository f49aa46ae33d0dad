"""Turns whatever a user's function or id makes into a ``TextEnv``; wrappers keep their effect."""

import contextlib
import json
import warnings
from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Any

import gymnasium
import numpy as np
from gymnasium.wrappers import OrderEnforcing, PassiveEnvChecker, TimeLimit

from pz_envs._rendering import as_text, warn_of_lost_observation
from pz_envs._wrapper_actions import (
    WholeReply,
    list_command_mappers,
    map_command,
    register_with_yaml,
)
from pz_envs.replies import CutReply, Reply, was_cut
from pz_envs.textenv import AdaptedEnv, Info, Outcome, Snapshot, TextEnv, World, text_env


def as_text_env(env: gymnasium.Env[Any, Any]) -> TextEnv:
    """Return a ``TextEnv`` that plays as ``env`` does."""
    inner: Any = env
    limits = []
    while type(inner) in (OrderEnforcing, PassiveEnvChecker, TimeLimit):
        limits += [inner._max_episode_steps] if type(inner) is TimeLimit else []
        inner = inner.env
    # A TextEnv does the work of these itself, so users get an object of their own class.
    if isinstance(inner, TextEnv) and (not limits or type(inner).step is TextEnv.step):
        if limits:
            inner._time_limit_steps = min(inner._time_limit_steps, *limits)
        return inner
    keeps_texts = getattr(env.unwrapped, "action_space", None) == getattr(env, "action_space", None)
    is_wrapped = isinstance(env.unwrapped, TextEnv) and keeps_texts
    return WrappedEnv(env) if is_wrapped else AdaptedEnv(env)


def _add_command(game: TextEnv, text: str) -> WholeReply:
    text = CutReply(text) if was_cut(text) else str(text)
    command = game._read_reply(text, game._outcome or Outcome("", 0)).command
    reply = WholeReply(text)
    reply.is_cut = was_cut(text)
    reply.command = str(text) if command is None else command
    return reply


class WrappedEnv(TextEnv):
    """A ``TextEnv`` in Gymnasium's wrappers. Seeds choose the same tasks as without them.

    Wrappers have no snapshots, so ``restore`` plays the episode's replies again.
    """

    _reset_options = None  # they are the inner environment's

    def __init__(self, env: gymnasium.Env[Any, Any]) -> None:
        inner = text_env(env)
        super().__init__(reply_format=inner.reply_format, render_mode=inner.render_mode)
        self._env = env
        for name in (
            "family",
            "reply_tag",
            "can_snapshot",
            "can_copy",
            "task_range",
        ):
            setattr(self, name, getattr(inner, name))
        vars(self)["fully_observed"] = inner.fully_observed
        self._begun: tuple[int, Mapping[str, Any]] = (0, {})
        self._replies: list[str] = []
        self._bare_start = ""  # the snapshot without wrappers that the episode began at, in hex
        for wrapper in list_command_mappers(env):
            wrapper.action = partial(map_command, wrapper, partial(_add_command, inner))
        register_with_yaml()
        self._inner = inner

    def __getattr__(self, name: str) -> Any:
        """Offer the game's own attributes, as the bare environment does."""
        if name.startswith("__") or name == "_inner":
            raise AttributeError(name)
        return getattr(self._inner, name)

    def __setattr__(self, name: str, value: Any) -> None:
        """Set the game's own attributes in the game."""
        inner = vars(self).get("_inner")
        is_own = name in vars(self) or hasattr(type(self), name) or inner is None
        if is_own or not hasattr(inner, name):
            super().__setattr__(name, value)
        else:
            setattr(inner, name, value)

    @property
    def unwrapped(self) -> TextEnv:
        """The game without its wrappers."""
        return self._inner

    def expert_action(self) -> str | None:
        """Return the inner expert's command."""
        return None if self._is_over() else self._inner.expert_action()

    def teacher_action(self) -> str | None:
        """Return the inner teacher's command."""
        return None if self._is_over() else self._inner.teacher_action()

    def random_action(self, rng: np.random.Generator) -> str | None:
        """Return the inner environment's random action."""
        return self._inner.random_action(rng)

    def state_key(self) -> str:
        """Return the inner environment's key."""
        return self._inner.state_key()

    def world(self) -> World:
        """Return the inner environment's world."""
        return self._inner.world()

    def list_commands(self) -> tuple[str, ...] | None:
        """Return the commands in ``info``, else the inner environment's."""
        return super().list_commands() or self._inner.list_commands()

    def find_unlisted_commands(self, candidates: Sequence[str] | None = None) -> tuple[str, ...]:
        """Return the commands that the inner environment's list lacks."""
        return self._inner.find_unlisted_commands(candidates)

    def commands_memory(self, memory: bytes | None = None) -> bytes:
        """Return the inner environment's memory of commands."""
        return self._inner.commands_memory(memory)

    def close(self) -> None:
        """Close the wrappers and the environment."""
        self._env.close()

    def _is_over(self) -> bool:
        return self._outcome is None or self._outcome.terminated or self._outcome.truncated

    def _start(self, seed: int, options: Mapping[str, Any]) -> Outcome:
        return self._begin(self._given_seed, options)

    def _begin(self, seed: int, options: Mapping[str, Any]) -> Outcome:
        self._begun, self._replies, self._bare_start = (seed, options), [], ""
        observation, info = self._env.reset(seed=seed, options=dict(options) or None)
        return self._outcome_of(observation, 0.0, False, False, info)

    def _read_and_advance(self, reply: str, last: Outcome) -> tuple[Outcome, bool]:
        """Pass the whole reply on: the inner environment reads it."""
        self._replies.append(reply)
        result = self._env.step(_add_command(self._inner, reply))
        outcome = self._outcome_of(*result)
        if outcome.truncated:
            outcome = self._cut_short(replace(outcome, truncated=False))
        return outcome, bool(result[4].get("format_error"))

    def _read_reply(self, reply: str, last: Outcome) -> Reply:
        return self._inner._read_reply(reply, last)

    def _credit_at_cut(self) -> float:
        return self._inner._credit_at_cut()

    def _outcome_of(
        self, observation: Any, reward: Any, terminated: bool, truncated: bool, info: Info
    ) -> Outcome:
        if (text := as_text(observation)) is None:
            assert self._inner._outcome is not None
            warn_of_lost_observation(self._env, "the game's own text")
            text = self._inner._outcome.observation
        self._task_id, self._instruction = info["task_id"], info["instruction"]
        self._max_score = info["max_score"]
        kept = ("score", "success", "valid", "admissible_commands", "extra")
        return Outcome(
            text,
            reward=reward,
            terminated=terminated,
            truncated=truncated,
            **{key: info[key] for key in kept},
        )

    def _save(self) -> bytes:
        start = [self._bare_start] if self._bare_start else []
        return json.dumps([*self._begun, self._replies, *start]).encode()

    def _load(self, engine: bytes, header: Mapping[str, Any]) -> None:
        saved = None
        with contextlib.suppress(ValueError):
            saved = json.loads(engine)
        match saved:
            case [int(seed), dict(options), list(replies)]:
                outcome = self._begin(seed, options)
            case [int(), dict(), list(replies), str(start)]:
                outcome = self._begin_at(bytes.fromhex(start))
            case _:
                self._begin_at(Snapshot(header, engine).to_bytes())
                warnings.warn(
                    "this snapshot was taken without the wrappers, so they begin anew", stacklevel=3
                )
                return
        for reply in replies:
            outcome, _ = self._read_and_advance(reply, outcome)

    def _begin_at(self, snapshot: bytes) -> Outcome:
        """Reset the wrappers, and restore a snapshot of the bare game."""
        self._inner.restore(snapshot)  # if it is refused, nothing has changed
        self._begin(0, {})
        observation, info = self._inner.restore(snapshot)
        self._bare_start = snapshot.hex()
        return self._outcome_of(observation, 0.0, False, False, info)
