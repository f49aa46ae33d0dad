"""The commands, flags and JSON keys that ``pz-bench`` had in release 85e0d64.

``--help`` does not show them. Each old command names its successor on standard error.
"""

from __future__ import annotations

import functools
import inspect
import json
import time
import warnings
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Annotated, Any

import typer

_Runs = Annotated[Path, typer.Option("--runs")]
_Json = Annotated[bool, typer.Option("--json")]
_DryRun = Annotated[bool, typer.Option("--dry-run", hidden=True)]
_RUNS = Path("runs")
_NO_CELL = "{runs} holds no cell yet; pz-bench run --matrix starts some"
_WATCH_KEYS = {"at": "done", "to": "total", "eta_seconds": "seconds_left"}


def add_old_commands(app: typer.Typer) -> None:
    """Add ``ls``, ``watch`` and ``run --dry-run`` to an app that has its other commands."""
    commands = {
        command.name or command.callback.__name__: command
        for command in app.registered_commands
        if command.callback is not None
    }
    run, plan, status = (commands[name].callback for name in ("run", "plan", "status"))
    assert run is not None
    assert plan is not None
    assert status is not None
    commands["run"].callback = _with_dry_run(run, plan)
    app.command(hidden=True)(ls)
    app.command(hidden=True)(_make_watch(status))


def add_old_status_keys(data: dict[str, Any]) -> dict[str, Any]:
    """Return the data of ``status --json`` with each suite's counts under the suite's name too."""
    return data | {name: counts for name, counts in data["suites"].items() if name not in data}


def add_old_compare_keys(data: dict[str, Any]) -> dict[str, Any]:
    """Return the data of ``compare --json`` with ``left_seeds`` and ``right_seeds`` added."""
    lines = [
        line | {"left_seeds": line["seeds"], "right_seeds": line["against_seeds"]}
        for line in data["lines"]
    ]
    return data | {"lines": lines}


def _name_successor(old: str, successor: str) -> None:
    message = f"`pz-bench {old}` is deprecated; use `pz-bench {successor}`"
    warnings.warn(message, DeprecationWarning, stacklevel=2)
    typer.echo(message, err=True)  # Python hides the warning outside tests


def _with_dry_run(run: Callable[..., Any], plan: Callable[..., Any]) -> Callable[..., Any]:
    """Return the command ``run`` with a flag ``--dry-run``, which calls ``plan`` instead."""

    @functools.wraps(run)
    def run_or_plan(*, dry_run: bool = False, **options: Any) -> Any:
        if not dry_run:
            return run(**options)
        _name_successor("run --dry-run", "plan")
        return plan(**{name: options[name] for name in options.keys() & _parameters(plan).keys()})

    kind = inspect.Parameter.KEYWORD_ONLY
    flag = inspect.Parameter("dry_run", kind, default=False, annotation=_DryRun)
    vars(run_or_plan)["__signature__"] = inspect.Signature([*_parameters(run).values(), flag])
    return run_or_plan


def _parameters(command: Callable[..., Any]) -> dict[str, inspect.Parameter]:
    return dict(inspect.signature(command, eval_str=True).parameters)


def ls(runs: _Runs = _RUNS, as_json: _Json = False) -> None:
    """List the cells of the store. Deprecated: use `status`."""
    from pz_bench import store
    from pz_envs._terminal import printable

    _name_successor("ls", "status")
    rows: list[dict[str, Any]] = []
    for folder in store.cell_folders(runs):
        cell = store.read_result(folder)
        row = {name: getattr(cell, name) for name in ("id", "status", "seconds", "reason", "code")}
        progress = {"episodes": len(cell.episodes), "of": cell.spec.episodes}
        rows.append(row | progress | {"title": cell.spec._json_title(cell.spec.title)})
    if as_json:
        typer.echo(json.dumps(rows, indent=1))
        return
    for row in rows:
        played = "{episodes}/{of}".format(**row)
        typer.echo(printable(f"{row['id']}  {row['status']:8} {played:>9}  {row['title']}"))
    if not rows:
        typer.echo(_NO_CELL.format(runs=runs))


def _make_watch(show_status: Callable[..., Any]) -> Callable[..., None]:
    """Return the command ``watch``, which calls the command ``status``."""

    def watch(
        suite: Annotated[str | None, typer.Option("--suite")] = None,
        runs: _Runs = _RUNS,
        once: Annotated[bool, typer.Option("--once")] = False,
        every: Annotated[float, typer.Option("--every", min=0.1)] = 2.0,
        as_json: _Json = False,
    ) -> None:
        """Follow a run until no cell is owed. Deprecated: use `status --watch`."""
        from pz_bench.commands import status

        _name_successor("watch", "status --watch")
        if not as_json:
            show_status(suite=suite, runs=runs, watch=not once, every=every, all_=True)
            return
        while True:
            listed = [entry for entry in status.list_cells(runs, suite) if entry.suites]
            cells = [
                cell | {old: cell[new] for old, new in _WATCH_KEYS.items()}
                for cell in status.as_data(runs, listed)["cells"]
            ]
            counts = Counter(cell["state"] for cell in cells)
            frame = {"counts": counts, "cells": cells}
            typer.echo(json.dumps(frame, indent=1, ensure_ascii=False, sort_keys=True))
            if once or not (counts["running"] or counts["owed"]):
                return
            time.sleep(every)

    return watch
