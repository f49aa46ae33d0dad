"""How the game of a cell draws its tasks, where a release before 0.12.0 did not record it."""

from __future__ import annotations

from typing import Literal

from pz_bench.cell import CellSpec

_WORD_GAMES = "pz_bench.word_games:"


def derive_draw(spec: CellSpec) -> Literal["uniform", "weighted", "unknown"]:
    """Return the draw that 0.11.0 took a cell's game to have."""
    if "draw" in spec.env_kwargs or spec.env.startswith(_WORD_GAMES):
        return "weighted"
    return "uniform" if spec.env.startswith("pz/") else "unknown"
