"""What cells cost, and what a matrix may spend as a whole.

A cell costs what its files say: tokens at the model's price, or GPU hours. It starts while anything
is left of each limit that it draws on. Running cells are stopped as soon as what was really spent
passes a limit; they keep their episodes and stay pending. Cells of API models also check dollars
and tokens before every request (``allowance.py``).

Cells that other commands measure in the same store count like the command's own.
"""

import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

import pydantic

from pz_agents.config import Settings
from pz_agents.models.prices import Price, Spending, price_of
from pz_agents.training.spending import check_priced
from pz_bench import store
from pz_bench.runner.allowance import UNITS, api_models, describe_stop, sum_bills
from pz_bench.runner.job import Job
from pz_bench.store.sharing import Ledger, read_claim_seconds
from pz_bench.store.spending import read_spending
from pz_envs.errors import ConfigError

_SLACK = 1 + 1e-9  # sums of fractions are not exact in the last digits


class Limits(Settings):
    """What all cells of a matrix may spend together; None: as much as they need."""

    usd: float | None = pydantic.Field(default=None, ge=0)
    """Dollars, from the prices of models and of GPU hours."""

    tokens: float | None = pydantic.Field(default=None, ge=0)
    """Tokens read and written in evaluation, and by API models in training."""

    steps: float | None = pydantic.Field(default=None, ge=0)
    """Environment steps of evaluation."""

    hours: float | None = pydantic.Field(default=None, ge=0)
    """Wall clock of the cells' processes, added up."""


class Cost(NamedTuple):
    """What a cell costs, in the units of ``Limits``."""

    usd: float = 0.0
    tokens: float = 0.0
    steps: float = 0.0
    hours: float = 0.0


def spent(runs: Path, job: Job, prices: Mapping[str, Price], gpu_price: float) -> Cost:
    """Return what a cell has spent by its files; nothing where there are none.

    Of a model behind a server that is what was asked of it, for unfinished episodes too. A
    program's other models, and the API models of a training, count too.
    """
    cost = _read_unbilled(runs, job, prices, gpu_price)
    billed = sum_bills(store.cell_folder(runs, job.id), job.spec, prices)
    return cost._replace(usd=cost.usd + billed["usd"], tokens=cost.tokens + billed["tokens"])


def _read_unbilled(runs: Path, job: Job, prices: Mapping[str, Price], gpu_price: float) -> Cost:
    """Return the part of ``spent`` that no API has billed."""
    folder = store.cell_folder(runs, job.id)
    if not (folder / store.CELL).exists():
        return Cost()
    finished = store.read_totals(folder)
    counted = Spending(finished.prompt_tokens, finished.sampled_tokens)
    if read_spending(folder):
        counted = Spending()
    cell = store.read_cell(folder)
    running = job.seconds if job.state == "running" else 0.0
    is_recorded = cell.gpu_seconds is not None and job.need.gpus
    gpu_seconds = (cell.gpu_seconds or 0.0) if is_recorded else job.need.gpus * cell.seconds
    gpu_hours = (gpu_seconds + job.need.gpus * running) / 3600
    price = price_of(job.spec.model, prices)
    usd = gpu_hours * gpu_price if price is None else price.usd(counted)
    tokens = float(counted.prompt_tokens + counted.sampled_tokens)
    return Cost(usd, tokens, float(finished.turns), (cell.seconds + running) / 3600)


def find_left(
    runs: Path, jobs: Sequence[Job], limits: Limits, prices: Mapping[str, Price], gpu_price: float
) -> dict[str, float]:
    """Return the limited dollars and tokens, less what ``jobs`` have spent outside any API."""
    kept = {job.id: job for job in jobs if not job.fresh}
    costs = [_read_unbilled(runs, job, prices, gpu_price) for job in kept.values()]
    return {
        unit: limit * _SLACK - math.fsum(getattr(cost, unit) for cost in costs)
        for unit in UNITS
        if (limit := getattr(limits, unit)) is not None
    }


def gate(
    runs: Path, jobs: Sequence[Job], limits: Limits, prices: Mapping[str, Price], gpu_price: float
) -> Callable[[Job], str | None]:
    """Return a function that says why a job of ``jobs`` may not be started, or go on, else None.

    It is asked before each start and, of jobs that run, now and then. The files of a job are read
    again only while it runs, in this command or in another.

    Args:
        runs: the store.
        jobs: every job of the matrix; those done before count too.
        limits: of all of them together.
        prices: of models, by glob.
        gpu_price: dollars for one GPU and one hour.

    Raises:
        ConfigError: dollars are limited, and a model behind a server has no price. If that is
            the model of a training, and other cells can run, only its cells are refused.
    """
    wanted = {name: most for name, most in limits.model_dump().items() if most is not None}
    unpriced = _list_unpriced(jobs, prices) if "usd" in wanted else {}
    costs: dict[str, Cost] = {}
    by_id = {job.id: job for job in jobs}
    active = set(by_id)  # their cost may have changed since it was read
    ledger = Ledger(runs)

    def may_not(job: Job) -> str | None:
        if not wanted:
            return None
        if job.id in unpriced:
            return unpriced[job.id]
        running = job.state == "running"
        by_id[job.id] = job
        active.update(ledger.read_changed() & by_id.keys())
        for name in list(active):
            other = job if name == job.id else _as_claimed(runs, by_id[name])
            costs[name] = spent(runs, other, prices, gpu_price)
            if other.state != "running":
                active.remove(name)
        for unit, limit in wanted.items():
            amount = math.fsum(getattr(cost, unit) for cost in costs.values())
            is_used_up = amount >= limit and not running and _draws_on(job, unit, prices, gpu_price)
            if is_used_up or amount > limit * _SLACK:
                return describe_stop(unit, limit)
        if not running:
            active.add(job.id)
        return None

    return may_not


def _draws_on(job: Job, unit: str, prices: Mapping[str, Price], gpu_price: float) -> bool:
    """Return whether a cell's own model or GPUs take any of ``unit``."""
    if unit != "usd":
        return unit != "tokens" or job.spec.model is not None
    price = price_of(job.spec.model, prices)
    return job.need.gpus * gpu_price > 0 if price is None else price.read + price.write > 0


def _as_claimed(runs: Path, job: Job) -> Job:
    """Return ``job``, or a running copy of it if another command measures its cell."""
    folder = store.cell_folder(runs, job.id)
    if job.state == "running" or (seconds := read_claim_seconds(folder)) is None:
        return job
    if store.peek_status(runs, job.id) != "partial":  # its files have all of its seconds
        return job
    trains = job.spec.trains and not store.has_trained(folder)
    return replace(job, state="running", seconds=seconds, trains=trains)


def _list_unpriced(jobs: Sequence[Job], prices: Mapping[str, Price]) -> dict[str, str]:
    """Return why each trained cell whose API model has no price cannot run, by its id."""
    reasons = {}
    for job in jobs:
        try:
            for model in api_models(job.spec):
                check_priced(model, prices)
        except ConfigError as error:
            reasons[job.id] = str(error)
            is_trained = job.spec.is_trained or job.spec.run_method
            if not is_trained or all(other.id in reasons for other in jobs):
                raise
    return reasons
