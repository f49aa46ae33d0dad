"""What ``pz-bench plan`` prints: each cell's estimate and GPUs, as text or for JSON."""

import heapq
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

from pz_agents.config.files import spell_setting
from pz_agents.config.origins import flatten_settings
from pz_agents.learner.memory import size_text
from pz_agents.models.metering import sum_spending
from pz_agents.models.prices import Price, Spending, price_of, without_address
from pz_agents.training.progress import format_seconds
from pz_bench import store
from pz_bench.cell import CellSpec, training_settings
from pz_bench.runner.allowance import api_models
from pz_bench.runner.bill_range import BILL_ASSUMPTIONS, FURTHER_TOKENS
from pz_bench.runner.downloads import list_models
from pz_bench.runner.estimates import (
    ASSUMPTIONS,
    Disk,
    disk_use,
    estimate_bill,
    list_models_to_build,
    sister_key,
)
from pz_bench.runner.job import Job
from pz_bench.runner.node import Node, model_of
from pz_bench.runner.protocol_tokens import PROTOCOL_ASSUMPTIONS, estimate_tokens
from pz_bench.runner.refusals import explain_refusal
from pz_bench.texttable import count
from pz_envs.catalog import find

_MOST_DIFFERENCES = 2
"""Settings that a line shows to tell its cell from others of the same title."""

_MOST_LISTED = 20
"""Cells of a published protocol that a plan lists one by one."""


@dataclass(frozen=True, slots=True)
class Line:
    """One cell of the plan.

    ``bill`` has the tokens of a model that is served or has a ``price``; of a range, its upper end.
    ``hours`` is the mean time of its finished seeds; None without any. ``unpriced`` are its API
    models that have no price.
    """

    job: Job
    bill: Spending
    price: Price | None
    hours: float | None
    unpriced: Sequence[str]
    is_refused: bool

    @property
    def tokens(self) -> int:
        """The tokens that are read and written for ``bill``."""
        return self.bill.prompt_tokens + self.bill.sampled_tokens

    @property
    def gpu_hours(self) -> float:
        """Its GPUs times its measured hours; 0 without these."""
        return self.job.need.gpus * (self.hours or 0.0)

    def usd(self, gpu_price: float) -> float:
        """Return what the cell is estimated to cost, in dollars; of a range, its upper end."""
        billed = self.price.usd(self.bill) if self.price else 0.0
        return billed if self.price and self.job.spec.model else billed + self.gpu_hours * gpu_price

    def least_usd(self, gpu_price: float) -> float:
        """Return the lower end of the cell's range; without a range, its estimate."""
        if self.job.bill and self.price:
            return self.price.usd(self.job.bill.low)
        return self.usd(gpu_price)


def _shorten(job: Job) -> CellSpec:
    """Return a job's cell with no more turns than its game was seen to have."""
    if job.longest in (None, job.spec.max_turns):
        return job.spec
    return job.spec.model_copy(update={"max_turns": job.longest})


def lines(jobs: Sequence[Job], prices: Mapping[str, Price]) -> list[Line]:
    """Return the plan's lines in the order of ``jobs``; ``prices`` are those of a matrix."""
    times: dict[str, list[float]] = {}
    for job in jobs:
        if job.measured_seconds > 0:
            times.setdefault(sister_key(job.spec), []).append(job.measured_seconds)
    hours = {key: sum(seconds) / len(seconds) / 3600 for key, seconds in times.items()}
    return [_make_line(job, prices, hours.get(sister_key(job.spec))) for job in jobs]


def _make_line(job: Job, prices: Mapping[str, Price], hours: float | None) -> Line:
    spec = job.spec
    model = model_of(spec, training_settings(spec) if spec.is_trained else None) or ""
    is_served = model.startswith("openai:")
    # A local prior is never billed, whichever price matches its name.
    price = price_of(model, prices) if is_served or spec.model else None
    is_refused = job.state == "not_run" and explain_refusal(spec) is not None
    bill = Spending()
    if (is_served or price) and not is_refused:
        has_trained = bool(job.trained_by) and not job.trains
        estimate = partial(estimate_bill, _shorten(job), job.prompts, has_trained=has_trained)
        bill = job.bill.high if job.bill else estimate()
    return Line(job, bill, price, hours, _list_unpriced(job, prices), is_refused)


def _list_unpriced(job: Job, prices: Mapping[str, Price]) -> list[str]:
    models = (*api_models(job.spec), *list_models(job.spec))
    served = (model for model in models if model.startswith("openai:"))
    return sorted({without_address(model) for model in served if not price_of(model, prices)})


def to_text(found: Sequence[Line], gpu_price: float, node: Node, runs: Path) -> str:
    """Return the plan for a terminal; further evaluations are counted and have no line.

    Args:
        found: the plan.
        gpu_price: dollars for one GPU and one hour.
        node: what it was made for.
        runs: the store.
    """
    cells = [line for line in found if not line.job.source]
    on_gpus = any(line.job.need.gpus for line in cells)
    layout = "{0:16}  {1:8} {2:>10} {3:>7} {4:>4} {5:>7}"
    layout += " {7:>5} {8:>7} {9:>9} {10:>9}  {6}" if on_gpus else "  {6}"
    heads = ["cell", "state", "episodes", "tokens", "GPUs", "time", "what"]
    rows = [layout.format(*heads, "ranks", "engines", "a rank", "disk")]
    names = _name_cells([line.job for line in cells])
    for line in cells:
        spec = line.job.spec
        rows.append(
            layout.format(
                line.job.id,
                store._state_name(line.job.state),
                f"{spec.episodes} x {spec.max_turns}",
                _count_text(line.tokens),
                line.job.need.gpus or "-",
                "?" if line.hours is None else format_seconds(3600 * line.hours),
                names[line.job.id],
                *_node_texts(line),
            )
        )
    table, rows = rows, []
    owed = sum(line.job.state == "owed" for line in cells)
    sums = _sum_unfinished(found, gpu_price, node)
    evaluations = sums["evaluations"]
    further = f", with {count(evaluations, 'further evaluation')}" if evaluations else ""
    refused = sum(line.is_refused for line in cells)
    possible = " and can run" if refused else ""
    tokens = f" and about {_count_text(sums['tokens'])} billed tokens" * bool(sums["tokens"])
    rows.append(
        f"{owed} of {len(cells)} cells are pending; "
        f"all {sums['cells']} that are not done{possible}{further}: "
        f"at most {sums['turns']:,} turns of evaluation{tokens}, {_cost_text(sums)}"
    )
    rows += _describe_time(sums)
    rows += _describe_range(cells)
    if refused:
        rows.append(f"{refused} cells cannot run on any machine; the reasons follow the table")
    if builds := sums["models_to_build"]:
        rows.append(f"models that are first built once from their recipes: {', '.join(builds)}")
    if on_gpus:
        fit = sum(line.job.fits for line in cells)
        rows.append(
            f"on {node.machine}: {fit} of {len(cells)} cells fit; "
            f"disk: {size_text(sums['peak_bytes'])} at most, "
            f"{size_text(sums['kept_bytes'])} at the end, {size_text(store.free_bytes(runs))} free"
        )
        if sums["peak_bytes"] > store.free_bytes(runs):
            rows.append(f"warning: {runs} has too little room; name a larger disk with --runs")
    plans = [line.job.memory for line in cells if line.job.memory and line.job.fits]
    if short := [plan.longest_row for plan in plans if not plan.fits_every_row]:
        rows.append(
            f"in {len(short)} cells (!) the longest episodes do not fit a rank and are not learned "
            f"from whole; rows of {min(short):,} tokens fit in all"
        )
    if any(estimate_tokens(line.job.spec) for line in cells):
        table = _sum_by_family(cells) if len(cells) > _MOST_LISTED else table
        return "\n".join([*table, *_list_assumptions(found), *rows])
    return "\n".join([*rows, *_describe_prompts(cells), *_list_assumptions(found), *table])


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


def _describe_time(sums: Mapping[str, Any]) -> list[str]:
    """Return lines on the time of the cells that have a finished seed, and on the others."""
    rows = []
    if sums["hours"]:
        rows.append(
            f"cells with a finished seed take {format_seconds(3600 * sums['hours'])} in all"
        )
    if sums["untimed"]:
        rows.append(f"no time yet for {count(sums['untimed'], 'cell')}: run one seed to measure it")
    return rows


def _cost_text(sums: Mapping[str, Any]) -> str:
    """Return the dollars of all cells, and what they leave out."""
    least_usd, usd = sums["least_usd"], sums["usd"]
    dollars = f"${usd:,.2f}"
    if least_usd < usd:
        dollars = f"{_dollars_text(least_usd)} to {_dollars_text(usd)}"
    missing = []
    if sums["unpriced"]:
        missing.append(f"no price for {', '.join(sums['unpriced'])} (--price)")
    if sums["untimed_on_gpus"]:
        missing.append(f"no dollars yet for the GPUs of {count(sums['untimed_on_gpus'], 'cell')}")
    if not missing:
        return dollars
    known = f"at least {dollars}, with " if usd >= 0.01 else ""
    return known + " and ".join(missing)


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
        f"the range is from scripted episodes: {count(shortest, 'turn')} with bare replies, up to "
        f"{count(longest, 'turn')} with replies of {high.sampled_tokens / high.requests:,.0f} "
        "tokens. A model that ends sooner costs less",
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


def _list_assumptions(plan: Sequence[Line]) -> list[str]:
    def describe(job: Job) -> str:
        if estimate_tokens(job.spec):
            return PROTOCOL_ASSUMPTIONS
        return BILL_ASSUMPTIONS if job.bill else ASSUMPTIONS

    return list(dict.fromkeys(describe(line.job) for line in plan if line.tokens))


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
        tokens = sum(line.tokens for line in group)
        rows.append(layout.format(len(group), pending, _count_text(tokens), name))
    return [*rows, "--json lists every cell."]


def _node_texts(line: Line) -> list[str]:
    """Return a cell's learner ranks and engines, a rank's peak memory, and its disk."""
    memory, peak = line.job.memory, disk_use(line.job).peak
    mark = "!" if memory and not memory.fits_every_row else ""
    return [
        str(line.job.need.ranks or "-"),
        str(line.job.need.engines or "-"),
        mark + size_text(memory.learner_bytes) if memory else "-",
        size_text(peak) if peak else "-",
    ]


def as_data(found: Sequence[Line], gpu_price: float, node: Node) -> dict[str, Any]:
    """Return the plan for JSON: ``cells``, ``left`` (sums over cells not done), ``assumptions``."""
    cells = [
        {
            "id": line.job.id,
            "state": line.job.state,
            "reason": line.job.reason,
            "command": line.job.command,
            "changed": line.job.changed,
            "other_defaults": line.job.other_defaults,
            "title": line.job.title,
            "algorithm": line.job.spec.player,
            "env": line.job.spec.env,
            "model": line.job.spec.model,
            "seed": line.job.spec.seed,
            "episodes": line.job.spec.episodes,
            "max_turns": line.job.spec.max_turns,
            "prompt_tokens": line.bill.prompt_tokens,
            "sampled_tokens": line.bill.sampled_tokens,
            "gpus": line.job.need.gpus,
            "hours": line.hours,
            "usd": round(line.usd(gpu_price), 6),
            "least_usd": round(line.least_usd(gpu_price), 6),
            "unpriced": list(line.unpriced),
            "source": line.job.source or None,
            "fits": line.job.fits,
            "ranks": line.job.need.ranks,
            "engines": line.job.need.engines,
            "learner_bytes": line.job.memory and line.job.memory.learner,
            "engine_bytes": line.job.memory and line.job.memory.engine,
            "disk_bytes": disk_use(line.job)._asdict(),
            "rehearsal": line.job.rehearsal and line.job.rehearsal.as_data(),
        }
        for line in found
    ]
    left = _sum_unfinished(found, gpu_price, node)
    return {"cells": cells, "left": left, "assumptions": " ".join(_list_assumptions(found))}


def _sum_unfinished(plan: Sequence[Line], gpu_price: float, node: Node) -> Mapping[str, Any]:
    left = [line for line in plan if line.job.state != "done" and not line.is_refused]
    untimed = [line for line in left if line.hours is None]
    disk = _sum_disk([line.job for line in left if line.job.trains and line.job.fits], node)
    return {
        "cells": sum(not line.job.source for line in left),
        "evaluations": sum(bool(line.job.source) for line in left),
        "peak_bytes": disk.peak,
        "kept_bytes": disk.kept,
        "turns": sum(line.job.spec.episodes * _shorten(line.job).max_turns for line in left),
        "tokens": sum(line.tokens for line in left),
        "hours": sum(line.hours or 0.0 for line in left),
        "gpu_hours": sum(line.gpu_hours for line in left),
        "untimed": len(untimed),
        "untimed_on_gpus": sum(line.job.need.gpus > 0 for line in untimed),
        "models_to_build": list_models_to_build([line.job.spec for line in left]),
        "usd": sum(line.usd(gpu_price) for line in left),
        "least_usd": sum(line.least_usd(gpu_price) for line in left),
        "unpriced": sorted({model for line in left for model in line.unpriced}),
    }


def _sum_disk(trainings: Sequence[Job], node: Node) -> Disk:
    """Return the disk space of trainings, in any order: at worst the largest come last."""
    fewest_gpus = min((job.need.gpus for job in trainings if job.need.gpus), default=1)
    side_by_side = len(node.devices) // fewest_gpus
    disks = [disk_use(job) for job in trainings]
    kept = sum(disk.kept for disk in disks)
    temporary = heapq.nlargest(side_by_side, (disk.peak - disk.kept for disk in disks))
    return Disk(kept + sum(temporary), kept)


def _count_text(number: float) -> str:
    """Return a token count in four or five characters."""
    for unit, size in (("B", 1e9), ("M", 1e6), ("k", 1e3)):
        if number >= size:
            return f"{number / size:.3g}{unit}"
    return f"{number:.0f}" if number else "-"
