"""Trains PriorZero's language model on the visits of the searches and on the rewards.

loss = sft_weight SFT + rft_weight RFT + kl KL, each a mean over the whole optimizer batch. SFT is
the cross-entropy between the visit shares and the prior over all of a state's commands. RFT is the
policy gradient on the tokens of the played command. KL is the k3 estimate to the starting model on
the same tokens. The network stays in evaluation mode, so no random state has to be saved.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from contextlib import nullcontext
from dataclasses import asdict, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal

import numpy as np
import torch
from numpy.typing import NDArray
from torch import Tensor

from pz_agents._legacy.checkpoints import upgrade_priorzero_state
from pz_agents.algorithms.losses import (
    Loss,
    kl_estimate,
)
from pz_agents.errors import ModelError
from pz_agents.learner.batching import Step
from pz_agents.learner.devices import autocast_type, learning_device
from pz_agents.learner.policy import reference_of
from pz_agents.learner.updater import Updater
from pz_agents.models import untrainable
from pz_agents.models._trie_scores import Arithmetic, candidate_log_probs
from pz_agents.models.network.trie_layers import reads_tries
from pz_agents.models.protocol import LanguageModel
from pz_agents.models.weights.adapters import without_adapter
from pz_agents.priorzero.advantages import normalised
from pz_agents.priorzero.conversations import (
    split_conversations,
)
from pz_agents.priorzero.losses import Totals, TrainingExample, imitation, reinforcement, sequences
from pz_agents.priorzero.prior import Decision
from pz_agents.priorzero.settings import (
    LanguageLearnerSettings,
)
from pz_agents.search.mcts import visit_policy
from pz_agents.training._run_files import read_tensors, write_tensors
from pz_agents.training.settings import RankSettings
from pz_agents.training.weights_once import omit_saved, restore_saved
from pz_agents.types import Ids
from pz_envs.seeding import generator

if TYPE_CHECKING:
    from pz_agents.learner.sharding import Shards

_STATE = "language.pt"

_LOGGED = (
    *("total_loss", "sft_loss", "sft_kl", "agreement", "entropy"),
    *("rft_loss", "ratio", "kl", "grad_norm"),
)


class LanguageLearner(Updater):
    """Trains a local model in place; what plays with the model plays with the new weights.

    Args:
        model: of transformers; its weights as they are now are what the KL is to.
        settings: weights of the losses, and of the optimizer.
        seed: decides the adapter's start and the order of decisions.
        reduction: of the prior that plays (``LanguageSettings.reduction``).
        temperature: likewise (``PriorSettings.temperature``).
        ranks: how the model is spread over devices.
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
        ranks: RankSettings | None = None,
        shards: Shards | None = None,
    ) -> None:
        from pz_agents.models.transformers import TransformersModel

        if not isinstance(model, TransformersModel):
            raise ModelError(f"{untrainable(model.name)}, or train the world model alone")
        network = self._reference = model.network
        if settings.kl:
            self._reference = reference_of(network, bool(settings.lora_rank), ranks, shards)
        if shards is not None:
            for whole in (network, self._reference):
                reads_tries(whole)  # remembered: it cannot be tried on shards
        super().__init__(
            network,
            learning_rate=settings.learning_rate,
            max_grad_norm=settings.max_grad_norm,
            autocast=autocast_type(settings.precision, learning_device(network, ranks), network),
            lora_rank=settings.lora_rank,
            seed=seed,
            budget=settings.microbatch,
            ranks=ranks,
            shards=shards,
            betas=(0.9, 0.95),
            weight_decay=settings.weight_decay,
        )
        model.autocast = self.autocast
        self.model, self.settings = model, settings
        self._seed, self._reduction, self._temperature = seed, reduction, temperature
        self.place_reference(self._reference)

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
        began = self.updates
        random = generator(self._seed, "language", self.updates + self.skipped)
        examples = self._examples(decisions)
        runs = split_conversations([decision.prefix_ids for decision in decisions])
        order = np.concatenate([runs[index] for index in random.permutation(len(runs))])
        size = self.settings.microbatch * self.settings.accumulate
        parts = [order[first : first + size] for first in range(0, len(order), size)]
        metrics = self.step_metrics(self.take(self._step(examples, parts)))
        metrics["total_loss"] = metrics["loss"]
        if self.updates > began:
            self.model.version += 1
        logged = {f"llm_{name}": metrics[name] for name in _LOGGED if name in metrics}
        return {**logged, "llm_updates": self.updates, "llm_skipped_updates": self.skipped}

    def microbatch_loss(self, step: Step, indices: NDArray[np.intp]) -> Loss:
        """Return a micro-batch's share of the loss, and of metrics to log."""
        settings, totals = self.settings, step.totals
        examples: list[TrainingExample] = [step.rows[index] for index in indices]
        groups, places = sequences(examples)
        log_probs, owners = self._score(self.module, examples, groups)
        loss = 0.0 * log_probs.sum()
        metrics: dict[str, Tensor] = {}
        if totals.states:
            lengths = torch.bincount(owners).float()
            sums = torch.zeros_like(lengths).index_add(0, owners, log_probs)
            means = sums / lengths
            scores = (means if self._reduction == "mean" else sums) / self._temperature
            metrics |= imitation(examples, groups, scores, means, totals.states)
            loss = loss + settings.sft_weight * metrics["sft_loss"]
        played = log_probs[torch.isin(owners, places.to(self.device))]
        if totals.rewarded:
            metrics |= reinforcement(examples, played, totals, settings)
            loss = loss + settings.rft_weight * metrics["rft_loss"]
        if settings.kl:
            is_adapter = self._reference is self.module
            with without_adapter(self.module) if is_adapter else nullcontext():
                reference = self._played(self._reference, examples)
            mask = torch.ones_like(played, dtype=torch.bool)
            metrics["kl"] = kl_estimate(played, reference, mask).sum() / totals.played
            loss = loss + settings.kl * metrics["kl"]
        return Loss(loss, metrics)

    def pack(self, step: Step) -> bytes:
        """Return the decisions and their mini-batches."""
        decisions = [asdict(example.decision) for example in step.rows]
        return json.dumps([decisions, step.minibatches], default=lambda a: a.tolist()).encode()

    def unpack(self, packed: bytes) -> Step:
        """Return the step that ``pack`` was given."""
        plain, minibatches = json.loads(packed)
        decisions = [
            Decision(
                np.array(values["prefix_ids"], np.int32),
                tuple(np.array(ids, np.int32) for ids in values["candidates"]),
                np.array(values["visits"]),
                values["played"],
                values["advantage"],
                None if values["ranking"] is None else np.array(values["ranking"], np.int32),
            )
            for values in plain
        ]
        return self._step(self._examples(decisions), [np.array(part) for part in minibatches])

    def too_large(self, step: Step) -> str:
        """Return how long the longest prompt is, and which settings take less memory."""
        longest = max(len(step.rows[number].decision.prefix_ids) for number in step.indices)
        return (
            f"one decision behind a prompt of up to {longest} tokens. Set `lora_rank` (16 is "
            "usual) or lower `history`"
        )

    def save(self, folder: Path) -> None:
        """Write all that ``load`` needs; ``folder / "model"`` is what ``load_model`` takes.

        Of a model with an adapter it is the adapter alone.
        """
        self.model.save(Path(folder) / "model")
        saved = self.checkpoint(Path(folder))
        saved["trained"] = omit_saved(saved["trained"], Path(folder) / "model")
        write_tensors(Path(folder) / _STATE, saved)

    def load(self, folder: Path) -> None:
        """Go on from ``save``, bit for bit; what the KL is to stays as it was."""
        folder = Path(folder)
        saved = upgrade_priorzero_state(read_tensors(folder / _STATE), self.module, folder)
        self.resume(restore_saved(saved, folder / "model"), folder)
        self.model.version += 1

    def _examples(self, decisions: Sequence[Decision]) -> list[TrainingExample]:
        settings = self.settings
        advantages = np.array([decision.advantage for decision in decisions], np.float64)
        paid = np.full(len(decisions), settings.rft_weight > 0)
        if settings.critic == "world_model":
            advantages = normalised(advantages)
        else:
            paid &= advantages != 0.0
        examples = []
        for decision, advantage, is_paid in zip(decisions, advantages, paid, strict=True):
            shares = None
            if settings.sft_weight > 0 and np.any(decision.visits):
                visits = np.asarray(decision.visits, np.float64)
                # In shares of the most visited, so that `visit_policy` takes counts and shares.
                shares = visit_policy(visits / visits.max(), settings.target_temperature)
            examples.append(
                TrainingExample(decision, shares, float(advantage) if is_paid else None)
            )
        return examples

    def _step(
        self, examples: list[TrainingExample], minibatches: Sequence[NDArray[np.intp]]
    ) -> Step:
        """Return the step; where later updates clip, with the log-probs before the first one."""
        if self.settings.rft == "clipped" and len(minibatches) > 1 and self.team is None:
            for part in [part for batch in minibatches for part, _ in self.parts(examples, batch)]:
                rows = [examples[number] for number in part]
                lengths = [len(example.played) for example in rows]
                log_probs = torch.split(self._played(self.module, rows), lengths)
                for number, old in zip(part, log_probs, strict=True):
                    examples[number] = replace(examples[number], old=old)
        sums = [Totals.of([examples[number] for number in batch]) for batch in minibatches]
        return Step(rows=examples, minibatches=minibatches, sums=sums)

    @torch.no_grad()
    def _played(self, network: Any, examples: Sequence[TrainingExample]) -> Tensor:
        """Return the log-probs of the played commands' tokens, one after the other."""
        return self._score(network, examples, [[example.played] for example in examples])[0]

    def _score(
        self, network: Any, examples: Sequence[TrainingExample], groups: Sequence[Sequence[Ids]]
    ) -> tuple[Tensor, Tensor]:
        """Return the log-probs [T] of the groups' tokens, and the number [T] of their sequence."""
        prefixes = [example.decision.prefix_ids for example in examples]
        may_round = self.settings.precision != "float32"
        arithmetic = Arithmetic(self.autocast, may_round, self.shards is not None)
        return self.run(network, lambda: candidate_log_probs(network, prefixes, groups, arithmetic))
