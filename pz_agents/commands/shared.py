"""What the commands of ``pz-agents`` and ``pz-bench`` share. It imports nothing slow."""

import contextlib
import io
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Annotated, Any

import typer
from typer.core import TyperCommand, TyperGroup

MODEL_HELP = (
    "The model, e.g. tiny, a run's folder, or 'Qwen/Qwen3-8B?enable_thinking=false' with arguments "
    "for its chat template; see `pz-agents models`."
)

DATA_HELP = (
    "Chats or questions: JSON Lines, JSON, CSV, TSV, xlsx, Parquet, a folder of shards or a hub id."
)

ConcurrencyOption = Annotated[
    int | None,
    typer.Option(
        "--concurrency",
        metavar="N",
        min=1,
        help="Most episodes, and most open API requests, of one evaluation. With an API, the "
        "default starts at 16 and adapts to the server.",
    ),
]
MaxUsdOption = Annotated[
    float | None,
    typer.Option(min=0, metavar="USD", help="Stop when API models have billed so many dollars."),
]
PricesOption = Annotated[
    list[str] | None,
    typer.Option(
        "--price", metavar="MODEL=READ,WRITE", help="Dollars for a million tokens of a model."
    ),
]
JsonOption = Annotated[bool, typer.Option("--json", help="Print JSON.")]


def write_examples(program: str, *commands: str) -> str:
    """Return the end of a help text: whole commands, which are not wrapped."""
    heading = "Examples:" if len(commands) > 1 else "Example:"
    return "\n".join(["\b", heading, *(f"  {program} {command}" for command in commands)])


class _Program(TyperGroup):
    """A command line whose arguments say which server gets which key."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        """Parse the arguments, and allow the keys that they name until the command ends."""
        words = list(args)
        rest = super().parse_args(ctx, args)
        if "--help" not in words:
            from pz_agents.config.keys import keys_of_command

            ctx.with_resource(keys_of_command(words))
        return rest


def make_app(program: str, summary: str, *examples: str) -> typer.Typer:
    """Return a command line that has plain help texts and ``--version``."""

    def print_version(wanted: bool) -> None:
        if wanted:
            from pz_envs._version import version_line

            say(version_line(program))
            raise typer.Exit

    option = typer.Option(
        "--version", callback=print_version, is_eager=True, help="Print the version."
    )

    def read_options(version: Annotated[bool, option] = False) -> None:
        """Declare the options that stand before a command."""

    return typer.Typer(
        name=program,
        cls=_Program,
        help=summary,
        epilog=write_examples(program, *examples),
        callback=read_options,
        no_args_is_help=True,
        add_completion=False,
        rich_markup_mode=None,
        pretty_exceptions_enable=False,
    )


class PresetListingCommand(TyperCommand):
    """A command whose ``--help`` lists the presets."""

    def format_epilog(self, ctx: Any, formatter: Any) -> None:
        """Write the examples, and then the presets."""
        super().format_epilog(ctx, formatter)
        # Listed here, because `pz_agents.settings` takes a second to import.
        folder = Path(__file__).parents[1] / "settings/presets"
        owners = {"rl": "RL and SFT", "search": "every search"}
        rows = [
            (owners.get(name, name), ", ".join(sorted(p.stem for p in (folder / name).iterdir())))
            for name in (*owners, "unizero", "priorzero", "priorzero-ppo", "planner")
        ]
        with formatter.section("Presets (priorzero and priorzero-ppo also have unizero's)"):
            formatter.write_dl(rows)


def escape_unencodable() -> None:
    """Let stdout spell out the characters that its encoding lacks, as stderr does."""
    if isinstance(sys.stdout, io.TextIOWrapper) and sys.stdout.encoding.lower() != "utf-8":
        sys.stdout.reconfigure(errors="backslashreplace")


def say(text: object, *, err: bool = False) -> None:
    """Print text that may come from a file or a model, with control characters spelled out."""
    from pz_envs._terminal import printable

    # With `err=`, typer would write past a live display.
    typer.echo(printable(str(text)), sys.stderr if err else None)


@contextlib.contextmanager
def interruptible() -> Iterator[None]:
    """Exit with 128 plus a stop signal's number, after what it interrupts has saved its state."""
    from pz_agents.interrupt import Interrupt, exit_status

    try:
        with Interrupt() as interrupt, interrupt.allowed():
            yield
    except KeyboardInterrupt as stopped:
        with contextlib.suppress(OSError):  # after SIGHUP there is no terminal
            for note in getattr(stopped, "__notes__", ()):
                say(f"Stopped. {note}", err=True)
        raise typer.Exit(exit_status(stopped)) from None
