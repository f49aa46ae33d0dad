"""The agent that plays with the world model of a UniZero run."""

from __future__ import annotations

from pz_agents.unizero.trained_agent import TrainedAgent


class UniZeroAgent(TrainedAgent):
    """Plays the most visited command of each search, by the world model alone."""

    def __init__(self, *, folder: str, simulations: int | None = None, slots: int = 64) -> None:
        super().__init__(folder=folder, mode="wm", simulations=simulations, slots=slots)
