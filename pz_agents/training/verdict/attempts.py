"""The lines that a verdict and ``eval`` print for a game with several attempts."""

from collections.abc import Iterator, Mapping, Sequence

from pz_agents.rollout.attempts import NO_MEMORY
from pz_agents.training.verdict.samples import estimate

ByAttempt = Mapping[str, Sequence[float]] | None


def describe_attempts(episodes: Sequence[ByAttempt], tasks: Sequence[str]) -> Iterator[str]:
    """Yield the percent won within each attempt, and the score where there is partial credit."""
    measures = {"success": "won within"}
    if any(0 < score < 1 for episode in episodes if episode for score in episode["score_norm"]):
        measures["score_norm"] = "score after"
    for key, title in measures.items():
        own, control = (_estimate(name, episodes, tasks) for name in (key, key + NO_MEMORY))
        label = f"{title} {' / '.join(map(str, range(1, len(own) + 1)))} attempts"
        for text, cells in ((label, own), ("  without memory", control)):
            if cells:
                yield f"  {text:<{len(label)}}  {' '.join(cells)}".rstrip()


def _estimate(key: str, episodes: Sequence[ByAttempt], tasks: Sequence[str]) -> list[str]:
    """Return the mean of a figure after each attempt, with its interval."""
    known = {n: episode[key] for n, episode in enumerate(episodes) if episode and key in episode}
    clusters = [tasks[n] for n in known] if len(set(tasks)) > 1 else []  # else only luck varies
    columns = zip(*known.values(), strict=True)
    percents = ([100 * x for x in estimate("score", column, clusters)[:3]] for column in columns)
    return [f"{mean:5.1f} % [{low:.0f}, {high:.0f}]".ljust(18) for mean, low, high in percents]
