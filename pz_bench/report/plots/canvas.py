"""How every plot is drawn and saved: colours, sheets of panels, SVG, PNG and PDF.

The same figure gives the same bytes: no dates, a fixed salt for SVG ids, matplotlib's own font and
defaults, no global state.
"""

import contextlib
import io
import itertools
import math
import re
import warnings
import zlib
from collections import Counter
from collections.abc import Callable, Container, Iterable, Iterator, Sequence
from typing import Any, NamedTuple

import matplotlib
from matplotlib.figure import Figure
from matplotlib.patheffects import Normal
from matplotlib.text import Text
from matplotlib.ticker import EngFormatter, MaxNLocator
from rich.cells import cell_len

from pz_bench.report.content.board import Environment, Leaderboard, Row
from pz_bench.report.content.cells import write_share
from pz_bench.report.plots.fonts import FAMILY, Fonts, choose_fonts
from pz_envs._terminal import printable

MOST_ROWS = 12
"""Rows drawn in one panel, references apart; the best are, the tables hold all."""

MOST_PANELS = 12
"""Environments that have plots; the tables hold all."""

INK = "#1f2933"
RULE = "#8a94a0"
WIDTH = 4.6
HEIGHT = 2.6

# Colours that can be seen on white and on black. These algorithms have theirs in every table.
_COLOURS = {
    "grpo": "#0a72c4",
    "r3l": "#d9480f",
    "unizero": "#009e73",
    "priorzero": "#a347d1",
    "zeroshot": "#e69f00",
    "sft": "#9c6b4e",
    "gigpo": "#e64980",
    "dapo": "#17b3c9",
    "opmd": "#74b816",
    "raft": "#b5a400",
    "ppo": "#5f5fe0",
    "opmd-reweight": "#2b7a3b",
    "priorzero-ppo": "#e08ee0",
    "mcts": "#c2253c",
    "grpo-shuffled": "#8ab8e6",
    "more-sft": "#f29d7e",
    "drrn": "#f76707",
    "graph": "#339af0",
}
_REFERENCES = {"random": "#a7afb8", "expert": "#6b7580"}
_DASHES = ("solid", (0, (5, 2)), (0, (1.5, 1.5)), (0, (6, 2, 1.5, 2)))
_ROUND_STEPS = (1, 2, 2.5, 5, 10)
_LONGEST_NAME = 44
_LONGEST_IN_LEGEND = 60
_LETTER = 0.063
"""Inches that a letter of a name takes."""


class Plot(NamedTuple):
    """What draws a figure, and plain values that are equal only if the figure is."""

    draw: Callable[[], Figure]
    content: object


def describe_rows(board: Leaderboard, labels: Container[str]) -> list[object]:
    """Return all that plots take from these rows but their scores, in the table's order."""
    ink = colours(board)
    rows = (row for row in board.rows if row.label in labels)
    return [(row.label, row.name, row.control, ink[row.label]) for row in rows]


def drawable(text: str) -> str:
    """Return a user's text as one line that a font and an SVG file can hold."""
    return " ".join(printable(text).split()).encode("utf-8", "backslashreplace").decode("utf-8")


def name(text: str, longest: int = _LONGEST_NAME) -> str:
    """Return a name as a plot writes it; a long one loses its middle."""
    text, half = drawable(text), longest // 2
    return text if len(text) <= longest else f"{text[:half]}…{text[1 - half :]}"


def text_width(names: Sequence[str]) -> float:
    """Return the inches that the longest of the names takes."""
    return _LETTER * max(cell_len(name(text)) for text in names)


def row_names(board: Leaderboard, labels: Sequence[str]) -> list[str]:
    """Return the short name of each label; what is no row's label stays."""
    names = board.row_names
    return [names.get(label, label) for label in labels]


def fonts_of(board: Leaderboard) -> Fonts:
    """Return the fonts that the names in a leaderboard's plots need."""
    titles = (column.family_title for column in board.environments)
    models = (row.model or "" for row in board.rows)
    return choose_fonts(
        "".join([*board.row_names.values(), *board.short_names.values(), *titles, *models])
    )


def _algorithm(row: Row) -> str:
    return row.algorithm.removeprefix("sft+").removesuffix(" (best)")


def colours(board: Leaderboard) -> dict[str, str]:
    """Return label -> colour: one an algorithm. Others take colours that the table has left.

    So do the further arms of an ablation, while such colours last.
    """
    algorithms = {_algorithm(row) for row in board.rows}
    unused = [colour for known, colour in _COLOURS.items() if known not in algorithms]
    others = sorted(algorithms - _COLOURS.keys() - _REFERENCES.keys())
    spare = itertools.cycle(unused or _COLOURS.values())
    palette = _COLOURS | _REFERENCES | dict(zip(others, spare, strict=False))
    ink = {row.label: palette[_algorithm(row)] for row in board.rows}
    return ink | dict(zip(list_further_arms(board.rows), unused[len(others) :], strict=False))


def list_further_arms(rows: Iterable[Row]) -> list[str]:
    """Return the labels of the rows that follow another with the same algorithm and model.

    The first is the one with the fewest settings, as a baseline has.
    """
    labels, players = [], set()
    for row in sorted(rows, key=lambda row: (row.settings.count("="), row.label)):
        player = row.algorithm, row.model, row.earlier_tasks
        if player in players and not row.anchor:
            labels.append(row.label)
        players.add(player)
    return labels


def line_styles(
    board: Leaderboard, labels: Sequence[str], order: Callable[[str], Any] = str
) -> dict[str, dict[str, Any]]:
    """Return label -> the style of its line; rows of one colour get their dashes in ``order``."""
    ink, uses = colours(board), Counter[str]()
    styles = {}
    for label in sorted(labels, key=order):
        dashes = _DASHES[uses[ink[label]] % len(_DASHES)]
        styles[label] = {"color": ink[label], "linestyle": dashes, "linewidth": 1.7}
        uses[ink[label]] += 1
    return styles


def sheet(
    panels: int, columns: int, height: float, *, left: float, right: float, bottom: float
) -> tuple[Figure, list[Any]]:
    """Return a figure with axes of one size, placed without a layout engine; margins in inches."""
    lines = math.ceil(panels / columns)
    wide, high = WIDTH * columns, height * lines
    figure = Figure(figsize=(wide, high), facecolor="white")
    size = ((WIDTH - left - right) / wide, (height - bottom - 0.36) / high)
    corners = (
        (
            (panel % columns * WIDTH + left) / wide,
            ((lines - 1 - panel // columns) * height + bottom) / high,
        )
        for panel in range(panels)
    )
    return figure, [figure.add_axes((*corner, *size)) for corner in corners]


def small_sheet(panels: int, title: str) -> tuple[Figure, list[Any]]:
    """Return a figure with a title and many small axes, in lines that are about equally full."""
    lines = math.ceil(panels / 5)
    columns = math.ceil(panels / lines)
    wide, high = 2 * WIDTH, 1.5 * lines + 0.35
    figure = Figure(figsize=(wide, high), facecolor="white")
    figure.text(0.1 / wide, 1 - 0.22 / high, title, fontsize=9.5, fontweight="bold")
    width = (wide - 0.15) / columns
    corners = (
        (
            (panel % columns * width + 0.45) / wide,
            ((lines - 1 - panel // columns) * 1.5 + 0.27) / high,
        )
        for panel in range(panels)
    )
    size = ((width - 0.42) / wide, 0.97 / high)
    grid = [figure.add_axes((*corner, *size)) for corner in corners]
    for axes in grid:
        # Else matplotlib places the empty labels by measuring every tick.
        axes.xaxis.set_label_coords(0.5, 0.0)
        axes.yaxis.set_label_coords(0.0, 0.5)
    return figure, grid


def _legend_columns(labels: Sequence[str]) -> int:
    return 2 if text_width(labels) < WIDTH / 2 - 0.6 else 1


def line_sheet(legends: Sequence[Sequence[str]]) -> tuple[Figure, list[Any]]:
    """Return a figure with a panel for each list of names, and room for these under its axes."""
    legend = 0.17 * max(math.ceil(len(labels) / _legend_columns(labels)) for labels in legends)
    columns = 2 if len(legends) == 4 else min(len(legends), 3)
    return sheet(len(legends), columns, HEIGHT + legend, left=0.7, right=0.2, bottom=0.52 + legend)


def legend(axes: Any, lines: Sequence[Any], labels: Sequence[str]) -> None:
    """Write the names of the lines under the axes."""
    height = axes.get_position().height * axes.figure.get_size_inches()[1]
    axes.legend(
        lines,
        [name(label, _LONGEST_IN_LEGEND) for label in labels],
        loc="upper left",
        bbox_to_anchor=(-0.1, -0.4 / height),
        ncols=_legend_columns(labels),
        frameon=False,
        fontsize=8,
        borderaxespad=0.0,
        columnspacing=1.2,
        handlelength=2.0,
        labelspacing=0.3,
    )


def set_curve_ticks(axes: Any, x_intervals: int = 5, y_intervals: int = 5) -> None:
    """Put round counts on the x axis, and on the y axis values that fit into the margin."""
    axes.xaxis.set_major_locator(MaxNLocator(x_intervals, integer=True, steps=_ROUND_STEPS))
    axes.xaxis.set_major_formatter("{x:,.0f}")
    axes.yaxis.set_major_locator(MaxNLocator(y_intervals, steps=_ROUND_STEPS))
    if not 0.01 < max(map(abs, axes.get_ylim())) < 1000:
        axes.yaxis.set_major_formatter(EngFormatter(sep=""))


def set_score_ticks(axis: Any, column: Environment | None) -> None:
    """Put ticks on an axis from 0 to 100: percent, or the ends of the column's own range."""
    if column and (column.returns or column.max_points):
        axis.set_ticks([0, 100], [write_share(column, end) for end in (0.0, 1.0)])
    else:
        axis.set_ticks([0, 25, 50, 75, 100])


def finish(axes: Any, title: str, grid: str) -> None:
    """Give axes a title and a quiet grid along ``grid``."""
    box = axes.get_position()
    left = (box.x0 * axes.figure.get_size_inches()[0]) % WIDTH
    start = (0.1 - left) / (box.width * axes.figure.get_size_inches()[0])
    axes.set_title(title, loc="left", x=start, y=1.0, fontsize=9.5, fontweight="bold")
    axes.grid(axis=grid)
    axes.patch.set_alpha(0)


@contextlib.contextmanager
def style(salt: str, families: Sequence[str] = (FAMILY,)) -> Iterator[None]:
    """Draw with matplotlib's own defaults, whatever this machine's configuration says."""
    defaults = {key: value for key, value in matplotlib.rcParamsDefault.items() if key != "backend"}
    changes = {
        "svg.hashsalt": drawable(salt),
        "svg.fonttype": "none",
        "font.family": list(families),
        "font.size": 8.5,
        "text.color": INK,
        "text.parse_math": False,  # a `$` in a name is a `$`
        "hatch.linewidth": 0.8,
        "axes.axisbelow": True,
        "axes.edgecolor": RULE,
        "axes.labelcolor": INK,
        "axes.labelsize": 8.5,
        "axes.spines.left": False,
        "axes.spines.right": False,
        "axes.spines.top": False,
        "grid.alpha": 0.3,
        "grid.color": RULE,
        "grid.linewidth": 0.7,
    }
    for axis in ("xtick", "ytick"):
        changes |= {f"{axis}.color": INK, f"{axis}.labelsize": 8.5, f"{axis}.major.size": 0}
    with matplotlib.rc_context(defaults | changes), warnings.catch_warnings():
        # A browser draws the SVG's text with its own fonts. `fonts_of` tells what PNG and PDF lack.
        warnings.filterwarnings("ignore", "Glyph .* missing from")
        yield


def svg(figure: Figure) -> bytes:
    """Return the figure as SVG, without date and version."""
    buffer = io.BytesIO()
    figure.savefig(buffer, format="svg", metadata={"Date": None, "Creator": "pz-bench"})
    return buffer.getvalue().replace(b"'DejaVu Sans'", b"system-ui, sans-serif")


def png(figure: Figure) -> bytes:
    """Return the figure as PNG, without date and version."""
    buffer = io.BytesIO()
    figure.savefig(buffer, format="png", dpi=120, metadata={"Software": None})
    return buffer.getvalue()


def pdf(figure: Figure) -> bytes:
    """Return the figure as PDF, without date and version; its text stays outlines afterwards.

    Outlines need no font. Venues refuse matplotlib's Type 3 fonts, and TrueType is slow to embed.
    """
    for text in figure.findobj(Text):
        text.set_path_effects([Normal()])
    buffer = io.BytesIO()
    metadata = {"CreationDate": None, "Creator": "pz-bench", "Producer": None}
    figure.savefig(buffer, format="pdf", metadata=metadata)
    return buffer.getvalue()


def inline(salt: str, content: bytes) -> str:
    """Return an SVG file as an element with the page's ink; ``salt`` keeps its ids apart."""
    text = content.decode("utf-8").replace("fill: #ffffff", "fill: none", 1)
    prefix = f"s{zlib.crc32(drawable(salt).encode()):x}"
    text = re.sub(r'(id="|href="#|url\(#)(?=\w{11}[")])', rf"\1{prefix}", text)
    text = text[text.index("<svg") :]
    text = re.sub(r"<metadata>.*?</metadata>", "", text, flags=re.DOTALL)
    text = re.sub(r' xmlns(:xlink)?="[^"]*"', "", text)
    kind = "" if f' width="{72 * WIDTH:g}pt"' in text else ' class="wide"'
    text = re.sub(r'(<svg[^>]*?) width="[^"]*" height="[^"]*"', rf"\1{kind}", text)
    text = re.sub(r'<g id="[^"]*"', "<g", text)
    return text.replace(INK, "currentColor")
