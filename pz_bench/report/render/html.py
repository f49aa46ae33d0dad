"""The HTML page of a leaderboard, and its first tables as a part of another page.

A page makes no request, follows the system's colours and fits a phone. Every text is escaped.
"""

import functools
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

from pz_bench.report.content import headline, tables
from pz_bench.report.content.board import Leaderboard
from pz_bench.report.prose import definitions, findings, footnotes, protocol, standings
from pz_bench.report.prose.left_out import are_lacks_folded, list_lacks
from pz_bench.texttable import split_interval
from pz_envs._terminal import printable

if TYPE_CHECKING:
    import jinja2


def to_html(board: Leaderboard, drawn: Mapping[str, bytes] | None = None) -> str:
    """Return the HTML page; ``drawn`` has the files of its plots, if these are made already."""
    from pz_bench.report import plots
    from pz_bench.report.plots.canvas import inline

    if drawn is None:
        drawn = plots.files(board, lambda name: name.endswith(".svg"))
    figures = {
        name.removeprefix(f"{board.suite}-").removesuffix(".svg"): inline(name, content)
        for name, content in drawn.items()
        if name.endswith(".svg")
    }
    return render(
        "leaderboard.html.j2",
        **_opening(board),
        caption=footnotes.curves_caption(board),
        evaluations_caption=footnotes.evaluations_caption(board),
        definitions=definitions.definitions(board),
        episodes_page=headline.episodes_page(board) if board.origin else "",
        figures=figures,
        curves=[name for name in figures if name.startswith("training")],
        departures=standings.list_departures(board),
        protocol=protocol.paragraph(board),
        tables=tables,
    )


def to_html_table(board: Leaderboard) -> str:
    """Return the answer, the first table and its folded notes as a part of a page or a notebook."""
    return render("fragment.html.j2", **_opening(board))


def _opening(board: Leaderboard) -> dict[str, Any]:
    """Return what the page and its fragment both show."""
    columns = headline.headline_columns(board)
    warnings = footnotes.split_warnings(board)
    return {
        "board": board,
        "opening": " ".join(findings.opening(board)),
        "first_tables": headline.first_tables(board),
        "folded_tables": headline.folded_tables(board),
        "legend": footnotes.legend(board, columns),
        "lacks": list_lacks(board),
        "are_lacks_folded": are_lacks_folded(board),
        "notes": [*findings.further_findings(board), *footnotes.notes(board, columns)],
        "warnings": warnings.shown,
        "logs": warnings.logs,
    }


def render(template: str, **values: Any) -> str:
    """Return a template of this folder, filled in."""
    return printable(_templates().get_template(template).render(**values))


@functools.cache
def _templates() -> jinja2.Environment:
    import jinja2

    environment = jinja2.Environment(
        loader=jinja2.FileSystemLoader(Path(__file__).parent),
        autoescape=True,
        trim_blocks=True,
        lstrip_blocks=True,
        undefined=jinja2.StrictUndefined,
    )
    environment.globals["split_interval"] = split_interval
    return environment
