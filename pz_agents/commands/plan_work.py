"""Writes the second part of ``plan``: episodes, tokens, hours and dollars."""

import math
from collections.abc import Iterator, Sequence
from typing import Any

from pz_agents.algorithms import load_algorithm
from pz_agents.learner.memory import Plan, name_sampler
from pz_agents.llm_rl.rates import Rates, find_rates
from pz_agents.llm_rl.work import Range, Work, estimate_seconds, estimate_work
from pz_agents.models.size import LARGE_MODEL
from pz_agents.rollout.programs import single
from pz_agents.settings.rules.gpus import count_study_episodes
from pz_agents.training.settings import TrainSettings
from pz_envs.errors import ConfigError


def check_price(usd_per_hour: float | None) -> None:
    """Raise a ``ConfigError`` for a price that is no positive number."""
    if usd_per_hour is not None and not 0 < usd_per_hour < math.inf:
        raise ConfigError(f"--usd-per-hour is {usd_per_hour:g}; it must be a number above 0")


def describe_work(plan: Plan, tokenizer: str | None, usd_per_hour: float | None) -> Iterator[str]:
    """Yield the lines on a run's work; a time only for the cards whose rates were measured."""
    settings = plan.settings
    if not isinstance(plan.run_settings, TrainSettings):
        yield _describe_search(plan.run_settings)
        yield "No tokens and no time are estimated for a method with a world model."
        return
    work = estimate_work(plan, tokenizer)
    batch = f"{settings.groups_per_step:,} x {settings.group_size}"
    yield _row("episodes", f"{work.episodes:,}, in {settings.steps:,} steps of {batch}")
    if plan.gpus and plan.shape.parameters >= LARGE_MODEL and not settings.envs:
        published = 0 if settings.datasets else count_study_episodes(settings.env)
        if published and published != work.episodes:
            share = _round(100 * work.episodes / published)
            yield _row("", f"{share}% of the {published:,} that the R3L study plays in this game")
    if work.sampled.high:
        yield _row("tokens sampled", _write_range(work.sampled))
        turns = f"{work.turns:.0f} turn{'s' * (round(work.turns) > 1)}"
        yield _row("", f"the high end: episodes of {turns}, replies of {work.reply:,.0f} tokens")
    yield _row("tokens learned from", f"{_write_range(work.learned)}, prompts included")
    if work.sampled.high:
        yield _row("", "fewer where most groups have equal rewards, which teach nothing")
    cards = find_rates(plan.machine.gpu_bytes, plan.shape.parameters, name_sampler(plan))
    for measured in cards.values():
        yield from _describe_time(work, plan, measured, usd_per_hour)
    yield "The ranges are estimates, not limits. They leave out start-up and evaluations."
    if work.sampled.high and load_algorithm(settings.algorithm).program is not single:
        yield f"What {settings.algorithm} plays beside its batches is left out too."
    if settings.minutes is not None or settings.stop_early or settings.early_stopping:
        yield "`minutes`, `stop_early` or `early_stopping` may end the run before its last step."
    yield from (f"{note.rstrip('.')}." for note in work.notes)
    if not cards and plan.gpus:
        yield "No time: no rates of such a card are known. On one, run: pz-agents doctor speed"
    elif not cards:
        yield "No time: this CPU is not measured for a model of this size."


def _describe_search(settings: Any) -> str:
    turns = getattr(settings, "turns_per_step", 0)
    name, count = ("turns", turns) if turns else ("episodes", settings.episodes_per_step)
    return _row(name, f"{settings.steps * count:,}, in {settings.steps:,} steps")


def _describe_time(
    work: Work, plan: Plan, measured: Sequence[Rates], usd_per_hour: float | None
) -> Iterator[str]:
    rates, minutes = measured[0], plan.settings.minutes
    limit = math.inf if minutes is None else 60 * minutes
    hours = Range(*(min(end, limit) / 3600 for end in estimate_seconds(work, plan, measured)))
    cards = f"{plan.gpus} x {rates.card}" if plan.gpus else "this CPU"
    lossless = ", if they share the work without loss" if plan.gpus > 1 else ""
    yield _row("hours", f"{_write_range(hours)} on {cards}{lossless}")
    sources = ", ".join(dict.fromkeys(item.source for item in measured))
    is_scaled = not math.isclose(rates.parameters, plan.shape.parameters, rel_tol=0.05)
    scaled = f", scaled from {_round(rates.parameters)} parameters" if is_scaled else ""
    yield _row("", f"at the rates of {sources}, with {rates.sampler}'s sampler{scaled}")
    if usd_per_hour is not None:
        dollars = Range(*(usd_per_hour * end for end in hours))
        yield _row("dollars", f"{_write_range(dollars)}, at {usd_per_hour:g} an hour")


def _row(name: str, text: str) -> str:
    return f"{name:<21}{text}"


def _write_range(ends: Range) -> str:
    return " to ".join(dict.fromkeys(map(_round, ends)))


def _round(number: float) -> str:
    """Return a number with three significant digits, as in 0.0123, 12,300 or 1.23 M."""
    rounded = float(f"{number:.3g}")
    size, unit = (1e9, " B") if rounded >= 1e9 else (1e6, " M") if rounded >= 1e6 else (1, "")
    return f"{rounded / size:,.8f}".rstrip("0").rstrip(".") + unit
