"""The footnotes of a leaderboard's first table, its warnings, and the captions of its curves.

Each footnote stands once, and only under a table that needs it.
"""

import re
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from typing import NamedTuple

from pz_bench import scores
from pz_bench.report.content.board import Environment, Leaderboard, PartRow, Remark, Row
from pz_bench.report.content.cell_warnings import OTHER_DEFAULTS, OtherDefaults, TrainingLog
from pz_bench.report.content.cells import TRAINED_ON, return_text
from pz_bench.report.content.game_tables import points_notes
from pz_bench.report.content.headline import HIGHEST, explain_search, is_pairwise
from pz_bench.report.content.names import EARLIER_MARK
from pz_bench.report.content.ranking import find_lacking, is_of_models_only
from pz_bench.report.prose.lists import MOST_NAMES, listed, name_places, shorten_lists
from pz_bench.report.prose.protocol import how_played
from pz_bench.report.prose.standings import describe_measure
from pz_bench.scores import Score
from pz_bench.texttable import number_range, percent, split_sentences
from pz_envs._version import version_key

MANY_CUT = 0.05
"""Share of cut replies or episodes from which a table warns."""


_NUMBER = re.compile(r"\d+(?:[.,]\d+)*")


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
    sentences += _return_ranges(columns)
    sentences += [f"{column.heading}: {column.stand_in}" for column in columns if column.stand_in]
    sentences += _hidden_arguments(columns)
    sentences += (" ".join(_sample_sizes(board)), how_played(board))
    return list(filter(None, sentences))


def legend(board: Leaderboard, columns: Sequence[Environment]) -> str:
    """Return the line under a page's first tables: what their numbers and marks mean."""
    if board.standings and board.standings.tables:
        return describe_measure(board.standings)
    return explain_marks(board, columns)


def explain_marks(board: Leaderboard, columns: Sequence[Environment]) -> str:
    """Return the legend of a ranked table with these columns."""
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
        has_expert = any(row.algorithm == "expert" for row in board.rows)
        sentences.append(f"Bold: clearly ahead of every other row{' but the expert' * has_expert}.")
    return " ".join(sentences)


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
    seeds = f"A score of under {scores.FEWEST_SEEDS} training seeds is in no rank or verdict."
    if is_of_models_only(board.rows):
        seeds = f"Under {scores.FEWEST_SEEDS} seeds: this holds for these trained models only."
    texts = (
        (seeds, any(score.seeds_needed for score in shown)),
        ("Tie: not clearly apart.", any(row.ties for row in _shown_rows(board))),
        ("No rank: the row lacks a column.", any(find_lacking(table.rows) for table in tables)),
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
    """The warnings that a page shows, and what trainings logged."""

    shown: list[str]
    logs: list[str]


def split_warnings(board: Leaderboard, *, advises: bool = True) -> PageWarnings:
    """Return ``warnings`` for a page, with the logs of trainings apart."""
    logs = tuple(remark for remark in board.warnings if isinstance(remark, TrainingLog))
    others = tuple(remark for remark in board.warnings if not isinstance(remark, TrainingLog))
    return PageWarnings(
        shown=warnings(replace(board, warnings=others), advises=advises),
        logs=list(_join_remarks(replace(board, warnings=logs), advises=True)),
    )


def warnings(board: Leaderboard, *, advises: bool = True) -> list[str]:
    """Return what may explain a score: the cells' warnings, equal weights, limits and code.

    Without ``advises``, each warning has only its first sentence.
    """
    sentences = list(_join_remarks(board, advises=advises))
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
    return [*sentences, *_cut_short(board), *_mixed_code(board, advises=advises)]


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


def _join_remarks(board: Leaderboard, *, advises: bool) -> Iterator[str]:
    """Yield each kind of warning once, with all its places; the JSON file has every one."""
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
        text = alike[0].text if advises else split_sentences(alike[0].text)[0]
        yield f"{name_places(board, places)}{some}{example}: {text.rstrip('.')}."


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
    sentences.append(
        "Small panels show one row each, with the others in grey. The table's scores have their "
        "own tasks and protocol."
    )
    return " ".join(sentences)
