"""The commands ``compare`` and ``view``, which take rows, cells and trained runs alike.

As in ``cli.py``, imports wait until a command runs.
"""

import os
import shlex
from pathlib import Path
from typing import Annotated

import typer

from pz_bench.commands import options
from pz_bench.commands.printing import open_console, print_json, say, warn


def compare(
    left: Annotated[
        str,
        typer.Argument(metavar="A", help="A run's folder, a row's label, an agent, or a cell."),
    ],
    right: Annotated[str, typer.Argument(metavar="B", help="What it is compared with.")],
    suite: options.SuiteOption = None,
    runs: options.RunsOption = options.RUNS,
    as_json: options.JsonOption = False,
    details: Annotated[
        bool, typer.Option("--details", help="Also list settings that only one of two runs has.")
    ] = False,
) -> None:
    """Say how much better A is than B, and how sure that is.

    Only tasks that both played are compared, and nothing is played now. Of two training runs it
    also shows the settings that differ, and draws their curves into A/compare.png.
    """
    from dataclasses import asdict

    from pz_bench.commands import compare as comparing
    from pz_bench.commands.replay import find_run
    from pz_bench.texttable import count, fit_table
    from pz_envs.errors import ConfigError

    try:
        compared = comparing.compare(runs, left, right, suite)
    except ConfigError as error:
        first, second = find_run(runs, left), find_run(runs, right)
        if suite is not None or not (first or second):
            raise
        if first and second:
            _compare_runs(first, second, as_json=as_json, details=details)
            return
        run, other = (left, right) if first else (right, left)
        raise ConfigError(
            f"`{run}` is a training run, and `{other}` is not. Name two runs, or put both into a "
            f"table: pz-bench run {shlex.join(['-a', run, '-a', other])}\n{error}"
        ) from None
    if as_json:
        print_json(asdict(compared))
        return
    title = f"A: {compared.left}   B: {compared.right}   (percent)"
    open_console().print(fit_table(title, comparing.table(compared), always=5))
    if needed := max(line.seeds_needed for line in compared.lines):
        say(f"for these trained models only: add {count(needed, 'seed')} to compare algorithms")
    for name in compared.not_shared:
        say(f"not compared: {name}: they played no task in common there")


def _compare_runs(left: Path, right: Path, *, as_json: bool, details: bool) -> None:
    from pz_bench.commands import compare_runs as comparing
    from pz_envs.files import write_atomic

    compared = comparing.compare_runs(left, right)
    if as_json:
        print_json(comparing.as_data(compared))
        return
    for part in comparing.render(compared, details=details):
        if isinstance(part, str):
            say(part)
        else:
            open_console().print(part)
    if compared.panels:
        path = compared.runs["A"].folder / comparing.PLOT
        try:
            write_atomic(path, comparing.draw(compared))
        except OSError as error:
            warn([f"the curves were not drawn: {error}"])
        else:
            say(f"curves: {path}")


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
    from pz_bench.spelling import spell_command
    from pz_bench.view import latest_cell, page
    from pz_envs.errors import ConfigError
    from pz_envs.files import check_output, check_writable, write_atomic

    for path in filter(None, (html, gif, inspect)):
        if path == inspect and path.is_dir():
            check_writable(path)
        else:
            check_output(path, viewing.is_view_file)
    names = episode or [latest_cell(runs, suite)]
    folders = [replay.find_run(runs, name) for name in names]
    if (agent or overrides) and not any(folders):
        raise ConfigError(f"--agent and --set go with a run's folder, and `{names[0]}` is none")
    page_folder = None if html or gif or inspect or as_json or training else folders[0]
    if page_folder and not os.access(page_folder, os.W_OK):
        warn([f"{page_folder} is read-only for you, so it gets no page. For one: --html FILE"])
        page_folder = None
    shown = [
        replay.play(
            name,
            episodes,
            agent=agent,
            env=env,
            overrides=overrides or (),
            failed_only=failed,
            keeps_repeats=as_json or inspect is not None,
            prices=price or (),
            max_usd=max_usd,
            warn=warn,
        )
        if folder
        else viewing.select(runs, name, suite, env, failed_only=failed)
        for name, folder in zip(names, folders, strict=True)
    ]
    groups = [group for part in shown for group in part.groups]
    cells = [cell for group in groups for cell in group.cells]
    if html is not None:
        write_atomic(html, page.to_html(groups, replay=any(folders)))
        say(f"written: {html}")
    elif gif is not None:
        from pz_bench.view.animation import to_gif

        write_atomic(gif, to_gif(cells))
        say(f"written: {gif}")
    elif inspect is not None:
        from pz_bench.store.inspect_log import is_listed, name_log, to_inspect

        if len(cells) != 1:
            raise ConfigError(f"--inspect writes one cell a log; {len(cells)} are named")
        inspect = inspect / name_log(cells[0]) if inspect.is_dir() else inspect
        write_atomic(inspect, to_inspect(cells[0]))
        say(f"written: {inspect}")
        if not is_listed(inspect.name):
            say("Inspect lists only logs whose names begin with a time. For one, name a folder.")
    elif as_json and training:
        print_json([rollout for group in groups for rollout in group.rollouts])
    elif as_json:
        typer.echo("\n".join(map(page.to_json, cells)))
    else:
        for part in viewing.render(shown, full=full, training=training, failed=failed):
            open_console().print(part)
        if page_folder and not shown[0].is_episode:
            write_atomic(page_folder / replay.PAGE, page.to_html(groups, replay=True))
            say(f"open in a browser: {page_folder / replay.PAGE}")
        if not episode:
            say(f"turn by turn: {spell_command(runs, 'view', f'{names[0]}:0')}")
            say(f"other cells:  {spell_command(runs, 'status')}")
