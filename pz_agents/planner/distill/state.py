"""The stored state of a run whose warm start teaches a language model."""

from dataclasses import dataclass, field
from pathlib import Path
from typing import Literal

from pz_agents.acting.comparison import MIN_LEAD_Z, Validation, is_clear_lead
from pz_agents.acting.policy_files import read_part
from pz_agents.planner.distill.trial import STOP_Z, find_leads

STATE_FILE = "teaching.json"


_PhaseName = Literal["without model", "teaching", "guided"]


@dataclass(slots=True)
class TeachingState:
    """Where a run is, and what its trials have found. The fields' names are stored.

    began: the last step before this phase. done: the last step that was learned.
    trial: the last trial's result, in words.
    leader: the better player of the trial, as a ``mode`` of the agent.
    outcomes: of the leader as ``prior``, and of the search with the model as ``search``.
    seeds: of the tasks of these outcomes.
    has_caught_up: a trial has ended the teaching, as the model plays as well as its teacher.
    """

    phase: _PhaseName = "without model"
    began: int = 0
    done: int = 0
    trial: str = ""
    is_taught: bool = False
    leader: Literal["teacher", "llm"] = "teacher"
    outcomes: Validation = field(default_factory=Validation)
    seeds: list[int] = field(default_factory=list)
    has_caught_up: bool = False
    has_tutor: bool = False

    @classmethod
    def read(cls, policy: Path) -> TeachingState:
        """Return the state that a policy's folder holds."""
        stored = read_part(policy, STATE_FILE)
        stored["outcomes"] = Validation.of(stored["outcomes"])
        return cls(**stored)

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
        return "guided" if is_clear_lead(find_leads(self.outcomes), z) else self.leader


def read_player(policy: Path) -> str:
    """Return the ``mode`` that the run of a stored policy has found best."""
    return TeachingState.read(policy).player
