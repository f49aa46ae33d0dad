"""What ran in a table's cells: the names of their variants, and whether their agents search.

A row has the name that all its cells share. Where they differ, or a matrix has labelled the row,
the name stands at the score.
"""

from collections.abc import Iterable, Sequence

from pz_agents.algorithms import TRAINERS
from pz_agents.methods import method_name
from pz_agents.policy_records.variant import Variant, describe_variant
from pz_bench.store import CellResult

NO_SEARCH = "no search"


class Variants:
    """Describes the cells of one table. A further evaluation has the variant of its source."""

    def __init__(self, cells: Iterable[CellResult]) -> None:
        self._trainings = {cell.id: cell.train for cell in cells}

    def name(self, cells: Sequence[CellResult]) -> str:
        """Return the name of what ran in all ``cells``; empty if they differ, or add nothing."""
        names = {self._describe(cell).name for cell in cells if cell.identity}
        return names.pop() if len(names) == 1 else ""

    def correct_label(self, label: str, cells: Sequence[CellResult]) -> str:
        """Return a matrix's label; if it begins with another method than ran, with that one."""
        first, space, rest = label.partition(" ")
        method = self.name(cells).partition(" ")[0]
        return method + space + rest if method and first == cells[0].spec.algorithm else label

    def note_no_search(self, cells: Sequence[CellResult]) -> str:
        """Return what a score says if the agents of these seeds do not search; else nothing."""
        count = sum(self._describe(cell).searches is False for cell in cells)
        if count in (0, len(cells)):
            return NO_SEARCH if count else ""
        return f"{NO_SEARCH} in {count} of {len(cells)} seeds"

    def _describe(self, cell: CellResult) -> Variant:
        """Return the cell's variant, without a name if that is the method which its spec names."""
        spec = cell.spec
        method = spec.run_method.partition(" + ")[0] or spec.source.player
        if spec.algorithm in TRAINERS:
            method = method_name(spec._selection)
        source = cell.identity.get("spec", {}).get("trained_on")
        training = self._trainings.get(source, {}) if spec.trained_on else cell.train
        counts = [one.imagined_steps for one in cell.episodes if one.imagined_steps is not None]
        name, searches = describe_variant(
            {**training, "algorithm": method},
            agent_kwargs=spec.agent_kwargs,
            imagined_steps=sum(counts) if counts else None,
            metrics=(cell.train_metrics or {}).get("last"),
        )
        if name == method or not spec.is_trained:
            return Variant("", searches)
        return Variant(f"{name} (best)" if spec.best else name, searches)
