"""The commands ``pz-agents pretrain`` and ``teach-prior``. Importing this loads no torch."""

import shlex
from functools import partial
from pathlib import Path
from typing import Annotated

import typer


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
        str | None,
        typer.Option(
            metavar="FILE",
            help="`mini`, `mini-shop`, `babyai`, `babyai-short`, `shop`, `shop-query`, "
            "`countdown`, `math`, `sokoban`, `sokoban-expert`, `scienceworld`, `vault`, or a YAML, "
            "TOML or JSON file.",
        ),
    ] = None,
    assignments: Annotated[
        list[str] | None,
        typer.Option("--set", metavar="KEY=VALUE", help="Change a setting, e.g. layers=3."),
    ] = None,
) -> None:
    """Make a small model from random weights.

    It trains a tokenizer and a Llama of about a million weights on demonstrations, on the CPU.
    Then the model plays a few held-out tasks, to see whether it is usable.
    """
    from pz_agents.commands.train_options import parse_assignments
    from pz_agents.config import parse_settings
    from pz_agents.pretraining._make import make_model
    from pz_agents.pretraining._recipe import Recipe, read_recipe_values

    values = {} if recipe is None else read_recipe_values(recipe)
    values = parse_assignments(assignments or (), values)
    chosen = parse_settings(Recipe, values, recipe or "--set")
    make_model(
        chosen.with_sources(env or (), data or ()),
        out,
        partial(print, flush=True),
        keeps_unfinished=True,
    )
    print(f"the model is in {out} (--model {out})")


def teach_prior(
    out: Annotated[Path, typer.Option(help="New folder for the prior.")],
    recipe: Annotated[
        str,
        typer.Option(
            metavar="NAME", help="`mini-prior`, `smollm2-prior`, or a YAML, TOML or JSON file."
        ),
    ] = "mini-prior",
    lessons: Annotated[
        Path | None,
        typer.Option(help="Folder that keeps the played games. Default: in pz's cache."),
    ] = None,
    assignments: Annotated[
        list[str] | None,
        typer.Option("--set", metavar="KEY=VALUE", help="Change a setting, e.g. epochs=2."),
    ] = None,
) -> None:
    """Teach a model to rank the commands of text adventures, as a prior for PriorZero.

    It learns from Jericho's walkthroughs and from what `explore` finds, on the CPU. It needs the
    story files: pz-envs data get jericho.
    """
    from pz_agents.commands.train_options import parse_assignments
    from pz_agents.config import parse_settings
    from pz_agents.config.files import read_settings_file
    from pz_agents.pretraining._prior.recipe import RECIPES, PriorRecipe
    from pz_envs.datasets import cache_dir
    from pz_envs.errors import ConfigError, did_you_mean

    if recipe not in RECIPES and not Path(recipe).is_file():
        raise ConfigError(
            f"No recipe `{recipe}`.{did_you_mean(recipe, RECIPES)} Allowed: "
            f"{', '.join(RECIPES)}, or a file of settings"
        )
    values = dict(RECIPES[recipe]) if recipe in RECIPES else read_settings_file(Path(recipe))
    chosen = parse_settings(PriorRecipe, parse_assignments(assignments or (), values), recipe)

    from pz_agents.pretraining._prior.make import make_taught_prior

    say = partial(print, flush=True)
    make_taught_prior(chosen, out, lessons or cache_dir() / "prior-lessons", say)
    print(
        f"the prior is in {out}; use it with --model {shlex.quote(str(out))} "
        "--set language.kind=transcript "
        "--set language.reduction=sum --set language.history=2"
    )
