"""The settings that all methods share which choose from lists of commands."""

from typing import Literal

import pydantic

from pz_agents.methods import method_name
from pz_agents.training.settings import RunSettings
from pz_envs.catalog import find, find_family


class PlaySettings(RunSettings):
    """How a trainer that chooses from lists of commands collects its episodes."""

    episodes_per_step: int = pydantic.Field(default=8, ge=1)
    """Episodes collected a step, of each game."""

    turns_per_step: int = pydantic.Field(default=0, ge=0)
    """Environment steps collected a step, of each game, in place of `episodes_per_step`. A run then
    takes exactly `steps` times as many. 0: whole episodes are counted."""

    slots: int = pydantic.Field(default=8, ge=1)
    """Episodes of a game alive at once; their searches are one batch."""

    read_instruction: bool = False
    """Whether a state's text begins with the task's instruction; for families whose goal stands
    nowhere else."""

    read_room: bool = False
    """Whether a state's text begins with the score and the heading of the player's room."""

    read_visit: bool = False
    """Whether a state's text has a hash of its room, score and commands, and of how often the
    episode has met them. A network can then learn a route that passes a state several times."""

    old_rooms: bool = False
    """Whether every title names a room. pz sets it for a stored policy that was trained so."""

    learns_from: Literal["score", "reward"] = "score"
    """What a turn earns. `score`: its gain in score. `reward`: the game's reward or, where that is
    0, the gain in score. The planner's networks always take the latter."""

    @property
    def games(self) -> tuple[str, ...]:
        """All games, each once."""
        return (self.env,)

    @property
    def proposes(self) -> bool:
        """Whether a language model writes commands where a game lists none."""
        return False

    @property
    def searches_tree(self) -> bool:
        """Whether MCTS in a latent world model chooses the commands."""
        return False

    @property
    def samples_commands(self) -> bool:
        """Whether the prior writes them anew in every turn, so that a state begins without any."""
        return False

    @property
    def samples_per_turn(self) -> int:
        """The replies that the prior samples in each turn of a game without a list."""
        return 0

    def has_list(self, env: str) -> bool:
        """Return whether a game lists its commands, as far as that is known without making it."""
        is_hidden = self.env_kwargs.get("admissible_commands") is False
        return not is_hidden and find_family(find(env).family).lists_commands

    def explain_refusal(self) -> str | None:
        """Return why the run cannot be trained, if that is known without loading anything."""
        is_hidden = self.env_kwargs.get("admissible_commands") is False
        for row in () if self.proposes else map(find, self.games):
            if not self.has_list(row.id):
                return (
                    f"{method_name(self.resolved())} chooses from a list of commands, and "
                    f"{row.name} lists none{' with admissible_commands=false' * is_hidden}. "
                    "priorzero's language model can propose commands"
                )
        return None
