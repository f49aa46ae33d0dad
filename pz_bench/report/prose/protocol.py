"""How a table's rows were played and trained: one footnote, and a paragraph for a paper."""

from collections.abc import Callable, Iterator

from pz_bench.report.content.board import Environment, Leaderboard
from pz_bench.report.prose.lists import listed, name_values, shorten_lists
from pz_bench.report.prose.standings import describe_games, describe_measure
from pz_bench.scores import MAX_FAILURES, Score
from pz_bench.texttable import number_range

_CHOICES = {
    "no": "written freely",
    "tokens": "chosen token by token among the admissible commands",
    "whole": "chosen whole among the admissible commands",
    "think": "a free thought, then one of the admissible commands",
}
_LISTS = {
    "prompt": "listed in the prompt where the game has a list",
    "agent": "available to the agent where the game has a list",
    "no": "not listed",
    "proposed": "proposed by the language model, beside any list, with the game's state key",
}
_MOST_COLUMNS = 12
_MOST_ROWS = 16


def how_played(board: Leaderboard) -> str:
    """Return the turn limit, and the temperature, reply limit and replies of language models."""
    has_changes = any(score.changes for row in board.rows for score in row.scores)
    aspects: dict[str, Callable[[Score], str | None]] = {
        "Turn limit": lambda score: str(score.max_turns),
        "Temperature": _temperature,
        "Reply limit": _reply_limit,
        "Replies": lambda score: None if score.choose is None else _CHOICES[score.choose],
        "Changes to requests": lambda score: (
            ", ".join(score.changes) or ("none" if has_changes and score.choose else None)
        ),
    }
    sentences = []
    for name, text in aspects.items():
        values = {
            (row.label, score.environment): value
            for row in board.rows
            for score in row.scores
            if score.episodes and (value := text(score)) is not None
        }
        sentences += [f"{name}: {name_values(board, values)}."] if values else []
    if any("[choose" in row.name for row in board.rows):
        sentences.append("[choose]: the model could only reply with an admissible command.")
    return " ".join(sentences)


def _temperature(score: Score) -> str | None:
    if score.temperature is None:
        return "left to the agent or its server" if score.choose else None
    return f"{score.temperature:g}"


def _reply_limit(score: Score) -> str | None:
    """Return the reply limit where it applies: a choice among commands has none."""
    if score.choose in ("tokens", "whole"):
        return None
    if score.max_new_tokens is None:
        return "the agent's default" if score.choose else None
    return f"{score.max_new_tokens} tokens"


def paragraph(board: Leaderboard) -> str:
    """Return the protocol of the whole table, to stand in a paper."""
    results = [score for row in board.rows for score in row.scores if score.episodes]
    if not results:
        return "No episode has been played yet."
    return " ".join(filter(None, _sentences(board, results)))


def _sentences(board: Leaderboard, results: list[Score]) -> Iterator[str]:
    versions = ", ".join(board.versions.get("pz-bench", ()))
    columns = [text for column in board.environments if (text := _column(board, column))]
    yield (
        f"We evaluate with pz{f' {versions}' if versions else ''} on "
        f"{listed(columns, 'environments', _MOST_COLUMNS)}."
    )
    if board.standings:
        departures = ", with the departures listed" * bool(board.standings.departures)
        yield f"The protocol is that of {board.standings.source}{departures}."
    yield f"Seeds for each score: {number_range([len(score.seeds) for score in results])}."
    if all(score.status == "ranked" for score in results):
        yield "All rows of an environment play the same task instances."
    yield how_played(board)
    yield _describe_lists(board)
    yield from _training(board)
    if any(score.on_training_data for score in results):
        yield "Some scores are on tasks that were trained on; the table says which."
    methods = {
        "wilson": "Wilson's where scores are 0 or 1 or all equal, widened for shared instances",
        "bootstrap": "a bootstrap over seeds and instances for partial scores",
        "seeds": "Student's over training seeds in a single game",
    }
    used = [text for key, text in methods.items() if any(s.interval == key for s in results)]
    if board.standings and board.standings.tables:
        yield f"A cell is left out if over {100 * MAX_FAILURES:.0f} % of its episodes failed."
        yield describe_measure(board.standings)
        yield from map(describe_games, board.standings.tables)
        return
    has_failures = any(score.failures for score in results)
    yield f"A failed episode scores 0{', unless its request got no reply' * has_failures}."
    if used:
        yield f"Intervals are {100 * board.level:.0f} %: {'; '.join(used)}."
    if "alfworld" in board.families:
        yield "ALFWorld's games of one task configuration count as one cluster."
    yield "Differences are paired on the shared instances, with t tests and Holm's correction."


def _describe_lists(board: Leaderboard) -> str:
    values = {
        (row.label, score.environment): _LISTS[score.commands]
        for row in board.rows
        for score in row.scores
        if score.commands and not row.anchor
    }
    return f"Admissible commands: {name_values(board, values)}." if values else ""


def _column(board: Leaderboard, column: Environment) -> str:
    results = [score for _, score in board.results(column) if score.episodes]
    if not results:
        return ""
    facts = [column.id if column.id != column.heading else "", shorten_lists(column.arguments)]
    facts.append(f"{number_range([score.planned for score in results])} episodes a seed")
    return f"{column.heading} ({', '.join(filter(None, facts))})"


def _training(board: Leaderboard) -> Iterator[str]:
    models = [curve.model for curve in board.curves if curve.model]
    places = ((row, score.environment) for row in board.rows for score in row.scores if row.trained)
    unnamed = [model for row, name in places if (model := row.find_unnamed_model(name))]
    if models := list(dict.fromkeys([*models, *unnamed])):
        yield f"Training starts from {listed(models, 'models', _MOST_ROWS)}."
    budgets = {
        (curve.row, curve.environment): f"{curve.env_steps[-1]:,.0f}"
        for curve in board.held_out_curves
    }
    unit = "Environment steps" if budgets else "Episodes"
    # A curve ends with its shortest seed, so the scores give the episodes.
    means = {(r.label, s.environment): s.training_episodes for r in board.rows for s in r.scores}
    ends = {(c.row, c.environment): c.episodes[-1] for c in board.curves if c.episodes}
    ends |= {place: mean for place, mean in means.items() if mean}  # a taught model has no curve
    budgets = budgets or {place: f"{end:,.0f}" for place, end in ends.items()}
    if budgets:
        yield f"{unit} of training: {name_values(board, budgets)}."
