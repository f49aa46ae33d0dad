"""The command line ``pz-envs``: list, play, demos, serve, data, doctor, check.

Anything heavy is imported inside the command that needs it, so that ``--help`` stays quick. An
error that pz raises on purpose is one line on standard error: exit 2 for wrong usage, else 1.
"""

import atexit
import contextlib
import gc
import json
import sys
import textwrap
import threading
from collections import Counter
from collections.abc import Sequence
from contextlib import closing
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from pz_envs._terminal import printable
from pz_envs.errors import ConfigError, DataError, PzError, require
from pz_envs.files import explain_denial
from pz_envs.foreign import _TOKEN_VARIABLE
from pz_envs.platforms import count_cores

if TYPE_CHECKING:
    from pz_envs.families import EnvRow

_Settings = Annotated[
    list[str], typer.Option("--set", metavar="KEY=VALUE", help="An environment argument.")
]


def _examples(*commands: str) -> str:
    """Return the end of a help text; the mark at its start keeps the lines from being joined."""
    heading = "Example:" if len(commands) == 1 else "Examples:"
    return "\n".join(("\b", heading, *(f"  pz-envs {command}" for command in commands)))


app = typer.Typer(
    help="Text environments of LLM-agent research.",
    epilog=_examples("list", "play pz/Countdown-v0"),
    no_args_is_help=True,
    add_completion=False,
    rich_markup_mode=None,
    pretty_exceptions_enable=False,
)
data_app = typer.Typer(
    help="Find and download data sets.",
    epilog=_examples("data list", "data get alfworld"),
    no_args_is_help=True,
)
app.add_typer(data_app, name="data")


def main() -> None:
    """Run the command line; the entry point of the ``pz-envs`` script."""
    atexit.register(gc.freeze)  # else Python looks through all modules for garbage as it ends
    try:
        with explain_denial():
            app(prog_name="pz-envs")
    except PzError as error:
        print(printable(f"error: {error}"), file=sys.stderr)
        sys.exit(2 if isinstance(error, ConfigError) else 1)


def _print_version(asked: bool) -> None:
    if asked:
        from pz_envs._version import version_line

        print(version_line("pz-envs"))
        raise typer.Exit


@app.callback()
def _global_options(
    version: Annotated[
        bool,
        typer.Option(
            "--version", help="Print the version and exit.", callback=_print_version, is_eager=True
        ),
    ] = False,
) -> None:
    """Declare the options that stand before a command."""


@app.command("list", epilog=_examples("list --family jericho"))
def list_environments(
    family: Annotated[str | None, typer.Option(help="Show only this family.")] = None,
    as_json: Annotated[bool, typer.Option("--json", help="Print JSON.")] = False,
) -> None:
    """List the environments and what each one lacks.

    A stand-in is something else than the published benchmark, such as generated tasks.
    """
    from pz_envs._editions import describe, edition_of
    from pz_envs._fetching import comes_at_first_use, missing_for
    from pz_envs.catalog import families, rows
    from pz_envs.errors import did_you_mean

    if family is not None and family not in (known := families()):
        raise ConfigError(
            f"No family `{family}`.{did_you_mean(family, known)} Known: {', '.join(known)}"
        )
    table: list[dict[str, Any]] = []
    lines = []
    lacking: dict[tuple[str, str], list[str]] = {}
    for row in rows():
        if family not in (None, row.family):
            continue
        lack = missing_for(row)
        table.append({"id": row.id, "family": row.family, "metric": row.metric, "missing": lack})
        state = lack or "playable"
        if lack is not None and comes_at_first_use(row):
            state = f"downloaded at first use. {lack}"
        elif lack is None and (edition := edition_of(row.id)) is not None:
            table[-1]["stand_in"] = edition._asdict()
            state = f"playable as the stand-in `{edition.name}`: {describe(edition)}"
        if state == lack and family is None:
            lacking.setdefault((row.family, state), []).append(row.id)
        else:
            lines.append(f"{row.id:<24} {row.family:<10} {state}")
    for (name, state), ids in lacking.items():
        lines.append(f"{ids[0] if len(ids) == 1 else f'{len(ids)} ids':<24} {name:<10} {state}")
        if len(ids) > 1:
            wrapped = textwrap.wrap(" ".join(ids), 96, break_on_hyphens=False)
            lines += [f"    {line}" for line in wrapped]
    if as_json:
        print(json.dumps(table, indent=1))
        return
    print(printable("\n".join(lines)))
    playable = sum(entry["missing"] is None for entry in table)
    print(f"{playable} of {len(table)} playable")


@app.command(epilog=_examples("play pz/Zork1-v0", "play pz/WebShop-v0 --web"))
def play(
    env: Annotated[str, typer.Argument(help="E.g. pz/Countdown-v0 or ./my_env.py:Mine.")],
    seed: Annotated[int, typer.Option(help="Decides which task is played.", min=0)] = 0,
    commands: Annotated[
        bool, typer.Option(help="Work out admissible commands for Tab; slow in some games.")
    ] = True,
    transcript: Annotated[
        Path | None, typer.Option(help="Append what is typed and answered to this file.")
    ] = None,
    web: Annotated[bool, typer.Option("--web", help="Shop in a browser (WebShop).")] = False,
    port: Annotated[int, typer.Option(min=0, max=65535, help="For --web; 0: any free port.")] = 0,
    settings: _Settings = [],  # noqa: B006
) -> None:
    """Play an environment yourself, in the terminal.

    What begins with a slash is no move: /help, /commands, /hint, /undo, /quit.
    """
    from pz_envs._editions import edition_of
    from pz_envs._fetching import comes_at_first_use, missing_for
    from pz_envs.catalog import find, make_env
    from pz_envs.play import play as play_by_hand

    row, kwargs = find(env), dict(map(_parse_setting, settings))
    lack = missing_for(row, kwargs)
    if lack is not None and not comes_at_first_use(row, kwargs):
        raise DataError(lack)
    if web:
        _serve_shop(row.id, seed, port, kwargs)
        return
    edition = edition_of(row.id, kwargs)
    title = row.name if edition is None else f"{row.name} ({edition.name})"
    with closing(make_env(row.id, **{"admissible_commands": commands, **kwargs})) as made:
        play_by_hand(made, seed=seed, title=title, transcript=transcript)


@app.command(epilog=_examples("demos pz/ALFWorld-v0 -n 100 --out demos.jsonl"))
def demos(
    env: Annotated[str, typer.Argument(help="E.g. pz/ALFWorld-v0 or ./my_env.py:Mine.")],
    out: Annotated[Path, typer.Option(help="JSON lines; what it has already is kept.")],
    count: Annotated[int, typer.Option("-n", help="Demonstrations in the file.", min=1)] = 1000,
    split: Annotated[str, typer.Option(help="Which tasks: train, or a held-out split.")] = "train",
    min_score: Annotated[
        float | None, typer.Option(help="Keep episodes that score this or more.", min=0, max=1)
    ] = None,
    mistakes: Annotated[
        float,
        typer.Option(
            help="Chance of a wrong command at each turn, below 1. The expert goes on from there; "
            "wrong commands are marked `loss: false`.",
            min=0,
            max=1,
        ),
    ] = 0.0,
    settings: _Settings = [],  # noqa: B006
) -> None:
    """Write an expert's episodes as chats.

    TRL, verl and `pz-agents train` can learn from the file.
    """
    from rich.progress import Progress

    from pz_envs.demos import write_demos

    kwargs = dict(map(_parse_setting, settings))
    with Progress() as progress:
        task = progress.add_task("playing", total=count)
        done = 0
        for done in write_demos(
            env, count, out, split=split, min_score=min_score, mistakes=mistakes, env_kwargs=kwargs
        ):
            progress.update(task, completed=done)
        if 0 < done < count:
            print(f"the expert has only {done} ways to play", file=sys.stderr)
    print(out)


def _serve_shop(env_id: str, seed: int, port: int, kwargs: dict[str, Any]) -> None:
    """Let a person shop in a browser until Ctrl-C."""
    if env_id != "pz/WebShop-v0":
        raise ConfigError(f"--web is for pz/WebShop-v0, not {env_id}")
    allowed = ("source", "goals", "split", "price_seed")
    if others := kwargs.keys() - set(allowed):
        raise ConfigError(f"--web takes no `{min(others)}`. Allowed: {', '.join(allowed)}")
    require("starlette", "pz-envs[web]")
    from pz_envs.webshop.browser import ShopServer

    with ShopServer(port, seed=seed, **kwargs) as server, contextlib.suppress(KeyboardInterrupt):
        print(f"{server.root}/   (Ctrl-C ends)", flush=True)
        threading.Event().wait()


@app.command(
    epilog=_examples(
        "serve pz/Countdown-v0 --port 8000 --set tries=3",
        "serve pz/Sokoban-v0 --host 0.0.0.0 --token SECRET",
    )
)
def serve(
    env: Annotated[str, typer.Argument(help="E.g. pz/ALFWorld-v0 or ./my_env.py:Mine.")],
    purpose: Annotated[
        str, typer.Option(metavar="train|eval", help="Serve train or eval tasks.")
    ] = "train",
    port: Annotated[int, typer.Option(help="The port; 0: any free one.", min=0, max=65535)] = 8000,
    host: Annotated[
        str, typer.Option(help="Where to listen; beyond this machine, a token is made.")
    ] = "127.0.0.1",
    settings: _Settings = [],  # noqa: B006
    token: Annotated[
        str | None,
        typer.Option(
            envvar=_TOKEN_VARIABLE, help="Clients must send it as `Authorization: Bearer TOKEN`."
        ),
    ] = None,
) -> None:
    """Serve an environment over OpenEnv and HTTP.

    Other trainers can then play it, until Ctrl-C ends the server.
    """
    for module in ("starlette", "uvicorn", "websockets", "orjson"):
        require(module, "pz-envs[web]")
    from pz_envs.bridges.server import EnvServer

    kwargs = dict(map(_parse_setting, settings))
    options: dict[str, Any] = {"purpose": purpose, "host": host, "port": port, "token": token}
    for key in kwargs.keys() & options.keys():
        raise ConfigError(f"--set {key}=...: that is an option of the server; use --{key}")
    with EnvServer(env, **options, **kwargs) as server, contextlib.suppress(KeyboardInterrupt):
        print(printable(f"serving {env} at {server.root} (Ctrl-C ends it)"), flush=True)
        if server.token and not token:
            print(f"clients must send the token {server.token}", flush=True)
        threading.Event().wait()


def _parse_setting(text: str) -> tuple[str, Any]:
    """Return key and value of ``KEY=VALUE``; a value that is no JSON is text."""
    key, sign, value = text.partition("=")
    if not sign:
        raise ConfigError(f"--set {text}: it must look like KEY=VALUE")
    try:
        return key, json.loads(value)
    except ValueError, RecursionError:
        return key, value


@data_app.command("import-webshop", epilog=_examples("data import-webshop WebShop/data my-shop"))
def data_import_webshop(
    source: Annotated[Path, typer.Argument(help="Folder with items_shuffle*.json and the rest.")],
    target: Annotated[Path, typer.Argument(help="The shop folder to make.")],
    num_products: Annotated[int | None, typer.Option(help="Only the first N records.")] = None,
) -> None:
    """Make a shop folder of WebShop's own files."""
    from rich.progress import Progress

    from pz_envs.webshop.sources import import_files

    with Progress() as progress:
        task = progress.add_task("importing", total=1.0)

        def show(done: int, share: float) -> None:
            progress.update(task, completed=share, description=f"{done} products")

        import_files(source, target, num_products=num_products, on_progress=show)
    print(target)


@data_app.command("list", epilog=_examples("data list"))
def data_list() -> None:
    """List the data sets: licence, and how much is here."""
    from pz_envs.datasets import all_datasets, is_present

    for dataset in all_datasets().values():
        here = sum(is_present(dataset, file) for file in dataset.files)
        print(f"{dataset.name:<12} {here}/{len(dataset.files)} files here   {dataset.title}")
        print(f"{'':<12} licence: {dataset.licence}")


@data_app.command(
    "get", epilog=_examples("data get alfworld webshop", "data get jericho/detective.z5")
)
def data_get(
    names: Annotated[list[str], typer.Argument(help="Data sets, or dataset/file for one file.")],
) -> None:
    """Download data sets and print their folders.

    Every file is checked. A download that breaks off is retried and resumed. PZ_MIRROR=URL names
    a mirror: a server with a copy of the download folder.
    """
    from pz_envs.datasets import dataset_for
    from pz_envs.errors import DataError

    licences = {name: dataset_for(name)[0].licence for name in names}
    failures = []
    for name, licence in licences.items():
        print(f"{name}: licence: {licence}", file=sys.stderr)
        try:
            print(_get_with_progress(name))
        except DataError as error:
            failures.append(str(error))
    if failures:
        raise DataError("\n".join(failures))


def _get_with_progress(name: str) -> Path:
    """Download a data set, with a line for each file and for each tenth of a large one."""
    from pz_envs.datasets import get

    shown = 0

    def show_file(done: int, total: int, file: str) -> None:
        nonlocal shown
        shown = 0
        print(f"[{done}/{total}] {file}".rstrip(), file=sys.stderr)

    def show_bytes(done: int, size: int) -> None:
        nonlocal shown
        step = done // min(max(size // 10, 2_000_000), 200_000_000)
        if step != shown:
            shown = step
            print(f"  {done / 1e6:,.0f} of {size / 1e6:,.0f} MB", file=sys.stderr)

    return get(name, on_progress=show_file, on_bytes=show_bytes)


@data_app.command("path", epilog=_examples("data path"))
def data_path() -> None:
    """Print the folder that data are read from first."""
    from pz_envs.datasets import data_root, download_root

    print(data_root() or download_root())


@app.command(epilog=_examples("doctor"))
def doctor(
    as_json: Annotated[bool, typer.Option("--json", help="Print JSON.")] = False,
) -> None:
    """Say what is installed and what is missing.

    What is missing is listed with the command that gets it. Exit status 1: something that is
    installed cannot work.
    """
    from pz_envs import _doctor

    findings = list(_doctor.findings())
    if as_json:
        print(json.dumps([asdict(finding) for finding in findings], indent=1))
    else:
        marks = {"ok": "ok", "optional": "-", "missing": "MISSING"}
        for finding in findings:
            mend = f"  fix: {finding.mend}" if finding.mend else ""
            print(printable(f"{marks[finding.state]:<8} {finding.name:<18} {finding.detail}{mend}"))
    if any(finding.state == "missing" for finding in findings):
        raise typer.Exit(1)


@app.command(epilog=_examples("check pz/Countdown-v0", "check --all -j 2"))
def check(
    envs: Annotated[
        list[str] | None, typer.Argument(help="E.g. pz/Countdown-v0 or ./my_env.py:Mine.")
    ] = None,
    everything: Annotated[
        bool, typer.Option("--all", help="Every id whose data are here.")
    ] = False,
    jobs: Annotated[
        int | None, typer.Option("-j", "--jobs", help="Environments tested at once.", min=1)
    ] = None,
    settings: _Settings = [],  # noqa: B006
) -> None:
    """Test environments by the rules that all keep.

    Exit status 1: one broke a rule.
    """
    from pz_envs._fetching import fetch_if_free
    from pz_envs.catalog import find, rows

    if bool(envs) == everything:
        raise ConfigError("give environments or --all, e.g. pz-envs check pz/Countdown-v0")
    kwargs = dict(map(_parse_setting, settings))
    for env_id in envs or ():
        fetch_if_free(env_id, kwargs)
    chosen = rows() if everything else tuple(map(find, envs or ()))
    if _check(chosen, kwargs, jobs or count_cores(), absent_is_failure=not everything):
        raise typer.Exit(1)


def _check(
    chosen: Sequence[EnvRow], kwargs: dict[str, Any], jobs: int, *, absent_is_failure: bool
) -> bool:
    """Check rows, print a line for each and totals for several; returns whether any failed."""
    import time

    from rich.console import Console
    from rich.progress import MofNCompleteColumn, Progress, TextColumn, TimeElapsedColumn
    from rich.table import Table

    from pz_envs._fetching import missing_for
    from pz_envs.checks import check_many

    console = Console(highlight=False, markup=False, emoji=False, soft_wrap=True)
    started = time.monotonic()
    lacks = {row.id: missing_for(row, kwargs) for row in chosen}
    family_of = {row.id: row.family for row in chosen}
    counts = {family: Counter[str]() for family in family_of.values()}
    for env_id, lack in lacks.items():
        if lack is not None:
            counts[family_of[env_id]]["not here"] += 1
            console.print(printable(f"{env_id}: not here. {lack}"), style="dim")
    here = [env_id for env_id, lack in lacks.items() if lack is None]
    columns = (TextColumn("checking"), MofNCompleteColumn(), TimeElapsedColumn())
    with Progress(*columns, console=console, disable=not console.is_terminal) as progress:
        task = progress.add_task("", total=len(here))
        verdicts = check_many(here, jobs=min(jobs, max(len(here), 1)), kwargs=kwargs)
        for env_id, report, problem in verdicts:
            count = counts[family_of[env_id]]
            if report is None:
                count["failed"] += 1
                console.print(printable(f"{env_id}: FAILED. {problem}"), style="red")
            else:
                count["hold"] += 1
                count["seconds"] += round(report.seconds)
                rules = f"{len(report.passed)} rules hold, so it passes"
                if skipped := [reason.partition(":")[0] for reason in report.skipped]:
                    rules += f". Not applicable: {', '.join(skipped)}"
                console.print(printable(f"{env_id}: {rules} ({report.seconds:.1f} s)"))
                for line in report.advice:
                    console.print(printable(f"{env_id}: {line}."), style="yellow")
            progress.advance(task)
    shown = ("hold", "failed", "not here", "seconds")
    table = Table("family", *shown)
    for family, count in counts.items():
        table.add_row(printable(family), *(str(count[column]) for column in shown))
    failed = sum(count["failed"] for count in counts.values())
    absent = len(chosen) - len(here)
    if len(chosen) > 1:
        console.print(table)
        console.print(
            f"{len(here) - failed} ids hold, {failed} failed, {absent} are not here; "
            f"{time.monotonic() - started:.0f} s with {jobs} at a time"
        )
    return bool(failed) or (absent_is_failure and absent > 0)
