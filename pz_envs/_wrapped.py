"""Turns whatever a user's function or id makes into a ``TextEnv``; wrappers keep their effect."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

import gymnasium
import numpy as np
from gymnasium.wrappers import OrderEnforcing, PassiveEnvChecker, TimeLimit

from pz_envs.errors import EnvError
from pz_envs.textenv import AdaptedEnv, Info, Outcome, TextEnv, World, text_env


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


class WrappedEnv(TextEnv):
    """A ``TextEnv`` in Gymnasium's wrappers. Seeds choose the same tasks as without them.

    Wrappers have no snapshots, so ``restore`` plays the episode's replies again.
    """

    _reset_options = None  # they are the inner environment's

    def __init__(self, env: gymnasium.Env[Any, Any]) -> None:
        inner = text_env(env)
        super().__init__(reply_format=inner.reply_format, render_mode=inner.render_mode)
        self._env = env
        for name in ("family", "reply_tag", "can_snapshot", "can_copy", "task_range"):
            setattr(self, name, getattr(inner, name))
        vars(self)["fully_observed"] = inner.fully_observed
        self._begun: tuple[int, Mapping[str, Any]] = (0, {})
        self._replies: list[str] = []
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
        self._begun, self._replies = (seed, options), []
        observation, info = self._env.reset(seed=seed, options=dict(options) or None)
        return self._outcome_of(observation, 0.0, False, False, info)

    def _read_and_advance(self, reply: str, last: Outcome) -> tuple[Outcome, bool]:
        """Pass the whole reply on: the inner environment reads it."""
        self._replies.append(reply)
        result = self._env.step(reply)
        return self._outcome_of(*result), bool(result[4].get("format_error"))

    def _outcome_of(
        self, observation: Any, reward: Any, terminated: bool, truncated: bool, info: Info
    ) -> Outcome:
        if not isinstance(observation, str):
            raise EnvError(f"a wrapper shows {observation!r:.60}; an observation must be text")
        self._task_id, self._instruction = info["task_id"], info["instruction"]
        self._max_score = info["max_score"]
        kept = ("score", "success", "valid", "admissible_commands", "extra")
        return Outcome(
            observation,
            reward=reward,
            terminated=terminated,
            truncated=truncated,
            **{key: info[key] for key in kept},
        )

    def _save(self) -> bytes:
        return json.dumps([*self._begun, self._replies]).encode()

    def _load(self, engine: bytes, header: Mapping[str, Any]) -> None:
        try:
            seed, options, replies = json.loads(engine)
        except (ValueError, TypeError):
            raise EnvError("this snapshot was taken without the wrappers; take a new one") from None
        outcome = self._begin(seed, options)
        for reply in replies:
            outcome, _ = self._read_and_advance(reply, outcome)
