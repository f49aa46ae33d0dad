"""The training step with ``backend=trl``: that of ``llm_rl/trainer.py``, on TRL's models.

With one rank and no engine, the run's process holds them. Otherwise each learner rank does, and
plays its share of the tasks. The run's process then keeps the store, the rewards, the credit rule
and the algorithm's state, and a copy of the model in the host's memory.
"""

import contextlib
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

from pz_agents.cluster.node_needs import check_nodes, describe_data, list_games
from pz_agents.cluster.placement import reserve_resources, resources_of
from pz_agents.cluster.registrations import name_registrations
from pz_agents.errors import AgentError
from pz_agents.learner.memory import shortened_context
from pz_agents.llm_rl.collector import Player
from pz_agents.llm_rl.trainer import LanguageModelTrainer
from pz_agents.models import starting_model
from pz_agents.rollout.store import decode
from pz_agents.runtime import open_runtime
from pz_agents.training.settings import TrainSettings
from pz_agents.training.trainer import Trainer
from pz_agents.types import Trajectory
from pz_envs.errors import ConfigError, EnvError
from pz_envs.imports import pause_gc

if TYPE_CHECKING:
    from pz_agents.learner.ranks import Team

RANK = "pz_agents.llm_rl.trl_backend.rank:TrlRank"


class TrlTrainer(LanguageModelTrainer):
    """Trains a language model that TRL and accelerate hold."""

    MODES = frozenset({"both", "bench"})

    take_steps = Trainer.take_steps

    def __init__(
        self, settings: TrainSettings, folder: Path, resumed: Path | None, **parts: Any
    ) -> None:
        if given := [name for name, part in parts.items() if part is not None]:
            raise ConfigError(f"`backend=trl` plays by itself, and takes no `{given[0]}`")
        super().__init__(settings, folder, resumed)
        self.learner.plays = False  # the ranks do, so their weights are fetched only on demand

    @staticmethod
    def start(*unused: Any, **unused_too: Any) -> Mapping[str, Any]:
        """Start no workers and no engines: the ranks are both."""
        return {}

    def learn(self, step: int) -> dict[str, float]:
        """Learn from the step's episodes, in the memory that the sampler had."""
        self.policy.clear_caches()
        return super().learn(step)

    def _load_models(self, stack: contextlib.ExitStack, loop: Any) -> None:
        settings = self.settings
        self.critic = self.team = None
        if settings.sharded:
            self._start_ranks(stack)
        else:
            with pause_gc():
                from pz_agents.llm_rl.trl_backend.models import TrlModels

            models = TrlModels(settings, starting_model(settings.model))
            self.collector, self.learner = Player(settings, models.policy), models.updater
        stack.callback(self.collector.close)
        self.policy, self.state = self.collector.policy, self.collector.state
        self.updaters = [self.learner]

    def _start_ranks(self, stack: contextlib.ExitStack) -> None:
        from pz_agents.cluster.engine import engine_model
        from pz_agents.learner.ranks import Team
        from pz_agents.llm_rl.trl_backend.updater import RunUpdater

        settings = self.settings
        runtime = open_runtime(settings.runtime, logs=self.folder / "logs")
        stack.callback(runtime.close)
        reserve_resources(settings, runtime, plays=False)
        check_nodes(settings, runtime, self.folder, ("worker", "rank"))
        spec = starting_model(settings.model)
        if settings.engines:
            resources = resources_of(settings, "rank", runtime)
            spec = engine_model(settings, spec, resources, shortened_context(settings))
        team = self.team = Team(settings, runtime, self.folder, RANK)
        stack.callback(team.close)
        self.collector = RankPlayer(settings, team)
        self.learner = RunUpdater(self.collector.policy.network, settings)
        if not team.shares_files:
            raise ConfigError(
                f"`backend=trl` needs {self.folder} on every node: the ranks write the checkpoints"
            )
        team.build(RunUpdater, settings, spec, [self.learner])
        data = {name: fact.value for name, fact in describe_data(list_games(settings)).items()}
        team.ask("open_games", name_registrations(settings), data)


class RankPlayer(Player):
    """The run's player, which deals its tasks to the learner ranks."""

    def __init__(self, settings: TrainSettings, team: Team) -> None:
        super().__init__(settings, idle=True)
        self._team = team

    def play(self, number: int, places: Iterable[int] | None = None) -> list[Trajectory]:
        """Play tasks of batch ``number``; the episodes are sorted by group and attempt."""
        tasks = range(self.settings.groups_per_step) if places is None else places
        played = self._deal(number, list(tasks))
        return sorted(played, key=lambda episode: (episode.group_id, episode.attempt))

    def play_held_out(self, numbers: Sequence[int]) -> list[Trajectory]:
        """Play the held-out episodes with these numbers, in any order."""
        return self._deal(None, list(numbers))

    def _deal(self, batch: int | None, tasks: list[int]) -> list[Trajectory]:
        size, version, files = self._team.size, self.policy.version, dict(self.state.files)
        shares = [[batch, tasks[rank::size], version, files] for rank in range(size)]
        try:
            answers = self._team.ask_each("play", shares)
        except AgentError, EnvError:
            self._team.forget_failure()  # so that the last step can still be saved
            raise
        return [decode(blob) for blobs in answers for blob in blobs]
