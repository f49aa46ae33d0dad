"""What the numbers of a leaderboard mean, as the end of each page says it."""

from pz_bench import scores
from pz_bench.report.content.board import Leaderboard
from pz_bench.report.content.cells import link, metric_name
from pz_bench.scores.returns import is_users_game


def definitions(board: Leaderboard) -> list[tuple[str, str, str]]:
    """Return (link, title, text) of the rank, the macro mean, each score and the statistics."""
    macro = (
        "Mean over families of the mean over each family's environments, so that a family counts "
        "once however many environments it has, and an environment once however many columns. "
        "The first table takes it over the environments "
        "that all ranked rows share."
    )
    rank = (
        "Two rows are compared by their macro means over the environments that both have finished "
        f"with {scores.FEWEST_SEEDS} or more training seeds; where no learner has so many, the "
        "trained models are compared. Rows are ordered by how many others are clearly ahead "
        "of them, with p corrected over all pairs. Rows that cannot be told apart share a rank, "
        "and the next has the next number. Controls and references have none. Nor has a row "
        "that lacks an environment in which its rivals are compared."
    )
    families = []
    for family in board.families:
        members = [column for column in board.environments if column.family == family]
        metrics = " and ".join(sorted({metric_name(column).lower() for column in members}))
        text = (
            f"Shown: {metrics}. Score: {members[0].score_definition} "
            f"Success: {members[0].success_definition}"
        )
        families.append((link(members[0]), members[0].family_title, text))
    statistics = " ".join(_statistics(board))
    return [
        ("rank", "Rank", rank),
        ("score-macro", "Macro mean", macro),
        *families,
        ("statistics", "Statistics", statistics),
    ]


def define_scores(board: Leaderboard) -> list[str]:
    """Return what the score is in each family whose columns show it as a percentage."""
    columns = (c for c in board.environments if c.metric != "success" and not c.returns)
    known = (c for c in columns if not (c.max_points or is_users_game(c.id)))
    scored = {column.family_title: column.score_definition for column in known}
    return [f"Score in {title}: {definition}" for title, definition in scored.items()]


def _statistics(board: Leaderboard) -> list[str]:
    return [
        "All rows and seeds of an environment play the same instances. A task's episodes are "
        "one cluster, and so are ALFWorld's games of one configuration.",
        "Scores of 0 or 1 have Wilson intervals, with the trials divided by the design effect. "
        f"Other means have a bootstrap over seeds and clusters ({board.resamples} replicates), and "
        "a trained row in a single game has Student's interval over its seeds.",
        "A difference has one t test, which gives its interval and p. Its variance is that of each "
        "side's seeds plus what the clusters add; columns from the same runs or tasks vary "
        "together. p is corrected by Holm's method over the comparisons of one kind, and a "
        "difference is clear if that is below 0.05.",
        "P(better) counts a tie as one half. The detectable difference is (z.975 + z.8) standard "
        "errors. The IQM is the mean of the middle half of all seed means.",
    ]
