"""Leaderboards as files and on the terminal, from finished cells.

``build`` computes, everything else only lays out. The same cells give the same bytes in every file:
no date, no folder of this machine, one order, numbers rounded once.
"""

from __future__ import annotations

import csv
import io
import json
from collections.abc import Sequence
from dataclasses import asdict, dataclass, fields
from pathlib import Path
from typing import Any

from rich.console import Console, ConsoleOptions, Group, RenderableType, RenderResult
from rich.text import Text

from pz_bench import scores, store
from pz_bench.report import tables
from pz_bench.report.leaderboard import Leaderboard, build, read_training
from pz_bench.texttable import Cell, Header, Table, fit_table, label, p_value, signed, span
from pz_envs.files import write_atomic

__all__ = ["Leaderboard", "build", "differences", "files", "load", "render_terminal", "write"]

_ROW_COLUMNS = ("rank", "label", "algorithm", "model", "anchor", "trained", "tiny")
_WIDE = 6
_ALT = {
    "scores": "Scores with intervals",
    "cost": "Score by sampled tokens",
    "profiles": "Performance profiles",
    "training": "Learning curves by steps, tokens and hours",
}

_MOVED_PIXELS = 1e-4
"""Share of the pixels in which one plot may differ between two machines."""


def load(runs: Path, name: str) -> Leaderboard:
    """Return a suite's leaderboard from the store alone.

    Raises:
        ConfigError: the store has no such suite.
        DataError: a file of it is broken.
    """
    results = store.load_suite(runs, name)
    steps = {cell.id: read_training(store.cell_folder(runs, cell.id)) for cell in results}
    return build(results, name, store.read_suite(runs, name).title, steps)


def write(board: Leaderboard, folder: Path) -> list[Path]:
    """Write every file of the leaderboard into ``folder`` and return their paths, in order."""
    contents = files(board)
    for name, content in contents.items():
        write_atomic(folder / name, content)
    return [folder / name for name in contents]


def differences(runs: Path, names: Sequence[str], out: Path) -> list[str]:
    """Return how the files under ``out`` differ from what the store gives, naming each file."""
    problems = []
    for suite in names:
        again = f"Write it anew: pz-bench report --suite {suite} --runs {runs} --out {out}"
        for name, content in files(load(runs, suite)).items():
            path = out / name
            if not path.is_file():
                problems.append(f"{path} is not there. {again}")
            elif not _is_same(path, content):
                problems.append(f"{path} is not what the store gives. {again}")
    return problems


def _is_same(path: Path, content: bytes) -> bool:
    """Return whether a file has this content; a PNG may differ in a few pixels.

    numpy rounds differently with and without AVX-512, which shades some pixels differently. The SVG
    of the same plot must be equal byte for byte.
    """
    written = path.read_bytes()
    if written == content or path.suffix != ".png":
        return written == content
    from matplotlib.image import imread

    try:
        old, new = (imread(io.BytesIO(data)) for data in (written, content))
    except (OSError, SyntaxError):  # Pillow raises both for what is no whole PNG
        return False
    return old.shape == new.shape and bool((old != new).any(-1).mean() < _MOVED_PIXELS)


def files(board: Leaderboard) -> dict[str, bytes]:
    """Return file name -> bytes: Markdown, CSV, JSON, HTML and the plots."""
    from pz_bench.report import plots

    drawn = plots.files(board)
    pictures = [name for name in drawn if name.endswith(".svg")]
    texts = {
        "md": to_markdown(board, pictures),
        "csv": as_csv(board),
        "json": as_json(board),
        "html": to_html(board),
    }
    return {f"{board.suite}.{kind}": text.encode("utf-8") for kind, text in texts.items()} | drawn


def as_json(board: Leaderboard) -> str:
    """Return all of the leaderboard as JSON, shares in 0..1."""
    return json.dumps(asdict(board), indent=1, ensure_ascii=False, allow_nan=False) + "\n"


def as_csv(board: Leaderboard) -> str:
    """Return one line for each row and environment, and one for each macro mean.

    Shares are in 0..1; what has no number is empty. The macro mean's environment is
    ``macro mean``.
    """
    buffer = io.StringIO()
    columns = [*_ROW_COLUMNS, *(field.name for field in fields(scores.Score))]
    writer = csv.DictWriter(buffer, columns, lineterminator="\n")
    writer.writeheader()
    for row in board.rows:
        head = {column: getattr(row, column) for column in _ROW_COLUMNS}
        macro: dict[str, Any] = {"environment": "macro mean", "reason": row.reason}
        if row.macro is None:
            macro["status"] = "unranked"
        else:
            macro |= {"value": row.macro.mean, "low": row.macro.low, "high": row.macro.high}
            macro |= {"status": "ranked", "interval": "bootstrap"}
        writer.writerow(head | macro)
        for score in row.scores:
            line = asdict(score)
            line["seeds"] = " ".join(map(str, score.seeds))
            for name in ("pass_at", "truncated"):
                line[name] = " ".join(f"{key}:{share}" for key, share in line[name])
            writer.writerow(head | line)
    return buffer.getvalue()


def to_html(board: Leaderboard) -> str:
    """Return the HTML page; it makes no request, follows the system's colours and fits a phone."""
    import jinja2

    from pz_bench.report import plots

    environment = jinja2.Environment(
        loader=jinja2.FileSystemLoader(Path(__file__).parent),
        autoescape=True,
        trim_blocks=True,
        lstrip_blocks=True,
        undefined=jinja2.StrictUndefined,
    )
    template = environment.get_template("leaderboard.html.j2")
    return template.render(board=board, tables=tables, plots=plots)


def to_markdown(board: Leaderboard, pictures: Sequence[str] = ()) -> str:
    """Return the Markdown page.

    Args:
        board: what to show.
        pictures: file names of plots beside the page, in order.
    """
    parts = [f"# {_escape(board.title)}", _table(tables.headline(board))]
    parts.append("\n".join(f"- {_escape(note)}" for note in tables.notes(board)))
    parts += [
        f"![{text}]({name})"
        for name in pictures
        for plot, text in _ALT.items()
        if name.endswith(f"-{plot}.svg")
    ]
    for heading, table, code in (
        ("Over the whole suite", tables.aggregates(board), ()),
        ("Success, steps, attempts, improvement", tables.retries(board), ()),
        ("By family", tables.families(board), ()),
        ("Mathematics by samples", tables.samples(board), ()),
        ("Comparisons", tables.comparisons(board), ()),
        ("Not run", tables.not_run(board), (3,)),
        ("Not ranked", tables.unranked(board), (3,)),
    ):
        if table.rows:
            parts += [f"## {heading}", _table(table, code)]
    parts.append("## Environments")
    for environment in board.environments:
        parts += [f"### {_escape(environment.name)}", _table(tables.details(board, environment))]
        published = tables.published(board, environment)
        if published.rows:
            parts += ["Published, not ranked:", _table(published)]
    parts.append("## Definitions")
    parts += [
        f'<a id="{link}"></a>**{_escape(title)}.** {_escape(text)}'
        for link, title, text in tables.definitions(board)
    ]
    sources = tables.published_sources(board)
    if sources:
        parts.append('<a id="published"></a>**Published figures.** Conditions differ from ours.')
        parts.append("\n".join(f"- {_escape(line)}" for line in sources))
    parts += ["## Settings", _table(tables.settings(board))]
    parts += [
        f"- {_escape(row.label)}: {_escape(row.settings)}" for row in board.rows if row.settings
    ]
    if board.left_out:
        parts += ["## Left out", "\n".join(f"- {_escape(line)}" for line in board.left_out)]
    if board.versions:
        versions = (f"{name} {', '.join(texts)}" for name, texts in board.versions.items())
        parts += ["## Versions", _escape("; ".join(versions)) + "."]
    return "\n\n".join(parts) + "\n"


def _table(table: Table, code: Sequence[int] = ()) -> str:
    """Return a pipe table; columns in ``code`` are set as code."""
    heads = [
        f"[{_escape(head.text)}](#{head.link})" if head.link else _escape(head.text)
        for head in table.headers
    ]
    align = ["---:" if table.is_numeric(column) else "---" for column in range(len(heads))]
    rows = [[_cell(cell, column in code) for column, cell in enumerate(row)] for row in table.rows]
    return "\n".join(f"| {' | '.join(cells)} |" for cells in (heads, align, *rows))


def _cell(cell: Cell, code: bool) -> str:
    if code and cell.text:
        return f"`{cell.text.replace('`', '').replace('|', chr(92) + '|')}`"
    text = _escape(cell.text)
    return f"**{text}**" if cell.strong else text


def _escape(text: str) -> str:
    """Return ``text`` as itself inside a table or a line, one line long."""
    flat = " ".join(text.split())
    for sign in "\\|<*_`[]":
        flat = flat.replace(sign, f"\\{sign}")
    return flat


def render_terminal(board: Leaderboard) -> RenderableType:
    """Return what a console prints of the leaderboard.

    With more environments than fit side by side the table is turned: a line an environment. Columns
    that do not fit either way are left out from the right, and named.
    """
    parts: list[RenderableType] = [_Headline(board)]
    short = board.short_names
    for comparison in board.comparisons:
        equals = "" if comparison.p < 0.001 else "= "
        parts.append(
            Text(
                f"{short[comparison.environment]}: {comparison.row} against "
                f"{comparison.against} {signed(comparison.difference)} points "
                f"[{span(comparison.low, comparison.high)}], p {equals}{p_value(comparison.p)}, "
                f"Holm {p_value(comparison.p_holm)}",
                style="green" if comparison.stands_out and comparison.difference > 0 else "",
            )
        )
    for head, table in (("Not run", tables.not_run(board)), ("Not ranked", tables.unranked(board))):
        for row in table.rows:
            environment, name, reason, command = (cell.text for cell in row)
            tail = f"  →  {command}" if command else ""
            parts.append(Text(f"{head}: {environment} ({name}): {reason}{tail}", style="yellow"))
    parts += [Text(f"Cut short: {warning}", style="yellow") for warning in tables.warnings(board)]
    notes = "Percent ± the larger side of the 95 % interval."
    if any(row.tiny for row in board.rows):
        notes += f" {scores.TINY_LABEL}."
    parts += [Text(tables.tasks(board), style="dim"), Text(notes, style="dim")]
    return Group(*parts)


@dataclass(frozen=True, slots=True)
class _Headline:
    """The headline table, upright or turned, as the console's width asks."""

    board: Leaderboard

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        """Yield the table."""
        upright = tables.headline(self.board)
        forms = [
            fit_table(self.board.title, upright, always=3),
            fit_table(self.board.title, _turn(upright), always=2),
        ]
        if len(self.board.environments) > _WIDE:
            forms.reverse()
        yield next((form for form in forms if form.fits(console, options.max_width)), forms[0])


def _turn(table: Table) -> Table:
    """Return the headline with a line a column: rank and label become the heads."""
    heads = (Header("Environment"), *(Header(row[1].text) for row in table.rows))
    lines = tuple(
        (label(table.headers[column].text), *(row[column] for row in table.rows))
        for column in range(2, len(table.headers))
    )
    return Table(heads, lines)
