"""What cells will take, what they have spent, and what a matrix may spend as a whole.

Tokens follow from a cell's own settings; how much of a limit is used, and how fast models run, are
the assumptions named below, which ``pz-bench plan`` prints beside its figures. A cell whose sister
(the same but for the seed) was measured takes that cell's time instead. Tables show no estimate.

A done cell costs what its files say: tokens at the model's price, or GPU hours. A running cell
costs its estimate, or what it has spent if that is more. A cell is started only while all of that
and its own estimate fit the limits of the matrix. Estimates can be too low, so running cells are
stopped as soon as what was really spent reaches a limit; they keep their episodes and stay pending.
Cells of API models also check the limits before every request: see ``metering.py``.
"""

from __future__ import annotations

import heapq
import inspect
import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, NamedTuple

import pydantic

from pz_agents.algorithms import load_algorithm
from pz_agents.config import Settings
from pz_agents.learner.memory import OBSERVATION_TOKENS, USED_REPLY, PromptTokens, size_text
from pz_agents.learner.workload import LEARN_FLOPS
from pz_agents.methods import LEARN
from pz_agents.models import find_recipe_model
from pz_agents.models._specs import PRETRAINED
from pz_agents.models.metering import Spending
from pz_agents.models.prices import Price, price_of
from pz_agents.priorzero.served import is_served
from pz_agents.sdk.loading import BUILT_IN, load_object
from pz_agents.training.settings import TrainSettings
from pz_agents.training.spending import check_priced, read_bill
from pz_bench import store
from pz_bench.cell import CellSpec, short_model, training_settings
from pz_bench.cell.contents import texts_in
from pz_bench.runner.cell_process import keeps_checkpoints
from pz_bench.runner.job import Job, Need
from pz_bench.runner.metering import UNITS, api_models, bill_others, describe_stop
from pz_bench.runner.node import Node, Schedule, model_of, need_of, parameters
from pz_bench.runner.protocol_tokens import PROTOCOL_ASSUMPTIONS, estimate_tokens
from pz_bench.runner.training_time import (
    DECODE_FLOPS,
    PREFILL_FLOPS,
    estimate_training,
)
from pz_bench.store.spending import read_spending
from pz_envs.catalog import find

_MOST_LISTED = 20
"""Cells of a published protocol that a plan lists one by one."""

USED_TURNS = 0.5
"""Share of the turns an episode may take that it takes. A language model in training takes all."""

EVALUATED_REPLY = 128
"""Tokens of a reply where the cell does not say how long one may be."""

REFLECTION = 1.3
"""Reports and guided retries of algorithms that reflect, beside the tokens of their attempts."""

GENERATE_FLOPS = DECODE_FLOPS
"""FLOPs a second of one 80 GB data-centre GPU while sampling (2 a parameter a token)."""

TRAIN_FLOPS = PREFILL_FLOPS
"""FLOPs a second of one 80 GB data-centre GPU while reading a prompt (2 a parameter a token)."""

CPU_FLOPS = 6e10
"""FLOPs a second of one CPU core, for models small enough to be run on it."""

_BRIEF_TOKENS = 30
"""Tokens of an observation for `mini`, whose prompts are brief and whose tokens are whole words."""

_BRIEF_REPLY = 8
"""Tokens of a reply of `mini`, which writes a command and no reasons."""

_LEARNED_TURN_SECONDS = 0.005
"""Seconds that a trainer without a search spends on learning for each turn, on one core."""

TURN_SECONDS = 0.005
"""Seconds of a turn of a player that only chooses, on one core."""

SIMULATION_SECONDS = 0.01
"""Seconds of a simulation in the true game."""

IMAGINED_SECONDS = 0.001
"""Seconds of a simulation in a world model of width 96, its share of learning included, on one
core."""

_SCORED_COMMANDS = 10
"""Commands of a state; a server reads the whole prompt again to score each."""

STORED_BYTES = 12
"""Bytes on disk for each token that a training has played: its id, its log-prob, its text."""


@dataclass(frozen=True, slots=True)
class Estimate:
    """What one cell will take.

    ``prompt_tokens`` are read once each (the prefix is cached), ``sampled_tokens`` written,
    ``trained_tokens`` gone through by the learner; of the first two, evaluation's are in
    ``evaluated_prompt_tokens`` and ``evaluated_sampled_tokens``. ``gpus`` is 0 for a cell that runs
    on one core. ``hours`` is wall clock, None where the speed of a server or of somebody's own
    agent is not known; ``measured`` says that it is the time a sister cell took.
    ``evaluation_hours`` are those of ``hours`` in which it has one GPU alone.
    """

    prompt_tokens: float
    sampled_tokens: float
    trained_tokens: float
    evaluated_prompt_tokens: float
    evaluated_sampled_tokens: float
    gpus: int
    hours: float | None
    measured: bool = False
    evaluation_hours: float = 0.0

    @property
    def gpu_hours(self) -> float:
        """GPUs x hours."""
        return self.gpus * ((self.hours or 0.0) - self.evaluation_hours) + self.evaluation_hours


def estimate(
    spec: CellSpec,
    sister_seconds: float | None = None,
    need: Need | None = None,
    prompts: PromptTokens | None = None,
) -> Estimate:
    """Return what a cell will take.

    Args:
        spec: of the cell.
        sister_seconds: a measured sister's wall clock.
        need: its GPUs; None: those that it takes of a node of eight.
        prompts: the tokens that a rehearsal measured; None: the assumed ones.
    """
    settings = training_settings(spec) if spec.is_trained else None
    need, model = need or need_of(spec), model_of(spec, settings)
    size = None if model is None or "openai:" in model else parameters(model)
    evaluated = _evaluated(spec, settings, prompts)
    reads, writes, learns = _trained(spec, settings, prompts)
    hours, alone = None, 0.0
    if size is not None:
        alone = _hours(size, Need(players=need.players), *evaluated, 0.0)
        if spec.trains and need.gpus and isinstance(settings, TrainSettings):
            hours = alone + estimate_training(size, settings, need, reads, writes).seconds / 3600
        else:
            hours = alone + _hours(size, need, reads, writes, learns)
    if sister_seconds is not None:
        hours = sister_seconds / 3600
    elif spec.model is None:
        search = _hours_without_model(spec, settings)
        hours = None if search is None else search + (hours or 0.0)
    reads, writes = reads + evaluated[0], writes + evaluated[1]
    alone = min(alone, hours or 0.0) * need.players
    measured = sister_seconds is not None
    return Estimate(reads, writes, learns, *evaluated, need.gpus, hours, measured, alone)


def estimate_step(spec: CellSpec, need: Need, prompts: PromptTokens) -> float:
    """Return the seconds of a training step's sampling or learning, whichever is longer."""
    settings, size = training_settings(spec), parameters(spec.model)
    if size is None:
        return 0.0
    reads, writes, _ = _trained(spec, settings, prompts)
    whole = estimate_training(size, settings, need, reads, writes)
    return float(max(whole.sampling, whole.learning) / settings.steps)


def _prompts_of(job: Job) -> PromptTokens | None:
    return None if job.rehearsal is None else job.rehearsal.tokens


class Disk(NamedTuple):
    """The bytes of a training on disk: at its ``peak``, and what is ``kept`` when it is over."""

    peak: int = 0
    kept: int = 0


def disk_use(job: Job) -> Disk:
    """Return what a job's training writes; zeros where it is over or has no memory plan."""
    if job.memory is None or not job.trains:
        return Disk()
    reads, writes, _ = _trained(job.spec, job.memory.settings, _prompts_of(job))
    policies = 2 * job.memory.policy_bytes  # the last and the best
    peak = job.memory.disk_bytes + int(STORED_BYTES * (reads + writes)) + policies
    return Disk(peak, peak if keeps_checkpoints(job.spec) else policies)


def sisters(cells: Sequence[tuple[CellSpec, float]]) -> Mapping[str, float]:
    """Return mean seconds by cell-without-its-seed of the (spec, seconds) that were measured."""
    times: dict[str, list[float]] = {}
    for spec, seconds in cells:
        times.setdefault(sister_key(spec), []).append(seconds)
    return {key: sum(values) / len(values) for key, values in times.items()}


def sister_key(spec: CellSpec) -> str:
    """Return what ``spec`` shares with its sisters of other seeds."""
    return spec.model_copy(update={"seed": 0}).model_dump_json()


def assumptions(rehearsed: bool = False) -> str:
    """Return, for people, what the figures rest on."""
    where = " where the rehearsal measured none" if rehearsed else ""
    return (
        "These figures are arithmetic, not measurements, except hours marked *, which another seed "
        f"took. Assumed: all turns in training and {USED_TURNS:.0%} in evaluation, "
        f"{USED_REPLY:.0%} of the longest reply, {OBSERVATION_TOKENS} tokens an observation "
        f"(mini: {_BRIEF_TOKENS}, and {_BRIEF_REPLY} a reply){where}, and "
        f"prompts that stay in the cache; a GPU samples at {DECODE_FLOPS / 1e12:.0f} and learns at "
        f"{LEARN_FLOPS / 1e12:.0f} TFLOP/s. Training on GPUs counts attention, recomputation, the "
        "reference model, the critic, moving weights and saving."
    )


def _evaluated(spec: CellSpec, settings: Any, prompts: PromptTokens | None) -> tuple[float, float]:
    """Return (read, written) in evaluation."""
    if spec.model is None:
        return 0.0, 0.0
    if tokens := estimate_tokens(spec):
        return spec.episodes * tokens.prompts, spec.episodes * tokens.replies
    longest = EVALUATED_REPLY if settings is None else settings.max_new_tokens
    reply = float(spec.agent_kwargs.get("max_new_tokens", longest))
    return _play(spec.model, spec.episodes, max(1.0, USED_TURNS * spec.max_turns), reply, prompts)


def _trained(
    spec: CellSpec, settings: Any, prompts: PromptTokens | None
) -> tuple[float, float, float]:
    """Return (read, written, learned from) in training.

    A language model that guides the search with a world model judges each turn that is collected,
    with half of the turns before it in view.
    """
    guide = getattr(settings, "language", None)
    if not spec.trains or (spec.model is None and guide is None):
        return 0.0, 0.0, 0.0
    if guide is not None:
        used = max(1.0, USED_TURNS * settings.max_turns)
        turns = _collected_turns(settings)
        reads = turns * (1 + min(guide.history, used / 2)) * _observation_tokens(str(guide.model))
        reads = turns * prompts.later if prompts else reads
        speaks = guide.reasoning or guide.ranks
        writes = turns * USED_REPLY * guide.max_new_tokens if speaks else 0.0
        return reads, writes, (reads + writes) if settings.trains_language else 0.0
    from pz_agents.prompting.reflect_retry import RetryOptions  # with it come all agents

    attempts = settings.steps * settings.groups_per_step * settings.group_size
    reads, writes = _play(
        spec.model, attempts, settings.max_turns, settings.max_new_tokens, prompts
    )
    if isinstance(load_algorithm(spec.algorithm).defaults, RetryOptions):
        reads, writes = REFLECTION * reads, REFLECTION * writes
    return reads, writes, (reads + writes) * settings.iterations


def _play(
    model: str | None, episodes: float, turns: float, reply: float, prompts: PromptTokens | None
) -> tuple[float, float]:
    written = min(reply, _BRIEF_REPLY) if model in PRETRAINED else USED_REPLY * reply
    read = prompts.total(turns) if prompts else turns * _observation_tokens(model)
    return episodes * read, episodes * turns * written


def _observation_tokens(model: str | None) -> int:
    is_brief = model in (*PRETRAINED, "mini-prior") or find_recipe_model(model)
    return _BRIEF_TOKENS if is_brief else OBSERVATION_TOKENS


def _collected_turns(settings: Any) -> float:
    """Return the turns that a trainer of ``TRAINERS`` plays in its whole training."""
    turns = getattr(settings, "turns_per_step", None)
    turns = turns or settings.episodes_per_step * max(1.0, USED_TURNS * settings.max_turns)
    return float(settings.steps * turns)


def _hours_without_model(spec: CellSpec, settings: Any) -> float | None:
    """Return the hours of a cell that no language model plays, by what plays it."""
    turns = spec.episodes * max(1.0, USED_TURNS * spec.max_turns)
    if settings is None:
        if spec.algorithm not in BUILT_IN:
            return None
        search = inspect.signature(load_object(spec.algorithm)).parameters.get("simulations")
        if search is None:
            return turns * TURN_SECONDS / 3600
        simulations = float(spec.agent_kwargs.get("simulations", search.default))
        return turns * simulations * SIMULATION_SECONDS / 3600
    collected = _collected_turns(settings) if spec.trains else 0.0
    turns += collected
    if not hasattr(settings, "network"):
        return (turns * TURN_SECONDS + collected * _LEARNED_TURN_SECONDS) / 3600
    width: float = settings.network.embed / 96
    simulations = float(settings.search.simulations)
    return float(turns * simulations * IMAGINED_SECONDS * max(1.0, width**2) / 3600)


def _hours(size: float, need: Need, reads: float, writes: float, learns: float) -> float:
    """Return the hours that a language model of ``size`` parameters computes on these GPUs."""
    if need.gpus == 0:
        return 2 * size * (reads + writes + 3 * learns) / CPU_FLOPS / 3600
    sampling = 2 * size * (reads / TRAIN_FLOPS + writes / GENERATE_FLOPS)
    learning = 8 * size * learns / LEARN_FLOPS  # with recomputation
    # Engines and ranks work one after the other.
    return (sampling / max(need.engines, 1) + learning / max(need.ranks, 1)) / 3600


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


def expected(spec: CellSpec, guess: Estimate, price: Price | None, gpu_price: float) -> Cost:
    """Return what a cell is estimated to cost; a priced model reads its whole context each turn."""
    turns = max(1.0, USED_TURNS * spec.max_turns)
    reads, writes = guess.evaluated_prompt_tokens, guess.evaluated_sampled_tokens
    most = float(spec.episodes * spec.max_tokens)
    if estimate_tokens(spec):  # each prompt is counted whole already
        turns, most = spec.max_turns, reads
    elif price is not None:
        # Turn k reads what the k turns before it added: the sum over k of an arithmetic row.
        reads = (reads + writes) * (turns + 1) / 2
    reads = min(reads, most) if spec.model else 0.0
    usd = guess.gpu_hours * gpu_price
    if price is not None:
        usd = (reads * price.read + writes * price.write) / 1e6
    return Cost(usd, reads + writes, spec.episodes * turns, guess.hours or 0.0)


def estimate_prior_usd(spec: CellSpec, prices: Mapping[str, Price]) -> float:
    """Return what a cell's served prior bills if every turn takes a request.

    Returns, kept replies and proposals save many of these, so no limit is held against it.
    """
    settings: Any = training_settings(spec) if spec.is_trained else None
    language = getattr(settings, "language", None)
    if language is None or not is_served(language.model):
        return 0.0
    if (price := price_of(language.model, prices)) is None:
        return 0.0
    used = max(1.0, USED_TURNS * settings.max_turns)
    turns = spec.episodes * max(1.0, USED_TURNS * spec.max_turns)
    if spec.trains:  # an evaluation plays with the search, and with the prior alone
        evaluations = math.ceil(settings.steps / (settings.eval_every or settings.save_every))
        episodes = spec.episodes if settings.eval_episodes == "all" else settings.eval_episodes
        turns += _collected_turns(settings) + 2 * evaluations * episodes * used
    prompt = (2 + min(language.history, used / 2)) * OBSERVATION_TOKENS  # with the rules
    if language.as_asked().ranks:
        return price.usd(Spending(round(turns * prompt), round(turns * language.max_new_tokens)))
    return price.usd(Spending(round(turns * prompt * _SCORED_COMMANDS)))


def estimate_learning_usd(spec: CellSpec, prices: Mapping[str, Price]) -> float:
    """Return what a learning agent's API model bills for one request a turn, without `learn`."""
    settings: Any = training_settings(spec) if spec.algorithm == LEARN else None
    if settings is None or (price := price_of(settings.model, prices)) is None:
        return 0.0
    turns = max(1.0, USED_TURNS * min(settings.max_turns, spec.max_turns))
    episodes = spec.episodes + spec.trains * settings.steps * settings.episodes_per_step
    reads, writes = _play(settings.model, episodes, turns, EVALUATED_REPLY, None)
    return price.usd(Spending(round((reads + writes) * (turns + 1) / 2), round(writes)))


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
    folder = store.cell_folder(runs, job.id)
    if not (folder / store.CELL).exists():
        return Cost()
    finished = store.read_totals(folder)
    billed = read_spending(folder) or Spending(finished.prompt_tokens, finished.sampled_tokens)
    cell = store.read_cell(folder)
    running = job.seconds if job.state == "running" else 0.0
    is_recorded = cell.gpu_seconds is not None and job.need.gpus
    gpu_seconds = (cell.gpu_seconds or 0.0) if is_recorded else guess.gpus * cell.seconds
    gpu_hours = (gpu_seconds + guess.gpus * running) / 3600
    usd = gpu_hours * gpu_price if price is None else price.usd(billed)
    tokens = float(billed.prompt_tokens + billed.sampled_tokens)
    for other, other_price in bill_others(folder, job.spec, prices):
        usd += other_price.usd(other) if other_price else 0.0
        tokens += other.prompt_tokens + other.sampled_tokens
    training = read_bill(folder / store.TRAIN)
    usd += training.usd(prices) or 0.0
    tokens += training.total.prompt_tokens + training.total.sampled_tokens
    return Cost(usd, tokens, float(finished.turns), (cell.seconds + running) / 3600)


def find_left(
    runs: Path, jobs: Sequence[Job], limits: Limits, prices: Mapping[str, Price], gpu_price: float
) -> dict[str, float]:
    """Return the dollars and the tokens that ``jobs`` may still spend, where they are limited."""
    kept = {job.id: job for job in jobs if not job.fresh}.values()
    costs = [
        spent(runs, job, estimate(job.spec), price_of(job.spec.model, prices), gpu_price, prices)
        for job in kept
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
    again only while it runs.

    Args:
        runs: the store.
        jobs: every job of the matrix; those done before count too.
        limits: of all of them together.
        prices: of models, by glob.
        gpu_price: dollars for one GPU and one hour.
        on_cpu: the machine has no GPU, so cells that would take one cost no GPU hours.

    Raises:
        ConfigError: dollars are limited, and a model behind a server has no price.
    """
    wanted = {name: most for name, most in limits.model_dump().items() if most is not None}
    for model in (
        {model for job in jobs for model in api_models(job.spec)} if "usd" in wanted else ()
    ):
        check_priced(model, prices)
    costs: dict[str, Cost] = {}  # by job; of those that run, what it will be if that is more
    started: dict[str, Job] = {}

    def cost(job: Job, *, estimated: bool) -> Cost:
        """Return what a job has taken; if ``estimated``, its estimate where that is more."""
        guess = estimate(job.spec, need=Need() if on_cpu else job.need)
        price = price_of(job.spec.model, prices)
        so_far = spent(runs, job, guess, price, gpu_price, prices)
        if not estimated or (job.spec.trains and not job.trains):  # the costly part is over
            return so_far
        return Cost(*map(max, so_far, expected(job.spec, guess, price, gpu_price)))

    def may_not(job: Job) -> str | None:
        if not wanted:
            return None
        if not costs:
            costs.update({other.id: cost(other, estimated=False) for other in jobs})
        running = job.state == "running"
        for other in list(started.values()):
            costs[other.id] = cost(other, estimated=other.state == "running" and not running)
            if other.state not in ("running", "owed"):
                del started[other.id]
        total = costs if running else {**costs, job.id: cost(job, estimated=True)}
        for unit, limit in wanted.items():
            amount = math.fsum(getattr(part, unit) for part in total.values())
            if amount > limit * _SLACK and running:
                return describe_stop(unit, limit)
            if amount > limit * _SLACK:
                return (
                    f"with this cell the study would have taken about {amount:,.4g} of "
                    f"{limit:,.4g} {unit}; raise the limit to go on"
                )
        if not running:
            costs[job.id], started[job.id] = total[job.id], job
        return None

    return may_not


class Booking(NamedTuple):
    """GPUs that a cell has from hour ``start`` to hour ``end`` of a run, and if it ``trains``."""

    start: float
    end: float
    devices: tuple[str, ...]
    trains: bool


@dataclass(frozen=True, slots=True)
class Line:
    """One cell of the plan."""

    job: Job
    estimate: Estimate
    price: Price | None = None
    bookings: Sequence[Booking] = ()
    served_usd: float = 0.0

    def usd(self, gpu_price: float) -> float:
        """Return what the cell is estimated to cost, in dollars."""
        return expected(self.job.spec, self.estimate, self.price, gpu_price).usd + self.served_usd


def lines(jobs: Sequence[Job], node: Node, prices: Mapping[str, Price]) -> list[Line]:
    """Return the plan's lines in the order of ``jobs``; ``prices`` are those of a matrix."""
    known = sisters([(job.spec, job.measured_seconds) for job in jobs if job.measured_seconds > 0])
    prompts = {job.id: _prompts_of(job) for job in jobs}
    guesses = {
        job.id: estimate(
            job.spec, known.get(sister_key(job.spec)), job.need, prompts.get(job.source or job.id)
        )
        for job in jobs
    }
    bookings = _book(jobs, guesses, node)
    return [
        Line(
            job,
            guesses[job.id],
            price_of(job.spec.model, prices),
            bookings.get(job.id, ()),
            estimate_prior_usd(job.spec, prices) + estimate_learning_usd(job.spec, prices),
        )
        for job in jobs
    ]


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
    layout = "{0:16}  {1:8} {2:>10} {3:>7} {4:>4} {5:>8}"
    layout += " {7:>6} {8:>5} {9:>7} {10:>9} {11:>9}  {6}" if on_gpus else "  {6}"
    heads = ["cell", "state", "episodes", "tokens", "GPUs", "hours", "what"]
    rows = [layout.format(*heads, "start", "ranks", "engines", "a rank", "disk")]
    for line in cells:
        spec, guess = line.job.spec, line.estimate
        rows.append(
            layout.format(
                line.job.id,
                store._state_name(line.job.state),
                f"{spec.episodes} x {spec.max_turns}",
                _count_text(guess.prompt_tokens + guess.sampled_tokens),
                guess.gpus or "-",
                _hours_text(guess),
                line.job.title,
                *_node_texts(line),
            )
        )
    table, rows = rows, []
    owed = sum(line.job.state == "owed" for line in cells)
    sums = _sum_unfinished(found, gpu_price)
    further = f", with {sums['evaluations']} further evaluations" if sums["evaluations"] else ""
    rows.append(
        f"{owed} of {len(cells)} cells are pending; "
        f"all {sums['cells']} that are not done{further}: "
        f"at most {sums['turns']:,} turns of evaluation, "
        f"about {_count_text(sums['tokens'])} tokens, "
        f"{sums['gpu_hours']:,.0f} GPU hours, {sums['core_hours']:,.2f} core hours, "
        f"${sums['usd']:,.2f}"
    )
    if builds := sums["models_to_build"]:
        named = ", ".join(f"{name} ({hours * 60:.1f} min)" for name, hours in builds.items())
        rows.append(f"these hours include models that are built once from their recipes: {named}")
    if on_gpus:
        fit = sum(line.job.fits for line in cells)
        rows.append(
            f"on {node.machine}: {fit} of {len(cells)} cells fit, and take "
            f"{sums['node_hours']:,.1f} hours; disk: {size_text(sums['peak_bytes'])} at most, "
            f"{size_text(sums['kept_bytes'])} at the end, {size_text(store.free_bytes(runs))} free"
        )
        if sums["peak_bytes"] > store.free_bytes(runs):
            rows.append(f"warning: {runs} has too little room; name a larger disk with --runs")
    if spread := [line.estimate for line in cells if line.job.trains and line.estimate.gpus > 1]:
        rows.append(
            f"{len(spread)} cells train on several GPUs and are then evaluated on one, which takes "
            f"up to {max(guess.evaluation_hours for guess in spread):,.1f} hours a cell"
        )
    plans = [line.job.memory for line in cells if line.job.memory and line.job.fits]
    if short := [plan.longest_row for plan in plans if not plan.fits_every_row]:
        rows.append(
            f"in {len(short)} cells (!) the longest episodes do not fit a rank and are not learned "
            f"from whole; rows of {min(short):,} tokens fit in all"
        )
    if any(estimate_tokens(line.job.spec) for line in cells):
        table = _sum_by_family(cells) if len(cells) > _MOST_LISTED else table
        return "\n".join([*table, PROTOCOL_ASSUMPTIONS, *rows])
    return "\n".join([*rows, *table, assumptions(any(line.job.rehearsal for line in found))])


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
    rehearsed = any(line.job.rehearsal for line in found)
    return {"cells": cells, "left": left, "assumptions": assumptions(rehearsed)}


def _sum_unfinished(plan: Sequence[Line], gpu_price: float) -> Mapping[str, Any]:
    left = [line for line in plan if line.job.state != "done"]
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
    builds = _hours_to_build([line.job.spec for line in left])
    on_cores = [guess.hours or 0.0 for guess in guesses if guess.gpus == 0]
    return {
        "cells": sum(not line.job.source for line in left),
        "evaluations": sum(bool(line.job.source) for line in left),
        "node_hours": max((booking.end for booking, _ in booked), default=0.0),
        "peak_bytes": max(on_disk, default=0),
        "kept_bytes": sum(disk.kept for _, disk in trainings),
        "turns": sum(line.job.spec.episodes * line.job.spec.max_turns for line in left),
        "tokens": sum(guess.prompt_tokens + guess.sampled_tokens for guess in guesses),
        "gpu_hours": sum(guess.gpu_hours for guess in guesses),
        "core_hours": sum(on_cores) + sum(builds.values()),
        "models_to_build": builds,
        "usd": sum(line.usd(gpu_price) for line in left),
    }


def _hours_to_build(specs: Sequence[CellSpec]) -> dict[str, float]:
    """Return the core hours of each model of ``specs`` that is still to be built from a recipe."""
    models = {
        model_of(spec, training_settings(spec) if spec.is_trained and not spec.model else None)
        for spec in specs
    }
    models |= {text for spec in specs for text in texts_in(dict(spec.train))}  # e.g. a teacher
    recipes = {model: find_recipe_model(model) for model in sorted(filter(None, models))}
    return {
        short_model(model): _hours(recipe.parameters, Need(), 0.0, 0.0, recipe.tokens)
        for model, recipe in recipes.items()
        if recipe and not recipe.folder.is_dir()
    }


def _count_text(number: float) -> str:
    """Return a token count in four or five characters."""
    for unit, size in (("B", 1e9), ("M", 1e6), ("k", 1e3)):
        if number >= size:
            return f"{number / size:.3g}{unit}"
    return f"{number:.0f}"


def _hours_text(guess: Estimate) -> str:
    if guess.hours is None:
        return "?"
    text = f"{guess.hours:.1f}" if guess.hours >= 0.1 else f"{guess.hours * 60:.1f} min"
    return text + ("*" if guess.measured else "")
