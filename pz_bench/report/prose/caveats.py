"""What the page says of its scores beside the tables, in the form that a paper needs."""

from dataclasses import replace

from pz_bench.report.content.board import Leaderboard
from pz_bench.report.prose import findings, footnotes
from pz_bench.report.prose.left_out import describe_left_out, list_lacks
from pz_bench.texttable import split_sentences


def list_caveats(board: Leaderboard) -> list[str]:
    """Return the page's findings, what it lacks and its warnings, without advice to the author.

    Warnings of single cells are listed only where the table claims a published protocol.
    """
    if board.standings is None:
        board = replace(board, warnings=tuple(item for item in board.warnings if not item.seeds))
    warnings = footnotes.split_warnings(board, advises=False)
    sentences = [
        *findings.opening(board),
        *findings.further_findings(board),
        *(split_sentences(lack.sentence)[0] for lack in list_lacks(board)),
        *warnings.shown,
        *(footnotes.notes(board, board.columns) if board._has_standing else ()),
        *describe_left_out(board),
    ]
    return list(filter(None, sentences))
