"""``priorzero-ppo``: UniZero, and a language model beside it that learns by PPO or GRPO.

The language model samples replies to states from the replay. Each reply is tried in the real game
(``trials.py``), here or in engines, and the model learns from the rewards (``ppo_learner.py``).
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

from pz_agents.cluster.fleet import Fleet
from pz_agents.learner.ranks import Team
from pz_agents.priorzero.ppo_engines import placement_settings, reserve_devices, start_engines
from pz_agents.priorzero.ppo_learner import PpoPriorTrainer
from pz_agents.priorzero.ppo_settings import PpoSettings
from pz_agents.priorzero.trainer import PriorZeroTrainer
from pz_agents.runtime import Runtime, open_runtime


class PpoTrainer(PriorZeroTrainer):
    """Trains a world model, and beside it a language model by PPO or GRPO.

    Engines live on the ``runtime``, which is left open; without one the settings' is opened.
    """

    Settings = PpoSettings

    def __init__(
        self,
        settings: PpoSettings,
        folder: Path,
        resumed: Path | None,
        *,
        runtime: Runtime | None = None,
        **parts: Any,
    ) -> None:
        self._start_engines: Callable[[str], Fleet] | None = None
        with contextlib.ExitStack() as stack:
            if settings.engines:
                if runtime is None:
                    runtime = open_runtime(settings.runtime, logs=folder / "logs")
                    stack.callback(runtime.close)
                # Before anything else: what this process uses of a GPU it uses of its own.
                resources = reserve_devices(settings, runtime)
                self._start_engines = partial(
                    start_engines, settings, runtime=runtime, resources=resources
                )
            self._cluster = runtime
            super().__init__(settings, folder, resumed, **parts)
            self._runtime = stack.pop_all()

    def close(self) -> None:
        """End the engines, the environments and the runtime."""
        with self._runtime:
            super().close()

    def _start_ranks(self, settings: Any, stack: contextlib.ExitStack) -> Team:
        if self._cluster is None:
            return super()._start_ranks(settings, stack)
        team = Team(placement_settings(settings, self._cluster), self._cluster, self.folder)
        return stack.enter_context(contextlib.closing(team))

    def _make_prior_trainer(self, source: str) -> PpoPriorTrainer:
        assert isinstance(self.settings, PpoSettings)
        trainer = PpoPriorTrainer(self.settings, source)
        if self._start_engines is not None:
            trainer.engines = self._start_engines(source)
        return trainer
