"""The stored state of a run whose warm start teaches a language model."""

from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Literal

from pz_agents.acting.comparison import MIN_LEAD_Z, Comparison
from pz_agents.acting.policy_files import read_part
from pz_agents.planner.distill.trial import STOP_Z
from pz_agents.training._run_files import write_json

STATE_FILE = "teaching.json"

LEADER, GUIDED = "leader", "guided"
"""The players that are compared: the trial's leader, and the search with the model."""

_PhaseName = Literal["without model", "teaching", "guided"]


@dataclass(slots=True)
class TeachingState:
    """Where a run is, and what its trials have found. The fields' names are stored.

    began: the last step before this phase. done: the last step that was learned.
    trial: the last trial's result, in words.
    leader: the better player of the trial, as a ``mode`` of the agent.
    outcomes: of ``LEADER`` and ``GUIDED``.
    seeds: of the tasks of these outcomes.
    has_caught_up: a trial has ended the teaching, as the model plays as well as its teacher.
    """

    phase: _PhaseName = "without model"
    began: int = 0
    done: int = 0
    trial: str = ""
    is_taught: bool = False
    leader: Literal["teacher", "llm"] = "teacher"
    outcomes: Comparison[str] = field(default_factory=lambda: Comparison((LEADER, GUIDED)))
    seeds: list[int] = field(default_factory=list)
    has_caught_up: bool = False
    has_tutor: bool = False

    @classmethod
    def read(cls, policy: Path) -> TeachingState:
        """Return the state that a policy's folder holds."""
        stored = read_part(policy, STATE_FILE)
        outcomes = stored.pop("outcomes")
        state = cls(**stored)
        state.outcomes.load_pair(outcomes, LEADER, GUIDED)
        return state

    def write(self, policy: Path) -> None:
        """Write it into a policy's folder."""
        outcomes = self.outcomes.pair_state(LEADER, GUIDED)
        write_json(policy / STATE_FILE, asdict(self) | {"outcomes": outcomes})

    def end_step(self, step: int, next_phase: _PhaseName | None = None) -> None:
        """Record that ``step`` was learned, and that ``next_phase`` begins after it."""
        self.done = step
        if next_phase:
            self.phase, self.began = next_phase, step

    @property
    def player(self) -> str:
        """The ``mode`` that plays best."""
        # The networks may have memorised the few tasks that a model has lost in a tie.
        z = STOP_Z if self.seeds and self.leader == "llm" else MIN_LEAD_Z
        return GUIDED if self.outcomes.leader(ties_to=LEADER, z=z) == GUIDED else self.leader


def read_player(policy: Path) -> str:
    """Return the ``mode`` that the run of a stored policy has found best."""
    return TeachingState.read(policy).player
