"""How episodes went: their scores, and counts of those without success; pure functions."""

import statistics
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from pz_agents.rollout.failures import select_scored
from pz_agents.types import STOPPED
from pz_bench.store import EpisodeRecord
from pz_bench.texttable import count

_LIMITS = {
    "turns": "turn limit",
    "tokens": "token limit",
    "time": "time limit",
    "invalid": "too many invalid actions",
    "repeats": "too many repeated actions",
    "calls": "limit of model calls",
    "context": "full context",
    "crash": "crash of the program",
}


class Tally(NamedTuple):
    """How often a task was won, of how often it was played."""

    won: int
    played: int

    @property
    def is_solved(self) -> bool:
        """Whether most of its episodes succeeded."""
        return 2 * self.won > self.played


def outcome(episode: EpisodeRecord) -> str:
    """Return ``success``, ``no success`` or the status of an episode that broke.

    It is ``ended`` where the game tells neither a maximum nor a win.
    """
    if episode.status != "ok":
        return episode.status
    if not (episode.success or episode.max_score):
        return "ended"
    return "success" if episode.success else "no success"


def score_text(episode: EpisodeRecord) -> str:
    """Return the score, with its maximum if the game tells one."""
    return f"{episode.score:g}" + (f" of {episode.max_score:g}" if episode.max_score else "")


def has_points(episode: EpisodeRecord) -> bool:
    """Return whether an episode's score tells more than whether it was won."""
    return episode.status == "ok" and (episode.max_score != 1 or episode.score not in (0, 1))


def headline(episode: EpisodeRecord) -> str:
    """Return how an episode went: its score in a game with points, and else its outcome."""
    if not has_points(episode):
        return outcome(episode)
    return f"score {score_text(episode)}" + ", won" * episode.success


def describe_results(episodes: Sequence[EpisodeRecord]) -> str:
    """Return how episodes went: their mean score in a game with points, and else their wins."""
    if not any(map(has_points, episodes)):
        return f"won {len(episodes) - sum(map(has_failed, episodes))} of {len(episodes)} episodes"
    scored = select_scored(episodes)
    mean = statistics.fmean(episode.score if episode.status == "ok" else 0 for episode in scored)
    maxima = {episode.max_score for episode in episodes if episode.status == "ok"}
    most = f" of {max(maxima):g}" if len(maxima) == 1 and any(maxima) else ""
    wins = sum(episode.success for episode in episodes)
    text = f"mean score {round(mean, 2):zg}{most} in {count(len(scored), 'episode')}"
    return text + f", {wins} won" * bool(wins)


def is_about_wins(episodes: Sequence[EpisodeRecord]) -> bool:
    """Return whether tasks should be listed by their wins: not in a game of points without any."""
    return any(episode.success for episode in episodes) or not any(map(has_points, episodes))


def has_failed(episode: EpisodeRecord) -> bool:
    """Return whether an episode broke, or ended without success."""
    return outcome(episode) != "success"


def ending(episode: EpisodeRecord) -> str:
    """Return what ended an episode: an error, a limit and its cause, the agent or the game."""
    if episode.status != "ok":
        first_line = (episode.error or episode.status).strip().partition("\n")[0]
        return f"error: {first_line.partition(':')[0][:60]}"
    if episode.success:
        return "won"
    if episode.truncated == "stopped":
        return STOPPED
    if episode.truncated:
        limit = _LIMITS.get(episode.truncated, f"limit: {episode.truncated}")
        is_mostly_invalid = 2 * episode.invalid > episode.turns and episode.truncated != "invalid"
        return f"mostly invalid actions until the {limit}" if is_mostly_invalid else limit
    if not episode.max_score:
        return "game over"
    return "game over, partial score" if episode.score > 0 else "game over, no score"


def task_of(episode: EpisodeRecord) -> str:
    """Return the episode's task; its environment's seed where the environment names none."""
    return episode.task_id or f"seed {episode.env_seed}"


def count_endings(episodes: Iterable[EpisodeRecord]) -> list[tuple[str, int]]:
    """Return (ending, count) of the episodes without success, the most frequent first."""
    counts = Counter(map(ending, filter(has_failed, episodes)))
    return sorted(counts.items(), key=lambda item: (-item[1], item[0]))


def count_tasks(episodes: Sequence[EpisodeRecord]) -> dict[str, Tally]:
    """Return each task's tally, the task with the most failures first."""
    played = Counter(map(task_of, episodes))
    won = Counter(task_of(episode) for episode in episodes if not has_failed(episode))
    tallies = {task: Tally(won[task], number) for task, number in played.items()}
    return dict(sorted(tallies.items(), key=lambda item: (item[1].won - item[1].played, item[0])))


def solved_only_by(ours: Mapping[str, Tally], theirs: Mapping[str, Tally]) -> list[str]:
    """Return the tasks that both played, ``ours`` solves and ``theirs`` does not."""
    shared = sorted(ours.keys() & theirs.keys())
    return [task for task in shared if ours[task].is_solved and not theirs[task].is_solved]
