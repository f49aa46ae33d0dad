"""The lines that a verdict and ``eval`` print for a game with several attempts."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from pz_agents.rollout.attempts import NO_MEMORY
from pz_agents.training.verdict.samples import estimate

ByAttempt = Mapping[str, Sequence[float]] | None


def describe_attempts(episodes: Sequence[ByAttempt], tasks: Sequence[str]) -> Iterator[str]:
    """Yield the percent won within each attempt, and the score where there is partial credit.

    Args:
        episodes: the ``by_attempt`` of each episode; None leaves it out.
        tasks: the task of each.
    """
    has_partial_credit = any(one and one["success"] != one["score_norm"] for one in episodes)
    measures = {"success": "won within", "score_norm": "score after"}
    for measure, title in list(measures.items())[: 1 + has_partial_credit]:
        for suffix in ("", NO_MEMORY):
            key = measure + suffix
            pairs = zip(episodes, tasks, strict=False)
            known = [(one[key], task) for one, task in pairs if one and key in one]
            if not known:
                continue
            rows, clusters = zip(*known, strict=True)
            clusters = clusters if len(set(clusters)) > 1 else ()  # in one game, luck varies
            means = [estimate("score", column, clusters) for column in zip(*rows, strict=False)]
            numbers = " / ".join(map(str, range(1, len(means) + 1)))
            label = f"{title} {numbers} attempts"
            cells = (
                f"{100 * m.mean:5.1f} % [{100 * m.low:.0f}, {100 * m.high:.0f}]" for m in means
            )
            label = "  without memory".ljust(len(label)) if suffix else label
            yield f"  {label}  {' '.join(f'{cell:<18}' for cell in cells)}".rstrip()
