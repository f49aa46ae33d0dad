"""`blind-search`: the control for Countdown. It knows arithmetic, and nothing about the puzzle."""

from collections.abc import Sequence

from pz_agents.errors import AgentError
from pz_agents.pretraining._teachers import search_countdown
from pz_agents.sdk.calling import CallableAgent
from pz_agents.types import Action, Turn
from pz_envs.errors import ConfigError
from pz_envs.seeding import generator


class BlindSearchAgent(CallableAgent):
    """Tries expressions with distinct values in random order, until one hits the target.

    It is the teacher of the recipe ``countdown``, but does not give up.

    Args:
        tries: the most expressions in one reply.
    """

    def __init__(self, tries: int = 7) -> None:
        if not isinstance(tries, int) or tries < 1:
            raise ConfigError(f"tries={tries!r}: blind-search needs a whole number from 1")
        self._tries = tries

    def act(self, turns: Sequence[Turn]) -> list[Action]:
        """Return each turn's tries and answer; AgentError outside Countdown."""
        if not all(turn.observation.startswith("Numbers: ") for turn in turns):
            raise AgentError("`blind-search` plays only Countdown, with one try an episode")
        return [
            Action(search_countdown(turn.observation, generator(turn.seed), self._tries) or "")
            for turn in turns
        ]
