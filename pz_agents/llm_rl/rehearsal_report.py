"""What a rehearsal found, as data and as text."""

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import asdict, dataclass, replace
from typing import Any

from pz_agents.learner.memory import PromptTokens, size_text
from pz_envs.errors import ConfigError

_LAYOUT = "{:>5} {:>6} {:>6} {:>6} {:>9} {:>5} {:>7} {:>9} {:>10}  {}"
_HEADS = (
    "games",
    "turns",
    "first",
    "later",
    "overflows",
    "rows",
    "longest",
    "memory",
    "win > loss",
)
_LEGEND = (
    "first, later: mean prompt tokens of the first turn, and those that each later turn adds (of a "
    "prior: its whole prompt). longest: tokens of a row. memory: of one worker's games."
)


@dataclass(frozen=True, slots=True)
class Problem:
    """What would stop or waste a run, and how to mend it."""

    text: str
    mend: str

    @classmethod
    def of_error(cls, message: str) -> Problem:
        """Return the problem of an error of pz, whose last sentence says what to do."""
        text, _, mend = message.rpartition(". ")
        return cls(text, mend) if text else cls(message, "Change the setting that this names")


@dataclass(frozen=True, slots=True)
class Rehearsal:
    """The findings for one run.

    Attributes:
        games: first attempts that were played.
        turns: of these attempts.
        tokens: their mean prompt tokens; None where no prompt was written.
        most_tokens: the prompt tokens of the most wordy attempt.
        overflows: turns that lost history because the context was full.
        rows: training rows that the algorithm made of all episodes.
        longest_row: the tokens of the longest of them.
        compared: tasks that were both won and lost.
        preferred: those of them in which a win has more advantage than every loss.
        worker_bytes: what playing added to the resident memory, game engines included.
        ray_cpus: CPUs that the run takes of Ray; 0 without Ray.
        has_plan: whether the memory of a language model was planned and checked.
        problems: what would stop or waste the run.
        notes: what the rehearsal could not check.
    """

    games: int = 0
    turns: int = 0
    tokens: PromptTokens | None = None
    most_tokens: PromptTokens | None = None
    overflows: int = 0
    rows: int = 0
    longest_row: int = 0
    compared: int = 0
    preferred: int = 0
    worker_bytes: int = 0
    ray_cpus: float = 0.0
    has_plan: bool = False
    problems: tuple[Problem, ...] = ()
    notes: tuple[str, ...] = ()

    def add(self, *remarks: Problem | str) -> Rehearsal:
        """Return the findings with further problems, and with texts as notes."""
        unique = dict.fromkeys((*self.problems, *self.notes, *remarks))
        return replace(
            self,
            problems=tuple(remark for remark in unique if isinstance(remark, Problem)),
            notes=tuple(remark for remark in unique if isinstance(remark, str)),
        )

    def as_data(self) -> dict[str, Any]:
        """Return the findings for JSON."""
        values = asdict(self).items()
        return {
            key: item._asdict() if isinstance(item, PromptTokens) else item for key, item in values
        }


def describe_rehearsals(titled: Sequence[tuple[str, Rehearsal]]) -> str:
    """Return a table of the rehearsals that wrote prompts, then each note and problem once."""
    lines = [_table_row(title, item) for title, item in titled if item.tokens]
    lines = [_LAYOUT.format(*_HEADS, "rehearsed"), *lines, _LEGEND] if lines else []
    if probed := sum(not item.tokens and item.games > 0 for _, item in titled):
        lines.append(f"Checked with a few random turns only: {probed} of {len(titled)}.")
    if cpus := max((item.ray_cpus for _, item in titled), default=0):
        lines.append(f"Ray must have {cpus:g} CPUs.")
    titles: defaultdict[Problem | str, list[str]] = defaultdict(list)
    for title, item in titled:
        remarks: tuple[Problem | str, ...] = (*item.notes, *item.problems)
        for remark in remarks:
            titles[remark].append(title)
    for remark in sorted(titles, key=lambda remark: isinstance(remark, Problem)):
        first, *more = titles[remark]
        where = f" ({first}{f', and {len(more)} more' if more else ''})" * (len(titled) > 1)
        if isinstance(remark, Problem):
            lines += [f"problem: {remark.text}{where}", f"  fix: {remark.mend}"]
        else:
            lines.append(f"note: {remark}{where}")
    if not any(item.problems for _, item in titled):
        lines.append("The rehearsal found no problem.")
    return "\n".join(lines)


def _table_row(title: str, item: Rehearsal) -> str:
    counts = (item.games, item.turns, *(item.tokens or ()), item.overflows, item.rows)
    texts = [f"{count:,}" for count in (*counts, item.longest_row)]
    preferred = f"{item.preferred} of {item.compared}" if item.compared else "-"
    memory = size_text(item.worker_bytes) if item.worker_bytes else "-"
    return _LAYOUT.format(*texts, memory, preferred, title)


def check_rehearsals(rehearsals: Sequence[Rehearsal]) -> None:
    """Raise a ``ConfigError`` if any of them found a problem."""
    if count := len({problem for item in rehearsals for problem in item.problems}):
        raise ConfigError(f"the rehearsal found {count} problem{'s' * (count > 1)}")
