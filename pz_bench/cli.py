"""The commands of ``pz-bench``. Imports wait until a command runs, so that ``--help`` is quick.

Exit codes: 0 all is well, 1 some cells failed or a check did, 2 wrong usage, 3 some cells are not
measured yet, 130 interrupted, 143 interrupted by SIGTERM.
"""

from __future__ import annotations

import atexit
import contextlib
import gc
import signal
import sys
from collections.abc import Iterable, Sequence
from pathlib import Path
from types import FrameType
from typing import TYPE_CHECKING, Annotated, Any

import typer

from pz_agents._legacy.run_names import follow_run_name
from pz_agents.commands.repeated_options import WarningGroup
from pz_bench._legacy.cli import add_old_commands, add_old_compare_keys, add_old_status_keys
from pz_bench.commands import options
from pz_bench.commands.options import examples

if TYPE_CHECKING:
    from pz_bench.runner.job import Job

OK, FAILED, USAGE, INCOMPLETE, INTERRUPTED, TERMINATED = 0, 1, 2, 3, 130, 143

_STATUS_LINES = 20

app = typer.Typer(
    cls=WarningGroup,
    name="pz-bench",
    help="Measure agents on text environments and write leaderboards. A cell is one agent on one "
    "environment with one seed. Results are kept: a finished cell is measured again only if "
    "you change its settings or files, or if pz has corrected its result.",
    epilog=examples("run --matrix"),
    no_args_is_help=True,
    add_completion=False,
    pretty_exceptions_enable=False,
    rich_markup_mode=None,
)
init_app = typer.Typer(
    help="Write a working template.", epilog=examples("init agent my-agent"), no_args_is_help=True
)
app.add_typer(init_app, name="init")


def _print_version(wanted: bool) -> None:
    if wanted:
        from pz_envs._version import version_line

        _say(version_line("pz-bench"))
        raise typer.Exit


@app.callback()
def _read_main_options(
    version: Annotated[
        bool,
        typer.Option(
            "--version", callback=_print_version, is_eager=True, help="Print the version."
        ),
    ] = False,
) -> None:
    pass


@app.command(
    epilog=examples(
        "run --matrix",
        "run --matrix tales --model openai:NAME@http://localhost:8000/v1",
        "run -a ./my_agent.py:MyAgent -e pz/Countdown-v0 -n 20",
        "run -a runs/sokoban -a random -n 50",
        "run -a zeroshot --model tiny --data questions.csv",
    )
)
def run(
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
    jobs: Annotated[
        int | None,
        typer.Option(
            "--jobs", "-j", metavar="N", min=1, help="Most cells at once; default: cores."
        ),
    ] = None,
    ray: Annotated[
        str | None,
        typer.Option(
            metavar="auto|local|ADDRESS", help="Measure on a Ray cluster; local: start one here."
        ),
    ] = None,
    gpus: options.GpusOption = None,
    limit: Annotated[
        int | None,
        typer.Option("--limit", metavar="N", min=1, help="Measure at most this many cells now."),
    ] = None,
    retry_failed: options.RetryOption = False,
    fresh: options.FreshOption = None,
    max_usd: options.MaxUsdOption = None,
    price: options.PriceOption = None,
    gpu_price: options.GpuPriceOption = options.GPU_PRICE,
    as_json: options.JsonOption = False,
    data: options.DataOption = None,
    details: options.DetailsOption = False,
) -> None:
    """Measure the pending cells and write the leaderboard.

    Name a matrix (--matrix), or agents (-a) and their environments (-e) or questions (--data).
    A trained run's folder is an agent too; without -e it plays the run's environment.
    With --matrix, the options -a, -e and --model select a part of it; -a and -e add what it
    lacks. Freely licensed games that are missing are downloaded first, unless PZ_OFFLINE=1.
    """
    from pz_bench.commands import notes
    from pz_bench.commands.measuring import default_out, measure_selection
    from pz_bench.matrix.selection import read_options

    selection = read_options(
        matrix=matrix, agents=agent, envs=env, data=data, episodes=episodes, models=model,
        seeds=seeds, overrides=set_, suite=suite, prices=price, max_usd=max_usd,
    )  # fmt: skip
    chosen = selection.matrix
    cells = measure_selection(
        selection, runs, _console(err=as_json), _warn, workers=jobs, ray=ray, gpus=gpus,
        limit=limit, retry_failed=retry_failed, fresh=fresh or (), gpu_price=gpu_price,
    )  # fmt: skip
    out = out or default_out(runs, chosen.name)
    problems, written = _publish(runs, [chosen.name], out, show=not as_json, details=details)
    _warn(notes.list_stale(cells))
    _warn(notes.list_problems(runs, cells))
    if as_json:
        names = (
            "id",
            "state",
            "reason",
            "command",
            "changed",
            "stale",
            "outdated",
            "other_defaults",
        )
        listed = [
            {"title": cell.spec._json_title(cell.title)} | {n: getattr(cell, n) for n in names}
            for cell in cells
        ]
        _print_json(
            {"suite": chosen.name, "cells": listed, "written": written, "problems": problems}
        )
    elif written:
        _say(f"next: {notes.suggest_next(runs, cells)}")
    raise typer.Exit(FAILED if problems else _exit_code(cells))


@app.command(epilog=examples("plan --matrix r3l --gpus 8x80"))
def plan(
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

    It takes the options of `run` and lists cells, tokens, hours, dollars, GPUs, memory and disk.
    Nothing is started. A machine without GPUs plans for 8x80. With --rehearse the prompts'
    tokens are measured, and exit status 2 means that a problem was found.
    """
    from pz_agents.learner.memory import Machine
    from pz_agents.llm_rl.rehearsal_report import check_rehearsals
    from pz_bench import store
    from pz_bench.cell.outputs import restore_notes
    from pz_bench.commands import api_notes, notes
    from pz_bench.matrix.protocols import fetch_prompts
    from pz_bench.matrix.selection import read_options
    from pz_bench.runner import estimates as planning
    from pz_bench.runner.node import USUAL, Node, find_node, fit_jobs

    selection = read_options(
        matrix=matrix, agents=agent, envs=env, data=data, episodes=episodes, models=model,
        seeds=seeds, overrides=set_, suite=suite, prices=price,
    )  # fmt: skip
    chosen = selection.matrix
    store._refuse_newer_files(runs)
    restore_notes(runs)
    _warn(fetch_prompts(chosen))
    _warn(notes.list_left_out(selection, has_fetched=False))
    _warn(notes.list_added(selection.added, chosen))
    specs, others = selection.split_cells()
    _warn(selection.list_unused(specs))
    _warn(api_notes.list_prices(chosen, [*specs, *others]))
    cells = selection.plan_jobs(runs, specs, retry_failed, fresh or ())
    found = Node.of(Machine.parse(gpus)) if gpus else find_node(cells)
    node = found if found.devices else Node.of(USUAL)
    if rehearse := rehearse or tokenizer is not None:
        from pz_bench.runner.rehearsal import describe_jobs, rehearse_jobs

        rehearse_jobs(cells, node.machine, tokenizer, lambda env: _warn([f"rehearsing {env}"]))
    fit_jobs(cells, node.machine)
    lines = planning.lines(cells, node, chosen.prices)
    if as_json:
        _print_json(planning.as_data(lines, gpu_price))
    else:
        _say(planning.to_text(lines, gpu_price, node, runs))
        if not found.devices and any(cell.need.gpus for cell in cells):
            _say(
                f"this machine has no GPU, so the estimates are for {USUAL}. Here those cells run "
                "on the CPU and take far longer: run one seed, and the plan has its time"
            )
        _warn(notes.list_warnings(cells))
        _warn(notes.list_stale(cells))
        _warn(notes.list_problems(runs, cells))
        if rehearse:
            _say(describe_jobs(cells))
    check_rehearsals([cell.rehearsal for cell in cells if cell.rehearsal])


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
        _say(f"{result.title}: ends after this step, and is then evaluated")
    else:
        _say(f"{result.title}: the next `pz-bench run` evaluates its last checkpoint")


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

    screen = _console()
    live = Live(console=screen, auto_refresh=False) if watch and not as_json else None
    with live or contextlib.nullcontext():
        while True:
            cells = listing.list_cells(runs, suite)
            if as_json:
                _print_json(add_old_status_keys(listing.as_data(runs, cells)))
            elif not cells:
                _say(f"{runs} holds no cell yet; pz-bench run --matrix starts some")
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
    from pz_envs.errors import ConfigError

    names = store.suite_names(runs) if suite is None else (suite,)
    if not names:
        raise ConfigError(f"{runs} holds no suite yet. Begin with: pz-bench run --matrix")
    if out is None:  # where `run` wrote them
        out = runs / options.OUT
        out = out if any((out / f"{name}.json").exists() for name in names) else options.OUT
    problems, written = _publish(runs, names, out, show=not as_json, check=check, details=details)
    if as_json:
        _print_json({"suites": names, "written": written, "problems": problems})
    if problems:
        raise typer.Exit(FAILED)
    if check and not as_json:
        cells = len(store.cell_folders(runs))
        named = ", ".join(names)
        _say(f"ok: {cells} cells and the tables of {named} are as they were written")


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
    from pz_bench.store.pack import pack as pack_store
    from pz_envs.errors import ConfigError
    from pz_envs.files import write_atomic

    if not archive.name.endswith(".tar.xz") or archive.is_dir():
        raise ConfigError(f"{archive}: expected the file to write, such as results.tar.xz")
    content = pack_store(runs, [suite] if suite else [], None if all_ else transcripts)
    write_atomic(archive, content)
    if as_json:
        _print_json({"written": str(archive), "bytes": len(content)})
    else:
        _say(f"written: {archive} ({len(content) / 1e6:.2f} MB)")


@app.command(epilog=examples("merge other-machine/runs", "merge leaderboards/study.tar.xz"))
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
        _print_json({str(folder): asdict(cells) for folder, cells in merged.items()})
    for folder, cells in merged.items():
        if not as_json:
            _say(
                f"{folder}: {len(cells.copied)} cells copied, {len(cells.replaced)} replaced by "
                f"fuller ones, {len(cells.equal)} here already"
            )
        for cell in cells.conflicts:
            _say(
                f"{runs / cell} and {folder / cell} differ; ours was kept. "
                f"To take theirs: rm -r {runs / cell}, then merge again",
                err=True,
            )
    raise typer.Exit(FAILED if any(cells.conflicts for cells in merged.values()) else OK)


@app.command(epilog=examples("compare expert random --suite starter"))
def compare(
    left: Annotated[str, typer.Argument(metavar="A", help="A row's label, an agent, or a cell.")],
    right: Annotated[str, typer.Argument(metavar="B", help="What it is compared with.")],
    suite: options.SuiteOption = None,
    runs: options.RunsOption = options.RUNS,
    as_json: options.JsonOption = False,
) -> None:
    """Say how much better A is than B, and how sure that is.

    Only tasks that both played are compared.
    """
    from dataclasses import asdict

    from pz_bench.commands import compare as comparing
    from pz_bench.texttable import count, fit_table

    compared = comparing.compare(runs, left, right, suite)
    if as_json:
        _print_json(add_old_compare_keys(asdict(compared)))
        return
    title = f"A: {compared.left}   B: {compared.right}   (percent)"
    _console().print(fit_table(title, comparing.table(compared), always=5))
    if needed := max(line.seeds_needed for line in compared.lines):
        _say(f"for these trained models only: add {count(needed, 'seed')} to compare algorithms")
    for name in compared.not_shared:
        _say(f"not compared: {name}: they played no task in common there")


@app.command(
    epilog=examples(
        "view runs/my-run",
        "view grpo --failed",
        "view 3f2a:0",
        "view grpo gigpo --html episodes.html",
    )
)
def view(
    episode: Annotated[
        list[str] | None, typer.Argument(metavar="NAME[:EPISODE]", hidden=True)
    ] = None,
    runs: options.RunsOption = options.RUNS,
    failed: Annotated[bool, typer.Option("--failed", help="Leave out what succeeded.")] = False,
    full: Annotated[
        bool, typer.Option("--full", help="Show every prompt, and cut no reasoning and no list.")
    ] = False,
    html: Annotated[
        Path | None,
        typer.Option("--html", metavar="FILE", help="Write a web page to this file instead."),
    ] = None,
    inspect: Annotated[
        Path | None,
        typer.Option(
            "--inspect", metavar="FILE", help="Write a log for Inspect AI: a file or a folder."
        ),
    ] = None,
    as_json: options.JsonOption = False,
    suite: options.SuiteOption = None,
    env: Annotated[
        str | None,
        typer.Option(
            "--env",
            "-e",
            metavar="COLUMN",
            help="Only this column, by heading or id; a run plays this environment.",
        ),
    ] = None,
    training: Annotated[
        bool, typer.Option("--training", help="Show sampled training rollouts with advantages.")
    ] = False,
    gif: Annotated[
        Path | None,
        typer.Option("--gif", metavar="FILE", help="Write an animation to this file instead."),
    ] = None,
    episodes: Annotated[
        int, typer.Option("--episodes", "-n", metavar="N", min=1, help="Episodes that a run plays.")
    ] = 8,
    agent: Annotated[
        str | None,
        typer.Option("--agent", "-a", metavar="NAME", help="Your agent, for a run trained in it."),
    ] = None,
    overrides: options.SetOption = None,
    max_usd: options.MaxUsdOption = None,
    price: options.PriceOption = None,
) -> None:
    """Replay a trained run, or show episodes and why they failed.

    NAME is a run's folder, a row's label, an agent, or the first letters of a cell's id; without
    it, the cell that played last is shown. A run plays held-out episodes, and gets the page
    replay.html. Two names also list the tasks that only one of them solves. Two episodes are shown
    side by side, turn by turn.
    """
    from pz_bench.commands import replay
    from pz_bench.commands import view as viewing
    from pz_bench.commands.notes import command
    from pz_bench.view import latest_cell, page
    from pz_envs.errors import ConfigError
    from pz_envs.files import write_atomic

    names = episode or [latest_cell(runs, suite)]
    folders = [replay.find_run(runs, name) for name in names]
    if (agent or overrides) and not any(folders):
        raise ConfigError(f"--agent and --set go with a run's folder, and `{names[0]}` is none")
    shown = [
        replay.play(
            name,
            episodes,
            agent=agent,
            env=env,
            overrides=overrides or (),
            failed_only=failed,
            prices=price or (),
            max_usd=max_usd,
            warn=_warn,
        )
        if folder
        else viewing.select(runs, name, suite, env, failed_only=failed)
        for name, folder in zip(names, folders, strict=True)
    ]
    groups = [group for part in shown for group in part.groups]
    cells = [cell for group in groups for cell in group.cells]
    if html is not None:
        write_atomic(html, page.to_html(groups, replay=any(folders)))
        _say(f"written: {html}")
    elif gif is not None:
        from pz_bench.view.animation import to_gif

        write_atomic(gif, to_gif(cells))
        _say(f"written: {gif}")
    elif inspect is not None:
        from pz_bench.store.inspect_log import is_listed, name_log, to_inspect

        if len(cells) != 1:
            raise ConfigError(f"--inspect writes one cell a log; {len(cells)} are named")
        inspect = inspect / name_log(cells[0]) if inspect.is_dir() else inspect
        write_atomic(inspect, to_inspect(cells[0]))
        _say(f"written: {inspect}")
        if not is_listed(inspect.name):
            _say("Inspect lists only logs whose names begin with a time. For one, name a folder.")
    elif as_json and training:
        _print_json([rollout for group in groups for rollout in group.rollouts])
    elif as_json:
        typer.echo("\n".join(map(page.to_json, cells)))
    else:
        for part in viewing.render(shown, full=full, training=training):
            _console().print(part)
        if folders[0] and not (shown[0].is_episode or training):
            write_atomic(folders[0] / replay.PAGE, page.to_html(groups, replay=True))
            _say(f"open in a browser: {folders[0] / replay.PAGE}")
        if not episode:
            _say(f"turn by turn: {command(runs, 'view', f'{names[0]}:0')}")
            _say(f"other cells:  {command(runs, 'status')}")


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
            _say(f"{known['name']:<13}{known['title']}; sha256 {known['sha256'][:12]}")
        if problem := panels._find_stand_in(known):
            _warn([problem])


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

    findings = run_checks(runs, quick=quick)
    if as_json:
        _print_json([finding._asdict() for finding in findings])
    else:
        for finding in findings:
            _say(f"{'ok     ' if finding.ok else 'missing'} {finding.text}")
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
        _print_json({"written": [str(file) for file in files]})
        return
    for file in files:
        _say(f"written: {file}")
    _say(f"next: cd {files[0].parent} && pytest")


add_old_commands(app)


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command line; returns the exit code."""
    words = list(map(follow_run_name, sys.argv[1:] if arguments is None else arguments))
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
            _say("interrupted; the same command goes on from here", err=True)
            return TERMINATED if terminated else INTERRUPTED
        return end.code if isinstance(end.code, int) else OK
    except Exception as error:  # the process ends here; importing our errors costs time
        from pz_agents.errors import AgentError, ModelError
        from pz_envs.errors import ConfigError, PzError

        if not isinstance(error, PzError):
            raise
        _say(f"pz-bench: {error}", err=True)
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


def _publish(
    runs: Path,
    names: Sequence[str],
    out: Path,
    *,
    show: bool,
    check: bool = False,
    details: bool = False,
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
            _warn(report.list_missing_letters(board))
            if show:
                _console().print(report.render_terminal(board, details=details))
                _say(f"open: {out / f'{name}.html'}")
            written += files
    _warn(problems)
    return problems, written


def _exit_code(cells: Sequence[Job]) -> int:
    states = {cell.state for cell in cells}
    if "failed" in states:
        return FAILED
    if states & {"owed", "locked"} or states == {"not_run"} or not all(c.fits for c in cells):
        return INCOMPLETE
    return OK


def _console(*, err: bool = False) -> Any:
    """Return a console on standard output, or on standard error."""
    from rich.console import Console

    return Console(stderr=err)


def _say(text: str, *, err: bool = False) -> None:
    """Print a line. Control characters from users' files and agents are spelled out."""
    from pz_envs._terminal import printable

    typer.echo(printable(text), err=err)


def _warn(lines: Iterable[str]) -> None:
    for line in lines:
        _say(line, err=True)


def _print_json(value: Any) -> None:
    import json

    json.dump(value, sys.stdout, indent=1, ensure_ascii=False, allow_nan=False)
    typer.echo()


if __name__ == "__main__":
    sys.exit(main())
