"""Plays an environment by a cell's ``tasks`` and ``protocol``."""

import re
from collections.abc import Mapping, Sequence
from typing import Any

import gymnasium

from pz_agents.prompting._prompt_templates import render
from pz_bench.cell import CellSpec
from pz_bench.protocol.schema import Protocol
from pz_envs import catalog
from pz_envs._wrapped import WrappedEnv
from pz_envs.errors import ConfigError
from pz_envs.seeding import evaluation_seed
from pz_envs.textenv import Info, TextEnv, text_env


def make_cell_env(
    spec: CellSpec, kwargs: Mapping[str, Any], wants_commands: bool, env_id: str
) -> TextEnv:
    """Return the environment of a cell that has ``tasks`` or a ``protocol``.

    Raises:
        ConfigError: the environment has no such tasks.
    """
    protocol = spec.read_protocol()
    lists = protocol.list_commands if protocol else wants_commands or None
    game = catalog.make_env(env_id, purpose="eval", **{"admissible_commands": lists, **kwargs})
    env: gymnasium.Env[str, str] = game
    if protocol:
        text_env(game)._takes_bare_commands = spec._has_prompt
        env = ProtocolRules(game, protocol)
    if spec.tasks:
        known = game.task_range or ()
        if max(spec.tasks) >= len(known):
            game.close()
            has = f"tasks 0 to {len(known) - 1}" if known else "no numbered tasks; use `episodes`"
            raise ConfigError(f"`tasks` names task {max(spec.tasks)}, but {env_id} has {has}")
        env = NamedTasks(env, [known[task] for task in spec.tasks], evaluation_seed(env_id, 0))
    return _HighestScore(env) if protocol and protocol.score == "highest" else WrappedEnv(env)


class _HighestScore(WrappedEnv):
    def _credit_at_cut(self) -> float:
        """Return only what lifts the present life above the highest score so far."""
        life, episode, credit = self._inner._outcome, self._outcome, super()._credit_at_cut()
        return max(life.score + credit - episode.score, 0.0) if credit and life and episode else 0.0


class NamedTasks(gymnasium.Wrapper[str, str, str, str]):
    """Plays the tasks with these indices in turn, the first one with ``first_seed``."""

    def __init__(
        self, env: gymnasium.Env[str, str], indices: Sequence[int], first_seed: int
    ) -> None:
        super().__init__(env)
        self._indices, self._first_seed = indices, first_seed

    def reset(
        self, *, seed: int | None = None, options: dict[str, Any] | None = None
    ) -> tuple[str, Info]:
        """Start the task of this seed."""
        index = self._indices[((seed or 0) - self._first_seed) % len(self._indices)]
        return self.env.reset(seed=seed, options={**(options or {}), "index": index})


class ProtocolRules(gymnasium.Wrapper[str, str, str, str]):
    """Applies a protocol. All lives of a restarted game are one episode.

    The reward is the change of the protocol's score, and success is a win in any life.
    """

    def __init__(self, game: TextEnv, protocol: Protocol) -> None:
        super().__init__(game)
        self._game, self._protocol = game, protocol
        self._start: dict[str, Any] = {}
        self._info: Info = {}
        self._score = 0.0
        self._has_won = False

    def reset(
        self, *, seed: int | None = None, options: dict[str, Any] | None = None
    ) -> tuple[str, Info]:
        """Start the first life."""
        self._start = {"seed": seed, "options": options}
        opening = self._begin_life()
        self._score, self._has_won = self._read_score(), False
        return opening, self._report()

    def step(self, action: str) -> tuple[str, float, bool, bool, Info]:
        """Play one turn, and restart the game if it ends short of a full win."""
        protocol, before = self._protocol, self._score
        for rule in protocol.intercept:
            if re.search(rule.pattern, getattr(action, "command", action)):
                info = self._report() | {"valid": rule.valid, "format_error": not rule.valid}
                return rule.answer, 0.0, False, False, info
        observation, _, terminated, truncated, info = self._game.step(action)
        self._info = info
        score = self._read_score()
        self._score = max(before, score) if protocol.score == "highest" else score
        self._has_won |= info["success"]
        is_full_win = info["success"] and self._score >= info["max_score"]
        if (terminated or truncated) and protocol.restart is not None and not is_full_win:
            texts = {"ending": observation, "opening": self._begin_life()}
            observation, terminated, truncated = render(protocol.restart, texts), False, False
        info = self._report() | {key: info[key] for key in ("valid", "format_error")}
        return observation, self._score - before, terminated, truncated, info

    def _begin_life(self) -> str:
        observation, self._info = self._game.reset(**self._start)
        texts = {"observation": observation, "instruction": self._info["instruction"]}
        return render(self._protocol.opening, texts)

    def _read_score(self) -> float:
        score, most = float(self._info["score"]), float(self._info["max_score"])
        is_rounded = self._protocol.whole_percent and most > 0
        return int(score / most * 100) / 100 * most if is_rounded else score

    def _report(self) -> Info:
        hidden = {} if self._protocol.list_commands else {"admissible_commands": None}
        return {**self._info, **hidden, "score": self._score, "success": self._has_won}
