"""``pz-bench add``: chooses the cells of a new row, and tests it against the published rows."""

import itertools
import re
import shlex
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from pz_agents.sdk.loading import is_run
from pz_bench import runner, scores, store
from pz_bench.cell import CellSpec, check_algorithm, is_guided, uses_model
from pz_bench.commands import compare
from pz_bench.commands.data_notes import Lack, describe_lacks, find_lack
from pz_bench.commands.sides import Side
from pz_bench.matrix import published_table
from pz_bench.matrix.expansion import expand, locate_agent
from pz_bench.matrix.loading import find_published_store
from pz_bench.matrix.published_table import Column
from pz_bench.matrix.selection import Selection, _split_names, read_options
from pz_bench.matrix.trained_runs import move_runs
from pz_bench.report.content.names import choose_fullest, label_rows, model_name
from pz_bench.report.render.markdown import escape, pipe_table
from pz_bench.scores.eligibility import MAX_FAILURES, count_failures, is_open
from pz_bench.texttable import Header, Table, label, share
from pz_envs._fetching import fetch_if_free
from pz_envs.errors import ConfigError, DataError
from pz_envs.files import check_output, write_atomic

_MAX_STEM = 60
_PLAYER_KEYS = ("agent_kwargs", "train", "sft", "max_tokens", "limits")


@dataclass(frozen=True, slots=True)
class NewRow:
    """A row to add.

    Attributes:
        label: its name in the table.
        selection: the cells to measure now.
        specs: its cells in these columns, and in those that earlier commands have added.
        lacks: the lines on the selected columns that cannot be measured here.
        aside: the new name of the row that has this label with other settings; empty if none has.
    """

    label: str
    selection: Selection
    specs: Sequence[CellSpec]
    lacks: Sequence[str]
    aside: str = ""


def read_player(agent: str | None, model: str | None) -> tuple[str, str | None]:
    """Return the agent and the model that the command line means.

    Raises:
        ConfigError: neither is named, there is no such agent, or it takes no model.
    """
    if agent and agent.startswith("openai:") and model is None:
        agent, model = None, agent
    if not (agent or model):
        raise ConfigError(
            "say what to add: an agent (./my_agent.py), a trained run's folder, or "
            "--model openai:NAME@URL"
        )
    agents, models = move_runs([agent or scores.STARTING_POINT], [model] if model else [])
    agent = locate_agent(agents[0])
    check_algorithm(agent)
    takes_model = not is_run(agent) and (uses_model(agent) or is_guided(agent))
    if agents[1:] or (models and not takes_model):
        raise ConfigError(f"`{agents[0]}` cannot play with the model {model}; leave --model out")
    return agent, models[0] if models else None


def choose_row(
    runs: Path,
    suite: store.Suite,
    agent: str,
    model: str | None,
    warn: Callable[[Iterable[str]], None],
    *,
    name: str | None,
    envs: Sequence[str],
    seeds: str | None,
    overrides: Sequence[str],
    prices: Sequence[str] | None,
    max_usd: float | None,
) -> NewRow:
    """Return the new row in the columns that can be measured here, and warn of the others.

    Raises:
        ConfigError: an option is wrong, or the table has this row already.
        DataError: no selected column can be measured here.
    """
    for override in overrides:
        if not override.strip().startswith(_PLAYER_KEYS):
            raise ConfigError(
                f"--set {override}: the table decides the tasks. Allowed: {', '.join(_PLAYER_KEYS)}"
            )
    prompting = find_prompting(suite.name, model) if agent == scores.STARTING_POINT else {}

    def make_row(column: Column, row_label: str) -> dict[str, Any]:
        defaults = {"label": row_label, "agent_kwargs": prompting.get(column.spec.env, {})}
        return defaults | published_table.make_row(column, agent, model)

    def select(columns: Sequence[Column], row_label: str = "") -> Selection:
        rows = [make_row(column, row_label) for column in columns]
        matrix = {"name": suite.name, "title": suite.title, "rows": rows}
        selection = read_options(
            matrix=matrix, seeds=seeds, overrides=overrides, prices=prices, max_usd=max_usd
        )
        return replace(selection, by_hand=True, joins_published=True)

    columns = published_table.list_columns(runs, suite)
    headings = {column.heading for column in columns}
    patterns = envs if headings.issuperset(envs) else _split_names(envs)
    selected = published_table.select_columns(columns, patterns, agent)
    lacks = {column.heading: _find_lack(column) for column in selected}
    lines = list(describe_lacks(lacks, is_published=True)) if any(lacks.values()) else []
    warn(lines)
    if all(lacks.values()):
        raise DataError("no selected column can be measured here as published")
    published = {cell.id for cell in suite.cells}
    chosen = []
    for column in (column for column in selected if lacks[column.heading] is None):
        jobs = runner.plan(runs, select([column]).cells)
        _check_seeds(column, {job.spec.seed for job in jobs})
        if any(job.id in published for job in jobs if job.spec.algorithm == agent):
            warn([f"{column.heading}: left out, since the table has this player already"])
        else:
            chosen.append(column)
    if not chosen:
        raise ConfigError(
            "the table has this row already. To measure it anew: "
            + shlex.join(["pz-bench", "run", "--matrix", suite.name, "-a", agent])
        )
    listed = store.read_suite(runs, suite.name).cells

    def list_specs(row_label: str) -> list[CellSpec]:
        earlier = {cell.spec.env for cell in listed if cell.row_label == row_label}
        return select([c for c in columns if c in chosen or c.spec.env in earlier]).cells

    def has_other_settings(row_label: str) -> bool:
        specs = list_specs(row_label)
        earlier = (cell.spec for cell in listed if cell.added and cell.row_label == row_label)
        return not all(published_table.is_among(spec, specs) for spec in earlier)

    aside = ""
    if not (name := (name or "").strip()):
        spec = select(chosen).cells[-1]
        name = _name_row(spec, model)
        _check_namesakes(name, spec, model, [c for c in listed if c.added and c.row_label == name])
        if has_other_settings(name):
            numbered = (f"{name} ({number})" for number in itertools.count(2))
            aside = next(itertools.filterfalse(has_other_settings, numbered))
    if any(cell.row_label == name for cell in suite.cells):
        raise ConfigError(f"the table has a row `{name}` already; name yours with --label")
    specs = list_specs(aside or name)
    return NewRow(name, select(chosen, name), specs, lines, aside)


def find_prompting(table: str, model: str | None) -> dict[str, dict[str, Any]]:
    """Return the ``agent_kwargs`` that a built-in table's matrix gives a model, by environment."""
    if model is None or find_published_store(table) is None:
        return {}
    selection = read_options(matrix=table, models=[model], seeds="0")
    rows = tuple(  # a model plays as it would after GRPO
        row.model_copy(update={"algorithms": ("grpo", scores.STARTING_POINT)})
        for row in selection.matrix.rows
        if scores.STARTING_POINT in row.algorithms
    )
    prompted = expand(selection.matrix.model_copy(update={"rows": rows})) if rows else []
    return {spec.env: dict(spec.agent_kwargs) for spec in prompted if not spec.is_trained}


def _check_namesakes(
    name: str, spec: CellSpec, model: str | None, cells: Sequence[store.SuiteCell]
) -> None:
    """Refuse a default name under which the row of another player, ``cells``, would be replaced."""
    specs = [cell.spec for cell in cells if cell.spec.algorithm == spec.algorithm]
    if model is not None:  # without the options behind its name
        source = str(spec.model).partition("?")[0]
        specs = [other for other in specs if str(other.model).partition("?")[0] == source]
    if cells and not specs:
        raise ConfigError(
            f"the row `{name}` is another player's. Name yours with --label, or replace that "
            f"row: --label {shlex.quote(name)}"
        )


def _check_seeds(column: Column, seeds: set[int]) -> None:
    """Refuse a further seed: every published row would lack it, and lose its rank."""
    if further := seeds.difference(column.seeds):
        allowed = ",".join(map(str, column.seeds))
        raise ConfigError(
            f"{column.heading} has no seed {min(further)}. Allowed: --seeds {allowed}"
        )


def _find_lack(column: Column) -> Lack | None:
    spec = column.spec
    if fetch_if_free(spec.env, spec.env_kwargs) and column.has_same_data():
        return None
    other = Lack("The table was measured on other data or another release than is here.")
    return find_lack(spec) or other


def _name_row(spec: CellSpec, model: str | None) -> str:
    player = spec.player.rpartition(".py:")[2]
    if model is None:
        return player
    short = model_name(spec._named_model) or model
    return short if spec.algorithm == scores.STARTING_POINT else f"{player} · {short}"


def compare_row(results: Sequence[store.CellResult], name: str) -> list[compare.Line]:
    """Return the row against each other row in each column, with one Holm correction over all.

    Cells that are unfinished or have too many failed episodes are not compared.
    """
    cells = [
        cell
        for cell in choose_fullest(results)[0]
        if not (is_open(cell) or cell.superseded)
        if count_failures(cell.episodes) <= MAX_FAILURES * len(cell.episodes)
    ]
    own = Side(name, [cell for cell in cells if cell.row_label == name])
    others = label_rows([cell for cell in cells if cell.row_label != name])
    lines = [line for other in others for line in compare.compare_sides(own, Side(*other)).lines]
    return scores.correct(sorted(lines, key=lambda line: (line.short, -line.right)))


def select_lines(lines: Sequence[compare.Line]) -> list[compare.Line]:
    """Return the comparisons with each column's best row, the untrained model and random play."""
    best = {line.short: line for line in reversed(lines) if line.against_algorithm != "expert"}
    return [
        line
        for line in lines
        if line is best.get(line.short)
        or line.against_algorithm == "random"
        or line.against.startswith(scores.STARTING_POINT)
    ]


def make_table(lines: Sequence[compare.Line]) -> Table:
    """Return the comparisons as a table, in percent."""
    scored = ("Column", "Against", "Yours", "Theirs", "Gap")
    headers = (*scored, "95 % interval", "p (Holm)", "Tasks", "Seeds")
    rows = []
    for line in lines:
        difference, interval, _, p_holm, *_, tasks, seeds = scores.comparison_cells(line)
        means = map(share, (line.shared_left, line.shared_right))
        sides = (label(line.short), label(line.against), *means)
        rows.append((*sides, difference, interval, p_holm, tasks, seeds))
    return Table(tuple(map(Header, headers)), tuple(rows))


def write_tests(out: Path, suite: str, lines: Sequence[compare.Line]) -> Path:
    """Write a row's comparisons as Markdown beside the table, and return the file."""
    name = lines[0].row
    stem = re.sub(r"\W+", "-", name)[:_MAX_STEM]
    path = out / f"{suite}-paired-{stem}.md"
    note = (
        f"Your row is {escape(name)}. Scores are in percent, and differences are paired by task. "
        f"p is corrected by Holm's method over all {len(lines)} lines."
    )
    check_output(path, lambda path: path.read_bytes().startswith(b"# Paired tests\n\nYour row"))
    write_atomic(path, f"# Paired tests\n\n{note}\n\n{pipe_table(make_table(lines))}\n")
    return path
