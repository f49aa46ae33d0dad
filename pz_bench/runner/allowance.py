"""What the API models of a matrix have billed, and what they may.

The runner hands its ``Allowance`` to each cell, whose processes check it before every request. The
store's ledger tells them whose bills to read again, whichever command measures that cell. Open
requests must fit at their worst, so all commands together pass a limit by one request at most.
"""

import contextlib
import json
import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from pz_agents.models.prices import Price, Spending, price_of
from pz_agents.models.reservations import FindWorst, Reservations
from pz_agents.models.transport import drop_transport
from pz_agents.policy_records.runs import read_run_settings
from pz_agents.training.spending import read_bill
from pz_bench import store
from pz_bench.cell import CellSpec
from pz_bench.runner.job import Job
from pz_bench.store.sharing import SHARED, Ledger
from pz_bench.store.spending import read_spending
from pz_envs.errors import PzError
from pz_envs.files import write_atomic

UNITS = ("usd", "tokens")
"""The limits that are checked before every request."""

_ALLOWANCE = "allowance.json"


def other_api_models(spec: CellSpec) -> list[str]:
    """Return a cell's API models beside ``spec.model``: a judge, a prior, a learning agent's."""
    options = (spec.agent_kwargs, spec.train.get("agent_kwargs", {}))
    named = (kwargs.get("models") for kwargs in options)
    specs = (str(m) for models in named if isinstance(models, Mapping) for m in models.values())
    run = (read_run_settings(spec.algorithm) or {}) if spec.run_method else spec.train
    language = run.get("language")
    trained_with = language.get("model") if isinstance(language, Mapping) else None
    models = dict.fromkeys((*specs, str(trained_with or run.get("model"))))
    return [model for model in models if model.startswith("openai:")]


def api_models(spec: CellSpec) -> list[str]:
    """Return all API models of a cell."""
    own = [spec.model] if spec.model and spec.model.startswith("openai:") else []
    return [*own, *other_api_models(spec)]


def list_bills(
    folder: Path, spec: CellSpec, prices: Mapping[str, Price]
) -> list[tuple[Spending, Price | None]]:
    """Return what each API model has billed for a cell, with its price."""
    bills = [(read_spending(folder), price_of(spec.model, prices))]
    others = {drop_transport(m): read_spending(folder, m) for m in other_api_models(spec)}
    bills += [(spending, price_of(model, prices)) for model, spending in others.items()]
    training = read_bill(folder / store.TRAIN).list_costs(prices)
    return [*training, *((spending, rate) for spending, rate in bills if spending)]


def describe_stop(unit: str, limit: float) -> str:
    """Return why running cells were stopped."""
    return f"the study has reached its limit of {limit:,.4g} {unit}; raise the limit to go on"


def sum_bills(folder: Path, spec: CellSpec, prices: Mapping[str, Price]) -> dict[str, float]:
    """Return all that APIs have billed for a cell, by unit."""
    bills = list_bills(folder, spec, prices)
    return {
        "usd": math.fsum(rate.usd(spending) for spending, rate in bills if rate),
        "tokens": sum(spending.prompt_tokens + spending.sampled_tokens for spending, _ in bills),
    }


@dataclass(slots=True)
class Allowance:
    """The limits of a matrix, and its cells' bills as far as ``ledger`` has been read.

    Attributes:
        left: what APIs may bill in all, by unit: ``limits`` less the cells' other costs.
        bills: the result of ``sum_bills`` for each cell that counts, by its id.
    """

    runs: Path
    ledger: Ledger
    prices: Mapping[str, Price]
    limits: Mapping[str, float]
    left: Mapping[str, float]
    bills: dict[str, Mapping[str, float]]
    _specs: dict[str, CellSpec] = field(default_factory=dict)

    @classmethod
    def of_jobs(
        cls,
        runs: Path,
        jobs: Sequence[Job],
        limits: Mapping[str, float],
        left: Mapping[str, float],
        prices: Mapping[str, Price],
    ) -> Allowance:
        """Return the allowance of all jobs of a matrix. Bills that `--fresh` deletes count as 0."""
        counted = [job for job in jobs if limits and (job.spec.trains or api_models(job.spec))]
        allowance = cls(runs, Ledger(runs), prices, limits, left, {job.id: {} for job in counted})
        for job in counted:
            if not job.fresh:
                allowance._read_bills(job.id)
        return allowance

    def grant(self, folder: Path) -> None:
        """Hand the allowance to the processes of the cell in ``folder``."""
        self._follow_ledger()
        prices = {glob: price.model_dump() for glob, price in self.prices.items()}
        values = {"limits": self.limits, "left": self.left, "bills": self.bills, "prices": prices}
        write_atomic(folder / _ALLOWANCE, json.dumps({**values, "offset": self.ledger.offset}))

    def find_stop(self) -> str | None:
        """Return why no more requests are sent; None while they are."""
        for unit, left in self.find_left().items():
            if left < 0:
                return describe_stop(unit, self.limits[unit])
        return None

    def find_left(self) -> dict[str, float]:
        """Return what may still be billed, by unit; it is negative once a limit is passed."""
        self._follow_ledger()
        return {
            unit: most - math.fsum(bill.get(unit, 0.0) for bill in self.bills.values())
            for unit, most in self.left.items()
        }

    def reserve(
        self, cell_id: str, worst: FindWorst, find_left: Callable[[], Mapping[str, float]]
    ) -> contextlib.AbstractContextManager[None]:
        """Return a context in which a cell's request is open, beside those of the other cells."""
        folder = self.runs / SHARED / "requests"
        return Reservations(folder, cell_id, self.bills, self.ledger.add).hold(worst, find_left)

    def _follow_ledger(self) -> None:
        for cell_id in self.ledger.read_changed() & self.bills.keys():
            self._read_bills(cell_id)

    def _read_bills(self, cell_id: str) -> None:
        folder = store.cell_folder(self.runs, cell_id)
        with contextlib.suppress(PzError):  # it has not begun, or `--fresh` is deleting it
            if cell_id not in self._specs:
                self._specs[cell_id] = store.read_cell(folder).spec
            self.bills[cell_id] = sum_bills(folder, self._specs[cell_id], self.prices)


def read_allowance(folder: Path) -> Allowance | None:
    """Return the allowance of the cell in ``folder``; None without limits and prices."""
    if not (folder / _ALLOWANCE).is_file():
        return None
    values = json.loads((folder / _ALLOWANCE).read_bytes())
    prices = {glob: Price(**price) for glob, price in values.pop("prices").items()}
    return Allowance(folder.parent, Ledger(folder.parent, values.pop("offset")), prices, **values)


def revoke_allowance(folder: Path) -> None:
    """Delete what a run has granted to the cell in ``folder``."""
    (folder / _ALLOWANCE).unlink(missing_ok=True)
