"""Up to 0.10.0 the word games named a task by its seed. Tables read it under today's name."""

from __future__ import annotations

import functools
import random
import re

from pz_bench.word_games import Crates, Opposite

_GAMES = {"Crates": Crates, "Opposite": Opposite}
_BY_SEED = re.compile(r"(Crates|Opposite)/(train|dev|test)/([0-9]+)")


def rename_word_task(task_id: str) -> str:
    """Return today's id of a word game's task; any other id stays as it is."""
    match = _BY_SEED.fullmatch(task_id)
    return _draw_task_id(*match.groups()) if match else task_id


@functools.cache
def _draw_task_id(game: str, split: str, seed: str) -> str:
    # The id had the seed that `_start` gets, which `reset` derives from its own.
    question = _GAMES[game](split)._draw_question(random.Random(int(seed)))
    return f"{game}/{split}/{question.word}"
