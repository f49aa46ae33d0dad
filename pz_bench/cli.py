"""The ``pz-bench`` command line. Imports wait until a command runs, so that ``--help`` is quick.

Exit codes: 0 all is well, 1 some cells failed or a check did, 2 wrong usage, 3 some cells are not
measured yet, 130 interrupted, 143 interrupted by SIGTERM.
"""

from __future__ import annotations

import atexit
import contextlib
import gc
import os
import shutil
import signal
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from types import FrameType
from typing import TYPE_CHECKING, Annotated, Any, NamedTuple

import typer

if TYPE_CHECKING:
    from pz_bench.cell import CellSpec
    from pz_bench.matrix import Matrix
    from pz_bench.node import Node
    from pz_bench.runner import Job, Launch

OK, FAILED, USAGE, INCOMPLETE, INTERRUPTED, TERMINATED = 0, 1, 2, 3, 130, 143

_RUNS = Path("runs")
_OUT = Path("leaderboards")
_GPU_PRICE = 2.5
_LEAST_FREE_GB = 1.0
_STATUS_LINES = 20

_RENAMED = {
    "ls": "pz-bench status",
    "watch": "pz-bench status --watch",
    "--dry-run": "pz-bench plan, with the options of `run`",
}

_MatrixOption = Annotated[
    str | None,
    typer.Option("--matrix", "-m", help="A built-in matrix or a file; alone it means `starter`."),
]
_AgentOption = Annotated[
    list[str] | None,
    typer.Option(
        "--agent",
        "--algorithms",
        "-a",
        help="Who plays: a name, package.module:Name or file.py:Name. Repeatable, or a,b.",
    ),
]
_EnvOption = Annotated[
    list[str] | None,
    typer.Option(
        "--env",
        "--environments",
        "-e",
        help="An id, a pattern like 'pz/Zork*', or your own: ./my_env.py:Mine. Repeatable, or a,b.",
    ),
]
_EpisodesOption = Annotated[
    str | None,
    typer.Option(
        "--episodes", "-n", metavar="N|all", help="Episodes of each cell; all: each task once."
    ),
]
_ModelOption = Annotated[
    list[str] | None,
    typer.Option(
        "--model",
        "--models",
        help="Language models, for agents that need one: a,b. Those of a matrix, or a pattern "
        "like '*7B*', choose its cells; others take the place of its models.",
    ),
]
_SeedsOption = Annotated[str | None, typer.Option("--seeds", help="Seeds, e.g. 0,1,2.")]
_SetOption = Annotated[
    list[str] | None,
    typer.Option("--set", help="Change the matrix, e.g. episodes=8 or rows.0.max_turns=50."),
]
_SuiteOption = Annotated[str | None, typer.Option("--suite", help="Name of the leaderboard.")]
_RunsOption = Annotated[Path, typer.Option("--runs", help="Folder where results are kept.")]
_OutOption = Annotated[Path, typer.Option("--out", help="Folder for the leaderboards.")]
_JsonOption = Annotated[bool, typer.Option("--json", help="Print JSON.")]
_RetryOption = Annotated[
    bool, typer.Option("--retry-failed", help="Measure failed cells and failed episodes again.")
]
_FreshOption = Annotated[
    list[str] | None,
    typer.Option("--fresh", help="Measure this cell again from nothing (its id, or `all`)."),
]
_PriceOption = Annotated[
    list[str] | None,
    typer.Option("--price", help="MODEL=READ,WRITE: dollars for a million tokens."),
]
_GpusOption = Annotated[
    str | None,
    typer.Option(
        "--gpus", metavar="COUNTxGB", help="The GPUs of a node, e.g. 8x80; default: those found."
    ),
]
_GpuPriceOption = Annotated[
    float, typer.Option("--gpu-price", min=0, help="Dollars for one GPU for one hour.")
]

app = typer.Typer(
    name="pz-bench",
    help="Measure agents on text environments and write leaderboards. A cell is one agent on one "
    "environment with one seed; what is measured is kept, and never measured twice.",
    no_args_is_help=True,
    add_completion=False,
    pretty_exceptions_enable=False,
    rich_markup_mode=None,
)
init_app = typer.Typer(help="Write a working template.", no_args_is_help=True)
app.add_typer(init_app, name="init")


@app.command()
def run(
    matrix: _MatrixOption = None,
    agent: _AgentOption = None,
    env: _EnvOption = None,
    episodes: _EpisodesOption = None,
    model: _ModelOption = None,
    seeds: _SeedsOption = None,
    set_: _SetOption = None,
    suite: _SuiteOption = None,
    runs: _RunsOption = _RUNS,
    out: _OutOption = _OUT,
    jobs: Annotated[
        int | None, typer.Option("--jobs", "-j", min=1, help="Most cells at once; default: cores.")
    ] = None,
    ray: Annotated[
        str | None,
        typer.Option(
            metavar="auto|local|ADDRESS", help="Measure on a Ray cluster; local: start one here."
        ),
    ] = None,
    gpus: _GpusOption = None,
    limit: Annotated[
        int | None, typer.Option("--limit", min=1, help="Measure at most this many cells now.")
    ] = None,
    retry_failed: _RetryOption = False,
    fresh: _FreshOption = None,
    max_usd: Annotated[
        float | None,
        typer.Option("--max-usd", min=0, help="Stop when this many dollars are spent."),
    ] = None,
    price: _PriceOption = None,
    gpu_price: _GpuPriceOption = _GPU_PRICE,
    as_json: _JsonOption = False,
) -> None:
    """Measure what is not measured yet and write the leaderboard.

    What to measure: a matrix (--matrix), or agents and environments (-a, -e). Beside
    --matrix, --algorithms, --environments and --models choose a part of it.
    """
    from pz_bench import runner
    from pz_bench import status as listing
    from pz_bench.node import fit_jobs
    from pz_bench.plan import gate

    chosen, specs, others = _choose(
        matrix, agent, env, episodes, model, seeds, set_, suite, price, max_usd
    )
    cells = _plan(specs, runs, retry_failed, fresh)
    # Limits are those of the whole matrix, whichever part of it runs.
    limited = chosen.limits.model_dump(exclude_none=True)
    counted = [*cells, *runner.plan(runs, others if limited else ())]
    with _open_node(ray, gpus, runner.first_owed(cells, None)) as (node, cores, launch):
        fit_jobs(cells, node.machine)
        owed = runner.first_owed(cells, limit)
        _remember(runs, chosen, cells, by_hand=matrix is None, part=bool(others))
        if owed:
            with listing.show_run(_console(err=as_json), runs) as view:
                board = runner.run_jobs(
                    runs,
                    owed,
                    workers=jobs or cores,
                    view=view,
                    launch=launch,
                    may_not=gate(runs, counted, chosen.limits, chosen.prices, gpu_price),
                    node=node,
                )
    if owed:
        typer.echo(listing.head(board.jobs), err=as_json)
    else:
        done = sum(cell.state == "done" for cell in cells)
        typer.echo(f"nothing to do: {done} of {len(cells)} cells are done", err=as_json)
    _explain(cells)
    problems, written = _publish(runs, [chosen.name], out, show=not as_json)
    if as_json:
        names = ("id", "state", "reason", "command")
        listed = [
            {"title": cell.spec.title, **{name: getattr(cell, name) for name in names}}
            for cell in cells
        ]
        _print_json(
            {"suite": chosen.name, "cells": listed, "written": written, "problems": problems}
        )
    raise typer.Exit(FAILED if problems else _exit_code(cells))


@app.command()
def plan(
    matrix: _MatrixOption = None,
    agent: _AgentOption = None,
    env: _EnvOption = None,
    episodes: _EpisodesOption = None,
    model: _ModelOption = None,
    seeds: _SeedsOption = None,
    set_: _SetOption = None,
    suite: _SuiteOption = None,
    runs: _RunsOption = _RUNS,
    gpus: _GpusOption = None,
    retry_failed: _RetryOption = False,
    fresh: _FreshOption = None,
    price: _PriceOption = None,
    gpu_price: _GpuPriceOption = _GPU_PRICE,
    as_json: _JsonOption = False,
) -> None:
    """Say what `run` would measure, and what it would cost.

    It takes the options of `run` and lists cells, tokens, hours, dollars, GPUs, memory and disk.
    Nothing is started. A machine without GPUs plans for 8x80.
    """
    from pz_agents.training.memory import Machine
    from pz_bench import plan as planning
    from pz_bench.node import USUAL, Node, find_node, fit_jobs

    chosen, specs, _ = _choose(matrix, agent, env, episodes, model, seeds, set_, suite, price)
    cells = _plan(specs, runs, retry_failed, fresh)
    found = Node.of(Machine.parse(gpus)) if gpus else find_node(cells)
    node = found if found.devices else Node.of(USUAL)
    fit_jobs(cells, node.machine)
    lines = planning.lines(cells, node, chosen.prices)
    if as_json:
        _print_json(planning.as_data(lines, gpu_price))
    else:
        typer.echo(planning.to_text(lines, gpu_price, node, runs))
        if not found.devices and any(cell.need.gpus for cell in cells):
            typer.echo(
                f"this machine has no GPU, so the estimates are for {USUAL}. Here those cells run "
                "on the CPU and take far longer: run one seed, and the plan has its time"
            )
        _explain(cells)


@app.command()
def finish(
    cell: Annotated[str, typer.Argument(help="The first letters of a cell's id.")],
    runs: _RunsOption = _RUNS,
) -> None:
    """End a cell's training early and keep its result.

    The step under way is its last; of a cell that is not running, the last one that was saved.
    """
    from pz_bench import cell_process, store
    from pz_bench.view import find

    result = find(runs, cell)
    if cell_process.finish(store.cell_folder(runs, result.id)):
        typer.echo(f"{result.spec.title}: ends after this step, and is then evaluated")
    else:
        typer.echo(f"{result.spec.title}: the next `pz-bench run` evaluates its last checkpoint")


@app.command()
def status(
    suite: _SuiteOption = None,
    runs: _RunsOption = _RUNS,
    watch: Annotated[
        bool, typer.Option("--watch", "-w", help="Show it again and again until all is measured.")
    ] = False,
    every: Annotated[
        float, typer.Option("--every", min=0.1, help="Seconds between two looks of --watch.")
    ] = 2.0,
    all_: Annotated[
        bool, typer.Option("--all", help=f"List every cell, not the first {_STATUS_LINES}.")
    ] = False,
    as_json: _JsonOption = False,
) -> None:
    """List the cells: state, progress, scores, time left.

    It only reads files, so it works from any machine that sees the folder, during a run or after.
    """
    import time

    from rich.live import Live

    from pz_bench import status as listing

    screen = _console()
    live = Live(console=screen, auto_refresh=False) if watch and not as_json else None
    with live or contextlib.nullcontext():
        while True:
            cells = listing.list_cells(runs, suite)
            if as_json:
                _print_json(listing.as_data(runs, cells))
            elif not cells:
                typer.echo(f"{runs} holds no cell yet; pz-bench run --matrix starts some")
            elif live is None:
                screen.print(listing.frame(runs, cells, len(cells) if all_ else _STATUS_LINES))
            else:
                live.update(listing.frame(runs, cells, max(screen.height - 4, 3)), refresh=True)
            if not watch or not any(cell.state in ("running", "owed") for cell in cells):
                return
            time.sleep(every)


@app.command()
def report(
    suite: _SuiteOption = None,
    runs: _RunsOption = _RUNS,
    out: _OutOption = _OUT,
    check: Annotated[
        bool,
        typer.Option("--check", help="Write nothing; fail where results or tables were changed."),
    ] = False,
    as_json: _JsonOption = False,
) -> None:
    """Write the leaderboards again; nothing is measured."""
    from pz_bench import store
    from pz_envs.errors import ConfigError

    names = store.suite_names(runs) if suite is None else (suite,)
    if not names:
        raise ConfigError(f"{runs} holds no suite yet. Begin with: pz-bench run --matrix")
    problems, written = _publish(runs, names, out, show=not as_json, check=check)
    if as_json:
        _print_json({"suites": names, "written": written, "problems": problems})
    if problems:
        raise typer.Exit(FAILED)
    if check and not as_json:
        cells = len(store.cell_folders(runs))
        named = ", ".join(names)
        typer.echo(f"ok: {cells} cells and the tables of {named} are as they were written")


@app.command()
def merge(
    other: Annotated[list[Path], typer.Argument(help="Result folders of other machines.")],
    runs: _RunsOption = _RUNS,
    as_json: _JsonOption = False,
) -> None:
    """Copy the cells of other result folders into this one."""
    from dataclasses import asdict

    from pz_bench.merge import merge as merge_stores

    merged = {folder: merge_stores(runs, folder) for folder in other}
    if as_json:
        _print_json({str(folder): asdict(cells) for folder, cells in merged.items()})
    for folder, cells in merged.items():
        if not as_json:
            typer.echo(
                f"{folder}: {len(cells.copied)} cells copied, {len(cells.replaced)} replaced by "
                f"fuller ones, {len(cells.equal)} here already"
            )
        for cell in cells.conflicts:
            typer.echo(
                f"{runs / cell} and {folder / cell} are both done and differ; ours was kept. "
                f"To take theirs: rm -r {runs / cell}, then merge again",
                err=True,
            )
    raise typer.Exit(FAILED if any(cells.conflicts for cells in merged.values()) else OK)


@app.command()
def compare(
    left: Annotated[str, typer.Argument(metavar="A", help="A row's label, an agent, or a cell.")],
    right: Annotated[str, typer.Argument(metavar="B", help="What it is compared with.")],
    suite: _SuiteOption = None,
    runs: _RunsOption = _RUNS,
    as_json: _JsonOption = False,
) -> None:
    """Say how much better A is than B, and how sure that is.

    Only tasks that both played are compared.
    """
    from dataclasses import asdict

    from pz_bench import compare as comparing
    from pz_bench.texttable import fit_table

    compared = comparing.compare(runs, left, right, suite)
    if as_json:
        _print_json(asdict(compared))
        return
    title = f"A: {compared.left}   B: {compared.right}   (percent)"
    _console().print(fit_table(title, comparing.table(compared), always=5))
    for name in compared.not_shared:
        typer.echo(f"not compared: {name}: nothing there that both played")


@app.command()
def view(
    episode: Annotated[
        list[str],
        typer.Argument(help="CELL or CELL:EPISODE; two episodes are shown side by side."),
    ],
    runs: _RunsOption = _RUNS,
    failed: Annotated[bool, typer.Option("--failed", help="Leave out what succeeded.")] = False,
    full: Annotated[
        bool, typer.Option("--full", help="Show all of the reasoning and of the commands.")
    ] = False,
    html: Annotated[
        Path | None, typer.Option("--html", help="Write a web page to this file instead.")
    ] = None,
    inspect: Annotated[
        Path | None, typer.Option("--inspect", help="Write a log for Inspect AI to this file.")
    ] = None,
    as_json: _JsonOption = False,
) -> None:
    """Show a cell's episodes, or one of them turn by turn."""
    from pz_bench import view as viewing
    from pz_envs.errors import ConfigError
    from pz_envs.files import write_atomic

    shown = [viewing.find(runs, name, failed_only=failed) for name in episode]
    if html is not None:
        write_atomic(html, viewing.to_html(shown))
        typer.echo(f"written: {html}")
    elif inspect is not None:
        from pz_bench.inspect_log import to_inspect

        if len(shown) != 1:
            raise ConfigError(f"--inspect writes one cell a log; {len(shown)} are named")
        write_atomic(inspect, to_inspect(shown[0]))
        typer.echo(f"written: {inspect}")
    elif as_json:
        typer.echo("\n".join(map(viewing.to_json, shown)))
    elif len(shown) == 2 and all(":" in name for name in episode):
        _console().print(viewing.side_by_side(*shown, full=full))
    else:
        for name, cell in zip(episode, shown, strict=True):
            turns = viewing.turn_by_turn(cell, full=full) if ":" in name else None
            _console().print(turns or viewing.overview(cell))


@app.command()
def panel(
    name: Annotated[str | None, typer.Argument(help="Without it, all are listed.")] = None,
) -> None:
    """Print a panel as JSON: a fixed list of held-out tasks that any trainer can load."""
    from pz_bench import panel as panels

    if name is not None:
        typer.echo(panels.read_text(name), nl=False)
        return
    for known in map(panels.read_panel, panels.panel_names()):
        typer.echo(f"{known['name']:<13}{known['title']}; sha256 {known['sha256'][:12]}")


@app.command()
def doctor(
    runs: _RunsOption = _RUNS,
    quick: Annotated[
        bool, typer.Option("--quick", help="Do not try the GPUs, vLLM, Ray and wandb.")
    ] = False,
    as_json: _JsonOption = False,
) -> None:
    """Say what is installed and what is missing.

    What is missing is listed with the command that installs it.
    """
    from pz_agents.doctor import examine

    findings = [*_look_at_packages(), _look_at_folder(runs), *_look_at_environments()]
    for name, state, detail in () if quick else examine():
        findings.append(_Finding(state == "ok", f"{name}: {detail}"))
    if as_json:
        _print_json([finding._asdict() for finding in findings])
    else:
        for finding in findings:
            typer.echo(f"{'ok     ' if finding.ok else 'missing'} {finding.text}")
    raise typer.Exit(FAILED if any(finding.fatal for finding in findings) else OK)


@init_app.command("agent")
def init_agent(
    name: Annotated[str, typer.Argument(help="Name of the agent, e.g. my-agent.")],
    with_model: Annotated[
        bool, typer.Option("--with-model", help="Make an agent that prompts a language model.")
    ] = False,
    parent: Annotated[Path, typer.Option("--in", help="Where its folder goes.")] = Path(),
    as_json: _JsonOption = False,
) -> None:
    """Write the folder of an agent that works.

    It has a test, packaging and a README.
    """
    from pz_bench.scaffold import write_agent

    files = write_agent(name, parent, with_model=with_model)
    if as_json:
        _print_json({"written": [str(file) for file in files]})
        return
    for file in files:
        typer.echo(f"written: {file}")
    typer.echo(f"next: cd {files[0].parent} && pytest")


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command line; returns the exit code."""
    words = list(sys.argv[1:] if arguments is None else arguments)
    old = next((word for word in words if word in _RENAMED), None)
    if old is not None and old in (words[0], "--dry-run"):
        typer.echo(f"pz-bench: `{old}` has another name now: {_RENAMED[old]}", err=True)
        return USAGE
    atexit.register(gc.freeze)  # else Python looks through all modules for garbage as it ends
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
            typer.echo("interrupted; the same command goes on from here", err=True)
            return TERMINATED if terminated else INTERRUPTED
        return end.code if isinstance(end.code, int) else OK
    except Exception as error:  # the process ends here; importing our errors costs time
        from pz_agents.errors import AgentError, ModelError
        from pz_envs.errors import ConfigError, PzError

        if not isinstance(error, PzError):
            raise
        typer.echo(f"pz-bench: {error}", err=True)
        wrong = isinstance(error, ConfigError | AgentError | ModelError)
        return USAGE if wrong else FAILED
    finally:
        signal.signal(signal.SIGTERM, before)
    return OK


def name_the_matrix(words: Sequence[str]) -> list[str]:
    """Return ``words`` with ``starter`` after a ``--matrix`` that has no value."""
    named: list[str] = []
    for word, following in zip(words, [*words[1:], "-"], strict=True):
        named.append(word)
        if word in ("--matrix", "-m") and following.startswith("-"):
            named.append("starter")
    return named


def _choose(
    matrix: str | None,
    agents: list[str] | None,
    envs: list[str] | None,
    episodes: str | None,
    models: list[str] | None,
    seeds: str | None,
    overrides: list[str] | None,
    suite: str | None,
    prices: list[str] | None,
    max_usd: float | None = None,
) -> tuple[Matrix, list[CellSpec], list[CellSpec]]:
    """Return the matrix that the options mean, its cells that they choose, and its other cells.

    The matrix is one by name or file, or one row made of the options.
    """
    from pz_bench.matrix import expand, has_models, load_matrix, parse_matrix, select
    from pz_bench.plan import parse_price
    from pz_envs.errors import ConfigError

    changes = list(overrides or ())
    agents, envs, models = map(_split_names, (agents, envs, models))
    changes += [f"episodes={episodes}"] if episodes is not None else []
    changes += [f"seeds=[{seeds}]"] if seeds is not None else []
    if matrix is not None:
        changes += [f"name={suite}"] if suite is not None else []
        chosen = load_matrix(matrix, changes)
        if not has_models(chosen, models):
            chosen, models = load_matrix(matrix, [*changes, f"models=[{','.join(models)}]"]), []
    elif agents and envs:
        row = {"algorithms": agents, "environments": envs, "models": models}
        values = {"name": suite or "adhoc", "title": "By hand", "rows": [row]}
        chosen = parse_matrix(values, changes, "the command line")
    else:
        raise ConfigError(
            "say what to run: --matrix (the starter matrix), --matrix NAME or FILE, or "
            "-a AGENT -e ENV, e.g. pz-bench run -a random -e pz/Countdown-v0 -n 5"
        )
    limits = chosen.limits
    if max_usd is not None:
        limits = limits.model_copy(update={"usd": max_usd})
    given = dict(map(parse_price, prices or ()))
    # The first glob that matches decides, so those of the command line come first.
    merged = {**given, **chosen.prices, **given}
    chosen = chosen.model_copy(update={"limits": limits, "prices": merged})
    cells = expand(chosen)
    if matrix is None or not (agents or envs or models):
        return chosen, cells, []
    return chosen, *select(cells, agents, envs, models)


def _split_names(options: list[str] | None) -> list[str]:
    """Return the names in options like ``a,b``; a program's command line stays whole."""
    parts = ([text] if text.startswith("external:") else text.split(",") for text in options or ())
    return [name for names in parts for name in names]


def _plan(
    specs: Sequence[CellSpec], runs: Path, retry_failed: bool, fresh: list[str] | None
) -> list[Job]:
    from pz_bench import runner

    cells = runner.plan(runs, specs, retry_failed=retry_failed)
    runner.renew(cells, fresh or ())
    return cells


def _explain(cells: Sequence[Job]) -> None:
    """Print, each reason once, why cells failed or could not be run."""
    reasons: dict[str, int] = {}
    unfinished = {cell.id for cell in cells if cell.state != "done"}
    for cell in cells:
        if cell.parent in unfinished and cell.state != "failed":
            continue
        if cell.state in ("failed", "not_run", "locked") or (cell.state == "owed" and cell.reason):
            where = cell.spec.env if cell.state == "not_run" else cell.spec.title
            command = f" Get it: {cell.command}" if cell.command else ""
            text = f"{cell.state.replace('_', ' ')}: {where}: {cell.reason}{command}"
            reasons[text] = reasons.get(text, 0) + 1
    for text, times in reasons.items():
        typer.echo(text + (f" ({times} cells)" if times > 1 else ""), err=True)
    if any(cell.state == "failed" for cell in cells):
        typer.echo("try the failed cells again: the same command with --retry-failed", err=True)


def _remember(
    runs: Path, chosen: Matrix, cells: Sequence[Job], *, by_hand: bool, part: bool
) -> None:
    """Note in the store which cells the suite's table has."""
    from pz_bench import store

    listed = tuple(
        store.SuiteCell(
            cell.id,
            cell.spec,
            added=by_hand,
            reason=cell.reason if cell.state == "not_run" else None,
            command=cell.command if cell.state == "not_run" else None,
        )
        for cell in cells
    )
    known = chosen.name in store.suite_names(runs)
    old = store.read_suite(runs, chosen.name) if known else None
    new = store.Suite(chosen.name, chosen.title, listed)
    store.write_suite(runs, store.merge_suite(old, new, part=part))


def _publish(
    runs: Path, names: Sequence[str], out: Path, *, show: bool, check: bool = False
) -> tuple[list[str], list[str]]:
    """Write and print leaderboards, or only compare them with what is written.

    Returns:
        What is wrong, which is printed too, and the files that were written.
    """
    from pz_bench import report, store

    problems = store.verify(runs)
    written: list[str] = []
    if check and not problems:
        problems = report.differences(runs, names, out)
    elif not problems:
        for name in names:
            board = report.load(runs, name)
            files = [str(path) for path in report.write(board, out)]
            if show:
                _console().print(report.render_terminal(board))
                typer.echo("written: " + ", ".join(files))
            written += files
    for problem in problems:
        typer.echo(problem, err=True)
    return problems, written


class _Finding(NamedTuple):
    """One thing that `doctor` looked at; ``fatal`` when no benchmark can run because of it."""

    ok: bool
    text: str
    fatal: bool = False


def _look_at_packages() -> Iterator[_Finding]:
    import importlib.metadata

    version, cores = sys.version.split()[0], len(os.sched_getaffinity(0))
    yield _Finding(True, f"Python {version}, {cores} cores")
    extras = {"trl": "pz-agents[train]", "jericho": "pz-envs[jericho]"}
    for name in ("pz-envs", "pz-agents", "pz-bench", "torch", "transformers", "trl", "jericho"):
        try:
            yield _Finding(True, f"{name} {importlib.metadata.version(name)}")
        except importlib.metadata.PackageNotFoundError:
            text = f"{name}: pip install '{extras.get(name, name)}'"
            yield _Finding(False, text, fatal=name.startswith("pz-"))


def _look_at_folder(runs: Path) -> _Finding:
    folder = next(path for path in (runs.absolute(), *runs.absolute().parents) if path.exists())
    if not os.access(folder, os.W_OK):
        return _Finding(False, f"{folder} cannot be written; choose another --runs", fatal=True)
    free = shutil.disk_usage(folder).free / 1e9
    enough = free >= _LEAST_FREE_GB
    advice = " for runs" if enough else "; make room or choose another --runs"
    return _Finding(enough, f"{folder} has {free:.1f} GB free{advice}")


def _look_at_environments() -> Iterator[_Finding]:
    """Yield a finding for each family, and one for each missing environment of the starter."""
    from pz_bench.matrix import expand, load_matrix
    from pz_envs import catalog

    for family in catalog.families().values():
        playable = sum(catalog.missing(row) is None for row in family.rows)
        text = f"{family.title}: {playable} of {len(family.rows)} playable"
        yield _Finding(playable > 0, text)
    for env_id in dict.fromkeys(spec.env for spec in expand(load_matrix("starter"))):
        if reason := catalog.missing(catalog.find(env_id)):
            yield _Finding(False, f"{env_id}: {reason}")


def _exit_code(cells: Sequence[Job]) -> int:
    states = {cell.state for cell in cells}
    if "failed" in states:
        return FAILED
    if states & {"owed", "locked"} or states == {"not_run"} or not all(c.fits for c in cells):
        return INCOMPLETE
    return OK


@contextlib.contextmanager
def _open_node(
    ray: str | None, gpus: str | None, owed: Sequence[Job]
) -> Iterator[tuple[Node, int, Launch | None]]:
    """Yield where cells run, its cores, and what starts cells where that is not this machine."""
    from pz_agents.runtime import open_runtime, ray_runtime
    from pz_agents.training.memory import Machine
    from pz_bench.node import Node, find_node
    from pz_bench.runner import launch_on

    described = Machine.parse(gpus) if gpus else None
    if ray is None or not owed:
        yield find_node(owed, described), len(os.sched_getaffinity(0)), None
        return
    with contextlib.closing(open_runtime(ray_runtime(ray))) as runtime:
        total, most = runtime.total(), runtime.most_gpus()
        # A cluster counts its GPUs and does not say how large they are.
        described = described or Machine(most)
        machine = Machine(min(described.gpus, most), described.gpu_bytes)
        yield Node.of(machine, int(total.gpus)), max(int(total.cpus), 1), launch_on(runtime)


def _console(*, err: bool = False) -> Any:
    """Return a console on standard output, or on standard error."""
    from rich.console import Console

    return Console(stderr=err)


def _print_json(value: Any) -> None:
    import json

    json.dump(value, sys.stdout, indent=1, ensure_ascii=False, allow_nan=False)
    typer.echo()


if __name__ == "__main__":
    sys.exit(main())
