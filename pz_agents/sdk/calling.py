"""Lets pz's agents be called as ``agent(observation, info)`` in a user's own Gymnasium loop.

Each call becomes the ``Turn`` that the rollout loop would have made. Episodes are numbered from 0,
so the n-th has the random streams of `eval`'s n-th. No call follows an episode's last step: the
agent's ``end`` is called when another episode begins, with a trajectory that lacks that step.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, cast

from pz_agents.errors import AgentError
from pz_agents.rollout.episode import EnvSlot, EpisodeSpec, LiveEpisode
from pz_agents.rollout.loop import _as_action
from pz_agents.types import Episode
from pz_envs._info_sources import find_source, source_of
from pz_envs.errors import ConfigError
from pz_envs.textenv import INFO_KEYS, TextEnv

_MAX_OPEN = 64
"""Episodes that are remembered at once; a searching agent has so many slots by default."""

_logger = logging.getLogger(__name__)


class CallableAgent:
    """A base that makes an agent a function. Its subclass has ``act``."""

    def __call__(self, *arguments: Any, **named: Any) -> Any:
        """Return the text for ``env.step``, given the newest ``observation`` and ``info``.

        Raises:
            AgentError: ``info`` is not that of a pz environment, or the agent failed.
        """
        # A user's subclass may also be a torch module, whose call stays its own.
        if inherited := getattr(super(), "__call__", None):  # noqa: B004
            return inherited(*arguments, **named)
        episodes = vars(self).setdefault("_called_episodes", _Episodes())
        return episodes.answer(self, *arguments, **named)


@dataclass(slots=True)
class _Open:
    """An episode in a user's loop, and its environment if that was found."""

    live: LiveEpisode
    env: TextEnv | None

    @property
    def has_ended(self) -> bool:
        outcome = None if self.env is None else self.env._outcome
        return outcome is not None and (outcome.terminated or outcome.truncated)


class _Episodes:
    """One agent's open episodes, by the ``id`` of their environments; the last was played last."""

    def __init__(self) -> None:
        self._open: dict[int, _Open] = {}
        self._count = 0

    def answer(self, agent: Any, observation: str, info: Mapping[str, Any]) -> str:
        _check_arguments(observation, info)
        source = find_source(info)
        env = None if source is None else source.env()
        episode = self._open.get(id(env))
        if episode is None or episode.live.action is None:
            episode = self._begin(agent, env, observation, info)
        elif info["steps"] == episode.live.info["steps"] + 1:
            gain = info["score"] - episode.live.info["score"]
            episode.live.record(observation, gain if env is None else env._outcome.reward, info)
        elif env is not None and info["extra"] is episode.live.info["extra"]:  # asked again
            return episode.live.action.text
        else:
            episode = self._begin(agent, env, observation, info)
        self._open[id(env)] = self._open.pop(id(env))

        live = episode.live
        live.action = None
        live.open_turn(run_seed=0)
        [answer] = agent.act([live.turn])
        action = _as_action(answer)
        if isinstance(action, Exception):
            raise action
        live.action = action
        return action.text

    def _begin(
        self, agent: Any, env: TextEnv | None, observation: str, info: Mapping[str, Any]
    ) -> _Open:
        if env is None and id(env) not in self._open:
            _logger.warning(
                "this `info` is a copy, an old one or another process's. The agent cannot see "
                "its game, and may play otherwise than in `eval`"
            )
        for key, earlier in list(self._open.items()):
            if earlier.env is env or earlier.has_ended:
                self._end(agent, key)
        if len(self._open) == _MAX_OPEN:
            self._end(agent, next(iter(self._open)))

        env_id, env_seed = ("", 0) if env is None else (_name_game(env), env._given_seed)
        spec = EpisodeSpec(str(self._count), env_id, env_seed)
        no_slot = cast(EnvSlot, None)  # the user steps the environment
        live = LiveEpisode(self._count, spec, no_slot, began=0.0, asked=0.0)
        live.episode = Episode(spec.key, env_id, env_seed, env=env)
        live.begin(observation, info, resumed=False)
        self._count += 1
        if hasattr(agent, "start"):
            agent.start([live.episode])
        episode = self._open[id(env)] = _Open(live, env)
        return episode

    def _end(self, agent: Any, key: int) -> None:
        live = self._open.pop(key).live
        if hasattr(agent, "end"):
            agent.end(live.trajectory(now=0.0))


def _check_arguments(observation: object, info: object) -> None:
    if not isinstance(observation, str) or not isinstance(info, Mapping):
        raise AgentError(
            "an agent takes one environment's observation (str) and info (dict); got "
            f"{type(observation).__name__} and {type(info).__name__}"
        )
    if missing := [key for key in INFO_KEYS if key not in info]:
        raise AgentError(
            f"`info` lacks {', '.join(missing)}. Make the game with pz_envs.make_env(NAME), "
            "which adds them"
        )


def _name_game(env: TextEnv) -> str:
    """Return the id under which a run would have trained in this game."""
    from pz_agents.sdk.object_names import name_of

    if env_id := source_of(env).env_id:
        return env_id
    if env.spec is not None:
        return env.spec.id
    try:
        return name_of(type(env), store=False)
    except ConfigError:  # no run can have trained in a class that cannot be stored
        return type(env).__name__
