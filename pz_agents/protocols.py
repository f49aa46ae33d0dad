"""What an agent is. Only ``act`` is required; the rest are capabilities that are looked up."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Protocol, runtime_checkable

from pz_agents.types import Action, Episode, Trajectory, Turn

if TYPE_CHECKING:
    from pz_agents.rollout.episode import EpisodeSpec, Limits, MakeEnv


@runtime_checkable
class Agent(Protocol):
    """Plays: one action for each turn, batched over live episodes, in the turns' order.

    Optional attributes, which a function agent may have too:
        needs_admissible_commands: True asks the environment to list them in ``info``. Where it is
            absent, ``load_agent`` sets it for a user's agent.
        reset_options: options for ``env.reset`` (the expert uses ``{"expert": True}``).
        one_episode_at_a_time: True plays episodes one after another, as a Gymnasium loop does.
            It is the default of a function; one without a memory is faster with False.
        concurrent_calls: True lets several threads call the agent at once, each with one turn. So
            no episode waits for another's request. It is the default of an ``async`` function.
    """

    def act(self, turns: Sequence[Turn]) -> Sequence[Action | str]:
        """Return one action a turn; a plain string is an action without a sample."""
        ...


@runtime_checkable
class StartsEpisodes(Protocol):
    """Capability: told when episodes begin."""

    def start(self, episodes: Sequence[Episode]) -> None:
        """Prepare for ``episodes``."""
        ...


@runtime_checkable
class EndsEpisodes(Protocol):
    """Capability: told when an episode is over."""

    def end(self, trajectory: Trajectory) -> None:
        """Forget the episode with ``trajectory.key``."""
        ...


@runtime_checkable
class PlaysEpisodes(Protocol):
    """Capability: plays whole episodes its own way, several attempts at one instance for example.

    ``run_episodes`` hands over to it and yields what it yields: one trajectory a spec, in which
    all steps and tokens that it took are counted.
    """

    def play_episodes(
        self,
        specs: Iterable[EpisodeSpec],
        *,
        make_env: MakeEnv,
        limits: Limits,
        seed: int,
        concurrency: int,
    ) -> Iterator[Trajectory]:
        """Yield each episode as it ends; the arguments are those of ``run_episodes``."""
        ...


AgentFunction = Callable[[str, Mapping[str, Any]], Action | str]
"""The simplest agent: ``agent(observation, info) -> reply``."""
