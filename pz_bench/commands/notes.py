"""The lines that ``run`` and ``plan`` print about their cells, before and after measuring."""

import shlex
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path

from pz_agents.settings.report import list_remarks
from pz_bench import store
from pz_bench.cell import training_settings
from pz_bench.cell.revisions import GRADING
from pz_bench.matrix import Matrix
from pz_bench.matrix.expansion import (
    _absent_environments,
    _needed_environments,
    rows_on,
)
from pz_bench.matrix.protocols import list_missing_files
from pz_bench.matrix.selection import Selection
from pz_bench.runner import Job
from pz_bench.scores import portable
from pz_bench.spelling import spell_command
from pz_bench.store.own_files import describe_splits
from pz_envs._editions import OTHER_DATA, Edition, describe, find_played_edition
from pz_envs._fetching import comes_at_first_use
from pz_envs.catalog import find
from pz_envs.families import short_name


def describe_stand_in(env_id: str, edition: Edition) -> str:
    """Return one line that says what is played under a benchmark's id."""
    return f"{env_id} is played as `{edition.name}`. {describe(edition)}"


def list_left_out(selection: Selection, *, has_fetched: bool) -> Iterator[str]:
    """Yield a line for each selected environment that an optional row of the matrix leaves out."""
    matrix = selection.matrix._drop_included() if selection.has_names else selection.matrix
    return _list_absent(matrix, selection.has_env, has_fetched=has_fetched)


def describe_absent(matrix: Matrix) -> list[str]:
    """Return what the matrix's page says of the optional environments that are not here."""
    lines = _list_absent(matrix, lambda env: True, has_fetched=True)
    return [portable(line.removeprefix("left out: ")) for line in lines]


def _list_absent(
    matrix: Matrix, has_env: Callable[[str], bool], *, has_fetched: bool
) -> Iterator[str]:
    yield from list_missing_files(matrix, has_env)
    absent = {env: lack for env, lack in _absent_environments(matrix).items() if has_env(env)}
    if matrix.leaderboard:
        needed = dict(_needed_environments(matrix))
        yield from _summarize_absent({env: absent[env] for env in absent if env in needed})
        return
    for env, lack in absent.items():
        if not has_fetched and comes_at_first_use(find(env)):
            yield f"not in this plan: {env}, which `run` plays too if it can download the game"
        elif all(row.optional for row in rows_on(matrix, env)):
            yield f"left out: {env}: {lack}"
        else:
            yield f"left out: some rows of {env}: {lack}"


def _summarize_absent(absent: Mapping[str, str]) -> Iterator[str]:
    """Yield one line for each family's missing games, and one for those that pz can download."""
    groups: dict[tuple[str, bool], list[str]] = {}
    for env, lack in absent.items():
        groups.setdefault((find(env).family, "pz-envs data get" in lack), []).append(env)
    for (_, can_download), envs in groups.items():
        remedy = absent[envs[0]]
        if can_download and envs[1:]:
            remedy = f"Get them: pz-envs data get {find(envs[0]).dataset}"
        yield f"left out: {', '.join(find(env).title for env in envs)}. {remedy}"


def list_added(selection: Selection) -> Iterator[str]:
    """Yield a line on the cells that a command adds."""
    if specs := selection.added:
        players = ", ".join(dict.fromkeys(spec.player for spec in specs))
        envs = ", ".join(dict.fromkeys(short_name(spec.env) for spec in specs))
        yield (
            f"the matrix {selection.matrix.name} lacks {players} on {envs}: added, with the "
            "matrix's defaults and the settings of its nearest row"
        )


def list_warnings(jobs: Sequence[Job]) -> Iterator[str]:
    """Yield a line for each stand-in that no row asks for, and each remark on a training."""
    stand_ins = (
        describe_stand_in(job.spec.env, edition)
        for job in jobs
        if job.state != "not_run"
        if (edition := find_played_edition(job.spec.env, job.spec.env_kwargs, job.parts["data"]))
        if edition.name.endswith(OTHER_DATA) or not {"release", "source"} & {*job.spec.env_kwargs}
    )
    yield from dict.fromkeys(stand_ins)
    remarks: dict[str, str] = {}
    for job in jobs:
        if job.state == "owed" and job.spec.trains:
            for remark in list_remarks(training_settings(job.spec)):
                remarks.setdefault(remark, f"{job.title}: {remark}")
    yield from remarks.values()


def list_news(jobs: Sequence[Job]) -> Iterator[str]:
    """Yield which rows of each user's file are scored, and why finished cells run again."""
    yield from describe_splits([job.spec for job in jobs])
    titles: dict[str, list[str]] = {}
    for job in jobs:
        if job.changed and job.state == "owed":
            titles.setdefault(job.changed, []).append(job.title)
    for cause, (first, *others) in titles.items():
        more = f" and {len(others)} more" if others else ""
        yield f"to be measured again: {first}{more}: {cause}"


def list_stale(jobs: Sequence[Job]) -> Iterator[str]:
    """Yield a line for finished cells that would be measured differently today."""
    done = [job for job in jobs if job.state == "done"]
    if stale := [job for job in done if job.stale]:
        yield (
            f"pz's own code has changed since {len(stale)} of {len(jobs)} cells were measured. If "
            "that affects them, measure them again: the same command with --fresh all, or with "
            f"an algorithm or a cell, e.g. --fresh {shlex.quote(stale[-1].spec.player)}"
        )
    if outdated := [job for job in done if job.outdated]:
        parts = dict.fromkeys(part for job in outdated for part in job.outdated)
        regrade = "`pz-bench regrade` mends the grading, and asks no model. " * (GRADING in parts)
        yield (
            f"{len(outdated)} of {len(jobs)} cells have no rank: pz has corrected their "
            f"{' or '.join(parts)}. {regrade}{_advise_fresh('outdated')}"
        )
    if kept := [job for job in jobs if job.other_defaults]:
        yield (
            f"{len(kept)} of {len(jobs)} cells keep the defaults that they began with, such as "
            f"{kept[0].title}: {kept[0].other_defaults}. {_advise_fresh('defaults')}"
        )
    if kept := [job for job in jobs if job.other_versions]:
        yield (
            f"{len(kept)} of {len(jobs)} cells are kept, though libraries have changed: "
            f"{kept[0].other_versions}. --fresh measures a cell again"
        )


def _advise_fresh(name: str) -> str:
    return f"To measure them again: the same command with --fresh {name}"


def list_problems(runs: Path, jobs: Sequence[Job]) -> Iterator[str]:
    """Yield why cells failed or could not be run, each reason once."""
    lines: Counter[str] = Counter()
    unfinished = {job.id for job in jobs if job.state != "done"}
    for job in jobs:
        if job.parent in unfinished and job.state != "failed":
            continue
        if job.state in ("failed", "not_run", "locked") or (job.state == "owed" and job.reason):
            where = job.spec.env if job.state == "not_run" else job.title
            text = f"{store._state_name(job.state)}: {where}: {job.reason}"
            text += f" Get it: {job.command}" if job.command else ""
            log = store.cell_folder(runs, job.id) / store.LOG
            if job.state == "failed" and log.exists() and str(log) not in text:
                text += f"\n  log: {log}"
            lines[text] += 1
    for text, times in lines.items():
        yield text + (f" ({times} cells)" if times > 1 else "")
    if any(job.state == "failed" for job in jobs):
        yield (
            "fix the cause, then repeat the command. Add --retry-failed unless you have edited "
            "the cell's code or settings"
        )


def suggest_next(runs: Path, jobs: Sequence[Job]) -> str:
    """Return the command to type after a run, with a comment that says what it does."""
    done = [job for job in jobs if job.state == "done"]
    failed = [job for job in jobs if job.state == "failed"]
    if failed and store.read_totals(store.cell_folder(runs, failed[0].id)).episodes:
        return f"{spell_command(runs, 'view', failed[0].id)}  # the episodes of a failed cell"
    if len(done) < sum(job.state != "not_run" for job in jobs):
        return f"{spell_command(runs, 'status')}  # which cells are not finished"
    if not done:
        return f"{spell_command(runs, 'doctor', '--quick')}  # what is missing"
    job = max(done, key=lambda job: (job.spec.max_turns > 1, job.spec.trains, bool(job.spec.model)))
    return f"{spell_command(runs, 'view', f'{job.id}:0')}  # an episode, turn by turn"
