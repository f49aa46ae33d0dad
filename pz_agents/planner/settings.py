"""Settings of the planner. The defaults are meant for every game, and need no preset."""

from typing import ClassVar, Literal

from pydantic import Field

from pz_agents.acting.settings import PlaySettings
from pz_agents.planner.tuning import Tuning

Search = Literal["model", "mcts", "none", "one-step", "blind", "breadth-first", "environment"]

STEPS = 30
"""The steps of a run that is not told how many to take."""

MAX_TURNS = 50
"""The highest turn limit that a run takes without being told to."""


class PlannerSettings(PlaySettings):
    """What a run of the planner depends on."""

    own_algorithm: ClassVar[str] = "planner"

    algorithm: str = "planner"
    """The training algorithm."""

    envs: tuple[str, ...] = ()
    """Further games that the same networks play and learn, with the same `env_kwargs`."""

    start_from: str = ""
    """The folder of another planner, whose weights this one begins with; its game may differ."""

    steps: int = Field(default=STEPS, ge=1)
    """Training steps; each collects episodes and learns from them."""

    stop_early: bool = False
    """Whether a run ends once it wins without exploration, or a gain has become unlikely.
    It is on in a run of the usual length."""

    episodes_per_step: int = Field(default=32, ge=1)
    """Episodes collected a step, of each game."""

    slots: int = Field(default=32, ge=1)
    """Episodes alive at once; their searches are one batch."""

    max_turns: int = Field(default=MAX_TURNS, ge=1)
    """Turn limit of an episode. Where it is not given: the environment's own, at most 50."""

    read_instruction: bool = True
    """Whether the networks read the sentences of the instruction that differ between tasks."""

    search: Search = "model"
    """How the learned model is searched: best-first (`model`), or by `mcts`. The controls are
    `none`, `one-step` lookahead, and two without a prior or values: `blind` MCTS and
    `breadth-first`. `environment` searches the true environment, which must be fully observed and
    have snapshots; it is a reference that takes extra steps."""

    simulations: int = Field(default=32, ge=1, le=100_000)
    """Simulations of MCTS before each move. Each imagines at most one step; 1: no search. Without
    `search`, another number selects `mcts`."""

    expansions: int = Field(default=32, ge=1)
    """New edges that best-first tries before each move, about. A training episode tries fewer once
    its graph has as many states. With `breadth-first`, the edges of a whole episode."""

    memory: Literal["auto", "always", "never"] = "auto"
    """Whether the critic reads earlier turns. `auto`: once the observation alone fails to explain
    what happens. With memory there is no search in the model."""

    width: int = Field(default=32, ge=4)
    """Features of a token, in both networks."""

    layers: int = Field(default=3, ge=1)
    """Rounds of message passing, in both networks."""

    learning_rate: float = Field(default=4e-3, gt=0, allow_inf_nan=False)
    """Learning rate of AdamW."""

    updates: int = Field(default=32, ge=1)
    """Most updates of each network a step; one that predicts new episodes well takes fewer."""

    batch_size: int = Field(default=32, ge=1)
    """States that an update learns from; fewer if they are long."""

    capacity: int = Field(default=4096, ge=1)
    """Episodes that the replay keeps; the oldest are forgotten."""

    tuning: Tuning = Tuning()
    """The numbers of the planner's mechanisms, e.g. `tuning.epsilon`."""

    @property
    def games(self) -> tuple[str, ...]:
        """All games, each once."""
        return tuple(dict.fromkeys((self.env, *self.envs)))

    @property
    def plans(self) -> bool:
        """Whether the search is in the learned model, and is no control."""
        return self.search == "model" or (self.search == "mcts" and self.simulations > 1)

    @property
    def seeks_wins(self) -> bool:
        """Whether rare wins are replayed and imitated whatever they have cost."""
        return False

    def explain_refusal(self) -> str | None:
        """Also refuse a search that conflicts with `memory`."""
        return super().explain_refusal() or self.explain_search_conflict()

    def explain_search_conflict(self) -> str | None:
        """Return why `search` cannot go with `memory`; None if it can."""
        if self.search == "environment" and self.memory == "always":
            return "`search=environment` uses no memory; leave `memory=always` out"
        return None
