"""What a language model said in a training run, read from the run's episode store.

The store is opened read-only and without its locks, so a run that is still going is not disturbed.
"""

import contextlib
import sqlite3
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from pz_agents.rollout.store import check_store_format, decode
from pz_envs.errors import DataError


def read_transcripts(store: Path) -> Iterator[dict[str, Any]]:
    """Yield each stored episode as plain values, in the order in which they were played.

    ``env_reward`` is what the environment paid; a reward function is applied later.

    Raises:
        DataError: the store cannot be read.
    """
    check_store_format(store)
    try:
        connection = sqlite3.connect(f"{store.resolve().as_uri()}?mode=ro", uri=True, timeout=30)
        with contextlib.closing(connection) as database:
            for (blob,) in database.execute("SELECT blob FROM trajectories ORDER BY number"):
                episode = decode(blob)
                yield {
                    "key": episode.key,
                    "task_id": episode.task_id,
                    "env_reward": episode.reward,
                    "success": episode.success,
                    "error": episode.error,
                    "turns": [
                        {"observation": step.observation, "reply": step.action}
                        for step in episode.steps
                    ],
                }
    except sqlite3.Error as error:
        raise DataError(f"{store} cannot be read: {error}") from error
