"""The commands of ``pz-bench``. Imports wait until a command runs, so that ``--help`` is quick.

Exit codes: 0 all is well, 1 some cells failed or a check did, 2 wrong usage, 3 some cells are not
measured yet, 130 interrupted, 143 interrupted by SIGTERM.
"""

import contextlib
import gc
import itertools
import shlex
import signal
import sys
from collections.abc import Sequence
from pathlib import Path
from types import FrameType
from typing import TYPE_CHECKING, Annotated

import typer

from pz_agents.commands.shared import ConcurrencyOption, make_app
from pz_agents.commands.waiting import show_wait
from pz_agents.cpu.quick_exit import skip_collection_at_exit
from pz_bench.commands import options
from pz_bench.commands.inspecting import compare, view
from pz_bench.commands.options import examples
from pz_bench.commands.printing import open_console, print_json, say, warn

if TYPE_CHECKING:
    from pz_bench.runner.job import Job

OK, FAILED, USAGE, INCOMPLETE, INTERRUPTED, TERMINATED = 0, 1, 2, 3, 130, 143

_STATUS_LINES = 20
_YOUNG_OBJECTS = 100_000
"""New objects between two garbage collections; a table has a million."""

app = make_app(
    "pz-bench",
    "Measure agents on text environments and write leaderboards. A cell is one agent on one "
    "environment with one seed. Results are kept: a finished cell is measured again only if "
    "you change its settings or files, or if pz has corrected its result.",
    *("run --matrix", "run --matrix grid", "add ./my_agent.py"),
)
init_app = typer.Typer(
    help="Write a working template.", epilog=examples("init agent my-agent"), no_args_is_help=True
)
app.add_typer(init_app, name="init")


@app.command(
    epilog=examples(
        "run --matrix",
        "run --matrix tales --model openai:NAME@http://localhost:8000/v1",
        "run -a ./my_agent.py:MyAgent -e pz/Countdown-v0 -n 20",
        "run -a runs/sokoban -a random",
        "run -a zeroshot --model tiny --data questions.csv",
    )
)
def run(
    context: typer.Context,
    matrix: options.MatrixOption = None,
    agent: options.AgentOption = None,
    env: options.EnvOption = None,
    episodes: options.EpisodesOption = None,
    model: options.ModelOption = None,
    seeds: options.SeedsOption = None,
    set_: options.SetOption = None,
    suite: options.SuiteOption = None,
    runs: options.RunsOption = options.RUNS,
    out: options.OutOption = None,
    jobs: options.JobsOption = None,
    ray: Annotated[
        str | None,
        typer.Option(
            metavar="auto|local|ADDRESS", help="Measure on a Ray cluster; local: start one here."
        ),
    ] = None,
    gpus: options.GpusOption = None,
    limit: Annotated[
        int | None,
        typer.Option(
            "--limit",
            metavar="N",
            min=1,
            help="Measure at most this many cells; exit with 3 if more remain.",
        ),
    ] = None,
    retry_failed: options.RetryOption = False,
    fresh: options.FreshOption = None,
    max_usd: options.MaxUsdOption = None,
    price: options.PriceOption = None,
    gpu_price: options.GpuPriceOption = options.GPU_PRICE,
    as_json: options.JsonOption = False,
    data: options.DataOption = None,
    details: options.DetailsOption = False,
    concurrency: ConcurrencyOption = None,
) -> None:
    """Measure the pending cells and write the leaderboard.

    Name a matrix (--matrix), or agents (-a) and their environments (-e) or questions (--data).
    A trained run's folder is an agent too; without -e it plays the run's environment.
    With --matrix, the options -a, -e and --model select a part of it; -a and -e add what it
    lacks. Freely licensed games that are missing are downloaded first, unless PZ_OFFLINE=1.
    """
    from pz_agents.runtime._gpus import assume_gpus

    show_wait("reading the matrix")
    from pz_agents.models.throttle import limit_concurrency
    from pz_bench.commands import notes
    from pz_bench.commands.live import LiveWriter
    from pz_bench.commands.measuring import default_out, measure_selection
    from pz_bench.commands.publishing import publish
    from pz_bench.matrix.selection import read_options

    context.with_resource(assume_gpus(gpus))
    selection = read_options(
        matrix=matrix, agents=agent, envs=env, data=data, episodes=episodes, models=model,
        seeds=seeds, overrides=set_, suite=suite, prices=price, max_usd=max_usd,
    )  # fmt: skip
    selection = selection.with_table_episodes(runs)
    chosen = selection.matrix
    out, console = out or default_out(runs, chosen.name), open_console(err=as_json)
    with limit_concurrency(concurrency), LiveWriter(runs, chosen, out, console) as page:
        cells = measure_selection(
            selection, runs, console, warn, workers=jobs, ray=ray, gpus=gpus, limit=limit,
            retry_failed=retry_failed, fresh=fresh or (), gpu_price=gpu_price, page=page,
        )  # fmt: skip
        problems, written = publish(runs, [chosen.name], out, show=not as_json, details=details)
    warn(notes.list_stale(cells))
    warn(notes.list_problems(runs, cells))
    if as_json:
        names = ("title", "id", "state", "reason", "command", "changed", "stale", "other_defaults")
        listed = [{name: getattr(cell, name) for name in names} for cell in cells]
        print_json(
            {"suite": chosen.name, "cells": listed, "written": written, "problems": problems}
        )
    elif written:
        say(f"next: {notes.suggest_next(runs, cells)}")
    raise typer.Exit(FAILED if problems else _exit_code(cells))


@app.command(epilog=examples("plan --matrix r3l --gpus 8x80"))
def plan(
    context: typer.Context,
    matrix: options.MatrixOption = None,
    agent: options.AgentOption = None,
    env: options.EnvOption = None,
    episodes: options.EpisodesOption = None,
    model: options.ModelOption = None,
    seeds: options.SeedsOption = None,
    set_: options.SetOption = None,
    suite: options.SuiteOption = None,
    runs: options.RunsOption = options.RUNS,
    gpus: options.GpusOption = None,
    retry_failed: options.RetryOption = False,
    fresh: options.FreshOption = None,
    price: options.PriceOption = None,
    gpu_price: options.GpuPriceOption = options.GPU_PRICE,
    as_json: options.JsonOption = False,
    data: options.DataOption = None,
    rehearse: Annotated[
        bool,
        typer.Option("--rehearse", help="Play on the CPU without weights, and report problems."),
    ] = False,
    tokenizer: Annotated[
        str | None,
        typer.Option(metavar="MODEL", help="Rehearse with its tokenizer where one is missing."),
    ] = None,
) -> None:
    """Estimate what `run` would measure and what it would cost.

    It takes the options of `run` and lists cells, tokens, dollars, GPUs, memory and disk.
    A cell has a time once one of its seeds has finished.
    No cell is started, and no weights are downloaded. A machine without GPUs plans for 8x80.
    With --rehearse, exit status 2 means that a problem was found.
    """
    from pz_agents.runtime._gpus import assume_gpus
    from pz_bench.commands.planning import print_plan
    from pz_bench.matrix.selection import read_options

    context.with_resource(assume_gpus(gpus))
    selection = read_options(
        matrix=matrix, agents=agent, envs=env, data=data, episodes=episodes, models=model,
        seeds=seeds, overrides=set_, suite=suite, prices=price,
    )  # fmt: skip
    selection = selection.with_table_episodes(runs)
    print_plan(
        selection, runs, retry_failed=retry_failed, fresh=fresh, as_json=as_json, gpus=gpus,
        gpu_price=gpu_price, rehearse=rehearse, tokenizer=tokenizer,
    )  # fmt: skip


@app.command(
    epilog=examples(
        "add ./my_agent.py",
        "add runs/my-run --label mine",
        "add --model openai:NAME@URL -e ALFWorld --price 'openai:*=0.4,1.6' --max-usd 5",
    )
)
def add(
    context: typer.Context,
    agent: Annotated[
        str | None, typer.Argument(help="An agent, an algorithm, or a trained run's folder.")
    ] = None,
    model: Annotated[
        str | None,
        typer.Option("--model", metavar="MODEL", help="The agent's model; alone, it is prompted."),
    ] = None,
    table: Annotated[
        str, typer.Option(metavar="NAME|FILE", help="grid, from-rewards, or a file of `pack`.")
    ] = "grid",
    label: Annotated[str | None, typer.Option(metavar="NAME", help="The row's name.")] = None,
    env: Annotated[
        list[str] | None,
        typer.Option("--env", "-e", metavar="COLUMN", help="A heading or an id. Several: a,b."),
    ] = None,
    seeds: options.SeedsOption = None,
    set_: Annotated[
        list[str] | None,
        typer.Option(
            "--set", metavar="KEY=VALUE", help="Change the player: agent_kwargs.temperature=0."
        ),
    ] = None,
    only_plan: Annotated[
        bool, typer.Option("--plan", help="Estimate tokens and dollars; measure nothing.")
    ] = False,
    runs: options.RunsOption = options.PUBLISHED_RUNS,
    out: Annotated[
        Path | None,
        typer.Option(metavar="FOLDER", help="Folder for the table. Default: RUNS/leaderboards."),
    ] = None,
    jobs: options.JobsOption = None,
    retry_failed: options.RetryOption = False,
    fresh: options.FreshOption = None,
    max_usd: options.MaxUsdOption = None,
    price: options.PriceOption = None,
    as_json: options.JsonOption = False,
    details: options.DetailsOption = False,
) -> None:
    """Add your row to a published table, with paired tests.

    Only your row is measured, on the table's tasks and seeds. Columns whose data or engine is
    missing are left out and named; the same command adds them later.
    """
    show_wait("opening the table")
    from dataclasses import asdict

    from pz_bench.commands import adding, notes
    from pz_bench.commands.added_table import write_table
    from pz_bench.commands.measuring import measure_selection
    from pz_bench.commands.planning import print_plan
    from pz_bench.matrix.published_table import keep_other_rows, open_table, swap_rows
    from pz_bench.report.own_files import check_table_files
    from pz_bench.store.files import reuse_parsed_files
    from pz_bench.store.suites import read_suite
    from pz_envs.files import check_writable

    check_writable(runs)
    check_writable(out or runs)
    context.with_resource(reuse_parsed_files())  # each step reads all published cells
    agent, model = adding.read_player(agent, model)
    suite = open_table(table, runs, replaces=runs == options.PUBLISHED_RUNS)
    row = adding.choose_row(
        runs, suite, agent, model, warn, name=label, envs=env or (), seeds=seeds,
        overrides=set_ or (), prices=price, max_usd=max_usd,
    )  # fmt: skip
    if only_plan:
        print_plan(row.selection, runs, retry_failed=retry_failed, fresh=fresh, as_json=as_json)
        return
    out, console = out or runs / options.OUT, open_console(err=as_json)
    check_table_files(out, suite.name)
    if row.aside:
        swap_rows(runs, suite.name, row.label, row.aside)
        warn([f"the earlier `{row.label}` has other settings, and stays as `{row.aside}`"])
    with keep_other_rows(runs, suite.name, row.label, row.specs, warn):
        cells = measure_selection(
            row.selection, runs, console, warn, workers=jobs, retry_failed=retry_failed,
            fresh=fresh or (),
        )  # fmt: skip
    listed_rows = {cell.row_label for cell in read_suite(runs, suite.name).cells}
    if row.aside and row.label not in listed_rows:  # the new row could not start
        swap_rows(runs, suite.name, row.label, row.aside)
    lines, written, problems = write_table(
        runs, suite.name, row.label, out, show=not as_json, details=details
    )
    warn(problems)
    if as_json:
        listed = [{"id": cell.id, "title": cell.title, "state": cell.state} for cell in cells]
        result = {"row": row.label, "cells": listed, "comparisons": list(map(asdict, lines))}
        print_json(result | {"suite": suite.name, "written": written, "problems": problems})
    elif written:
        if lines:
            say(f"against every row: {written[-1]}")
        say(f"open: {out / f'{suite.name}.html'}")
    warn([*notes.list_stale(cells), *notes.list_problems(runs, cells), *row.lacks])
    if not as_json:
        say(f"next: {notes.suggest_next(runs, cells)}")
    raise typer.Exit(FAILED if problems else _exit_code(cells))


@app.command(epilog=examples("finish 3f2a"))
def finish(
    cell: Annotated[str, typer.Argument(help="The first letters of a cell's id.")],
    runs: options.RunsOption = options.RUNS,
) -> None:
    """End a cell's training early and keep its result.

    A running cell stops after its current step. Any other cell ends at its last checkpoint.
    """
    from pz_bench import store
    from pz_bench.runner import cell_process
    from pz_bench.view import find

    result = find(runs, cell)
    if cell_process.finish(store.cell_folder(runs, result.id)):
        say(f"{result.title}: ends after this step, and is then evaluated")
    else:
        say(f"{result.title}: the next `pz-bench run` evaluates its last checkpoint")


@app.command(epilog=examples("status --suite starter --watch"))
def status(
    suite: options.SuiteOption = None,
    runs: options.RunsOption = options.RUNS,
    watch: Annotated[
        bool, typer.Option("--watch", "-w", help="Refresh the list until all cells are done.")
    ] = False,
    every: Annotated[
        float,
        typer.Option("--every", metavar="SECONDS", min=0.1, help="How often --watch refreshes."),
    ] = 2.0,
    all_: Annotated[
        bool, typer.Option("--all", help=f"List every cell, not the first {_STATUS_LINES}.")
    ] = False,
    as_json: options.JsonOption = False,
) -> None:
    """List the cells: state, progress, scores, time left.

    It only reads files, so it works from any machine that sees the folder, during a run or after.
    """
    import time

    from rich.live import Live

    from pz_bench.commands import status as listing

    screen = open_console()
    live = Live(console=screen, auto_refresh=False) if watch and not as_json else None
    with live or contextlib.nullcontext():
        while True:
            cells = listing.list_cells(runs, suite)
            if as_json:
                print_json(listing.as_data(runs, cells))
            elif not cells:
                say(f"{runs} holds no cell yet; pz-bench run --matrix starts some")
            elif live is None:
                screen.print(listing.frame(runs, cells, len(cells) if all_ else _STATUS_LINES))
            else:
                live.update(listing.frame(runs, cells, max(screen.height - 4, 3)), refresh=True)
            if not watch or not any(cell.state in ("running", "owed") for cell in cells):
                return
            time.sleep(every)


@app.command(epilog=examples("report --suite starter --out tables"))
def report(
    suite: options.SuiteOption = None,
    runs: options.RunsOption = options.RUNS,
    out: options.OutOption = None,
    check: Annotated[
        bool,
        typer.Option("--check", help="Write nothing; fail if results or tables were changed."),
    ] = False,
    as_json: options.JsonOption = False,
    details: options.DetailsOption = False,
) -> None:
    """Write the leaderboards again; nothing is measured."""
    from pz_bench import store
    from pz_bench.commands.publishing import publish

    names, out = _find_tables(runs, suite, out)
    problems, written = publish(runs, names, out, show=not as_json, check=check, details=details)
    if check and suite is None and not problems:  # also the cells that are in no table
        warn(problems := store.verify(runs))
    if as_json:
        print_json({"suites": names, "written": written, "problems": problems})
    if problems:
        raise typer.Exit(FAILED)
    if check and not as_json:
        cells = len(store.read_suite(runs, suite).cells if suite else store.cell_folders(runs))
        named = ", ".join(names)
        say(f"ok: {cells} cells and the tables of {named} are as they were written")


@app.command(epilog=examples("remove my_agent --suite mine", "remove grpo -e Sokoban"))
def remove(
    row: Annotated[str, typer.Argument(help="A row's label, an agent, or a cell's id.")],
    suite: options.SuiteOption = None,
    env: Annotated[
        str | None,
        typer.Option("--env", "-e", metavar="COLUMN", help="Only this column, by heading or id."),
    ] = None,
    runs: options.RunsOption = options.RUNS,
    out: options.OutOption = None,
    as_json: options.JsonOption = False,
) -> None:
    """Take a row out of a table, and write the table again.

    Its results stay in the store, so the command that added the row brings it back at no cost.
    """
    from pz_bench.commands.publishing import publish
    from pz_bench.commands.removing import remove_row

    names, out = _find_tables(runs, suite, out, changes_store=True)
    removed = remove_row(runs, names, row, env)
    problems, written = publish(runs, [removed.suite], out, show=not as_json)
    if as_json:
        print_json(removed._asdict() | {"written": written, "problems": problems})
    else:
        say(f"removed from {removed.suite}: {removed.row}. Its results stay in {runs}")
    raise typer.Exit(FAILED if problems else OK)


@app.command(epilog=examples("regrade --suite my-questions"))
def regrade(
    suite: options.SuiteOption = None,
    runs: options.RunsOption = options.RUNS,
    out: options.OutOption = None,
    as_json: options.JsonOption = False,
) -> None:
    """Grade the stored replies of one-turn games with today's grader.

    No model is asked. It lists the episodes whose score moved, keeps each earlier result in its
    cell's folder, and writes the leaderboards again. Exit status 3 means that a cell was skipped.
    """
    from pz_bench.commands.publishing import publish
    from pz_bench.commands.regrade import regrade_suites

    names, out = _find_tables(runs, suite, out, changes_store=True)
    cells = regrade_suites(runs, names, show=not as_json)
    problems, written = publish(runs, names, out, show=False)
    if as_json:
        print_json({"cells": cells, "written": written, "problems": problems})
    elif written:
        say(f"open: {', '.join(str(out / f'{name}.html') for name in names)}")
    is_incomplete = any("skipped" in cell for cell in cells)
    raise typer.Exit(FAILED if problems else INCOMPLETE if is_incomplete else OK)


def _find_tables(
    runs: Path, suite: str | None, out: Path | None, *, changes_store: bool = False
) -> tuple[Sequence[str], Path]:
    """Return the names of the suites that a command means, and the folder of their tables.

    A command that ``changes_store`` must be able to write both.
    """
    from pz_bench import store
    from pz_envs.errors import ConfigError
    from pz_envs.files import check_writable

    names = store.suite_names(runs) if suite is None else (suite,)
    if not names:
        raise ConfigError(f"{runs} holds no suite yet. Begin with: pz-bench run --matrix")
    if out is None:  # where `run` wrote them
        out = runs / options.OUT
        out = out if any((out / f"{name}.json").exists() for name in names) else options.OUT
    if changes_store:
        check_writable(runs)
        check_writable(out)
    return names, out


@app.command(epilog=examples("pack starter.tar.xz --suite starter"))
def pack(
    archive: Annotated[Path, typer.Argument(metavar="FILE", help="The .tar.xz file to write.")],
    suite: options.SuiteOption = None,
    runs: options.RunsOption = options.RUNS,
    transcripts: Annotated[
        int, typer.Option(metavar="N", min=0, help="Whole episodes for each row and column.")
    ] = 4,
    all_: Annotated[bool, typer.Option("--all", help="Keep every transcript.")] = False,
    as_json: options.JsonOption = False,
) -> None:
    """Write all scores and a few transcripts to one small file.

    The tables can be rebuilt from it. Weights and logs are left out. `merge` reads it.
    """
    from pz_bench.store.pack import is_pack
    from pz_bench.store.pack import pack as pack_store
    from pz_envs.errors import ConfigError
    from pz_envs.files import check_output, write_atomic

    if not archive.name.endswith(".tar.xz") or archive.is_dir():
        raise ConfigError(f"{archive}: expected the file to write, such as results.tar.xz")
    check_output(archive, is_pack)
    content = pack_store(runs, [suite] if suite else [], None if all_ else transcripts)
    write_atomic(archive, content)
    if as_json:
        print_json({"written": str(archive), "bytes": len(content)})
    else:
        say(f"written: {archive} ({len(content) / 1e6:.2f} MB)")


@app.command(epilog=examples("merge other-machine/runs", "merge leaderboards/routes.tar.xz"))
def merge(
    other: Annotated[list[Path], typer.Argument(metavar="FOLDER", hidden=True)],
    runs: options.RunsOption = options.RUNS,
    as_json: options.JsonOption = False,
) -> None:
    """Copy the cells of other result folders into this one.

    Each FOLDER is the --runs folder of another machine, or a file of `pack`. It is only read.
    """
    from dataclasses import asdict

    from pz_bench.store.merge import merge as merge_stores

    merged = {folder: merge_stores(runs, folder) for folder in other}
    if as_json:
        print_json({str(folder): asdict(cells) for folder, cells in merged.items()})
    for folder, cells in merged.items():
        if not as_json:
            say(
                f"{folder}: {len(cells.copied)} cells copied, {len(cells.replaced)} replaced by "
                f"fuller ones, {len(cells.equal)} here already"
            )
        for cell in cells.conflicts:
            say(
                f"{runs / cell} and {folder / cell} differ; ours was kept. "
                "To take theirs, delete ours and merge again: "
                + shlex.join(["rm", "-r", str(runs / cell)]),
                err=True,
            )
    raise typer.Exit(FAILED if any(cells.conflicts for cells in merged.values()) else OK)


app.command(epilog=examples("compare runs/a runs/b", "compare expert random --suite starter"))(
    compare
)
app.command(
    epilog=examples(
        "view runs/my-run",
        "view grpo --failed",
        "view 3f2a:0",
        "view grpo gigpo --html episodes.html",
    )
)(view)


@app.command(epilog=examples("panel sokoban > sokoban.json"))
def panel(
    name: Annotated[str | None, typer.Argument(help="The panel; default: list all.")] = None,
) -> None:
    """List the panels, or print one as JSON.

    A panel is a fixed list of held-out tasks that any trainer can load.
    """
    from pz_bench import panel as panels

    for known in map(panels.read_panel, [name] if name else panels.panel_names()):
        if name:
            typer.echo(panels.read_text(name), nl=False)
        else:
            say(f"{known['name']:<13}{known['title']}; sha256 {known['sha256'][:12]}")
        if problem := panels.find_stand_in(known):
            warn([problem])


@app.command(epilog=examples("doctor --quick"))
def doctor(
    runs: options.RunsOption = options.RUNS,
    quick: Annotated[
        bool, typer.Option("--quick", help="Do not try the GPUs, vLLM, Ray and wandb.")
    ] = False,
    as_json: options.JsonOption = False,
) -> None:
    """Say what is installed and what is missing.

    What is missing is listed with the command that installs it.
    """
    from pz_bench.commands.doctor import run_checks

    if not quick:
        say("this also starts Ray, and tries the GPUs, vLLM and wandb; --quick does not", err=True)
    findings = []
    for finding in run_checks(runs, quick=quick):
        findings.append(finding)
        if not as_json:
            say(f"{finding.state:8} {finding.text}")
    if as_json:
        print_json([finding._asdict() for finding in findings])
    elif all(finding.ok or finding.optional for finding in findings):
        say("pz is ready. Install what is optional only if you need it.")
    raise typer.Exit(FAILED if any(finding.fatal for finding in findings) else OK)


@init_app.command("agent", epilog=examples("init agent my-agent --with-model"))
def init_agent(
    name: Annotated[str, typer.Argument(help="Name of the agent, e.g. my-agent.")],
    with_model: Annotated[
        bool, typer.Option("--with-model", help="Make an agent that prompts a language model.")
    ] = False,
    learning: Annotated[
        bool, typer.Option("--learning", help="Make an agent that learns by itself.")
    ] = False,
    parent: Annotated[
        Path, typer.Option("--in", metavar="FOLDER", help="Where its folder goes.")
    ] = Path(),
    as_json: options.JsonOption = False,
) -> None:
    """Write the folder of an agent that works.

    It has a test, packaging and a README.
    """
    from pz_bench.commands.scaffold import write_agent

    files = write_agent(name, parent, with_model=with_model, learning=learning)
    if as_json:
        print_json({"written": [str(file) for file in files]})
        return
    for file in files:
        say(f"written: {file}")
    say(f"next: {shlex.join(['cd', str(files[0].parent)])} && pytest")


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command line; returns the exit code."""
    words = list(sys.argv[1:] if arguments is None else arguments)
    if arguments is None:  # else the process is the caller's
        gc.set_threshold(_YOUNG_OBJECTS)
        skip_collection_at_exit()
    terminated = False

    def terminate(number: int, frame: FrameType | None) -> None:
        nonlocal terminated
        terminated = True
        raise KeyboardInterrupt

    before = signal.signal(signal.SIGTERM, terminate)
    try:
        app(args=name_the_matrix(words), prog_name="pz-bench")
    except SystemExit as end:
        if end.code == INTERRUPTED:
            say("interrupted; the same command goes on from here", err=True)
            return TERMINATED if terminated else INTERRUPTED
        return end.code if isinstance(end.code, int) else OK
    except Exception as error:  # the process ends here; importing our errors costs time
        return _report_error(error)
    finally:
        signal.signal(signal.SIGTERM, before)
    return OK


def _report_error(error: Exception) -> int:
    """Print an error of pz's, or of the disk, and return its exit code; raise any other again."""
    from pz_agents.errors import AgentError, ModelError
    from pz_agents.training.full_disk import explain_full_disk
    from pz_envs.errors import ConfigError, PzError
    from pz_envs.files import explain_denial

    try:
        with explain_full_disk("the results"), explain_denial():
            raise error
    except PzError as known:
        say(f"pz-bench: {known}", err=True)
        return USAGE if isinstance(known, ConfigError | AgentError | ModelError) else FAILED


def name_the_matrix(words: Sequence[str]) -> list[str]:
    """Return ``words`` with ``starter`` after a ``--matrix`` that has no value."""
    named: list[str] = []
    for word, following in itertools.pairwise([*words, "-"]):
        named.append(word)
        if word in ("--matrix", "-m") and following.startswith("-"):
            named.append("starter")
    return named


def _exit_code(cells: Sequence[Job]) -> int:
    states = {cell.state for cell in cells}
    if "failed" in states:
        return FAILED
    if states & {"owed", "locked"} or states == {"not_run"} or not all(c.fits for c in cells):
        return INCOMPLETE
    return OK


if __name__ == "__main__":
    sys.exit(main())
