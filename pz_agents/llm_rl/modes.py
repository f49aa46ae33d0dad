"""The modes of ``pz-agents train``: both, train, explore and bench.

An explorer and a trainer may be two commands that share a folder. Episodes go through
``experience.db`` and weights through ``weights/``. Either command may be killed and started again.
The setting ``batches_ahead`` says how far the explorer plays ahead; at 0 the two take turns.
"""

import contextlib
import csv
import io
import logging
import math
import shlex
import time
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

from pz_agents.llm_rl.collector import Player, find_first_group
from pz_agents.llm_rl.fresh_start import resolve_fresh_model
from pz_agents.llm_rl.layout import survive_engines
from pz_agents.llm_rl.publishing import load_published
from pz_agents.rollout import ExperienceStore
from pz_agents.rollout.loop import FailureBudget
from pz_agents.runtime.deadline import check_deadline
from pz_agents.training import checkpoint
from pz_agents.training.metrics import (
    plot_bench,
)
from pz_agents.training.resuming import check_stored, keep_stored_values, write_settings
from pz_agents.training.run import OnProgress, train_with
from pz_agents.training.settings import TrainSettings
from pz_agents.training.verdict import PolicyPath
from pz_envs.errors import ConfigError
from pz_envs.files import write_atomic

_logger = logging.getLogger(__name__)


BENCH_EPISODES = 100
"""Episodes with which ``bench`` measures a checkpoint, where the settings name none."""


_POLL_SECONDS = 0.05

_REMIND_SECONDS = 60.0


@survive_engines
def train_both(
    settings: Any,
    folder: Path,
    *,
    resume: str = "auto",
    on_progress: OnProgress | None = None,
    **parts: Any,
) -> PolicyPath:
    """Play and train; in one process where they take turns.

    A fleet plays where the settings of a language model ask for workers, engines or Ray, or let
    episodes be played ahead, for which one worker is enough.

    Arguments, result and errors are those of ``train``, and:

    Raises:
        ConfigError: Ray is asked for and does not start.
        InfraError: a worker died three times over the same tasks.
    """
    return train_with(settings, Path(folder), resume, on_progress, parts, plays_ahead=True)


def train_only(
    settings: TrainSettings,
    folder: Path,
    *,
    resume: str = "auto",
    on_progress: OnProgress | None = None,
) -> Path:
    """Train on what an explorer, a process of its own, plays into the same folder."""
    reminded = time.monotonic()

    def wait(ready: int, needed: int) -> None:
        nonlocal reminded
        check_deadline()
        if time.monotonic() - reminded > _REMIND_SECONDS:
            reminded = time.monotonic()
            _logger.warning(
                "%d of %d groups are ready; is `pz-agents train --mode explore --out %s` running?",
                ready,
                needed,
                shlex.quote(str(folder)),
            )
        time.sleep(_POLL_SECONDS)

    return train_with(settings, Path(folder), resume, on_progress, {"wait": wait})


def explore(
    settings: TrainSettings,
    folder: Path,
    *,
    on_batch: Callable[[int, int], None] | None = None,
    goes_on: Callable[[], bool] = lambda: True,
) -> int:
    """Play batches into the store until the last step, or for `minutes`; return how many.

    Weights are taken up between batches. Before any were published the settings' model plays.
    ``on_batch`` is called with the number of each batch and the step of the weights that played
    it; ``goes_on`` is asked before each, and False ends.

    Raises:
        ConfigError: the settings differ from those the run in ``folder`` began with.
        InfraError: another process explores in ``folder``, or episodes keep failing.
    """
    folder = Path(folder)
    checkpoint.check_formats(folder)
    if (folder / "config.json").is_file():
        settings = keep_stored_values(settings, folder, "auto", is_shared=True)
        check_stored(folder / "config.json", settings, folder)
    else:
        write_settings(folder, settings)
    if checkpoint.last_step(folder) >= settings.steps:
        return 0
    limit = (settings.batches_ahead + 1) * settings.groups_per_step
    played = number = step = 0
    budget = FailureBudget()
    end = math.inf if settings.minutes is None else time.monotonic() + 60 * settings.minutes
    with (
        ExperienceStore(folder / "experience.db", "explorer") as store,
        contextlib.closing(Player(resolve_fresh_model(settings, folder))) as player,
    ):
        batch = store.batches
        while goes_on() and time.monotonic() < end:
            # In this order: what makes room is told only after its weights were published.
            room = store.unspent() < limit
            latest = checkpoint.newest_weights(folder / "weights")
            if latest is not None and latest.step >= settings.steps:
                break
            if not room:
                time.sleep(_POLL_SECONDS)
                continue
            if latest is not None and latest.number != number:
                if not load_published(player.policy, settings.lora_rank, latest, player.state):
                    continue
                number, step = latest.number, latest.step
            batch += 1
            episodes = player.play(batch)
            budget.add(episodes)
            store.append(episodes, step, batch=batch, bundle=find_first_group)
            played += 1
            if on_batch is not None:
                on_batch(batch, step)
    return played


def bench(
    settings: TrainSettings,
    folder: Path,
    *,
    on_row: Callable[[Mapping[str, float]], None] | None = None,
) -> Path:
    """Evaluate the starting model and every whole checkpoint; returns the table ``bench.csv``.

    The held-out instances are the same for all. A plot is written beside the table.

    Raises:
        ConfigError: there is no checkpoint.
    """
    folder = Path(folder)
    checkpoint.check_formats(folder)
    folders = list(reversed(checkpoint.steps_in(folder / "checkpoints")))
    if not folders:
        raise ConfigError(
            f"there is no checkpoint in {folder / 'checkpoints'} to evaluate; train first: run the "
            "same command without --mode"
        )
    episodes = settings.eval_episodes or BENCH_EPISODES
    rows: list[Mapping[str, float]] = []
    for path in (None, *folders):
        faults = checkpoint.problems(path) if path else []
        if faults:
            _logger.warning("checkpoint left out: %s", "; ".join(faults))
            continue
        player = Player(resolve_fresh_model(settings, folder), path / "policy" if path else None)
        if path:
            player.state.read(path)
        step = checkpoint.step_of(path) if path else 0
        rows.append({"step": step, **player.evaluate(episodes)})
        if on_row is not None:
            on_row(rows[-1])
    text = io.StringIO()
    writer = csv.DictWriter(text, rows[0].keys(), extrasaction="ignore", lineterminator="\n")
    writer.writeheader()
    writer.writerows(rows)
    table = folder / "bench.csv"
    write_atomic(table, text.getvalue())
    plot_bench(rows, folder / "bench")
    return table
