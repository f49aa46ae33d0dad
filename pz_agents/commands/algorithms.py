"""The commands ``pz-agents check`` and ``pz-agents init algorithm``. It imports nothing slow."""

import shlex
import traceback
import warnings
from functools import partial
from pathlib import Path
from typing import Annotated, Any

import typer

from pz_agents.commands.shared import say

init_app = typer.Typer(help="Write the files to begin with.", no_args_is_help=True)


def _note_warning(
    caught: list[warnings.WarningMessage], message: Any, kind: Any, file: str, line: int, *_: Any
) -> None:
    """Keep a warning. One from inside a library, such as NumPy, gets the line that called that."""
    from pz_agents._user_code import is_library_file

    if is_library_file(file):
        callers = reversed(traceback.extract_stack()[:-1])
        caller = next((frame for frame in callers if not is_library_file(frame.filename)), None)
        file, line = (caller.filename, caller.lineno or 0) if caller else (file, line)
    caught.append(warnings.WarningMessage(message, kind, file, line))


def _describe_warning(warning: warnings.WarningMessage) -> str:
    """Return a warning's line; one that pz did not raise itself has its file and line."""
    is_ours = Path(warning.filename).is_relative_to(Path(__file__).parents[1])
    place = "" if is_ours else f" ({Path(warning.filename).name}, line {warning.lineno})"
    return f"  warning: {warning.message}{place}"


def check(
    algorithms: Annotated[list[str], typer.Argument(help="E.g. ./mine.py:MINE or grpo.")],
    settings: Annotated[
        list[str],
        typer.Option("--set", metavar="options.KEY=VALUE", help="An option to check it with."),
    ] = [],  # noqa: B006  (typer reads it, nobody changes it)
    env: Annotated[
        str, typer.Option(help="The game in which the program plays a few turns.")
    ] = "pz/NumberLine-v0",
) -> None:
    """Check algorithms for wrong signs, masking, micro-batch splits, non-finite values and state.

    Exit status 1: one broke a rule.
    """
    from pz_agents.algorithms.check import check_algorithm
    from pz_agents.commands.train_options import parse_assignments
    from pz_agents.errors import AlgorithmError

    options = parse_assignments([text.removeprefix("options.") for text in settings])
    has_failed = False
    for name in algorithms:
        with warnings.catch_warnings(record=True) as caught:
            warnings.showwarning = partial(_note_warning, caught)
            try:
                check_algorithm(name, options, env)
                lines = [f"{name}: ok"]
            except AlgorithmError as error:
                has_failed, lines = True, str(error).splitlines()
        for line in (*lines, *dict.fromkeys(map(_describe_warning, caught))):
            say(line)
    if has_failed:
        raise typer.Exit(1)


@init_app.command(
    "algorithm",
    short_help="Write an algorithm that works, with a test.",
    epilog="\b\nExample:\n  pz-agents init algorithm short-replies",
)
def init_algorithm(
    name: Annotated[str, typer.Argument(help="Name of the algorithm.")] = "my-algorithm",
    parent: Annotated[
        Path, typer.Option("--in", metavar="FOLDER", help="Where its folder goes.")
    ] = Path(),
) -> None:
    """Write a folder with an algorithm that works, its test, and a comparison with GRPO."""
    from pz_agents.sdk.scaffold import write_algorithm

    files = write_algorithm(name, parent)
    for file in files:
        say(f"written: {file}")
    commands = (["cd", str(files[0].parent)], ["pz-agents", "check", files[0].name])
    say(f"next: {' && '.join(map(shlex.join, commands))}")
    say("then: pz-bench run --matrix matrix.yaml")
