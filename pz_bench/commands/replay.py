"""``pz-bench view RUN``: a trained run plays a few held-out episodes, to be shown.

They are played as ``pz-bench run -a RUN`` plays them, in a store that is deleted afterwards.
"""

import contextlib
import os
import re
import tempfile
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from pathlib import Path

from rich.console import Console

from pz_agents.commands.waiting import show_wait
from pz_agents.models.prices import override_prices, without_address
from pz_agents.policy_records.runs import read_run_settings
from pz_agents.training.run_notes import read_rollouts
from pz_agents.training.spending import read_bill
from pz_bench.commands import api_notes, notes
from pz_bench.commands.measuring import measure_selection
from pz_bench.commands.sides import find_side
from pz_bench.commands.view import Shown, select
from pz_bench.matrix.selection import read_options
from pz_bench.runner.allowance import api_models
from pz_bench.view.page import drop_repeats
from pz_envs.errors import ConfigError

PAGE = "replay.html"
"""The page in a run's folder that is written where no other file is named."""


def find_run(runs: Path, reference: str) -> Path | None:
    """Return the folder if ``reference`` is ``RUN`` or ``RUN:NUMBER``.

    A bare name that the store ``runs`` knows means that row or cell, although a folder has it too.
    """
    name = _split(reference)[0]
    if not os.path.isdir(os.path.expanduser(name)) or read_run_settings(name) is None:
        return None
    if os.sep not in name:
        with contextlib.suppress(ConfigError):
            find_side(runs, name, by_method=False)
            return None
    return Path(name).expanduser()


def play(
    reference: str,
    episodes: int,
    *,
    agent: str | None = None,
    env: str | None = None,
    overrides: Sequence[str] = (),
    failed_only: bool = False,
    keeps_repeats: bool = True,
    prices: Sequence[str] = (),
    max_usd: float | None = None,
    warn: Callable[[Iterable[str]], None] = lambda lines: None,
) -> Shown:
    """Play the run's first held-out episodes, and return them.

    Args:
        reference: a run's folder, and after a colon the one episode to return.
        episodes: how many.
        agent: the user's agent in which the run's language model plays.
        env: the environment; None: those of the run.
        overrides: ``path=value`` texts, as for ``pz-bench run --set``.
        failed_only: leave out episodes that succeeded.
        keeps_repeats: False returns equal episodes once.
        prices: of API models, as for ``pz-bench run --price``; others are those of the run.
        max_usd: what they may bill.
        warn: is given notes on API models, and on what these have billed.

    Raises:
        ConfigError: the run cannot play so.
    """
    show_wait("playing held-out episodes")
    name, number = _split(reference)
    run = os.path.abspath(os.path.expanduser(name))
    selection = read_options(
        matrix=None, agents=[agent or run], envs=[env] if env else None, data=None,
        episodes=str(max(episodes, int(number or 0) + 1)), models=[run] if agent else None,
        seeds=None, overrides=overrides, suite="replay", prices=prices, max_usd=max_usd,
    )  # fmt: skip
    stored = read_bill(Path(run)).prices
    priced = {"prices": override_prices(stored, selection.matrix.prices)}
    selection = replace(selection, matrix=selection.matrix.model_copy(update=priced))
    models = {without_address(model) for spec in selection.cells for model in api_models(spec)}
    if models:
        limit = "To limit it: --max-usd USD" if max_usd is None else f"The limit is ${max_usd:g}."
        warn([f"Playing may send requests to {', '.join(sorted(models))}. {limit}"])
    with tempfile.TemporaryDirectory(prefix="pz-replay-") as folder:
        runs = Path(folder)
        jobs = measure_selection(selection, runs, Console(quiet=True), lambda lines: None)
        free = "API total: no request. Kept replies were enough." if models else ""
        spending = next(api_notes.describe_spending(runs, jobs, selection.matrix), free)
        warn(filter(None, [spending]))
        if problem := next(notes.list_problems(runs, jobs), None):
            raise ConfigError(f"{name} cannot be replayed. {problem.partition('  log: ')[0]}")
        parts = [
            select(runs, job.id + (f":{number}" if number else ""), failed_only=failed_only)
            for job in jobs
        ]
    rollouts = tuple(read_rollouts(Path(run)))
    groups = [
        replace(group, row=name, rollouts=rollouts, note=spending)
        for part in parts
        for group in part.groups
    ]
    if not keeps_repeats:
        groups = list(map(drop_repeats, groups))
    return Shown(groups, is_episode=bool(number))


def _split(reference: str) -> tuple[str, str]:
    """Return the folder and the episode's number, which may be empty."""
    numbered = re.fullmatch(r"(.+):(\d+)", reference)
    if numbered is None or os.path.isdir(reference):
        return reference, ""
    return numbered[1], numbered[2]
