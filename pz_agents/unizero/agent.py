"""The agent that plays with the world model of a UniZero run."""

from __future__ import annotations

from pz_agents.unizero.trained_agent import TrainedAgent


class UniZeroAgent(TrainedAgent):
    """Plays the most visited command of each search, without a language model."""

    def __init__(self, *, folder: str, simulations: int | None = None, slots: int = 64) -> None:
        super().__init__(folder=folder, simulations=simulations, slots=slots)
