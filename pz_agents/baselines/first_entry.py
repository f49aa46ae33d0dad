"""`first`: the control for priors. A list of commands is sorted, so its order is a prior too."""

from collections.abc import Sequence
from typing import ClassVar

from pz_agents.errors import AgentError
from pz_agents.sdk.calling import CallableAgent
from pz_agents.types import Action, Turn
from pz_envs.textenv import known_commands


class FirstEntryAgent(CallableAgent):
    """Plays the first of ``info["admissible_commands"]``, or ``look`` where the list is empty."""

    needs_admissible_commands: ClassVar[bool] = True

    def act(self, turns: Sequence[Turn]) -> list[Action]:
        """Return each turn's first command; AgentError where the environment lists none."""
        lists = [known_commands(turn.info) for turn in turns]
        if any(commands is None for commands in lists):
            raise AgentError(
                "`first` plays the first of `admissible_commands`, and this environment lists none"
            )
        return [Action(commands[0] if commands else "look") for commands in lists]
