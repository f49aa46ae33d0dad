"""An agent that learns, as a saved state from which fresh copies are made.

Every episode is played by a new agent that has loaded its own copy of the state's folder. So
nothing that an agent notes while it plays reaches another episode or the saved state, whatever the
concurrency. The copies share one language model, and their requests still make one batch.
Variables of a module are not copied, so memory must be kept in the object; ``sdk/sharing.py``
notices where it is not.
"""

import contextlib
import copy
import sys
import weakref
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any

from pz_agents.errors import WrongAgentError
from pz_agents.models.protocol import LanguageModel
from pz_agents.protocols import PlaysEpisodes
from pz_agents.rollout.episode import EpisodeSpec
from pz_agents.rollout.overlap import declares_interleaving
from pz_agents.sdk.agent_state import match_own_modules, seed_global_generators
from pz_agents.sdk.arguments import list_parameters
from pz_agents.sdk.calling import CallableAgent
from pz_agents.sdk.learning import copy_class_containers, list_missing_methods, load_copy
from pz_agents.sdk.loading import _construct, _is_factory, construct_agent, load_object
from pz_agents.sdk.recording import Sampling
from pz_agents.sdk.trainee import _RecordingModel, _Strand, act_alone, is_in_strand
from pz_agents.types import Action, Episode, Trajectory, Turn
from pz_envs.errors import InfraError

_NETWORK_DEPTH, _MAX_NETWORKS = 3, 64
"""Networks are looked for so deep in an agent's attributes, and in containers up to this size."""


def check_takes_model(spec: str, model: str) -> None:
    """Raise a ``WrongAgentError`` if the agent ``spec`` has no parameter for ``model``."""
    if "model" not in list_parameters(load_object(spec)):
        raise WrongAgentError(f"The agent {spec} takes no `model`; leave {model} out")


def check_learns(spec: str, agent: Any) -> None:
    """Raise a ``WrongAgentError`` if the agent ``spec`` lacks one of a learner's methods."""
    if missing := list_missing_methods(agent):
        raise WrongAgentError(
            f"The agent {spec} cannot learn: it needs the method {missing[0]}. "
            "For an example: pz-bench init agent NAME --learning"
        )


class Learner:
    """Makes the agent ``spec`` anew whenever it is to play or to learn.

    Attributes:
        name: the agent's ``spec``.
        model: the language model that the copies share, or None.
        batched_model: that model as the copies get it.
        blank: the agent before it has loaded anything; ``seed`` decides its random weights.

    Raises:
        AgentError: there is no such agent, it lacks one of the three methods, or takes no model.
    """

    def __init__(
        self, spec: str, model: LanguageModel | None, kwargs: Mapping[str, Any], seed: int = 0
    ) -> None:
        self._target = load_object(spec)
        if model is not None:
            check_takes_model(spec, model.name)
        self.model, self.name, self._kwargs = model, spec, kwargs
        self.batched_model: Any = model
        if model is not None and not isinstance(model, _RecordingModel):
            self.batched_model = _RecordingModel(model, Sampling())
        self._in_eval_mode: weakref.WeakSet[Any] = weakref.WeakSet()
        self.blank = self._make_blank(seed)
        check_learns(spec, self.blank)

    def _make_blank(self, seed: int) -> Any:
        had_torch = "torch" in sys.modules
        with seed_global_generators(seed, "constructor"):
            blank = construct_agent(self.name, model=self.batched_model, kwargs=self._kwargs)
        # A constructor that imports torch itself has drawn its weights without the seed.
        return blank if had_torch or "torch" not in sys.modules else self._make_blank(seed)

    @contextlib.contextmanager
    def restore(self, state: Path, *, training: bool) -> Iterator[Any]:
        """Yield a new agent that has loaded a copy of the folder ``state``."""
        if _is_factory(self._target):
            agent = _construct(self.name, self._target, self.batched_model, dict(self._kwargs))
        else:
            agent = copy.deepcopy(self._target)
        copy_class_containers(agent)
        if hasattr(agent, "training"):
            agent.training = training
        with load_copy(agent, state, self.name):
            self._set_network_mode(agent, training=training)
            yield agent

    def _set_network_mode(self, agent: Any, *, training: bool) -> None:
        """Put networks into evaluation mode. In training, the agent chooses their mode."""
        if training:
            while self._in_eval_mode:  # a cached network outlives its copy
                self._in_eval_mode.pop().training = True
        elif "torch" in sys.modules:
            for layer in _list_layers(agent, match_own_modules(agent), _NETWORK_DEPTH):
                if getattr(layer, "training", False):  # `torch.jit.freeze` removes it
                    layer.training = False  # an agent's own `train` may mean something else
                    self._in_eval_mode.add(layer)

    def freeze(self, state: Path, *, training: bool = False) -> FrozenAgent:
        """Return the agent that plays with the saved ``state``, and cannot change it."""
        kind = _FrozenPlayer if isinstance(self.blank, PlaysEpisodes) else FrozenAgent
        return kind(self, state, training)


def _list_layers(item: Any, is_own: Callable[[str], bool], depth: int) -> Iterator[Any]:
    """Yield the torch modules in ``item``, its containers and the user's objects that it holds."""
    if isinstance(item, sys.modules["torch"].nn.Module):
        yield from item.modules()
    parts: Iterable[Any] = ()
    if isinstance(item, dict | list | tuple) and len(item) <= _MAX_NETWORKS:
        parts = item.values() if isinstance(item, dict) else item
    elif is_own(type(item).__module__) and not isinstance(item, _RecordingModel):
        parts = getattr(item, "__dict__", {}).values()
    for part in parts if depth else ():
        yield from _list_layers(part, is_own, depth - 1)


class FrozenAgent(CallableAgent):
    """Plays each episode with a copy of its own. A ``SharingWatch`` sets itself as ``watch``."""

    one_episode_at_a_time = False
    _interleaves, _schedules, _wraps = True, True, "_blank"

    def __init__(self, learner: Learner, state: Path, training: bool) -> None:
        self.model, self.learner, self.state = learner.model, learner, state
        self.watch: Any = None
        self._restore = partial(learner.restore, state, training=training)
        self._scheduler = learner.batched_model and learner.batched_model.scheduler
        if self._scheduler is not None:
            self._scheduler.may_start_threads = not declares_interleaving(learner.blank)
        self._copies: dict[str, tuple[Any, contextlib.ExitStack]] = {}
        for name in ("needs_admissible_commands", "reset_options"):
            if hasattr(learner.blank, name):
                setattr(self, name, getattr(learner.blank, name))

    @property
    def _blank(self) -> Any:
        return self.learner.blank

    def act(self, turns: Sequence[Turn]) -> list[Any]:
        """Return each turn's action, or its error: the loop must not ask the other copies again."""
        if self.watch is not None:
            self.watch.observe(turns)
        if self._scheduler is None or is_in_strand():
            return list(map(self._act_or_fail, turns))
        strands = [_Strand(partial(self._act_or_fail, turn), turn.seed) for turn in turns]
        self._scheduler.run(strands)
        return [strand.outcome for strand in strands]

    def quote(self, turn: Turn, text: str) -> Action:
        """Return ``ZeroShot.quote`` of the episode's copy."""
        action: Action = self._copy_for(turn.episode).quote(turn, text)
        return action

    def end(self, trajectory: Trajectory) -> None:
        """Tell the episode's copy, and drop it."""
        agent, stack = self._copies.pop(trajectory.key, (None, contextlib.ExitStack()))
        with stack:
            if hasattr(agent, "end"):
                agent.end(trajectory)

    def _act_or_fail(self, turn: Turn) -> Any:
        try:
            return act_alone(self._copy_for(turn.episode), turn)
        except InfraError:
            raise
        except Exception as error:  # foreign code: its fault is one episode's alone
            return error

    def _copy_for(self, episode: Episode) -> Any:
        if episode.key not in self._copies:
            stack = contextlib.ExitStack()
            agent = stack.enter_context(self._restore())
            self._copies[episode.key] = agent, stack
            if hasattr(agent, "start"):
                agent.start([episode])
        return self._copies[episode.key][0]


class _FrozenPlayer(FrozenAgent):
    """An agent that plays whole episodes its own way; its copies play one after another."""

    def play_episodes(self, specs: Iterable[EpisodeSpec], **options: Any) -> Iterator[Trajectory]:
        for spec in specs:
            with self._restore() as agent:
                yield from agent.play_episodes([spec], **options)
