"""What cells cost, and what a matrix may spend as a whole.

A done cell costs what its files say: tokens at the model's price, or GPU hours. A running cell
costs its estimate, or what it has spent if that is more. A cell is started only while all of that
and its own estimate fit the limits of the matrix. Time has no estimate, so a cell starts while any
hours, and any dollars for its GPUs, are left. Running cells are stopped as soon as what was really
spent reaches a limit; they keep their episodes and stay pending.
Cells of API models check dollars and tokens before every request (``allowance.py``). They need no
estimate of these, which may be a hundred times too high, and start while anything is left.
Cells that other commands measure in the same store count like the command's own.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

import pydantic

from pz_agents.config import Settings
from pz_agents.learner.workload import USED_TURNS
from pz_agents.models.prices import Price, Spending, price_of
from pz_agents.training.spending import check_priced
from pz_bench import store
from pz_bench.cell import CellSpec
from pz_bench.runner.allowance import UNITS, api_models, describe_stop, sum_bills
from pz_bench.runner.estimates import Estimate, estimate
from pz_bench.runner.job import Job, Need
from pz_bench.runner.protocol_tokens import estimate_tokens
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


def expected(spec: CellSpec, guess: Estimate, price: Price | None) -> Cost:
    """Return a cell's estimate, without time; a priced model reads its whole context each turn."""
    turns = max(1.0, USED_TURNS * spec._most_turns)
    reads, writes = guess.prompt_tokens, guess.sampled_tokens
    if estimate_tokens(spec):  # each prompt is counted whole already
        turns = spec.max_turns
    elif price is not None:
        # Turn k reads what the k turns before it added: the sum over k of an arithmetic row.
        reads = guess.billed_prompt_tokens or (reads + writes) * (turns + 1) / 2
    reads = reads if spec.model else 0.0
    usd = 0.0 if price is None else (reads * price.read + writes * price.write) / 1e6
    return Cost(usd, reads + writes, spec.episodes * turns)


def spent(
    runs: Path,
    job: Job,
    guess: Estimate,
    price: Price | None,
    gpu_price: float,
    prices: Mapping[str, Price] = {},
) -> Cost:
    """Return what a cell has spent by its files; nothing where there are none.

    Of a model behind a server that is what was asked of it, for unfinished episodes too.
    A program's other models, and the API models of a training, count with their ``prices``.
    """
    cost = _read_unbilled(runs, job, guess, price, gpu_price)
    billed = sum_bills(store.cell_folder(runs, job.id), job.spec, price, prices)
    return cost._replace(usd=cost.usd + billed["usd"], tokens=cost.tokens + billed["tokens"])


def _read_unbilled(
    runs: Path, job: Job, guess: Estimate, price: Price | None, gpu_price: float
) -> Cost:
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
    gpu_seconds = (cell.gpu_seconds or 0.0) if is_recorded else guess.gpus * cell.seconds
    gpu_hours = (gpu_seconds + guess.gpus * running) / 3600
    usd = gpu_hours * gpu_price if price is None else price.usd(counted)
    tokens = float(counted.prompt_tokens + counted.sampled_tokens)
    return Cost(usd, tokens, float(finished.turns), (cell.seconds + running) / 3600)


def find_left(
    runs: Path, jobs: Sequence[Job], limits: Limits, prices: Mapping[str, Price], gpu_price: float
) -> dict[str, float]:
    """Return the limited dollars and tokens, less what ``jobs`` have spent outside any API."""
    costs = [
        _read_unbilled(runs, job, estimate(job.spec), price_of(job.spec.model, prices), gpu_price)
        for job in {job.id: job for job in jobs if not job.fresh}.values()
    ]
    return {
        unit: limit * _SLACK - math.fsum(getattr(cost, unit) for cost in costs)
        for unit in UNITS
        if (limit := getattr(limits, unit)) is not None
    }


def gate(
    runs: Path,
    jobs: Sequence[Job],
    limits: Limits,
    prices: Mapping[str, Price],
    gpu_price: float,
    on_cpu: bool = False,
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
        on_cpu: the machine has no GPU, so cells that would take one cost no GPU hours.

    Raises:
        ConfigError: dollars are limited, and a model behind a server has no price. If that is
            the model of a training, and other cells can run, only its cells are refused.
    """
    wanted = {name: most for name, most in limits.model_dump().items() if most is not None}
    unpriced = _list_unpriced(jobs, prices) if "usd" in wanted else {}
    costs: dict[str, Cost] = {}  # by job; of those that run, what it will be if that is more
    by_id = {job.id: job for job in jobs}
    active = set(by_id)  # their cost may have changed since it was read
    ledger = Ledger(runs)

    def cost(job: Job, *, estimated: bool) -> Cost:
        """Return what a job has taken; if ``estimated``, its estimate where that is more."""
        guess = estimate(job.spec, need=Need() if on_cpu else job.need)
        price = price_of(job.spec.model, prices)
        so_far = spent(runs, job, guess, price, gpu_price, prices)
        if not estimated or (job.spec.trains and not job.trains):  # the costly part is over
            return so_far
        most = Cost(*map(max, so_far, expected(job.spec, guess, price)))
        return most._replace(usd=so_far.usd, tokens=so_far.tokens) if _is_metered(job) else most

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
            costs[name] = cost(other, estimated=other.state == "running" and not running)
            if other.state != "running":
                active.remove(name)
        total = costs if running else {**costs, job.id: cost(job, estimated=True)}
        pays_gpus = job.need.gpus * gpu_price > 0 and not on_cpu
        for unit, limit in wanted.items():
            amount = math.fsum(getattr(part, unit) for part in total.values())
            is_over = amount > limit * _SLACK
            is_used_up = amount >= limit and _spends_as_it_runs(job, unit, prices, pays_gpus)
            if is_over if running else is_used_up:
                return describe_stop(unit, limit)
            if is_over:
                return (
                    f"with this cell, estimated for max_turns={job.spec.max_turns}, the study "
                    f"would have taken about {amount:,.4g} of {limit:,.4g} {unit}; raise the limit "
                    "to go on"
                )
        if not running:
            active.add(job.id)
        return None

    return may_not


def _is_metered(job: Job) -> bool:
    """Return whether a cell's model is behind an API, whose requests are checked one by one."""
    return job.spec.model in api_models(job.spec)


def _spends_as_it_runs(job: Job, unit: str, prices: Mapping[str, Price], pays_gpus: bool) -> bool:
    """Return whether a cell takes some of ``unit`` that no estimate holds back for it."""
    if unit == "hours" or (unit == "usd" and pays_gpus):
        return True
    price = price_of(job.spec.model, prices)
    is_priced = price is not None and price.read + price.write > 0
    return _is_metered(job) and (unit == "tokens" or (unit == "usd" and is_priced))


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
