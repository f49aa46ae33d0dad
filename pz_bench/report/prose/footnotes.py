"""The footnotes of a leaderboard's first table, its warnings, and the captions of its curves.

Each footnote stands once, and only under a table that needs it.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from typing import NamedTuple

from pz_bench import scores
from pz_bench.report.content.board import Environment, Leaderboard, PartRow, Remark, Row
from pz_bench.report.content.cell_warnings import OTHER_DEFAULTS, OtherDefaults, TrainingLog
from pz_bench.report.content.cells import NO_RESULT, TRAINED_ON, return_text
from pz_bench.report.content.game_tables import points_notes
from pz_bench.report.content.headline import HIGHEST, explain_search, is_pairwise, shows_success
from pz_bench.report.content.names import EARLIER_MARK
from pz_bench.report.content.ranking import find_lacking
from pz_bench.report.prose.findings import list_doubted, opening, seeds_note
from pz_bench.report.prose.lists import MOST_NAMES, Place, listed, name_places, shorten_lists
from pz_bench.report.prose.protocol import how_played
from pz_bench.report.prose.sample_size import describe_ties
from pz_bench.report.prose.standings import describe_measure
from pz_bench.scores import Score
from pz_bench.scores.comparisons import OTHER_CODE_MARK
from pz_bench.texttable import ABSENT, number_range, percent, split_sentences
from pz_envs._version import version_key

MANY_CUT = 0.05
"""Share of cut replies or episodes from which a table warns."""

_MOST_ALIKE = 5
_MOST_WARNINGS = 3

_NUMBER = re.compile(r"\d+(?:[.,]\d+)*")
_REFERENCES = {"random": "random acts at random", "expert": "expert plays the known solution"}


def notes(
    board: Leaderboard, columns: Sequence[Environment], *, is_complete: bool = False
) -> list[str]:
    """Return the notes, beyond the legend, of a first table that shows ``columns``.

    With ``is_complete`` the other columns are in tables like this one.
    """
    if board._has_standing and not is_complete:
        return [
            "The further tables and plots have pz's macro mean, in which each family counts once. "
            "Only the overall score compares with the published ones.",
            how_played(board),
        ]
    sentences = []
    if board.parts:
        sentences.append(
            "Each titled table has its own ranks. The notes speak of all environments."
        )
    elif len(columns) < len(board.columns) and not is_complete:
        sentences.append(
            f"The first table shows {len(columns)} of {len(board.columns)} environments. Ranks use "
            "all of them."
        )
    sentences.append(" ".join(_signs(board, columns)))
    sentences += points_notes(board)
    if names := [f'"{shown}" is "{name}"' for name, shown in board.display_names]:
        sentences.append(f"In commands and data files, {'; '.join(names)}.")
    if is_pairwise(board):
        sentences.append(
            "Rows played different environments. Each pair is compared on those it shares."
        )
    marked = {row.earlier_tasks for row in board.rows}
    sentences += [
        f"{EARLIER_MARK}: release {name} played other tasks. Never ranked against the other rows."
        if name in marked
        else f"This table has the tasks of release {name}. New cells are not comparable."
        for name in board.task_sets
    ]
    sentences += _training_data(board)
    sentences += _return_ranges(columns)
    sentences += [f"{column.heading}: {column.stand_in}" for column in columns if column.stand_in]
    sentences += _hidden_arguments(columns)
    sentences += (" ".join(_sample_sizes(board)), how_played(board), _stopped_expert(board))
    return list(filter(None, sentences))


def legend(board: Leaderboard, columns: Sequence[Environment], *, for_paper: bool = False) -> str:
    """Return the line under a first table: what its marks mean.

    ``for_paper`` leaves out the advice on seeds.
    """
    if board.standings and board.standings.tables and not for_paper:
        return describe_measure(board.standings)
    has_intervals = not (columns and all(column.shows_deviation for column in columns))
    sentences = [
        *["Intervals are 95 %."] * has_intervals,
        *marks(board, columns, details=False),
    ]
    names = {column.name for column in columns}
    if sources := dict.fromkeys(
        f.source.rstrip(".") for f in board.quoted if f.environment in names
    ):
        sentences.append(f"Sources: {'; '.join(sources)}.")
    if any(name in method.points for method in board.published_methods for name in names):
        sentences.append(
            f"{HIGHEST.capitalize()}: under other protocols, and mostly read second-hand."
        )
    if any(row.ahead_in for row in _shown_rows(board)):
        sentences.append("Bold: clearly ahead.")
    if for_paper:
        return drop_advice(" ".join(sentences))
    return " ".join(sentence for sentence in sentences if sentence not in opening(board))


def drop_advice(text: str) -> str:
    """Return ``text`` for a paper, without the advice on seeds."""
    return re.sub(r"[:;] add \d seeds?[^.]*", "", text)


def _shown_rows(board: Leaderboard) -> Sequence[Row | PartRow]:
    return [row for part in board.parts for row in part.rows] or board.rows


def marks(board: Leaderboard, columns: Sequence[Environment], *, details: bool = True) -> list[str]:
    """Return the legend's sentences on these columns, and on the ``details`` beside scores."""
    shown = [score for column in columns for _, score in board.results(column)]
    is_trained_on = any(score.on_training_data for score in shown)
    trained_on = f"{TRAINED_ON.capitalize()}: scored on tasks that were trained on."
    if board.in_points:
        trained_on = "A trained row is scored in the game that it was trained in."
    names = {column.name for column in columns}
    remarks = (remark for remark in board.warnings if isinstance(remark, OtherDefaults))
    routes = [*dict.fromkeys(board.short_names[s.environment] for s in shown if s.learned_route)]
    route_games = listed(routes, "games") if routes else ""
    tables = map(board.select, board.parts) if board.parts else [board]
    places = (place for remark in remarks for place in remark.places)
    other_defaults = [*dict.fromkeys(board.row_names[row] for row, name in places if name in names)]
    texts = (
        (seeds_note(board), any(score.seeds_needed for score in shown)),
        (
            f"Tie: {describe_ties(board) or 'not clearly apart'}.",
            any(row.ties for row in _shown_rows(board)),
        ),
        ("No rank: the row lacks a column.", any(find_lacking(table.rows) for table in tables)),
        (f'"{NO_RESULT}" marks a score without episodes.', any(map(_has_no_result, shown))),
        (trained_on, is_trained_on),
        (
            f"In {route_games}, RL learns one route: the best that training found.",
            bool(routes),
        ),
        (f"{scores.TINY_LABEL}.", any(row.tiny for row in board.rows)),
        (
            "Return: the game's score has no maximum, is negative or clipped, or never changes.",
            any(column.returns for column in columns),
        ),
        *((text, details) for text in explain_search(board, columns)),
        (
            "No search: the trained agent chooses its commands without its world model.",
            any(name in names for row in board.rows for name, _ in row.no_search),
        ),
        (
            "Other code: the two rows were measured with different code or releases.",
            OTHER_CODE_MARK in " ".join(opening(board)),
        ),
    )
    shown_marks = [text for text, applies in texts if text and applies]
    if other_defaults:
        shown_marks.append(f"{OTHER_DEFAULTS.capitalize()}: {listed(other_defaults, 'rows')}.")
    return shown_marks


def _return_ranges(columns: Sequence[Environment]) -> Iterator[str]:
    for column in columns:
        if returns := column.returns:
            lowest, highest = (return_text(end, returns) for end in returns)
            yield (
                f"{column.heading}: in ranks and comparisons, 0 % is the lowest return of an "
                f"episode ({lowest}) and 100 % the highest ({highest})."
            )


def _has_no_result(score: scores.Score) -> bool:
    return score.status == "unranked" and not score.episodes


def _signs(board: Leaderboard, columns: Sequence[Environment]) -> Iterator[str]:
    """Yield what the other signs in the table mean."""
    places = [(row, column.name) for row in board.rows for column in columns]
    shown = [score for row, name in places if (score := row.score(name)) is not None]
    absent = [name in row.unselected for row, name in places if row.score(name) is None]
    if any(row.ahead_in for row in board.rows):
        yield "A bold score is ahead of every other row but the expert (corrected p < 0.05)."
    if any(shows_success(board, column) for column in columns):
        yield "Won: the success rate, beside a score with partial credit."
    if bare := [s for s in shown if s.value is not None and s.low == s.high]:
        single = [score.episodes for score in bare if score.low is None]
        causes = [f"every {'seed' if board.in_points else 'episode'} had the same result"]
        causes += ["there was only one"] if 1 in single else []
        causes += ["one training seed played one game"] if max(single, default=0) > 1 else []
        yield f"No interval: {', or '.join(causes)}."
    if any(score.failures for score in shown):
        yield "A failed episode counts as 0, unless its request got no reply."
    if kinds := sorted({_REFERENCES[row.algorithm] for row in board.rows if row.anchor}):
        yield f"References: {', '.join(kinds)}."
    if not all(absent):
        yield f"{ABSENT}: not in the matrix."
    if any(score.status == "unranked" and score.value is not None for score in shown):
        yield "In parentheses: incomplete or not comparable, so not ranked."


def _training_data(board: Leaderboard) -> Iterator[str]:
    """Yield how many of the scored tasks were trained on, where they were counted."""
    marked = [(row, score) for row in board.rows for score in row.scores if score.on_training_data]
    if not marked or board.in_points:
        return
    counts = []
    for column in board.environments:
        counted = [s for _, s in marked if s.environment == column.name and s.trained_tasks]
        if counted:
            trained = number_range([score.trained_tasks or 0 for score in counted])
            evaluated = number_range([score.evaluated_tasks or score.tasks for score in counted])
            counts.append(f"{column.heading}: {trained} of {evaluated} tasks were trained on.")
    yield " ".join(counts)


def _hidden_arguments(columns: Sequence[Environment]) -> Iterator[str]:
    """Yield what the headings leave out: generated questions, and the environments' arguments."""
    places: dict[str, list[str]] = {}
    for column in columns:
        is_generated = column.family == "math" and not column.data and not column.stand_in
        is_shown = all(part in column.heading for part in column.arguments.split(", "))
        arguments = "" if is_shown else shorten_lists(column.arguments)
        facts = filter(None, ("questions that pz generates" if is_generated else "", arguments))
        if text := ", ".join(facts):
            places.setdefault(text, []).append(column.heading)
    if places:
        yield " ".join(
            f"{listed(names, 'environments')}: {text}." for text, names in places.items()
        )


def _stopped_expert(board: Leaderboard) -> str:
    """Return where the turn limit keeps even the expert from the full score."""
    shares = [
        f"{board.short_names[score.environment]} ({percent(share)} % of its episodes)"
        for row in board.rows
        for score in row.scores
        if row.algorithm == "expert" and (share := dict(score.truncated).get("turns"))
    ]
    return f"The turn limit stops the expert on {listed(shares, 'environments')}." if shares else ""


def _sample_sizes(board: Leaderboard) -> Iterator[str]:
    """Yield on how many tasks and seeds the numbers stand."""
    if not board.in_points and (tasks := _by_environment(board, lambda score: score.tasks)):
        yield f"Different tasks played: {tasks}."
    if seeds := [len(score.seeds) for row in board.rows for score in row.scores if score.seeds]:
        yield f"Seeds: {number_range(seeds)}."


def _by_environment(board: Leaderboard, count: Callable[[Score], int]) -> str:
    """Return each count with the environments that have it."""
    names: dict[str, list[str]] = {}
    for column in board.environments:
        if counts := [count(score) for _, score in board.results(column) if count(score)]:
            names.setdefault(number_range(counts), []).append(column.heading)
    return "; ".join(f"{text} ({listed(group, 'environments')})" for text, group in names.items())


class PageWarnings(NamedTuple):
    """The warnings that a page shows, the lesser ones for its notes, and what trainings logged."""

    shown: list[str]
    lesser: list[str]
    logs: list[str]


def split_warnings(board: Leaderboard, *, by_seed: bool = True) -> PageWarnings:
    """Return ``warnings`` for a page, which shows at most three."""
    logs = tuple(remark for remark in board.warnings if isinstance(remark, TrainingLog))
    others = tuple(remark for remark in board.warnings if not isinstance(remark, TrainingLog))
    sentences = warnings(replace(board, warnings=others), by_seed=by_seed)
    return PageWarnings(
        shown=sentences[:_MOST_WARNINGS],
        lesser=sentences[_MOST_WARNINGS:],
        logs=list(_remarks(replace(board, warnings=logs))),
    )


def warnings(board: Leaderboard, *, by_seed: bool = True) -> list[str]:
    """Return what may explain a score: the cells' warnings, equal weights, no reward, limits.

    Without ``by_seed``, each kind of warning stands once, without its seeds and its advice.
    """
    remarks = _remarks(board) if by_seed else _join_remarks(board)
    sentences = [*list_doubted(board), *remarks]
    if board.answer_problem:
        sentences.insert(0, f"The matrix's answer is not shown. {board.answer_problem}")
    groups: dict[tuple[str, ...], list[str]] = {}
    for same in board.same_weights:
        groups.setdefault(same.rows, []).append(board.short_names[same.environment])
    sentences += [
        f"The same weights: {listed([board.row_names[row] for row in rows], 'rows', len(rows))} "
        f"on {listed(names, 'environments')}. What sets these rows apart changed nothing in "
        "training."
        for rows, names in groups.items()
    ]
    unrewarded: list[Place] = [
        (curve.row, curve.environment)
        for curve in board.curves
        if curve.measure != "imitation" and not any(curve.values)
    ]
    if unrewarded:
        sentences.append(f"No training episode scored: {name_places(board, unrewarded)}.")
    return [*sentences, *_cut_short(board), *_mixed_code(board, advises=by_seed)]


def _mixed_code(board: Leaderboard, *, advises: bool) -> Iterator[str]:
    if not board.mixed_code:
        return
    names = listed([board.short_names[name] for name, _ in board.mixed_code], "environments")
    releases = sorted({release for _, own in board.mixed_code for release in own}, key=version_key)
    versions = f"different commits of pz {''.join(releases)}".strip()
    if len(releases) > 1:
        versions = f"pz's releases {', '.join(releases)}"
    advice = " To measure a row again, add --fresh ALGORITHM to pz-bench run." if advises else ""
    yield (
        f"The rows of {names} were measured with {versions}. A difference "
        f"between two such rows may come from the code.{advice}"
    )


def _remarks(board: Leaderboard) -> Iterator[str]:
    """Yield the cells' warnings; of a row's that differ only in numbers, the first in full.

    A warning that comes with many different numbers stands once for all rows.
    """
    kinds: dict[tuple[str, ...], list[Remark]] = {}
    uses = Counter(_NUMBER.sub("0", remark.text) for remark in board.warnings)
    for remark in board.warnings:
        if not remark.text.startswith("Stand-in:"):  # the notes say so
            kind = _NUMBER.sub("0", remark.text)
            rows = dict.fromkeys(row for row, _ in remark.places if uses[kind] <= _MOST_ALIKE)
            kinds.setdefault((kind, *rows), []).append(remark)
    for first, *others in kinds.values():
        seeds = f", seed{'s' * (len(first.seeds) > 1)} {', '.join(map(str, first.seeds))}"
        more = f" ({len(others)} more with other numbers in {board.suite}.json)" if others else ""
        if not first.places:
            yield from (remark.text for remark in (first, *others))
            continue
        place = name_places(board, first.places) + (seeds if first.seeds else "")
        yield f"{place}: {first.text.rstrip('.')}{more}."


def _join_remarks(board: Leaderboard) -> Iterator[str]:
    """Yield the first sentence of each kind of warning once, with all its places."""
    kinds: dict[str, list[Remark]] = {}
    for remark in board.warnings:
        if not remark.text.startswith("Stand-in:"):
            kind = _NUMBER.sub("0", remark.text) if remark.places else remark.text
            kinds.setdefault(kind, []).append(remark)
    for alike in kinds.values():
        places = list(dict.fromkeys(place for remark in alike for place in remark.places))
        if not places:
            yield alike[0].text
            continue
        warned = {(*place, seed) for r in alike for place in r.places for seed in r.seeds}
        played = {
            (row.label, score.environment, seed)
            for row in board.rows
            for score in row.scores
            if (row.label, score.environment) in places
            for seed in score.seeds
        }
        some = ", in some seeds" * bool(warned and played - warned)
        example = ", for example" * any(remark.text != alike[0].text for remark in alike)
        sentence = split_sentences(alike[0].text)[0].rstrip(".")
        yield f"{name_places(board, places)}{some}{example}: {sentence}."


def _cut_short(board: Leaderboard) -> list[str]:
    """Return one sentence for each limit that has decided scores, with the rows that met it."""
    limits: tuple[tuple[str, Callable[[Score], float]], ...] = (
        ("replies that reached max_new_tokens", lambda score: score.cut_replies or 0.0),
        ("episodes that reached max_tokens", lambda score: dict(score.truncated).get("tokens", 0)),
        ("episodes that reached max_seconds", lambda score: dict(score.truncated).get("time", 0)),
    )
    short = board.short_names
    sentences = []
    for words, share in limits:
        parts = []
        for row in board.rows:
            if cut := [score for score in row.scores if share(score) >= MANY_CUT]:
                low, high = (percent(pick(map(share, cut))) for pick in (min, max))
                names = listed([short[score.environment] for score in cut], "environments")
                parts.append(
                    f"{row.name}, {low if low == high else f'{low} to {high}'} % on {names}"
                )
        if parts:
            more = len(parts) - MOST_NAMES
            tail = f"; {more} more in the tables of the environments" if more > 0 else ""
            sentences.append(f"Cut short, {words}: {'; '.join(parts[:MOST_NAMES])}{tail}.")
    return sentences


def evaluations_caption(board: Leaderboard) -> str:
    """Return how to read the curves of the evaluations during training."""
    sentences = ["Lines: held-out episodes during training, as a mean over seeds."]
    if any(curve.evaluation_start is not None for curve in board.curves):
        sentences.append("Step 0 is the untrained model's row, on the same tasks.")
    if any(curve.seeds > 1 for curve in board.curves):
        sentences.append("Bands: from the lowest to the highest seed.")
    return " ".join(sentences)


def curves_caption(board: Leaderboard) -> str:
    """Return how to read the learning curves."""
    if board.held_out_curves:
        return (
            "Lines: evaluation episodes during training, without exploration, as a mean over "
            "seeds. Dots: the scores in the table. Bands: from the lowest to the highest seed."
        )
    sentences = ["Lines: training episodes, smoothed."]
    if any(curve.seeds > 1 for curve in board.curves):
        sentences.append("Bands: from the lowest to the highest seed.")
    if any(curve.start is not None for curve in board.curves):
        sentences.append("Level line: the start, as a mean over the first tenth of training.")
    sentences.append(
        "Small panels show one row each, with the others in grey. The table's scores have their "
        "own tasks and protocol."
    )
    return " ".join(sentences)
