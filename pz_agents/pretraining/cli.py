"""The command ``pz-agents pretrain``. Importing it loads no torch."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

_BUILT_IN = {"mini": Path(__file__).with_name("mini.toml")}


def pretrain(
    out: Annotated[Path, typer.Option(help="New folder for the model.")],
    env: Annotated[
        list[str] | None,
        typer.Option(metavar="ID", help="Learn from this environment's expert. Repeatable."),
    ] = None,
    data: Annotated[
        list[str] | None,
        typer.Option(metavar="FILE", help="Learn from this file of chats. Repeatable."),
    ] = None,
    recipe: Annotated[
        str | None, typer.Option(metavar="FILE", help="`mini`, or a YAML, TOML or JSON file.")
    ] = None,
    assignments: Annotated[
        list[str] | None,
        typer.Option("--set", metavar="KEY=VALUE", help="Change a setting, e.g. layers=3."),
    ] = None,
) -> None:
    """Make a small model from random weights.

    It trains a tokenizer and a Llama of about a million weights on demonstrations, on the CPU.
    """
    from pz_agents._command_settings import parse_assignments
    from pz_agents._settings_file import read_settings_file
    from pz_agents.config import parse_settings
    from pz_agents.pretraining._make import make_model
    from pz_agents.pretraining._recipe import Recipe

    values = {} if recipe is None else read_settings_file(_BUILT_IN.get(recipe, Path(recipe)))
    values = parse_assignments(assignments or (), values)
    chosen = parse_settings(Recipe, values, recipe or "--set")
    make_model(chosen.with_sources(env or (), data or ()), out, print)
    print(f"the model is in {out}; use it with --model {out}")
