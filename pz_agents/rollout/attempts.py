"""Scores an episode after each of its attempts, beside the same agent without a memory of the task.

More attempts win more by luck alone, also for a greedy player that only tries something else each
time. So a held-out episode whose first attempt was lost gets a control for each further attempt: an
episode of its own, which reaches that attempt through lost attempts at other tasks.
"""

import contextlib
from collections import deque
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any

from pz_agents.types import Trajectory
from pz_envs.attempts import AT_OTHER_TASKS, Attempts
from pz_envs.textenv import ATTEMPT_LOG, TextEnv

CONTROL = "control"
"""The kind of an episode whose first ``EpisodeSpec.attempt`` attempts are at other tasks."""

NO_MEMORY = "_without_memory"
"""Ends the keys of ``Trajectory.by_attempt`` that hold the control's figures."""

NEEDS_ATTEMPTS = (
    "reflexion learns between attempts, and this game has only one. Give the game the argument "
    "attempts=3: --env-set attempts=3 in eval, and env_kwargs.attempts=3 in train or a matrix"
)


def score_attempts(info: Mapping[str, Any], *, has_failed: bool) -> dict[str, list[float]] | None:
    """Return the ``by_attempt`` of an episode that ended with ``info``.

    It is None without attempts, and for a control that ended before it reached its own task.
    """
    if not (log := (info.get("extra") or {}).get(ATTEMPT_LOG)) or AT_OTHER_TASKS in log:
        return None
    results = [(False, lost["score_norm"]) for lost in log["lost"]]
    results.append((info["success"], info["score_norm"]))
    return _tabulate([(False, 0.0)] if has_failed else results, log["attempts"])


def _tabulate(
    results: Sequence[tuple[bool, float]], attempts: int, suffix: str = ""
) -> dict[str, list[float]]:
    """Return success and score after each attempt; the last result holds for all later ones."""
    wins, scores = zip(*results, *[results[-1]] * (attempts - len(results)), strict=True)
    return {f"success{suffix}": list(map(float, wins)), f"score_norm{suffix}": list(scores)}


class _Queue(Iterator[Any]):
    """Episodes that may begin. It has more again once a control is added."""

    def __init__(self, specs: Iterable[Any]) -> None:
        self.specs = deque(specs)

    def __next__(self) -> Any:
        if not self.specs:
            raise StopIteration
        return self.specs.popleft()


def has_other_tasks(make_env: Callable[[str], TextEnv], spec: Any) -> bool:
    """Return whether the game of the episode ``spec`` has the other tasks that a control needs."""
    # If the game fails here, its episodes fail too, and report it.
    with contextlib.suppress(Exception), make_env(spec.env_id) as env:
        return isinstance(game := env.unwrapped, Attempts) and game.has_other_tasks(spec.env_seed)
    return True


def play_with_controls(
    play: Callable[[Iterator[Any]], Any], specs: Sequence[Any]
) -> Generator[Trajectory]:
    """Yield the episodes of ``specs``, each once its control is played. ``play`` is the loop."""
    queue, by_key = _Queue(specs), {spec.key: spec for spec in specs}
    waiting: dict[str, tuple[Trajectory, list[tuple[bool, float]]]] = {}
    while queue.specs:  # an agent that plays whole episodes may take no later ones
        with contextlib.closing(play(queue)) as episodes:
            for played in episodes:
                episode, results = waiting.pop(played.key, (played, []))
                if played.status == "failed" or not (own := episode.by_attempt):
                    yield episode
                    continue
                number = len(results)
                if table := played.by_attempt:
                    results.append((bool(table["success"][number]), table["score_norm"][number]))
                else:  # as in a scored episode that ends early, the last result holds
                    results.append(results[-1])
                if results[-1][0] or len(results) == len(own["success"]):
                    control = _tabulate(results, len(own["success"]), NO_MEMORY)
                    yield replace(episode, by_attempt={**own, **control})
                    continue
                key = f"{episode.key}/{CONTROL}-{len(results)}"
                waiting[key] = episode, results
                spec = replace(by_key[episode.key], key=key, kind=CONTROL, attempt=len(results))
                queue.specs.appendleft(spec)
