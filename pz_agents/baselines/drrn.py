"""DRRN (He et al. 2016, arXiv 1511.04636), the usual baseline of text games.

A network gives a Q-value to each pair of a state and an admissible command, and learns by one-step
Q-learning. Commands are drawn from the softmax of the Q-values, also in evaluation. As in the agent
of Jericho's paper, the best episodes have a fixed share of every batch. Unlike there, texts are
pz's hashed n-grams and are not read by a GRU.
"""

from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Any, ClassVar

import numpy as np
import torch
from numpy.typing import NDArray
from pydantic import Field
from torch import nn

from pz_agents.acting.actor import ActorAgent, BaseActor, Choice, Position
from pz_agents.acting.collector import Played, mean
from pz_agents.acting.policy_files import load_weights, policy_folder, read_settings
from pz_agents.acting.settings import PlaySettings
from pz_agents.acting.trainer import ActingTrainer
from pz_agents.algorithms.losses import Loss, Totals
from pz_agents.learner.batching import Step
from pz_agents.learner.updater import Updater
from pz_agents.search.mcts import softmax
from pz_agents.training._run_files import read_tensors, write_tensors
from pz_agents.unizero.schedule import round_updates
from pz_agents.unizero.segments import make_segment
from pz_agents.worldmodel.replay import Batch, Replay, ReplaySettings
from pz_agents.worldmodel.texts import Bags, Texts
from pz_envs.seeding import derive_seed, generator

_BUCKETS = 4096
_WIDTH = 96


class DrrnSettings(PlaySettings):
    """Settings of DRRN."""

    own_algorithm: ClassVar[str] = "drrn"

    learning_rate: float = Field(default=1e-3, gt=0, allow_inf_nan=False)
    """Learning rate of Adam."""

    discount: float = Field(default=0.9, gt=0, le=1)
    """Discount per step."""

    batch_size: int = Field(default=64, ge=1)
    """Transitions that an update learns from."""

    replay_ratio: float = Field(default=0.125, gt=0)
    """Updates per collected turn."""

    best_share: float = Field(default=0.4, ge=0, lt=1)
    """Share of every batch that comes from the episodes with the highest score."""


class QNetwork(nn.Module):
    """The Q-value of a command in a state."""

    def __init__(self) -> None:
        super().__init__()
        self.states = nn.EmbeddingBag(_BUCKETS, _WIDTH, mode="mean")
        self.commands = nn.EmbeddingBag(_BUCKETS, _WIDTH, mode="mean")
        self.head = nn.Sequential(nn.Linear(2 * _WIDTH, 128), nn.ReLU(), nn.Linear(128, 1))

    def forward(self, states: Bags, commands: Bags, state_at: Any, command_at: Any) -> torch.Tensor:
        """Return [P] values of pairs, each named by its places in ``states`` and ``commands``."""
        read = (self.states(*states)[state_at], self.commands(*commands)[command_at])
        pairs = torch.cat([nn.functional.layer_norm(part, [_WIDTH]) for part in read], dim=-1)
        values: torch.Tensor = self.head(pairs)[:, 0]
        return values


class QLearner(Updater):
    """Moves Q(s, a) towards r + discount max Q(s', a'), on windows of two steps."""

    name = "Q-network"

    def __init__(self, settings: DrrnSettings) -> None:
        rate, self._discount = settings.learning_rate, settings.discount
        super().__init__(
            QNetwork(), learning_rate=rate, max_grad_norm=5.0, weight_decay=0.0, fused=True
        )

    def microbatch_loss(self, step: Step, numbers: NDArray[np.intp]) -> Loss:
        """Return the Huber loss of the step's only batch."""
        batch: Batch = step.rows[0]
        texts = (batch.observations, batch.actions)
        values = self.module(*texts, batch.observation_at[:, 0], batch.action_at[:, 0])
        with torch.no_grad():
            is_next = batch.policy_row % 2 == 1
            window = batch.policy_row[is_next] // 2
            ahead = self.module(
                *texts, batch.observation_at[window, 1], batch.policy_action[is_next]
            )
            best = torch.zeros_like(values).scatter_reduce(
                0, window, ahead, "amax", include_self=False
            )
        # The commands after the last turn of an episode that was cut off are not stored.
        is_known = batch.alive[:, 1].bool() | batch.terminated
        target = batch.rewards[:, 0] + self._discount * best
        errors = nn.functional.smooth_l1_loss(values, target, reduction="none")
        loss = (errors * is_known).mean()
        return Loss(loss, {})


class DrrnActor(BaseActor):
    """Draws commands from the softmax of their Q-values."""

    def __init__(self, network: QNetwork, texts: Texts, settings: PlaySettings, slots: int) -> None:
        super().__init__(texts, settings, slots)
        self._network = network

    @torch.inference_mode()
    def choose(
        self, positions: Sequence[Position], rngs: Sequence[np.random.Generator]
    ) -> list[Choice]:
        """Return one command a position; each is valued alone, so that the others do not matter."""
        choices = []
        for position, rng in zip(positions, rngs, strict=True):
            count, bags = len(position.commands), self._texts.bags
            texts = (bags([position.state]), bags(position.commands))
            values = self._network(*texts, [0] * count, slice(None)).numpy()
            policy = softmax(values)
            command = position.commands[rng.choice(count, p=policy)]
            choices.append(Choice(command, policy, float(values.max())))
        return choices


class DrrnTrainer(ActingTrainer):
    """Trains DRRN, on the CPU."""

    Settings: ClassVar[Any] = DrrnSettings

    settings: DrrnSettings

    def __init__(self, settings: DrrnSettings, folder: Path, resumed: Path | None) -> None:
        torch.set_num_threads(settings.threads)
        with torch.random.fork_rng(devices=[]):
            torch.manual_seed(derive_seed(settings.seed, "weights"))
            self.learner = QLearner(settings)
        super().__init__(settings, folder, resumed, Texts(_BUCKETS))
        self.replay = Replay(self.texts, ReplaySettings(horizon=2, alpha=0.0))
        if resumed:
            load_weights(self.learner.module, resumed / "policy")
            state = read_tensors(resumed / "learner.pt")
            self.learner.load_state(state, state["optimizer"])
            self.replay.load_state(read_tensors(resumed / "replay.pt"))

    @staticmethod
    def player(folder: Path, slots: int = 64) -> ActorAgent:  # type: ignore[override]
        """Return the agent that plays what was learned, from a run's or a policy's folder."""
        policy, network, texts = policy_folder(folder), QNetwork(), Texts(_BUCKETS)
        settings = read_settings(policy)
        load_weights(network, policy)

        def make_actor(texts: Texts, env: str) -> DrrnActor:
            return DrrnActor(network, texts, settings, slots)

        return ActorAgent(texts, partial(make_actor, texts), slots=slots)

    def save(self, folder: Path) -> None:
        """Also write the network, its optimizer and the replay."""
        super().save(folder)
        learner = self.learner
        torch.save(learner.module.state_dict(), folder / "policy/model.pt")
        optimizer = learner.optimizer.state_dict()
        write_tensors(folder / "learner.pt", {"optimizer": optimizer, **learner.state()})
        write_tensors(folder / "replay.pt", self.replay.state())

    def _actor(self, *, explore: bool, **unused: Any) -> BaseActor:
        return DrrnActor(self.learner.module, self.texts, self.settings, self.settings.slots)

    def _learn_from(self, episodes: list[Played], step: int) -> dict[str, float]:
        settings, replay = self.settings, self.replay
        segments = list(map(make_segment, episodes))
        for segment in segments:
            replay.add(segment)
        top = max((sum(segment.rewards) for segment in replay.segments), default=0.0)
        best = [segment for segment in replay.segments if sum(segment.rewards) == top > 0]
        replay.favour(best, settings.best_share)
        random = generator(settings.seed, "learn", step)
        turns = sum(len(segment.actions) for segment in segments)
        losses = []
        for _ in range(round_updates(turns * settings.replay_ratio)):
            batch = replay.draw(settings.batch_size, 0, random).batch
            one = Step(rows=[batch], minibatches=[np.arange(1)], sums=[Totals(1.0, 1.0)])
            losses += [update["loss"] for update in self.learner.take(one)]
        return {"train/updates": float(self.learner.updates), "train/q_loss": mean(losses)}
