"""What a table lacks, why, and how to add it."""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from pz_bench.report.content.board import Leaderboard
from pz_bench.report.prose.lists import Place, name_places
from pz_bench.texttable import count


class Lack(NamedTuple):
    """A sentence on something that is not in the table, and the command that gets it, if any."""

    sentence: str
    command: str = ""


def are_lacks_folded(board: Leaderboard) -> bool:
    """Return whether all that a page lacks are cells that its written answer does without."""
    is_partial = any(
        row.unselected or any(score.status == "unranked" for score in row.scores)
        for row in board.rows
    )
    return bool(board.answer) and not (board.absent or is_partial)


def describe_left_out(board: Leaderboard) -> Iterator[str]:
    """Yield the first note on stored results that the table leaves out, if there is any."""
    for first in board.left_out[:1]:
        more = len(board.left_out) - 1
        yield first + f" ({more} more such notes in {board.suite}.json)" * bool(more) + "."


def list_lacks(board: Leaderboard, statuses: Sequence[str] = ("not_run", "unranked")) -> list[Lack]:
    """Return the environments that were left out, and the scores with one of ``statuses``."""
    reasons: dict[tuple[str, str, str], list[Place]] = {}
    for status in statuses:
        for row in board.rows:
            for score in (score for score in row.scores if score.status == status):
                key = (status, score.reason or "", score.command or "")
                reasons.setdefault(key, []).append((row.label, score.environment))
    lacks = [Lack(f"Left out: {sentence}") for sentence in board.absent]
    for (status, reason, command), places in reasons.items():
        head = "Not run" if status == "not_run" else "Not ranked"
        why = f": {reason.rstrip('.')}" if reason else ""
        lacks.append(Lack(f"{head}: {name_places(board, places)}{why}.", command))
    if unselected := sum(len(row.unselected) for row in board.rows):
        lacks.append(
            Lack(
                f"Not selected: {count(unselected, 'score')} of the matrix. To add them, run it "
                "without -a, -e and --model."
            )
        )
    return lacks
