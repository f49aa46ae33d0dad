"""Trains PriorZero's language model on the visits of the searches and on the rewards.

    loss = sft_weight SFT + rft_weight RFT + kl KL

- RFT is the policy gradient on the played command and the thoughts before it. With `rft=clipped`
  and `critic=world_model` it is the loss of PriorZero (arXiv 2605.12289, 2026).
- KL is the k3 estimate to the starting model on the same tokens, as in that paper.
- SFT is the cross-entropy between the visit shares and the prior over all of a state's commands.
  The paper has none; PriorZero's first version in LightZero (2025) imitated the visits.

Each is a mean over the optimizer batch. ``rows.py`` makes the rows that ``PolicyUpdater`` reads.
With `critic=heads`, SFT and RFT are on whole replies; see ``learner/command_imitation.py``.
"""

import math
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Literal

import numpy as np
from numpy.typing import NDArray

from pz_agents.algorithms.losses import (
    Loss,
    Tokens,
    aggregate,
    clipped_policy_loss,
    kl_estimate,
    policy_gradient_loss,
    ratio,
)
from pz_agents.algorithms.rows import TrainRow
from pz_agents.errors import ModelError
from pz_agents.learner.batching import Step
from pz_agents.learner.command_imitation import ImitatingUpdater, Imitation
from pz_agents.migrate import upgrade_language_state
from pz_agents.models import untrainable
from pz_agents.models.protocol import LanguageModel
from pz_agents.priors.language import Decision
from pz_agents.priors.training.rows import make_reply_row, make_rows
from pz_agents.priors.training.settings import LanguageLearnerSettings
from pz_agents.priors.training.targets import ReplyExample
from pz_agents.training._run_files import read_tensors, write_tensors
from pz_agents.training.schedules import Schedule
from pz_agents.training.settings import TrainSettings
from pz_agents.training.weights_once import omit_saved, restore_saved
from pz_envs.seeding import generator

if TYPE_CHECKING:
    from torch import Tensor

    from pz_agents.learner.micro_batch import MicroBatch
    from pz_agents.learner.sharding import Shards

_STATE = "language.pt"

_LOGGED = {
    **{name: name for name in ("sft_loss", "sft_kl", "agreement", "rft_loss", "ratio", "kl")},
    **{name: name for name in ("grad_norm", "learning_rate", "skipped_updates", "cut_rows")},
    "loss": "total_loss",
    "prior_entropy": "entropy",
}

_LOWEST_RATE = 0.1
"""The share of the learning rate at which the cosine ends."""

BETAS = (0.9, 0.95)
"""AdamW's betas in PriorZero and in Open-Reasoner-Zero."""


def rft_loss(tokens: Tokens, settings: LanguageLearnerSettings) -> Loss:
    """Return a micro-batch's share of rft_weight RFT + kl KL. Token targets replace RFT."""
    mask, advantages = tokens.mask, tokens.advantages
    mean = partial(aggregate, mask=mask, how="token_mean", totals=tokens.totals)
    ratios = ratio(tokens.log_probs, tokens.old_log_probs, mask)
    if tokens.divergences is not None:
        rft = mean(tokens.divergences)
    elif settings.rft == "clipped":
        rft = mean(clipped_policy_loss(ratios, advantages, mask, settings.clip, settings.clip))
    else:
        rft = mean(policy_gradient_loss(tokens.log_probs, advantages, mask))
    is_per_token = settings.rft_weight and settings.critic != "heads"
    metrics = {"rft_loss": rft, "ratio": mean(ratios)} if is_per_token else {}
    if tokens.reference_log_probs is not None:
        metrics["kl"] = mean(kl_estimate(tokens.log_probs, tokens.reference_log_probs, mask))
    return Loss(settings.rft_weight * rft + settings.kl * metrics.get("kl", 0.0), metrics)


class LanguageLearner(ImitatingUpdater):
    """Trains a local language model in place, so that its prior scores with the new weights.

    Args:
        model: one of transformers. Its present weights are the reference of the KL.
        settings: weights of the losses, and of the optimizer.
        seed: decides the adapter's start and the order of decisions.
        reduction: of a command's log-probs to its score (``LanguageSettings.reduction``).
        temperature: of the prior's softmax (``PriorSettings.temperature``).
        training: the run's settings for its updater; None: one process learns.
        shards: of this process, where it is a learner rank.

    Raises:
        ModelError: the model's weights are not here to be trained (a server's, a script's).
    """

    name = "language model"
    rate_setting = "language_learner.learning_rate"

    def __init__(
        self,
        model: LanguageModel,
        settings: LanguageLearnerSettings,
        *,
        seed: int,
        reduction: Literal["mean", "sum"] = "mean",
        temperature: float = 1.0,
        training: TrainSettings | None = None,
        shards: Shards | None = None,
    ) -> None:
        from pz_agents.models.transformers import TransformersModel

        if not isinstance(model, TransformersModel):
            raise ModelError(f"{untrainable(model.name)}, or train the world model alone")
        training = training or TrainSettings(env="", steps=1, seed=seed, **settings.for_updater())
        imitation = Imitation(settings.sft_weight, reduction, temperature)
        if settings.critic == "heads":
            clip = settings.clip if settings.rft == "clipped" else math.inf
            imitation = imitation._replace(rft_weight=settings.rft_weight, clip=clip)
        super().__init__(model.network, training, imitation, shards)
        self.model, self.options, self._seed = model, settings, seed
        self.loss = partial(rft_loss, settings=settings)
        self._recomputes_old = settings.rft == "clipped" and settings.critic != "heads"
        if last := settings.cosine_updates:
            self.schedule = Schedule("cosine", settings.warmup_updates, last, _LOWEST_RATE)
        for group in self.optimizer.param_groups:
            group.update(betas=BETAS, weight_decay=settings.weight_decay)
        model.autocast = self.autocast

    def learn(self, decisions: Sequence[Decision]) -> dict[str, float]:
        """Go through ``decisions`` once, ``microbatch * accumulate`` an optimizer step.

        Advantages of ``critic`` ``world_model`` are normalised over the whole call: give a phase's
        decisions together. Neighbours of one conversation stay together when the order is drawn.
        ``model.version`` grows by one where anything was learned.

        Returns:
            Means over the updates: ``llm_total_loss``, ``llm_sft_loss``, ``llm_sft_kl`` (KL(visits
            || prior), the part that can be learned), ``llm_agreement`` (of the prior's favourite
            with the visits'), ``llm_entropy`` (of the prior), ``llm_rft_loss``, ``llm_ratio``,
            ``llm_kl``, ``llm_grad_norm``, each where it was asked for; and ``llm_updates``,
            ``llm_skipped_updates`` so far. Nothing without decisions.
        """
        if not decisions:
            return {}
        random = generator(self._seed, "language", self.updates + self.skipped)
        logged = self.learn_rows(*make_rows(decisions, self.options, random))
        if self.options.format_weight:
            logged["llm_format"] = float(np.mean([turn.well_formed for turn in decisions]))
        return logged

    def learn_replies(self, batches: Sequence[Sequence[ReplyExample]]) -> dict[str, float]:
        """Take one optimizer step on each batch, and return the metrics of ``learn``."""
        has_kl = self.options.kl > 0
        rows = [make_reply_row(example, has_kl=has_kl) for batch in batches for example in batch]
        ends = np.cumsum(list(map(len, batches)))
        return self.learn_rows(rows, np.split(np.arange(len(rows)), ends[:-1])) if rows else {}

    def learn_rows(
        self, rows: Sequence[TrainRow], minibatches: Sequence[NDArray[np.intp]]
    ) -> dict[str, float]:
        """Take one optimizer step on each mini-batch, and return the metrics of ``learn``."""
        began = self.updates
        step = self.step_rows(rows, minibatches=minibatches)
        metrics = self.step_metrics(self.take(step, count_empty=True))
        if self.updates > began:
            self.model.version += 1
        logged = {
            f"llm_{shown}": metrics[name] for name, shown in _LOGGED.items() if name in metrics
        }
        return {**logged, "llm_updates": self.updates}

    def measure(self, batch: MicroBatch) -> Tensor:
        """Return the log-probs [B, L] of the trained tokens, 0 elsewhere."""
        return self._log_probs(batch)[0]

    def too_large(self, step: Step) -> str:
        """Return how long the longest row is, and which settings take less memory."""
        return (
            f"one decision of {max(map(self.length, step.rows))} tokens. Set "
            "`language_learner.lora_rank` (16 is usual) or lower `language.history`"
        )

    def save(self, folder: Path) -> None:
        """Write the model and its optimizer. ``load_model`` takes ``folder / "model"``.

        Of a model with an adapter it is the adapter alone.
        """
        self.save_model(Path(folder) / "model", self.model.save)
        saved = self.checkpoint(Path(folder))
        saved["trained"] = omit_saved(saved["trained"], Path(folder) / "model")
        saved["token_limit"] = self.options.max_tokens_per_microbatch
        write_tensors(Path(folder) / _STATE, saved)

    def load(self, folder: Path) -> None:
        """Resume from ``save``, bit for bit. The reference of the KL stays as it was."""
        folder = Path(folder)
        saved = upgrade_language_state(read_tensors(folder / _STATE))
        if saved.get("token_limit") != self.options.max_tokens_per_microbatch:
            saved["state"]["budget"] = self.budget
        self.resume(restore_saved(saved, self.module, folder / "model"), folder)
        self.model.version += 1
