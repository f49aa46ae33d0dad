"""Lets pz's agents be called as ``agent(observation, info)`` in a user's own Gymnasium loop.

Each call becomes the ``Turn`` that the rollout loop would have made. Episodes are numbered from 0,
so the n-th has the random streams of `eval`'s n-th. No call follows an episode's last step: the
agent's ``end`` is called when another episode begins, with a trajectory that lacks that step.
If ``info`` is a copy or a vector's, ``end`` waits until the task recurs or a slot is needed.
Turns that the user plays in between become part of the agent's last step.
"""

import logging
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, cast

from pz_agents.errors import AgentError
from pz_agents.rollout.episode import EnvSlot, EpisodeSpec, LiveEpisode
from pz_agents.rollout.evaluation import Evaluation, LoadedRun
from pz_agents.rollout.loop import _as_action
from pz_agents.rollout.request_log import mark_cut
from pz_agents.types import Episode
from pz_envs._arguments import read_signature
from pz_envs._info_sources import find_source, source_of
from pz_envs.catalog import find_family
from pz_envs.errors import ConfigError
from pz_envs.replies import parse_reply
from pz_envs.textenv import INFO_KEYS, TextEnv, known_commands, text_env

_MAX_OPEN = 64
"""Episodes that are remembered at once; a searching agent has so many slots by default."""

_UNSEEN_GAME = (
    "this `info` is a vector's, a copy or an old one. The agent cannot see its game, and tells "
    "episodes apart by `task_id`. To be sure that it plays as in `eval`, keep your games in a list "
    "and pass each one's newest `info`"
)
_SAME_TASK = (
    "two games seem to play the same task. Their infos are a vector's or copies, so the agent "
    "cannot tell them apart. Load an agent for each game, or pass each game's own newest `info`"
)
_TOO_MANY = (
    "the agent remembers %d episodes, and has forgotten the oldest. If you play more at once, "
    "share them among several agents"
)
_OTHER_COMMAND = (
    "the game got %.60r in place of the agent's %.60r. The agent remembers its own command as "
    "played. Do not call it in the turns that you play yourself; to forbid a command, remove it "
    "from info['admissible_commands']"
)
_NO_LIST = (
    "the agent asks for the admissible commands, and this game lists none. To play as in `eval`, "
    "make it with %s. If your agent does not read them, set its needs_admissible_commands = False"
)

_logger = logging.getLogger(__name__)


class CallableAgent:
    """A base that makes an agent a function. Its subclass has ``act``."""

    loaded_run: LoadedRun | None = None
    _max_open_episodes = _MAX_OPEN
    _gets_speed_hint = False
    _remembers_turns = True

    def __call__(self, *arguments: Any, **named: Any) -> Any:
        """Return the text for ``env.step``, given the newest ``observation`` and ``info``.

        Raises:
            AgentError: ``info`` is not that of a pz environment, cannot be told from another
                game's, or the agent failed.
        """
        # A user's subclass may also be a torch module, whose call stays its own.
        if inherited := getattr(super(), "__call__", None):  # noqa: B004
            return inherited(*arguments, **named)
        return get_episodes(self).answer(self, *arguments, **named)


@dataclass
class _Open:
    """An episode in a user's loop; its environment, if that was found, and that one's resets.

    ``rival_steps`` are the next steps of the episodes that it has replaced, which may still run.
    """

    live: LiveEpisode
    env: TextEnv | None
    resets: int = 0
    rival_steps: frozenset[int] = frozenset()

    @property
    def has_ended(self) -> bool:
        outcome = None if self.env is None else self.env._outcome
        return outcome is not None and (outcome.terminated or outcome.truncated)

    def refuse_other_game(self, info: Mapping[str, Any]) -> None:
        """Raise an ``AgentError`` if a copied ``info`` is of another game with this task."""
        step, last = info["steps"], self.live.info["steps"]
        is_behind = 0 < step <= last and self.live.action is not None
        if is_behind or (step > last + 1 and step in self.rival_steps):
            raise AgentError(_SAME_TASK)

    def is_continued_by(self, env: TextEnv | None, info: Mapping[str, Any]) -> bool:
        """Return whether ``info`` is of a later turn of this episode."""
        steps = int(info["steps"] - self.live.info["steps"])
        if env is None or source_of(env).resets == self.resets:
            return steps > 0
        return steps == 1 and info["task_id"] == self.live.info["task_id"]  # it was replayed


class _Episodes:
    """One agent's open episodes, by their environment's ``id`` or else by their task.

    The last was played last.
    """

    _warnings: frozenset[str] = frozenset()

    def __init__(self) -> None:
        self._open: dict[int | str, _Open] = {}
        self._count = 0

    def answer(self, agent: Any, observation: str, info: Mapping[str, Any]) -> str:
        _check_arguments(observation, info)
        source = find_source(info)
        env = None if source is None else source.env()
        key = str(info["task_id"]) if env is None else id(env)
        episode = self._open.get(key)
        if env is None and episode is not None and agent._remembers_turns:
            episode.refuse_other_game(info)
        if episode is None or episode.live.action is None:
            episode = self._begin(agent, key, env, observation, info)
        elif episode.is_continued_by(env, info):
            reward = info["score"] - episode.live.info["score"]
            if env is not None and info["steps"] == episode.live.info["steps"] + 1:
                reward = env._outcome.reward
                self._check_command(env, episode.live.action.text)
            episode.live.record(observation, reward, info)
        elif env is not None and info["extra"] is episode.live.info["extra"]:  # asked again
            return episode.live.action.text
        else:
            rivals = episode.rival_steps | {episode.live.info["steps"] + 1}
            episode = self._begin(agent, key, env, observation, info)
            episode.rival_steps = rivals
        self._open[key] = self._open.pop(key)

        live = episode.live
        live.action = None
        live.open_turn(run_seed=_find_evaluation(agent, live.spec.env_id).seed)
        [answer] = agent.act([live.turn])
        action = _as_action(answer)
        if isinstance(action, Exception):
            raise action
        live.action = action
        if source is not None:
            episode.resets = source.resets
        return mark_cut(env, action.text, action.sample, action.notes)

    def _warn_once(self, text: str, *arguments: object) -> None:
        if text not in self._warnings:
            self._warnings |= {text}
            _logger.warning(text, *arguments)

    def _check_command(self, env: TextEnv, reply: str) -> None:
        """Warn if the game's last step had another command than the agent's ``reply``."""
        played, chosen = (
            parse_reply(text, env.reply_tag, "auto").command or text.strip()
            for text in (source_of(env).reply, reply)
        )
        if played != chosen:
            self._warn_once(_OTHER_COMMAND, played, chosen)

    def _check_list(self, env: TextEnv | None, evaluation: Evaluation) -> None:
        """Warn of a game without a list, unless it would have none in `eval` either."""
        kwargs = {"admissible_commands": True, **evaluation.env_kwargs}
        if kwargs["admissible_commands"] and (env is None or _can_list(text_env(env))):
            self._warn_once(_NO_LIST, spell_make_env(evaluation.env, kwargs))

    def _make_room(self, agent: Any, key: int | str, *, is_under_way: bool) -> None:
        """End the episodes that are over, and the oldest if no other has room."""
        for other, earlier in list(self._open.items()):
            if other == key or earlier.has_ended:
                self._end(agent, other)
        # Nothing tells when an unseen game has ended, so such games would fill the agent's slots.
        has_unseen = any(earlier.env is None for earlier in self._open.values())
        limit = agent._max_open_episodes if has_unseen else _MAX_OPEN
        if len(self._open) >= limit:
            self._end(agent, next(iter(self._open)))
            if is_under_way:
                self._warn_once(_TOO_MANY, limit)

    def _begin(
        self,
        agent: Any,
        key: int | str,
        env: TextEnv | None,
        observation: str,
        info: Mapping[str, Any],
    ) -> _Open:
        if env is None:
            self._warn_once(_UNSEEN_GAME)
        self._make_room(agent, key, is_under_way=info["steps"] > 0)
        env_id, env_seed = ("", 0) if env is None else (_name_game(env), env._given_seed)
        if getattr(agent, "needs_admissible_commands", False) and known_commands(info) is None:
            self._check_list(env, _find_evaluation(agent, env_id))
        spec = EpisodeSpec(str(self._count), env_id, env_seed)
        no_slot = cast(EnvSlot, None)  # the user steps the environment
        live = LiveEpisode(self._count, spec, no_slot, began=0.0, asked=0.0)
        live.episode = Episode(spec.key, env_id, env_seed, env=env)
        live.begin(observation, info, resumed=False)
        self._count += 1
        if hasattr(agent, "start"):
            agent.start([live.episode])
        episode = self._open[key] = _Open(live, env)
        return episode

    def _end(self, agent: Any, key: int | str) -> None:
        live = self._open.pop(key).live
        if hasattr(agent, "end"):
            agent.end(live.trajectory(now=0.0))


def _find_evaluation(agent: CallableAgent, env_id: str) -> Evaluation:
    """Return how `eval` plays the agent in a game; an empty ``env_id`` stands for its run's."""
    run = agent.loaded_run
    if run is None or not run.evaluations:
        return Evaluation(env=env_id or "ID")
    first = run.evaluations[0]
    own = run.find_evaluation(env_id) if env_id else first
    return own or Evaluation(env=env_id, seed=first.seed)


def get_episodes(agent: CallableAgent) -> _Episodes:
    """Return what an agent remembers of its calls."""
    episodes: _Episodes = vars(agent).setdefault("_called_episodes", _Episodes())
    return episodes


def spell_make_env(env_id: str, kwargs: Mapping[str, Any]) -> str:
    """Return the Python call that makes a game with these arguments."""
    arguments = (f"{name}={value!r}" for name, value in kwargs.items())
    return f"pz_envs.make_env({', '.join([repr(env_id), *arguments])})"


def _can_list(game: TextEnv) -> bool:
    """Return whether a game lists its commands on request."""
    has_switch = "admissible_commands" in read_signature(type(game).__init__).parameters
    return has_switch and find_family(game.family).lists_commands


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
