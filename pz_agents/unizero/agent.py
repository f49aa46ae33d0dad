"""The agent that plays with the world model of a UniZero run."""

from pathlib import Path
from typing import Any

from pz_agents.acting.policy_files import read_settings
from pz_agents.methods import TEXT_PRIORZERO
from pz_agents.unizero.trained_agent import TrainedAgent


class UniZeroAgent(TrainedAgent):
    """Plays the most visited command of each search, without a language model.

    A run of PriorZero with the world model of text plays as with ``mode=wm``.
    """

    def __init__(self, *, folder: str, simulations: int | None = None, slots: int = 64) -> None:
        super().__init__(folder=folder, simulations=simulations, slots=slots)

    def _open(self, policy: Path, *, reader: str, root_policy: str, **options: Any) -> None:
        settings = read_settings(policy)
        if settings.own_algorithm == TEXT_PRIORZERO:
            self._open_text_model(settings, policy, **options | {"mode": "wm"})
        else:
            super()._open(policy, reader=reader, root_policy=root_policy, **options)
