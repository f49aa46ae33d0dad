"""How the commands of ``pz-bench`` print. It imports nothing slow."""

import sys
from collections.abc import Iterable
from typing import Any

import typer

from pz_agents.commands.shared import say as say


def open_console(*, err: bool = False) -> Any:
    """Return a console on standard output, or on standard error."""
    from rich.console import Console

    return Console(stderr=err)


def warn(lines: Iterable[str]) -> None:
    """Print lines on standard error."""
    for line in lines:
        say(line, err=True)


def print_json(value: Any) -> None:
    """Print a value as JSON."""
    import json

    json.dump(value, sys.stdout, indent=1, ensure_ascii=False, allow_nan=False)
    typer.echo()
