"""The archive of ``return_to_states``: reached states, the routes to them, and the best route.

It is the archive of Go-Explore (Ecoffet et al., 2021). A cell is a score and a ``state_key``, with
the shortest known commands that lead there. Novelty is counted by the words of a state's text and
commands, so a new room or thing counts for much, and a new arrangement of known things for little.

The archive holds no snapshot and touches no game. It learns from the notes that ``returning.py``
puts on episodes, and is stored and published as an algorithm's state is.
"""

import itertools
import json
import re
import statistics
import zlib
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from pz_agents.types import COPIES, REPLAY, Trajectory
from pz_envs.textenv import TextEnv

MAX_CELLS = 500

START, REACHED = "start", "reached"
"""Keys of notes: the ``Cell`` that an episode began in, and the one that a turn led to."""

_COUNTERS = 2**17
_RANK_POWER = 1.5
"""The r-th highest score is drawn in proportion to r to the minus this, as in pz's Go-Explore."""

_MIN_TURNS_LEFT = 4
_BONUS_SHARE = 0.2
"""A wholly new state earns this share of the game's median gain. Tuned on Zork I."""


class Cell(NamedTuple):
    """A state of the game.

    Attributes:
        score: the game's.
        state: a hash of ``state_key``; None once the game is over.
        words: hashes of the words in its observation and its admissible commands.
        route: the commands that lead to it. In a turn's note, only that turn's command.
        gain: the sum of the score's rises on the route. A turn's note has 0.
    """

    score: float
    state: int | None
    words: Sequence[int]
    route: Sequence[str]
    gain: float = 0.0


def read_cell(
    env: TextEnv | None, observation: str, info: Mapping[str, Any], route: Sequence[str]
) -> Cell:
    """Return the cell that ``env`` is in; None stands for a game that is over."""
    text = " ".join((observation, *(info["admissible_commands"] or ())))
    words = {observation, *re.findall(r"\w+", text.lower())}
    state = None if env is None else _hash(env.state_key())
    return Cell(float(info["score"]), state, sorted(map(_hash, words)), list(route))


def list_cells(episode: Trajectory) -> list[Cell]:
    """Return an episode's first cell and those that its turns led to, with their whole routes."""
    if not episode.steps or START not in episode.steps[0].notes:
        return []
    cells = [Cell(*episode.steps[0].notes[START])]
    for step in episode.steps:
        if REACHED in step.notes:
            before, cell = cells[-1], Cell(*step.notes[REACHED])
            gain = before.gain + max(cell.score - before.score, 0.0)
            cells.append(cell._replace(route=[*before.route, *cell.route], gain=gain))
    return cells


class Archive:
    """At most ``MAX_CELLS`` cells, and how many episodes have seen each word.

    The best route leads to the highest score. But a player who cannot stop there plays on, and may
    pay for each turn. So a win is better if it gains as much on its way, with its costs left aside.

    Args:
        can_stop: the player can end the game at any score.

    Attributes:
        best: the end of the best route; None until a score has risen or an episode has won.
        ends_in_win: whether the best route was chosen as a win, and not for its score alone.
        is_shortened: whether the best route has been shortened and replayed.
        task_id: the game's.
    """

    def __init__(self, can_stop: bool = False) -> None:
        self.best: Cell | None = None
        self.ends_in_win = self.is_shortened = False
        self._can_stop = can_stop
        self._win_gain = 0.0
        self.task_id = ""
        self._first_score = 0.0
        self._cells: list[Cell] = []
        self._gains: list[float] = []
        self._counts = np.zeros(_COUNTERS, np.int32)

    def learn(self, trajectories: Sequence[Trajectory]) -> dict[str, float]:
        """Take in the states of a step's episodes."""
        known = {(cell.score, cell.state): cell for cell in self._cells}
        for episode in sorted(trajectories, key=lambda episode: episode.key):
            if episode.kind.endswith(COPIES) or not (cells := list_cells(episode)):
                continue
            self._counts[np.concatenate([_find_counters(cell) for cell in cells])] += 1
            if not cells[0].route:
                self.task_id, self._first_score = episode.task_id, cells[0].score
            for before, cell in itertools.pairwise(cells):
                rival = known.get((cell.score, cell.state))
                if cell.state is not None and (rival is None or len(cell.route) < len(rival.route)):
                    known[cell.score, cell.state] = cell
                if cell.score > before.score:
                    self._note_gain(cell, cell.score - before.score)
            if episode.success and cells[-1].state is None and not self._can_stop:
                self._note_win(cells[-1])
            if episode.kind == REPLAY and self.best and not cells[0].route:
                self.is_shortened = list(self.best.route) == cells[-1].route
        candidates = list(known.values())
        kept = np.argsort(-self._weigh(candidates), kind="stable")[:MAX_CELLS]
        self._cells = [candidates[index] for index in kept]
        if self.best is None:
            return {"cells": len(self._cells)} if self._cells else {}
        best = {"best_score": self.best.score, "best_turns": len(self.best.route)}
        return {"cells": len(self._cells), **best}

    def _note_gain(self, cell: Cell, gain: float) -> None:
        self._gains = sorted({*self._gains, gain})[-MAX_CELLS:]
        best = self.best or Cell(self._first_score, None, (), ())
        if self.ends_in_win:
            is_better = cell.score > self._first_score + self._win_gain
        else:
            is_better = _rank(cell) > _rank(best)
        if is_better:
            self.best, self.ends_in_win, self.is_shortened = cell, False, False

    def _note_win(self, cell: Cell) -> None:
        if self.best is None:
            is_better = True
        elif self.ends_in_win:
            is_better = _rank(cell) > _rank(self.best)
        else:
            is_better = self._first_score + cell.gain >= self.best.score
        if is_better:
            self.best, self.ends_in_win, self.is_shortened = cell, True, False
            self._win_gain = max(self._win_gain, cell.gain)

    def draw(self, rng: np.random.Generator, max_turns: int) -> Cell | None:
        """Draw a cell to return to that leaves some of ``max_turns``; None if there is none."""
        cells = [cell for cell in self._cells if len(cell.route) + _MIN_TURNS_LEFT <= max_turns]
        return cells[rng.choice(len(cells), p=self._weigh(cells))] if cells else None

    def list_bonuses(self, cells: Sequence[Cell]) -> list[float]:
        """Return the novelty bonus of each cell but the first, for words new in its episode."""
        unit = _BONUS_SHARE * statistics.median(self._gains) if self._gains else 1.0
        seen, bonuses = _find_counters(cells[0]), []
        for cell in cells[1:]:
            fresh = np.setdiff1d(_find_counters(cell), seen)
            seen = np.concatenate([seen, fresh])
            novelty = 0.0 if cell.state is None else self._sum_novelty(fresh)
            bonuses.append(unit * min(novelty**0.5 / 3, 1.0))
        return bonuses

    def _sum_novelty(self, counters: NDArray[np.int64]) -> float:
        return float((1 / (1 + self._counts[counters])).sum())

    def _weigh(self, cells: Sequence[Cell]) -> NDArray[np.float64]:
        """Return each cell's chance: by its score's rank, then by rare words and a short route."""
        scores = np.array([cell.score for cell in cells])
        novelties = np.array([self._sum_novelty(_find_counters(cell)) for cell in cells])
        weights = novelties**2 / np.array([10 + len(cell.route) for cell in cells])
        for rank, score in enumerate(np.unique(scores)[::-1], start=1):
            weights[scores == score] /= weights[scores == score].sum() * rank**_RANK_POWER
        chances: NDArray[np.float64] = weights / (weights.sum() or 1.0)
        return chances

    def save(self, folder: Path) -> None:
        """Write the archive into ``folder``."""
        values = {
            "best": self.best,
            "win_gain": self._win_gain if self.ends_in_win else None,
            "is_shortened": self.is_shortened,
            "task_id": self.task_id,
            "first_score": self._first_score,
            "gains": self._gains,
            "cells": self._cells,
        }
        (folder / "cells.json").write_text(json.dumps(values), "utf-8")
        np.save(folder / "counts.npy", self._counts)

    def load(self, folder: Path) -> None:
        """Read what ``save`` wrote."""
        values = json.loads((folder / "cells.json").read_bytes())
        self.best = Cell(*values["best"]) if values["best"] else None
        self.ends_in_win = values.get("win_gain") is not None
        self._win_gain = values.get("win_gain") or 0.0
        self.is_shortened, self._gains = values["is_shortened"], values["gains"]
        self.task_id, self._first_score = values["task_id"], values["first_score"]
        self._cells = [Cell(*cell) for cell in values["cells"]]
        self._counts = np.load(folder / "counts.npy")


def _rank(cell: Cell) -> tuple[float, int]:
    return cell.score, -len(cell.route)


def _find_counters(cell: Cell) -> NDArray[np.int64]:
    """Return where a cell's words are counted: once in the whole game, and once at its score."""
    words = np.array(cell.words, np.int64)
    return np.concatenate([words, words + _hash(f"{cell.score:g}")]) % _COUNTERS


def _hash(text: str) -> int:
    return zlib.crc32(text.encode("utf-8", "replace"))
