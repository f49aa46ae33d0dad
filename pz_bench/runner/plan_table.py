"""What ``pz-bench plan`` prints: each cell's estimate and GPUs, as text or for JSON."""

from __future__ import annotations

import heapq
import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, NamedTuple

from pz_agents.config.differences import spell_setting
from pz_agents.learner.memory import size_text
from pz_agents.models.metering import sum_spending
from pz_agents.models.prices import Price, price_of, without_address
from pz_agents.training.configure.origins import flatten_settings
from pz_bench import store
from pz_bench.cell import CellSpec
from pz_bench.runner.allowance import api_models
from pz_bench.runner.bill_range import BILL_ASSUMPTIONS, FURTHER_TOKENS
from pz_bench.runner.downloads import list_models
from pz_bench.runner.estimates import (
    Estimate,
    assumptions,
    disk_use,
    estimate,
    estimate_build_hours,
    estimate_learning_usd,
    estimate_prior_usd,
    find_prompt_tokens,
    sister_key,
    sisters,
)
from pz_bench.runner.job import Job
from pz_bench.runner.limits import expected
from pz_bench.runner.node import Node, Schedule
from pz_bench.runner.protocol_tokens import PROTOCOL_ASSUMPTIONS, estimate_tokens
from pz_bench.runner.refusals import explain_refusal
from pz_bench.texttable import count
from pz_envs.catalog import find

_START_SECONDS, _TORCH_START_SECONDS = 2, 15
"""The imports of a cell without and with a network, on a Xeon of 2 GHz."""

_CPU_RANGE = (0.5, 2.5)
"""Real CPU time over its estimate, roughly. A first matrix, which compiles kernels, took 2.2."""

_MOST_DIFFERENCES = 2
"""Settings that a line shows to tell its cell from others of the same title."""

_MOST_LISTED = 20
"""Cells of a published protocol that a plan lists one by one."""


class Booking(NamedTuple):
    """GPUs that a cell has from hour ``start`` to hour ``end`` of a run, and if it ``trains``."""

    start: float
    end: float
    devices: tuple[str, ...]
    trains: bool


@dataclass(frozen=True, slots=True)
class Line:
    """One cell of the plan. ``unpriced`` are its API models that have no price."""

    job: Job
    estimate: Estimate
    price: Price | None = None
    bookings: Sequence[Booking] = ()
    served_usd: float = 0.0
    unpriced: Sequence[str] = ()
    is_refused: bool = False

    def usd(self, gpu_price: float) -> float:
        """Return what the cell is estimated to cost, in dollars; of a range, its upper end."""
        if self.job.bill and self.price:
            return self.price.usd(self.job.bill.high) + self.served_usd
        return (
            expected(_shorten(self.job), self.estimate, self.price, gpu_price).usd + self.served_usd
        )

    def least_usd(self, gpu_price: float) -> float:
        """Return the lower end of the cell's range; without a range, its estimate."""
        if self.job.bill and self.price:
            return self.price.usd(self.job.bill.low) + self.served_usd
        return self.usd(gpu_price)


def _shorten(job: Job) -> CellSpec:
    """Return a job's cell with no more turns than its game was seen to have."""
    if job.longest in (None, job.spec.max_turns):
        return job.spec
    return job.spec.model_copy(update={"max_turns": job.longest})


def _add_bill(job: Job, guess: Estimate) -> Estimate:
    """Put the tokens that an API model bills at the turn limit in place of the assumed ones."""
    if job.bill is None:
        return guess
    high = job.bill.high
    return replace(guess, prompt_tokens=high.prompt_tokens, sampled_tokens=high.sampled_tokens)


def _add_start(job: Job, guess: Estimate) -> Estimate:
    """Add the start of its process to the time of a cell on a CPU; small cells take little else."""
    if guess.hours is None or guess.measured or guess.gpus:
        return guess
    loads_torch = job.spec.is_trained or job.spec.model is not None
    seconds = _TORCH_START_SECONDS if loads_torch else _START_SECONDS
    return replace(guess, hours=guess.hours + seconds / 3600)


def lines(jobs: Sequence[Job], node: Node, prices: Mapping[str, Price]) -> list[Line]:
    """Return the plan's lines in the order of ``jobs``; ``prices`` are those of a matrix."""
    known = sisters([(job.spec, job.measured_seconds) for job in jobs if job.measured_seconds > 0])
    prompts = {job.id: find_prompt_tokens(job) for job in jobs}
    guesses = {
        job.id: estimate(
            _shorten(job),
            known.get(sister_key(job.spec)),
            job.need,
            prompts.get(job.source or job.id),
            job.prompts,
            training_episode=job.training_episode,
        )
        for job in jobs
    }
    guesses = {job.id: _add_bill(job, _add_start(job, guesses[job.id])) for job in jobs}
    bookings = _book(jobs, guesses, node)
    return [
        Line(
            job,
            guesses[job.id],
            price_of(job.spec.model, prices),
            bookings.get(job.id, ()),
            estimate_prior_usd(_shorten(job), prices, job.prompts)
            + estimate_learning_usd(_shorten(job), prices),
            unpriced=_list_unpriced(job, prices),
            is_refused=job.state == "not_run" and explain_refusal(job.spec) is not None,
        )
        for job in jobs
    ]


def _list_unpriced(job: Job, prices: Mapping[str, Price]) -> list[str]:
    models = (*api_models(job.spec), *list_models(job.spec))
    served = (model for model in models if model.startswith("openai:"))
    return sorted({without_address(model) for model in served if not price_of(model, prices)})


def _book(
    jobs: Sequence[Job], guesses: Mapping[str, Estimate], node: Node
) -> dict[str, list[Booking]]:
    """Return the GPUs of each unfinished job that fits, if every job takes its estimated time."""
    left = {
        job.id: replace(job) for job in jobs if job.state != "done" and job.fits and job.need.gpus
    }
    schedule = Schedule(left.values(), node)
    bookings: dict[str, list[Booking]] = {name: [] for name in left}
    ends: list[tuple[float, str]] = []
    now = 0.0
    while True:
        while job := schedule.take():
            guess = guesses[job.id]
            hours = guess.hours or 0.0
            if job.spec.trains:
                hours = hours - guess.evaluation_hours if job.trains else guess.evaluation_hours
            bookings[job.id].append(Booking(now, now + hours, job.devices, job.trains))
            heapq.heappush(ends, (now + hours, job.id))
        if not ends:
            return bookings
        now, name = heapq.heappop(ends)
        trained, left[name].trains = left[name].trains, False
        schedule.release(left[name], again=trained)


def to_text(found: Sequence[Line], gpu_price: float, node: Node, runs: Path) -> str:
    """Return the plan for a terminal; further evaluations are counted and have no line.

    Args:
        found: the plan.
        gpu_price: dollars for one GPU and one hour.
        node: what it was made for.
        runs: the store.
    """
    cells = [line for line in found if not line.job.source]
    on_gpus = any(line.estimate.gpus for line in cells)
    layout = "{0:16}  {1:8} {2:>10} {3:>7} {4:>4} {5:>9}"
    layout += " {7:>6} {8:>5} {9:>7} {10:>9} {11:>9}  {6}" if on_gpus else "  {6}"
    heads = ["cell", "state", "episodes", "tokens", "GPUs", "time", "what"]
    rows = [layout.format(*heads, "start", "ranks", "engines", "a rank", "disk")]
    names = _name_cells([line.job for line in cells])
    for line in cells:
        spec, guess = line.job.spec, line.estimate
        rows.append(
            layout.format(
                line.job.id,
                store._state_name(line.job.state),
                f"{spec.episodes} x {spec.max_turns}",
                "-" if line.is_refused else _count_text(guess.prompt_tokens + guess.sampled_tokens),
                guess.gpus or "-",
                _hours_text(guess),
                names[line.job.id],
                *_node_texts(line),
            )
        )
    table, rows = rows, []
    owed = sum(line.job.state == "owed" for line in cells)
    sums = _sum_unfinished(found, gpu_price)
    evaluations = sums["evaluations"]
    further = f", with {count(evaluations, 'further evaluation')}" if evaluations else ""
    refused = sum(line.is_refused for line in cells)
    possible = " and can run" if refused else ""
    rows.append(
        f"{owed} of {len(cells)} cells are pending; "
        f"all {sums['cells']} that are not done{possible}{further}: "
        f"at most {sums['turns']:,} turns of evaluation, "
        f"about {_count_text(sums['tokens'])} tokens, "
        f"{_total_text(sums['gpu_hours'], sums['core_hours'])}, "
        f"{_cost_text(sums['least_usd'], sums['usd'], sums['unpriced'])}"
    )
    rows += _describe_range(cells)
    if refused:
        rows.append(f"{refused} cells cannot run on any machine; the reasons follow the table")
    if builds := sums["models_to_build"]:
        named = ", ".join(f"{name} ({hours * 60:.1f} min)" for name, hours in builds.items())
        rows.append(f"this time includes models that are built once from their recipes: {named}")
    if on_gpus:
        fit = sum(line.job.fits for line in cells)
        rows.append(
            f"on {node.machine}: {fit} of {len(cells)} cells fit, and take "
            f"{_spell_hours(sums['node_hours'])}; disk: {size_text(sums['peak_bytes'])} at most, "
            f"{size_text(sums['kept_bytes'])} at the end, {size_text(store.free_bytes(runs))} free"
        )
        if sums["peak_bytes"] > store.free_bytes(runs):
            rows.append(f"warning: {runs} has too little room; name a larger disk with --runs")
    if spread := [line.estimate for line in cells if line.job.trains and line.estimate.gpus > 1]:
        rows.append(
            f"{len(spread)} cells train on several GPUs and are then evaluated on one, which takes "
            f"up to {_spell_hours(max(guess.evaluation_hours for guess in spread))} a cell"
        )
    plans = [line.job.memory for line in cells if line.job.memory and line.job.fits]
    if slow := [plan for plan in plans if not plan.settings.engines and not plan.settings.choose]:
        rows.append(
            f"{len(slow)} cells sample with transformers, and their hours assume vLLM's speed. "
            "For vLLM, give their algorithms `train.engines` in the matrix's `adjust`"
        )
    if short := [plan.longest_row for plan in plans if not plan.fits_every_row]:
        rows.append(
            f"in {len(short)} cells (!) the longest episodes do not fit a rank and are not learned "
            f"from whole; rows of {min(short):,} tokens fit in all"
        )
    if any(estimate_tokens(line.job.spec) for line in cells):
        table = _sum_by_family(cells) if len(cells) > _MOST_LISTED else table
        return "\n".join([*table, PROTOCOL_ASSUMPTIONS, *rows])
    return "\n".join([*rows, *_describe_prompts(cells), _describe_assumptions(found), *table])


def _name_cells(jobs: Sequence[Job]) -> dict[str, str]:
    """Return id -> the cell's title, with its row's label and what sets it apart from namesakes."""
    namesakes: dict[str, dict[str, dict[tuple[str, ...], Any]]] = {}
    for job in jobs:
        has_label = job.row_label not in ("", job.spec.method)
        title = f"{job.row_label}: {job.title}" if has_label else job.title
        settings = job.spec.model_dump(mode="json")
        namesakes.setdefault(title, {})[job.id] = dict(flatten_settings(settings))
    names = {}
    for title, cells in namesakes.items():
        for cell_id, values in cells.items():
            differences = [
                spell_setting(path[-1], value)
                for path, value in values.items()
                if value != {} and any(other.get(path) != value for other in cells.values())
            ]
            names[cell_id] = ", ".join([title, *differences[:_MOST_DIFFERENCES]])
    return names


def _total_text(gpu_hours: float, core_hours: float) -> str:
    """Return the time of all cells: on GPUs, and as a range on CPUs."""
    texts = [f"{gpu_hours:,.0f} GPU hours"] if gpu_hours else []
    if core_hours:
        amount, unit = (core_hours, "hours") if core_hours >= 2 else (60 * core_hours, "minutes")
        low, high = (amount * factor for factor in _CPU_RANGE)
        texts.append(f"{math.floor(low):,} to {math.ceil(high):,} CPU-{unit}")
    return " and ".join(texts) or "no estimate of the time"


def _cost_text(least_usd: float, usd: float, unpriced: Sequence[str]) -> str:
    dollars = f"${usd:,.2f}"
    if least_usd < usd:
        dollars = f"{_dollars_text(least_usd)} to {_dollars_text(usd)}"
    if not unpriced:
        return dollars
    known = f"at least {dollars}, with " if usd >= 0.01 else ""
    return f"{known}no price for {', '.join(unpriced)} (--price)"


def _dollars_text(usd: float) -> str:
    return f"${usd:,.2f}" if usd >= 0.1 else f"${usd:.4f}"


def _describe_range(cells: Sequence[Line]) -> list[str]:
    """Return lines on what the ends of the dollars' range stand for, if there is one."""
    priced = [(line.job.bill, line.price) for line in cells if line.job.bill and line.price]
    if not priced:
        return []
    shortest = min(bill.shortest for bill, _ in priced)
    longest = max(bill.longest for bill, _ in priced)
    high = sum_spending(bill.high for bill, _ in priced)
    more = sum(price.usd(bill.further) for bill, price in priced)
    return [
        f"the range is from scripted episodes: an early end after {count(shortest, 'turn')}, or "
        f"{count(longest, 'turn')} with replies of {high.sampled_tokens / high.requests:,.0f} "
        "tokens",
        f"your model's reasoning is not measured: {FURTHER_TOKENS} more tokens in each reply add "
        f"up to {_dollars_text(more)}",
    ]


def _describe_prompts(cells: Sequence[Line]) -> list[str]:
    """Return a line with each game's shortest and longest prompt, if any was measured."""
    lengths: dict[str, list[int]] = {}
    for job in (line.job for line in cells):
        if job.prompts:
            lengths.setdefault(find(job.spec.env).title, []).extend(job.prompts.lengths)
    games = "; ".join(f"{env} {min(sizes):,} to {max(sizes):,}" for env, sizes in lengths.items())
    return [f"tokens of a prompt, from the first turns of one episode: {games}"] if games else []


def _describe_assumptions(plan: Sequence[Line]) -> str:
    if plan and all(line.job.bill for line in plan):
        return BILL_ASSUMPTIONS
    rehearsed = any(line.job.rehearsal for line in plan)
    on_gpus = any(line.estimate.gpus for line in plan)
    measured = any(line.job.prompts or line.job.training_episode for line in plan)
    return assumptions(rehearsed, measured=measured, on_gpus=on_gpus)


def _sum_by_family(cells: Sequence[Line]) -> list[str]:
    """Return a table with one line for each player and family of games."""
    groups: dict[str, list[Line]] = {}
    for line in cells:
        spec = line.job.spec
        groups.setdefault(f"{spec._shown_player} on {find(spec.env).family}", []).append(line)
    layout = "{:>5} {:>7} {:>7}  {}"
    rows = [layout.format("cells", "pending", "tokens", "what")]
    for name, group in groups.items():
        pending = sum(line.job.state == "owed" for line in group)
        tokens = sum(line.estimate.prompt_tokens + line.estimate.sampled_tokens for line in group)
        rows.append(layout.format(len(group), pending, _count_text(tokens), name))
    return [*rows, "--json lists every cell."]


def _node_texts(line: Line) -> list[str]:
    """Return a cell's first hour, the GPUs of its ranks and engines, a rank's peak, its disk."""
    memory, peak = line.job.memory, disk_use(line.job).peak
    mark = "!" if memory and not memory.fits_every_row else ""
    return [
        f"{line.bookings[0].start:,.0f}" if line.bookings else "-",
        *map(_devices_text, _roles(line).values()),
        mark + size_text(memory.learner_bytes) if memory else "-",
        size_text(peak) if peak else "-",
    ]


def _roles(line: Line) -> dict[str, Sequence[str]]:
    trainings = (booking.devices for booking in line.bookings if booking.trains)
    return line.job.need.roles(next(trainings, ()))


def _devices_text(devices: Sequence[str]) -> str:
    """Return GPUs with commas between, or as ``2-7`` where their numbers follow one another."""
    if len(devices) > 1 and devices[0].isdigit():
        numbers = range(int(devices[0]), int(devices[0]) + len(devices))
        if list(devices) == list(map(str, numbers)):
            return f"{devices[0]}-{devices[-1]}"
    return ",".join(devices) or "-"


def as_data(found: Sequence[Line], gpu_price: float) -> dict[str, Any]:
    """Return the plan for JSON: ``cells``, ``left`` (sums over cells not done), ``assumptions``."""
    cells = [
        {
            "id": line.job.id,
            "state": line.job.state,
            "reason": line.job.reason,
            "command": line.job.command,
            "changed": line.job.changed,
            "other_defaults": line.job.other_defaults,
            "title": line.job.spec._json_title(line.job.title),
            "algorithm": line.job.spec.player,
            "env": line.job.spec.env,
            "model": line.job.spec.model,
            "seed": line.job.spec.seed,
            "episodes": line.job.spec.episodes,
            "max_turns": line.job.spec.max_turns,
            "prompt_tokens": round(line.estimate.prompt_tokens),
            "sampled_tokens": round(line.estimate.sampled_tokens),
            "trained_tokens": round(line.estimate.trained_tokens),
            "gpus": line.estimate.gpus,
            "hours": line.estimate.hours,
            "measured": line.estimate.measured,
            "usd": round(line.usd(gpu_price), 6),
            "least_usd": round(line.least_usd(gpu_price), 6),
            "unpriced": list(line.unpriced),
            "source": line.job.source or None,
            "fits": line.job.fits,
            **_roles(line),
            "bookings": [booking._asdict() for booking in line.bookings],
            "learner_bytes": line.job.memory and line.job.memory.learner,
            "engine_bytes": line.job.memory and line.job.memory.engine,
            "disk_bytes": disk_use(line.job)._asdict(),
            "rehearsal": line.job.rehearsal and line.job.rehearsal.as_data(),
        }
        for line in found
    ]
    left = _sum_unfinished(found, gpu_price)
    return {"cells": cells, "left": left, "assumptions": _describe_assumptions(found)}


def _sum_unfinished(plan: Sequence[Line], gpu_price: float) -> Mapping[str, Any]:
    left = [line for line in plan if line.job.state != "done" and not line.is_refused]
    guesses = [line.estimate for line in left]
    booked = [(booking, line.job) for line in left for booking in line.bookings]
    trainings = [(booking, disk_use(job)) for booking, job in booked if booking.trains]
    on_disk = (
        sum(
            disk.peak if booking.end > last.start else disk.kept
            for booking, disk in trainings
            if booking.start <= last.start
        )
        for last, _ in trainings
    )
    builds = estimate_build_hours([line.job.spec for line in left])
    on_cores = [guess.hours or 0.0 for guess in guesses if guess.gpus == 0]
    return {
        "cells": sum(not line.job.source for line in left),
        "evaluations": sum(bool(line.job.source) for line in left),
        "node_hours": max((booking.end for booking, _ in booked), default=0.0),
        "peak_bytes": max(on_disk, default=0),
        "kept_bytes": sum(disk.kept for _, disk in trainings),
        "turns": sum(line.job.spec.episodes * _shorten(line.job).max_turns for line in left),
        "tokens": sum(guess.prompt_tokens + guess.sampled_tokens for guess in guesses),
        "gpu_hours": sum(guess.gpu_hours for guess in guesses),
        "core_hours": sum(on_cores) + sum(builds.values()),
        "models_to_build": builds,
        "usd": sum(line.usd(gpu_price) for line in left),
        "least_usd": sum(line.least_usd(gpu_price) for line in left),
        "unpriced": sorted({model for line in left for model in line.unpriced}),
    }


def _count_text(number: float) -> str:
    """Return a token count in four or five characters."""
    for unit, size in (("B", 1e9), ("M", 1e6), ("k", 1e3)):
        if number >= size:
            return f"{number / size:.3g}{unit}"
    return f"{number:.0f}"


def _spell_hours(hours: float) -> str:
    return f"{hours:,.1f} hours" if hours >= 1 else f"{hours * 60:.1f} minutes"


def _hours_text(guess: Estimate) -> str:
    if guess.hours is None:
        return "?"
    text = f"{guess.hours:.1f} h" if guess.hours >= 1 else f"{guess.hours * 60:.1f} min"
    return text + ("*" if guess.measured else "")
