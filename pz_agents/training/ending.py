"""Why a run has ended, as ``ending.json`` records it, and the command that trains it on."""

from pathlib import Path
from typing import Any, NamedTuple

from pz_agents.training._run_files import read_json, write_json
from pz_agents.types import StopReason
from pz_envs.errors import DataError

ENDING = "ending.json"


class Ending(NamedTuple):
    """A run's last step, and why it was the last.

    is_warm_start_cut: its limit has frozen a warm start that should learn on.
    minutes: the budget that it has used up, if that is the reason.
    """

    step: int
    reason: StopReason = "steps"
    is_warm_start_cut: bool = False
    minutes: float = 0.0


def write_ending(folder: Path, ending: Ending) -> None:
    """Record the ending of the run in ``folder``."""
    write_json(folder / ENDING, ending._asdict(), indent=1)


def read_ending(folder: Path, settings: Any = None) -> Ending:
    """Return a finished run's ending. One without a record counts as having taken its `steps`."""
    try:
        return Ending(**read_json(folder / ENDING))
    except DataError, TypeError:
        return Ending(settings.steps if settings else 0)


def has_open_length(settings: Any) -> bool:
    """Return whether `steps` may be only a limit, so that a resumed run may be given fewer."""
    has_warm_start = getattr(settings, "warm_start", None) is not None
    return has_warm_start or getattr(settings, "variant", None) == "text"


def advise_training_on(settings: Any, ending: Ending, run: str) -> tuple[str, ...]:
    """Return the words of the command that trains on the run in the folder ``run``."""
    resume: tuple[str, ...] = "pz-agents", "train", "--out", run
    if ending.reason == "minutes":
        return *resume, "--minutes", f"{max(2 * ending.minutes, 1):.3g}"
    if settings.minutes:  # the stored budget would end it again
        resume += "--minutes", f"{2 * settings.minutes:.3g}"
    if ending.is_warm_start_cut:
        # A resumed run keeps its warm start frozen. Another seed gives the new run other tasks.
        warm_steps = settings.warm_start.steps
        added = max(type(settings.warm_start)().steps - warm_steps, 0)
        return (
            *("pz-agents", "train", "--config", f"{run}/config.json", "--from", run),
            *("--seed", str(settings.seed + 1), "--steps", str(settings.steps + added)),
            *("--set", f"warm_start.steps={warm_steps + added}", "--out", f"{run}-2"),
        )
    steps = 2 * ending.step
    if ending.reason == "max_env_steps":
        budget = f"max_env_steps={2 * settings.max_env_steps}"
        return *resume, "--steps", str(max(steps, settings.steps)), "--set", budget
    if ending.reason == "early_stopping":
        return *resume, "--steps", str(max(steps, settings.steps))
    may_lower = has_open_length(settings) and steps < settings.steps
    if ending.reason != "steps" and steps <= settings.steps and not may_lower:
        steps = 2 * settings.steps
    return *resume, "--steps", str(steps)
