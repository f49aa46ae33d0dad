"""A leaderboard for a paper: the protocol, its departures and caveats, tables and curves.

The file compiles by itself with pdflatex. A paper that loads booktabs and graphicx can input it or
paste its parts. It is plain ASCII. Users' text is escaped; a character that LaTeX's usual fonts
lack is written as its code point, ``[U+6A21]``, and ``missing_letters`` finds these.
"""

import re
import unicodedata
from collections.abc import Collection, Iterator, Sequence

from pz_bench.report.content.board import MOST_COLUMNS, Environment, Leaderboard
from pz_bench.report.content.cells import metric_name
from pz_bench.report.content.headline import (
    details_section,
    first_table,
    headline,
    list_column_notes,
    standing_sections,
)
from pz_bench.report.content.tables import paper_sections
from pz_bench.report.prose import footnotes, protocol
from pz_bench.report.prose.caveats import list_caveats
from pz_bench.report.prose.findings import opening
from pz_bench.report.prose.lists import listed
from pz_bench.report.prose.standings import list_departures, list_differences
from pz_bench.texttable import Cell, Table, number_range, split_interval
from pz_envs._terminal import printable

_PREAMBLE = r"""% Written by pz-bench. It compiles with pdflatex.
% In a paper, load the packages booktabs and graphicx, then \input this file or copy a part.
\expandafter\ifx\csname @nodocument\endcsname\relax % after a paper's \begin{document}
\begingroup
\def\pzend{\par\endgroup}
\providecommand{\resizebox}[3]{#3}
\else
\documentclass{article}
\usepackage[margin=2cm]{geometry}
\usepackage{booktabs}
\usepackage{graphicx}
\def\pzend{\end{document}}
\begin{document}
\fi
\sloppy"""

_MOST_LINES = 20
"""Lines of one table; more would not fit on a page with their notes."""

_MOST_FLOATS = 10
"""Floats between two page breaks; LaTeX stops when too many wait for their place."""

# These need no package, and work in every font encoding.
_CHARACTERS = {
    **{sign: rf"\{sign}" for sign in "#$%&_{}"},
    **{sign: f"{{{sign}}}" for sign in "[]*"},  # after `\\` they would be its argument
    "\\": r"\textbackslash{}",
    "^": r"\textasciicircum{}",
    "~": r"\textasciitilde{}",
    "<": r"\textless{}",
    ">": r"\textgreater{}",
    "|": r"\textbar{}",
    '"': r"\texttt{\char34}",
    "`": r"{}`",
    "–": "--",
    "—": "---",
    "‘": "{}`",
    "’": "'",
    "“": "{}``",
    "”": "''",
    "…": r"\dots{}",
    "ß": r"\ss{}",
    "ø": r"\o{}",
    "Ø": r"\O{}",
    "æ": r"\ae{}",
    "ł": r"\l{}",
    "\u202f": r"\,",
    "−": "$-$",
    "·": r"$\cdot$",
    "×": r"$\times$",
    "±": r"$\pm$",
    "≤": r"$\leq$",
    "≥": r"$\geq$",
    "→": r"$\rightarrow$",
    "¶": r"\P{}",
    "†": r"$^\dagger$",
    "≈": r"$\approx$",
    "≠": r"$\neq$",
    "∞": r"$\infty$",
    "°": r"$^\circ$",
    "‡": r"$^\ddagger$",
    **dict(zip("ΑΒΕΖΗΙΚΜΝΟΡΤΧο", "ABEZHIKMNOPTXo", strict=True)),  # Greek that looks like Latin
    "²": "$^2$",
    "³": "$^3$",
}
_ACCENTS = dict(
    zip(
        "\u0300\u0301\u0302\u0303\u0304\u0306\u0307\u0308\u030a\u030b\u030c\u0327",
        "`'^~=u.\"rHvc",
        strict=True,
    )
)
_GREEK_NAMES = (
    "alpha beta gamma delta epsilon zeta eta theta iota kappa lambda mu nu xi pi rho sigma tau "
    "upsilon phi chi psi omega Gamma Delta Theta Lambda Xi Pi Sigma Upsilon Phi Psi Omega"
)
_GREEK = dict(zip("αβγδεζηθικλμνξπρστυφχψωΓΔΘΛΞΠΣΥΦΨΩ", _GREEK_NAMES.split(), strict=True))
_GREEK |= {"ϵ": "epsilon", "µ": "mu", "ϕ": "phi", "ϑ": "vartheta", "ς": "varsigma", "∆": "Delta"}


def to_latex(board: Leaderboard, pictures: Collection[str] = ()) -> str:
    """Return the LaTeX document.

    Args:
        board: what to show.
        pictures: file names of the plots beside it.
    """
    tables = list(_list_tables(board))
    parts = [_PREAMBLE, rf"\paragraph{{Protocol.}} {escape(protocol.paragraph(board))}"]
    said = " ".join([*parts, *tables])
    caveats = (text for text in dict.fromkeys(list_caveats(board)) if escape(text) not in said)
    parts[1] += _itemize("Departures from the original.", list_departures(board))
    parts[1] += _itemize("Findings and caveats.", list(caveats))
    parts += tables
    captions = {
        "evaluations": f"Held-out curves. {footnotes.evaluations_caption(board)}",
        "training": f"Learning curves. {footnotes.curves_caption(board)}",
    }
    for name, plot in list_figures(board.suite).items():
        # TeX cannot name every file; the plot is beside the document all the same.
        if plot in pictures and re.fullmatch(r"[-\w.]+", plot, re.A):
            parts.append(_figure(plot, captions[name]))
    for end in reversed(range(1 + _MOST_FLOATS, len(parts), _MOST_FLOATS)):
        parts.insert(end, r"\clearpage")
    return "\n\n".join([*parts, r"\pzend"]) + "\n"


def list_figures(suite: str) -> dict[str, str]:
    """Return the file of each plot that the document shows, if the table has that plot."""
    return {name: f"{suite}-{name}.pdf" for name in ("evaluations", "training")}


def _list_tables(board: Leaderboard) -> Iterator[str]:
    """Yield the floats. A table that is copied alone still says how far its rows compare."""
    differences = list(list_differences(board.standings)) if board.standings else []
    departures = ["The protocol has departures from the original; see their list."]
    departures *= bool(list_departures(board))
    for section in standing_sections(board):
        notes = [footnotes.legend(board, ()), section.note, *opening(board), *departures]
        caption = _join(board.title, "Overall scores, beside the published ones")
        yield from _floats(section.table, caption, notes, f"{board.suite}-{section.anchor}")
    for number, part in enumerate(board.parts, start=1):
        alone = board.select(part)
        notes = [*list_column_notes(board, part), part.note]
        notes += [footnotes.explain_marks(alone, alone.columns), *differences, *departures]
        caption = _write_caption(board, part.title, [board.column(name) for name in part.columns])
        table = first_table(alone)
        yield from _floats(table, caption, notes, f"{board.suite}-table-{number}")
    for start in range(0, len(board.columns), MOST_COLUMNS):
        columns = board.columns[start : start + MOST_COLUMNS]
        notes = [footnotes.explain_marks(board, columns)]
        notes += footnotes.notes(board, columns, is_complete=True)
        notes += [*differences, *departures]
        name = f"{board.suite}-{start // MOST_COLUMNS + 1}" if start else board.suite
        caption = _write_caption(board, board.title, columns)
        yield from _floats(headline(board, columns, details=False), caption, notes, name)
    costs = details_section(board, board.columns)
    for section in [costs] * bool(costs.table.rows) + paper_sections(board):
        name = f"{board.suite}-{section.anchor}"
        yield from _floats(section.table, section.title, [section.note], name)


def _write_caption(board: Leaderboard, title: str, columns: Sequence[Environment]) -> str:
    """Return a table's caption: its metric, games and seeds, after a title that adds to them."""
    metrics = " and ".join(dict.fromkeys(metric_name(column).lower() for column in columns))
    names = listed([column.heading for column in columns], "environments")
    text = f"{metrics.capitalize()} on {names}"
    seeds = [len(s.seeds) for column in columns for _, s in board.results(column) if s.episodes]
    if max(seeds, default=0) > 1:
        text += f", as a mean over {number_range(seeds)} seeds"
    return _join("" if title in (board.suite, names) else title, text)


def _join(*sentences: str) -> str:
    return " ".join(text if text.endswith((".", "?")) else f"{text}." for text in sentences if text)


def _itemize(heading: str, items: Sequence[str]) -> str:
    """Return a paragraph with a list; nothing without items."""
    if not items:
        return ""
    lines = [rf"\paragraph{{{heading}}}", r"\begin{itemize}\setlength{\itemsep}{0pt}"]
    lines += [rf"\item {escape(item)}" for item in items]
    return "\n".join(["\n", *lines, r"\end{itemize}"])


def missing_letters(document: str) -> str:
    """Return the characters that a LaTeX document has as code points, each once."""
    codes = re.findall(r"\{\[\}U\+([0-9A-F]{4,5})\{\]\}", document)
    return "".join(dict.fromkeys(chr(int(code, 16)) for code in codes))


def escape(text: str) -> str:
    """Return ``text`` as one line of ASCII that LaTeX prints as it reads."""
    line = re.sub(r"[ \t\n]+", " ", unicodedata.normalize("NFC", printable(text))).strip()
    letters = (
        "-{}" if line.startswith("--", index) else _escape_letter(letter)
        for index, letter in enumerate(line)
    )
    return re.sub(r"(?<=\d) \\%", r"\\,\\%", "".join(letters))


def _escape_letter(letter: str) -> str:
    if letter in _CHARACTERS or letter.isascii():
        return _CHARACTERS.get(letter, letter)
    base, *marks = list(unicodedata.normalize("NFD", letter))
    if base.isascii() and base.isalpha() and len(marks) == 1 and marks[0] in _ACCENTS:
        return rf"\{_ACCENTS[marks[0]]}{{{base}}}"
    if marks == ["\u0301"] and base in _GREEK:
        return rf"$\acute{{\{_GREEK[base]}}}$"
    if marks == ["\u0301"] and base in _CHARACTERS and base.isalpha():
        return rf"\'{{{_CHARACTERS[base]}}}"
    return rf"$\{_GREEK[letter]}$" if letter in _GREEK else f"{{[}}U+{ord(letter):04X}{{]}}"


def _floats(table: Table, caption: str, notes: Sequence[str], name: str) -> Iterator[str]:
    """Yield the table as floats, shrunk if wider than the text; the last has the notes."""
    for start in range(0, len(table.rows), _MOST_LINES):
        part = Table(table.headers, table.rows[start : start + _MOST_LINES])
        label = re.sub(r"[^A-Za-z0-9]+", "-", name)
        lines = [
            r"\begin{table}[htbp]",
            r"\centering\small",
            rf"\caption{{{escape(caption)}{' (continued)' if start else ''}}}",
            *([] if start else [rf"\label{{tab:{label}}}"]),
            r"\smallskip",
            r"\resizebox{\ifdim\width>\linewidth\linewidth\else\width\fi}{!}{%",
            *_tabular(part),
        ]
        if start + _MOST_LINES >= len(table.rows):
            lines += [r"\par\smallskip", r"\parbox{\linewidth}{\footnotesize"]
            lines += [*map(escape, notes), "}"]
        yield "\n".join([*lines, r"\end{table}"])


def _tabular(table: Table) -> Iterator[str]:
    sides = ["r" if table.is_numeric(column) else "l" for column in range(len(table.headers))]
    yield rf"\begin{{tabular}}{{{''.join(sides)}}}"
    yield r"\toprule"
    yield " & ".join(escape(head.text) for head in table.headers) + r" \\"
    yield from _notes([head.note for head in table.headers])
    for index, row in enumerate(table.rows):
        is_reference = [table.rows[n][0].kind == "reference" for n in (index - 1, index)]
        if index == 0 or is_reference == [False, True]:
            yield r"\midrule"
        yield " & ".join(map(_cell, row)) + r" \\"
        yield from _notes([cell.note for cell in row])
    yield r"\bottomrule"
    yield r"\end{tabular}}"


def _notes(notes: Sequence[str]) -> Iterator[str]:
    """Yield a line of small text, unless all of it is empty."""
    if any(notes):
        yield " & ".join(rf"{{\scriptsize {escape(n)}}}" if n else "" for n in notes) + r" \\"


def _cell(cell: Cell) -> str:
    value, interval, rest = map(escape, split_interval(cell))
    value = rf"\textbf{{{value}}}" if cell.strong else value
    # Brackets keep their braces only where they could be taken for an argument.
    plain = interval.replace("{[}", "[").replace("{]}", "]")
    return rf"{value} {{\scriptsize {plain}}}{rest}" if interval else value


def _figure(file: str, caption: str) -> str:
    """Return the figure, which TeX leaves out if it lacks graphicx or does not find the file."""
    # TeX looks in the working folder, and does not know that of the file it was started with.
    places = (f"leaderboards/{file}", file, rf"\CurrentFilePath/{file}")
    return "\n".join(
        (
            r"\providecommand{\CurrentFilePath}{.}\def\pzplot{}",
            r"\ifdefined\includegraphics",
            *(rf"\IfFileExists{{{place}}}{{\edef\pzplot{{{place}}}}}{{}}" for place in places),
            r"\fi",
            r"\ifx\pzplot\empty\else",
            r"\begin{figure}[htbp]",
            r"\centering",
            r"\includegraphics[width=\linewidth,height=0.4\textheight,keepaspectratio]{\pzplot}",
            rf"\caption{{{escape(caption)}}}",
            r"\end{figure}",
            r"\fi",
        )
    )
