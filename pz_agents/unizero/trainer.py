"""One step of UniZero: play by MCTS in the latent world model, store the episodes, update it.

Failed episodes are counted. The run ends only after several collections in a row without one whole
episode.
"""

import contextlib
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Any, ClassVar

import torch

from pz_agents.acting.evaluation import evaluate
from pz_agents.acting.policy_files import find_start
from pz_agents.acting.trainer import CollectingTrainer
from pz_agents.planner.warm_start.phases import SearchAfterWarmUp, WarmUp
from pz_agents.planner.warm_start.state import WarmStart
from pz_agents.types import Trajectory
from pz_agents.unizero.learner import Alter, LatentLearner
from pz_agents.unizero.root import load_root_class
from pz_agents.unizero.schedule import Schedule
from pz_agents.unizero.settings import LatentSettings
from pz_agents.unizero.trained_agent import TrainedAgent
from pz_agents.worldmodel.encoders import READERS, load_encoder_class
from pz_agents.worldmodel.network import device_names
from pz_envs.errors import ConfigError


class LatentTrainer(CollectingTrainer):
    """Trains a world model on episodes that its own search plays, without a language model.

    ``alter`` changes a step's episodes before they are stored, for control experiments.
    """

    Settings: ClassVar[Any] = LatentSettings

    settings: LatentSettings
    warm_start: WarmStart | None

    def __init__(
        self,
        settings: LatentSettings,
        folder: Path,
        resumed: Path | None,
        *,
        alter: Alter | None = None,
    ) -> None:
        super().__init__()
        self.settings, self.schedule = settings, Schedule(settings)
        if settings.warm_start:
            self.warm_start = WarmStart(
                settings, settings.warm_start, resumed, find_start(settings)
            )
        latent = self.latent = LatentLearner(
            settings,
            self.schedule,
            is_resumed=resumed is not None,
            warm_policy=self.warm_start.policy if self.warm_start else None,
            alter=alter,
        )
        if self.warm_start:
            self.phases = [
                WarmUp(self.warm_start),
                SearchAfterWarmUp(
                    self.warm_start, latent.build_search, stop_early=settings.stop_early
                ),
            ]
        if resumed:
            latent.load(resumed, self.counters)
        with contextlib.ExitStack() as stack:
            self.games = latent.open_games(
                partial(latent.build_collecting_actor, prior=None), stack
            )
            self._opened = stack.pop_all()
        latent.remember_order(self.games)

    def learn(self, step: int) -> dict[str, float]:
        """Store the episodes, take the updates that are due, and return the metrics."""
        phase, latent = self.phase, self.latent
        _, metrics = self._count_collection(step)
        if phase.trainer_updates:
            metrics |= latent.store(self._played_by_game)
            due = self.schedule.due(step)
            metrics |= latent.update(step, due.world)
            self.schedule.record(due)
            latent.method.after_step(latent.replay)
            latent.remember_order(self.games)
        metrics |= phase.learn(self._played_by_game, step)
        return {**self.counters, **metrics}

    def evaluate(self) -> tuple[dict[str, float], float]:
        """Play the held-out episodes."""
        result = evaluate(
            self.games,
            lambda **kwargs: self.phase.choose_player(self.latent.build_actor(**kwargs)),
            None,
            mixed=False,
            eval_metrics=self.settings.eval_metrics,
        )
        self.latent.remember_order(self.games)
        return result

    def play_held_out(self, numbers: Sequence[int]) -> list[Trajectory]:
        """Play held-out episodes of each game; the run's texts stay as they are."""
        played = []
        for game in self.games:
            actor = self.phase.choose_player(self.latent.build_search(game))
            played += game.play_held_out(actor, numbers)
        return played

    def list_caveats(self) -> list[str]:
        """Say which parts of the agent do not play."""
        return super().list_caveats() or self.latent.method.list_caveats()

    def save(self, folder: Path) -> None:
        """Write the world model with its replay buffer, and any warm start."""
        self.latent.save(folder, self.counters)
        self._record_turn_limit(self.settings, folder / "policy")
        if self.warm_start:
            self.warm_start.save(folder)

    def close(self) -> None:
        """Close the environments."""
        self._opened.close()

    @staticmethod
    def check(settings: Any, *, plays: bool = True) -> None:
        """Raise where an environment, the device or a part from a user's file does not exist."""
        CollectingTrainer.check(settings, plays=plays)
        if settings.root_policy:
            load_root_class(settings.root_policy)
        if settings.reader not in READERS:
            load_encoder_class(settings.reader)
        # `device_names` starts CUDA, which must wait until a run on Ray knows its own GPU.
        known = ("auto", "cpu", "cuda") if torch.cuda.device_count() else ("auto", "cpu")
        if settings.device not in known and settings.device not in device_names():
            raise ConfigError(
                f"`device` is {settings.device}, and this machine has {', '.join(device_names())}. "
                "Set one of these; `pz-agents doctor gpu` says why a GPU is not seen"
            )

    @staticmethod
    def player(folder: Path, **kwargs: Any) -> TrainedAgent:
        """Return the agent that plays what was learned, from a run's or a policy's folder."""
        return TrainedAgent(folder=str(folder), **kwargs)
