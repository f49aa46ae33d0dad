"""One cell of a run: its state, and the GPUs that it needs."""

import math
import statistics
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Literal, NamedTuple

from pz_agents.learner.memory import Plan, PromptTokens
from pz_agents.llm_rl.rehearsal_report import Rehearsal
from pz_agents.models.prices import Spending
from pz_bench.cell import CellSpec

State = Literal["owed", "running", "done", "failed", "locked", "not_run"]


@dataclass(frozen=True, slots=True)
class Need:
    """The GPUs that a cell takes where there are any.

    ``ranks`` learn and ``engines`` sample, on the same GPUs if ``shared``. Evaluation takes
    ``players`` GPUs, 0 or 1.
    """

    ranks: int = 0
    engines: int = 0
    shared: bool = False
    players: int = 0

    @property
    def gpus(self) -> int:
        """The most GPUs that it has at a time."""
        return max(self.ranks + (0 if self.shared else self.engines), self.engines, self.players)


class PromptSizes(NamedTuple):
    """The measured prompts of a cell.

    lengths: the tokens of each turn's prompt, where past replies are bare commands.
    added: the tokens that a prefix cache does not have yet.
    are_whole: real replies add nothing to ``lengths``, and each turn is a training row.
    """

    lengths: tuple[int, ...]
    added: PromptTokens
    are_whole: bool = True

    def mean(self, turns: float) -> float:
        """Return the mean length of the prompts in an episode of so many turns."""
        return statistics.fmean(self.lengths[: math.ceil(turns)])


class BillRange(NamedTuple):
    """What a cell's API model bills if its episodes have ``shortest`` or ``longest`` turns.

    ``further`` is what ``FURTHER_TOKENS`` more tokens of thought in each reply add to ``high``,
    with the later prompts that show them again.
    """

    low: Spending
    high: Spending
    shortest: int
    longest: int
    further: Spending


@dataclass(slots=True)
class Job:
    """One cell of a run and where it stands; the runner moves ``state`` along.

    ``reason`` and ``command`` say why a cell could not be run or has failed; ``measured_seconds``
    is what a done cell took, 0 for the others. ``fresh``: what the store has of it goes when it is
    started, and not before. ``trains``: its next process trains. ``need`` and ``memory`` are what
    it takes of a node, ``fits`` whether the node has that, ``devices`` the GPUs it was last given.
    ``changed`` says why it is measured although the store has a finished result. The state of a
    pending cell is ``owed``. Of a done cell, ``stale`` says that pz's own code has changed since,
    and ``outdated`` names its parts that have a newer revision.
    ``rehearsal`` is what ``plan --rehearse`` found.
    ``other_defaults`` and ``other_versions`` say how the stored cell differs from one that would
    begin today.
    ``plan`` measures ``prompts``, the ``bill``, and the turns of the game's ``longest`` episode.
    ``row_label`` is the matrix's name for its row. ``is_first``: it begins before the others.
    ``seal`` is what planning got from ``read_seal``; it changes if another command ends the cell.
    ``outline`` is that of a cell with a user's code (``pz_bench.cell.outline``).
    """

    spec: CellSpec
    id: str
    parts: Mapping[str, Any]
    state: State
    reason: str | None = None
    command: str | None = None
    measured_seconds: float = 0.0
    fresh: bool = False
    attempts: int = 0
    began: float = 0.0
    seconds: float = 0.0
    progress: Mapping[str, Any] = field(default_factory=dict)
    trains: bool = False
    need: Need = field(default_factory=Need)
    memory: Plan | None = None
    fits: bool = True
    devices: tuple[str, ...] = ()
    changed: str | None = None
    stale: bool = False
    outdated: tuple[str, ...] = ()
    rehearsal: Rehearsal | None = None
    other_defaults: str = ""
    other_versions: str = ""
    seal: str | None = field(default=None, compare=False)
    row_label: str = ""
    losses: int = 0
    """How often its actor on a cluster has died."""
    trained_by: str = ""
    """The id of a cell that is only scored in another way, and whose training it takes."""
    prompts: PromptSizes | None = None
    outline: Mapping[str, Any] | None = field(default=None, compare=False)
    is_first: bool = False
    longest: int | None = None
    bill: BillRange | None = None

    @property
    def title(self) -> str:
        """One line that names the cell; a stand-in for a benchmark has its own name."""
        return self.spec._title_with(self.parts.get("data"))

    @property
    def source(self) -> str:
        """The id of the cell whose trained weights it evaluates; empty where there is none."""
        return str(self.parts["spec"].get("trained_on", ""))

    @property
    def parent(self) -> str:
        """The id of the cell whose weights it evaluates or trains on from; empty without one."""
        return self.source or str(self.parts["spec"].get("sft", ""))
