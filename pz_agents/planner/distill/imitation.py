"""Trains PriorZero's language model on whole episodes.

    loss = -sft_weight * mean over the commands' tokens of log p(token) + kl KL

Where a lesson has targets q, KL(q || p) of the next token replaces -log p(token).

An episode is one conversation, so each of its tokens is read once. The loss is over the whole
vocabulary, so the model learns to write commands without a list. The learner, its ranks and the
engines are those of ``priors/training/trainer.py``.
"""

from collections.abc import Sequence
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy as np
import torch

from pz_agents.acting.root_prior import GameKind
from pz_agents.algorithms.rows import TrainRow
from pz_agents.cluster.pooled_model import PooledModel
from pz_agents.models import open_model
from pz_agents.models.protocol import LanguageModel
from pz_agents.planner.distill.recovery import Lesson
from pz_agents.planner.distill.settings import list_states
from pz_agents.policy_records.play import read_play_record, record_of_settings
from pz_agents.priors.language import load_own_prior
from pz_agents.priors.model_files import FOLDER
from pz_agents.priors.own_prompt import OwnPrompt
from pz_agents.priors.training.engine_probe import EngineProbe
from pz_agents.priors.training.loss import LanguageLearner
from pz_agents.priors.training.rows import make_conversation_rows, make_token_target
from pz_agents.priors.training.trainer import UpdatedPriorTrainer
from pz_agents.prompting.conversation import write_command
from pz_agents.training import checkpoint

if TYPE_CHECKING:
    from pz_agents.learner.sharding import Shards

_RANDOM_START = "random-start"

_REPLY_TOKENS = 48
"""The limit of a taught model's reply, unless it has learned a longer command."""


class ImitationTrainer(UpdatedPriorTrainer):
    """Holds the model of a run with `teaching`. Once it has learned, ``prior`` has that prompt."""

    def __init__(self, settings: Any, source: str, engines: PooledModel | None) -> None:
        super().__init__(settings, source, engines, make_learners)
        self._updates = settings.language_learner.updates
        self._taught_prior = load_own_prior(source, self.model)
        writer = OwnPrompt(self.model, source, settings.language_learner.template)
        self._writer = self._taught_prior.writer = writer
        play = {"template": writer.template.name, "max_new_tokens": _REPLY_TOKENS}
        writer.record = record_of_settings(settings.resolved() | play)

    @classmethod
    def find_source(cls, settings: Any, folder: Path, *, is_resumed: bool) -> str:
        """Return the model to begin with; with `teaching.random_weights`, a fresh one like it."""
        source = super().find_source(settings, folder, is_resumed=is_resumed)
        if not settings.teaching.random_weights:
            return source
        if not is_resumed:
            _write_random_model(source, folder / _RANDOM_START, settings.seed)
        return str(folder / _RANDOM_START)

    @property
    def writes_unlisted(self) -> bool:
        """Whether a reply can play a command that is not listed; a number cannot."""
        return not self._writer.template.numbered

    def write_rows(self, lesson: Lesson, game: GameKind) -> list[TrainRow]:
        """Return a lesson's rows: one, unless it exceeds the context or `history`."""
        writer, encode = self._writer, cache(self._writer.encode)
        turns, targets = [], []
        for state in list_states(lesson.episode, game):
            command = lesson.episode.commands[state.turn]
            reply = encode(write_command(writer.template, command, game.reply_tag, state.commands))
            turns.append((writer.prompt_ids(state, len(reply)), reply))
            if lesson.targets:
                listed = list(map(encode, writer.replies(state)))
                targets.append(make_token_target(reply, listed, lesson.targets[state.turn]))
        return make_conversation_rows(turns, targets)

    def imitate(self, rows: Sequence[TrainRow], rate_share: float) -> dict[str, float]:
        """Take a step's updates at a share of the learning rate, and publish the weights."""
        self._learner.schedule.scale = rate_share
        minibatches = np.array_split(np.arange(len(rows)), min(self._updates, len(rows)))
        with self._updating(), self._learner.keep_rounded_weights():
            metrics = self._learner.learn_rows(rows, minibatches)
            if self.engines:
                self._probe = EngineProbe(self._learner, rows[-1].ids, self.settings.engines)
        metrics["llm_sft_loss"] = metrics.pop("llm_rft_loss")
        del metrics["llm_ratio"]
        record = self._writer.record
        limit = max(record.max_new_tokens or 0, *map(_longest_reply, rows))
        self._writer.record = record.model_copy(update={"max_new_tokens": limit})
        self.prior = self._taught_prior
        return {f"train/{name}": value for name, value in metrics.items()} | self.publish()

    def load(self, folder: Path) -> None:
        """Go on from ``save``."""
        super().load(folder)
        self._writer.record = read_play_record(folder / FOLDER / "model")
        self.prior = self._taught_prior


def _longest_reply(row: TrainRow) -> int:
    untrained = np.flatnonzero(~np.append(row.mask, False))
    return int(np.diff(untrained).max()) - 1


def make_learners(
    settings: Any, model: LanguageModel, shards: Shards | None = None
) -> list[LanguageLearner]:
    """Return the learner of ``model``, in the run's process or, with ``shards``, in a rank."""
    options = settings.language_learner
    # The cross-entropy of given tokens is their policy gradient with the advantage 1.
    loss = {"sft_weight": 0.0, "rft_weight": options.sft_weight, "rft": "reinforce"}
    options, training = options.model_copy(update=loss), settings.training()
    return [LanguageLearner(model, options, seed=settings.seed, training=training, shards=shards)]


def _write_random_model(spec: str, target: Path, seed: int) -> None:
    """Write the architecture and the tokenizer of ``spec``, with newly initialized weights."""
    model: Any = open_model(spec, device="cpu")
    with torch.random.fork_rng(devices=[]):
        torch.manual_seed(seed)
        model.load_state(type(model.network)(model.network.config).state_dict())
    checkpoint.write_folder(target, model.save)
