"""What learns from the rows of finished episodes, and the policy: an algorithm's loss on them.

The algorithm's loss is a pure function of each token's log-probs (``algorithms/losses.py``). What
is done around it is here: log-probs of the network and of its reference, corrections where another
engine or older weights sampled, and the KL that comes off the rewards.
"""

import copy
import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass, field, replace
from functools import partial
from typing import TYPE_CHECKING, Any

import numpy as np
import torch
from numpy.typing import NDArray
from torch import Tensor

from pz_agents.algorithms import imitates, load_algorithm
from pz_agents.algorithms.credit import adapt_weight
from pz_agents.algorithms.losses import (
    MAX_LOG_RATIO,
    EpisodeTotals,
    Loss,
    Tokens,
    Totals,
    aggregate,
    effective_share,
    keep,
    mismatch,
    rollout_weights,
)
from pz_agents.algorithms.rows import TrainRow, episode_shares, rows_of
from pz_agents.algorithms.targets import TaughtRow
from pz_agents.errors import WrongModelError
from pz_agents.learner.batching import Indices, Step
from pz_agents.learner.devices import autocast_type, learning_device
from pz_agents.learner.divergence import Divergences
from pz_agents.learner.engine_gap import ENGINE_GAP, check_sampler, is_engine_rounding, warn_of_gap
from pz_agents.learner.memory import PassLimits, advice, plan_passes
from pz_agents.learner.micro_batch import (
    MicroBatch,
    at_mask,
    log_probs_of,
    micro_batch,
    side_by_side,
)
from pz_agents.learner.muon import use_muon
from pz_agents.learner.packing import FIELDS, MARKS, pack_rows, split_array, unpack_rows
from pz_agents.learner.proof import prove_kernels
from pz_agents.learner.qlora import check_qlora
from pz_agents.learner.shared_prefixes import trie_batches, trie_shares, trie_size
from pz_agents.learner.uniform_kl import UniformDivergences
from pz_agents.learner.unsampled import (
    MixedTotals,
    complete_rows,
    mark_imitated,
    mark_stale,
    mark_unsampled,
    split_totals,
)
from pz_agents.learner.updater import Updater, freeze_below
from pz_agents.learner.whole_choice import count_nodes
from pz_agents.models import _gpu
from pz_agents.models._cpu import LEAST_WIDTH, MOST_ROUNDED_WEIGHTS, rounding_gap
from pz_agents.models._trie_scores import Arithmetic
from pz_agents.models.network.architecture import (
    decoder_layers,
    position_switch,
    split_at_switch,
)
from pz_agents.models.network.trie_layers import reads_tries
from pz_agents.models.weights.adapters import copy_adapted, has_adapter, without_adapter
from pz_agents.models.weights.quantized import has_4bit_layers
from pz_agents.training.schedules import Schedule, StepSchedule
from pz_agents.training.settings import RankSettings, TrainSettings, algorithm_options
from pz_agents.types import _UNSCORED, Trajectory

if TYPE_CHECKING:
    from pz_agents.learner.sharding import Shards


LossFunction = Callable[..., Loss]


@dataclass(slots=True, eq=False, kw_only=True)
class StepRows(Step):
    """Rows of tokens and what was worked out about them in the first pass.

    groups: the number of each row's group.
    targets: [N, L] what a critic learns, by name.
    old: [N, L] the learner's log-probs before its first update; None: the sampler's are used.
    reference: [N, L] the reference's, where there is one.
    shares: [N] each row's share of its episode; None: every row counts as one sequence.
    """

    rows: Sequence[TrainRow]
    groups: Sequence[int]
    sums: Sequence[Totals]
    targets: Mapping[str, Tensor] = field(default_factory=dict)
    old: Tensor | None = None
    reference: Tensor | None = None
    shares: NDArray[np.float64] | None = None


def group_numbers(rows: Sequence[TrainRow]) -> list[int]:
    """Return the number of each row's group, in order of appearance."""
    indices: dict[str, int] = {}
    return [indices.setdefault(row.group_id, len(indices)) for row in rows]


def split_by_turns(rows: Sequence[TrainRow], turns: int) -> list[Indices]:
    """Return mini-batches of consecutive rows, each with ``turns`` turns; the last may have fewer.

    A row of several turns stays whole, in the mini-batch where it begins.
    """
    counts = np.array([len(np.unique(row.turns[row.mask & (row.turns >= 0)])) for row in rows])
    numbers = (np.cumsum(counts) - counts) // turns
    return np.split(np.arange(len(rows)), np.flatnonzero(np.diff(numbers)) + 1)


def reference_of(
    module: Any, adapter: bool, ranks: RankSettings | None, shards: Shards | None
) -> Any:
    """Return what a KL is to: a frozen copy of ``module``, or itself below its ``adapter``.

    None where learner ranks keep it and this process is none of them.
    """
    if ranks is not None and ranks.sharded and shards is None:
        return None
    if has_adapter(module) and has_4bit_layers(module):  # the run begins with this adapter
        return copy_adapted(module)
    return module if adapter else copy.deepcopy(module).requires_grad_(False)


class RowUpdater(Updater):
    """What learns from rows of tokens, by itself or as one of several ranks.

    Attributes:
        cut_rows: the indices of the last step's rows that did not fit into memory whole.
        is_fast: this process learns with a card's fast kernels, which have passed their proof.
    """

    _networks: Sequence[Any] = ()
    """All networks that read the rows, set before ``__init__``; empty: rows are always padded."""

    def __init__(
        self, module: Any, settings: TrainSettings, shards: Shards | None = None, **adamw: Any
    ) -> None:
        if has_4bit_layers(module):
            check_qlora(settings)
        elif getattr(module, "is_quantized", False):
            raise WrongModelError(
                f"{settings.model} is quantized in a way that pz cannot train. Take the original "
                "model, with `?load_in_4bit=true` after its name"
            )
        self.cut_rows: set[int] = set()
        self.settings = settings
        self.out_of_memory, self._limits = 0, PassLimits()
        device = learning_device(module, settings)
        if device.type == "cuda":
            ranks = {"learner_ranks": shards.size} if shards else {}  # a rank sees one GPU
            self._limits = plan_passes(settings.model_copy(update=ranks))
        if shards is not None:
            self._reads_tries()  # remembered: it cannot be tried on shards
        course, warmup = settings.schedule, settings.warmup_updates
        schedule = Schedule(course, warmup, settings.steps * settings.updates_per_step)
        if settings.updates_by_turns:
            schedule = StepSchedule(course, warmup, settings.steps)
        super().__init__(
            module,
            learning_rate=settings.learning_rate,
            max_grad_norm=settings.max_grad_norm,
            autocast=autocast_type(settings.precision, device, module),
            lora_rank=settings.lora_rank,
            seed=settings.seed,
            schedule=schedule,
            budget=settings.max_tokens_per_microbatch,
            passes=settings.iterations,
            ranks=settings,
            shards=shards,
            weight_decay=0.0,
            **adamw,
        )
        if shards is None:  # ranks get rows that are cut
            self.longest = self._limits.longest

    def _choose_kernels(self) -> None:
        networks = list(dict.fromkeys(self._networks))
        self.is_fast = (
            not self.delegates
            and _gpu.has_kernels(self.device)
            and self._reads_tries()
            and prove_kernels(networks, self.device, self.autocast, recomputes=self.recomputes)
        )
        self._arithmetic = Arithmetic(
            self.autocast,
            sharded=self.shards is not None,
            fast=self.is_fast,
            compiles=self.is_fast and _gpu.is_worth_compiling(self.module),
            keeps_logits=self._limits.keeps_logits,
        )

    @property
    def recomputes(self) -> bool:
        """Whether activations are recomputed: as set, or on a GPU where its memory demands it."""
        if self.settings.gradient_checkpointing is not None:
            return self.settings.gradient_checkpointing
        return self.device.type == "cuda" and (self._limits.recomputes or self.out_of_memory > 0)

    def step_rows(
        self,
        rows: Sequence[TrainRow],
        targets: Mapping[str, Sequence[NDArray[np.float32]]] | None = None,
        minibatches: Sequence[NDArray[np.intp]] = (),
    ) -> StepRows:
        """Return the rows of a step, cut into mini-batches where there are several a pass.

        `policy_update_steps` shuffles them, and `turns_per_update` does not. Rows that are known
        not to fit into memory are cut. ``targets`` are what a critic learns, [L] of each row, by
        name. With one update a pass, the caller may give its own ``minibatches``.
        """
        settings = self.settings
        minibatches = minibatches or [np.arange(len(rows))]
        if settings.policy_update_steps > 1:
            minibatches = np.array_split(self._shuffle(rows), settings.policy_update_steps)
        elif settings.updates_by_turns:
            minibatches = split_by_turns(rows, settings.turns_per_update)
        shares = None if settings.agent == "zeroshot" else episode_shares(rows)
        step = StepRows(
            rows=rows,
            groups=group_numbers(rows),
            minibatches=minibatches,
            sums=self._totals(rows, minibatches, shares),
            shares=shares,
            targets={name: side_by_side(arrays) for name, arrays in (targets or {}).items()},
        )
        self.cut_rows.clear()
        if self.longest:
            self.budget = min(self.budget, self.longest, self._limits.budget or self.longest)
            self.cut(step, self.longest)
        return step if self.team else self.prepare(step)

    def _shuffle(self, rows: Sequence[TrainRow]) -> NDArray[np.intp]:
        return torch.randperm(len(rows)).numpy()

    def _totals(
        self,
        rows: Sequence[TrainRow],
        minibatches: Sequence[NDArray[np.intp]],
        shares: NDArray[np.float64] | None,
    ) -> list[Totals]:
        length = float(self.settings.episode_turns * self.settings.max_new_tokens)
        sums = []
        for part in minibatches:
            masks = [rows[number].mask for number in part.tolist()]
            tokens, sequences = sum(int(mask.sum()) for mask in masks), sum(map(np.any, masks))
            count = sequences if shares is None else shares[part].sum()
            totals = Totals(float(tokens), float(count), length)
            chosen = [rows[number] for number in part.tolist()]
            sums.append(split_totals(totals, chosen, by_episode=shares is not None))
        return sums

    def length(self, row: TrainRow) -> int:
        """Return the row's tokens."""
        return len(row.ids)

    def size(self, rows: Sequence[TrainRow]) -> int:
        """Return the tokens that a micro-batch of ``rows`` takes."""
        return trie_size(rows) if self._reads_tries() else super().size(rows)

    def _reads_tries(self) -> bool:
        return bool(self._networks) and all(map(reads_tries, self._networks))

    def make_microbatches(self, rows: Sequence[TrainRow]) -> list[Indices]:
        """Return which rows make a micro-batch: in tries, those that begin alike."""
        if not self._reads_tries():
            return super().make_microbatches(rows)
        lengths = [len(row.ids) for row in rows]
        return split_at_switch(self.module, lengths, trie_batches(rows, self.budget))

    def _deal(self, rows: Sequence[TrainRow], indices: Indices) -> list[list[Indices]]:
        """Return every rank's micro-batches; in tries, a prompt's rows stay on one rank."""
        ranks = self.shards or self.team
        if not (ranks and len(indices) and self._reads_tries()):
            return super()._deal(rows, indices)
        chosen, dealt = [rows[number] for number in indices], []
        for share in trie_shares(chosen, ranks.size):
            batches = self.make_microbatches([chosen[number] for number in share])
            dealt.append([indices[share[batch]] for batch in batches])
        return dealt

    def cut(self, step: StepRows, tokens: int) -> None:
        """Keep the first ``tokens`` of every row; one without a sampled token there is left out.

        Raises:
            ModelError: no row would be left.
        """
        long = {number for number, row in enumerate(step.rows) if self.length(row) > tokens}
        if not long:
            return
        rows = [self._cut_row(row, tokens) for row in step.rows]
        useful = np.array([row.mask.any() for row in rows])
        if not useful.any():
            super().cut(step, tokens)
        self.cut_rows |= long
        step.rows = rows
        step.minibatches = [part[useful[part]] for part in step.minibatches]
        step.sums = self._totals(rows, step.minibatches, step.shares)

    def _cut_row(self, row: TrainRow, tokens: int) -> TrainRow:
        """Return the beginning of ``row`` that takes at most ``tokens``, its commands included."""
        end = tokens
        while True:
            choices = tuple(turn for turn in row.choices if turn[0] < end)
            names = [name for name in (*FIELDS, *MARKS) if getattr(row, name) is not None]
            arrays = {name: getattr(row, name)[:end] for name in names}
            extra = {name: values[:end] for name, values in row.extra.items()}
            row = replace(row, **arrays, extra=extra, choices=choices)
            if self.length(row) <= tokens:
                return row
            end = choices[-1][0]

    def pack(self, step: StepRows) -> bytes:
        """Return the rows, their mini-batches and their targets."""
        return pack_rows(
            step.rows,
            groups=step.groups,
            order=np.concatenate(step.minibatches),
            counts=[len(part) for part in step.minibatches],
            **({} if step.shares is None else {"shares": step.shares}),
            **{name: values.cpu().numpy() for name, values in step.targets.items()},
        )

    def unpack(self, packed: bytes) -> StepRows:
        """Return the step that ``pack`` was given, prepared."""
        rows, arrays = unpack_rows(packed)
        minibatches = split_array(arrays.pop("order"), arrays.pop("counts"))
        shares = arrays.pop("shares", None)
        step = StepRows(
            rows=rows,
            groups=arrays.pop("groups").tolist(),
            minibatches=minibatches,
            sums=self._totals(rows, minibatches, shares),
            shares=shares,
            targets={name: torch.from_numpy(values) for name, values in arrays.items()},
        )
        return self.prepare(step)

    def prepare(self, step: StepRows) -> StepRows:
        """Return ``step`` with its targets on this device."""
        step.targets = {name: values.to(self.device) for name, values in step.targets.items()}
        return step

    @torch.no_grad()
    def per_token(
        self, rows: Sequence[TrainRow], measure: str = "measure"
    ) -> list[NDArray[np.float32]]:
        """Return [L] the method ``measure`` of each row; a rank leaves other ranks' rows empty."""
        if self.team is not None:
            return self.team.per_token(self, rows, measure)
        measured = [np.empty(0, np.float32)] * len(rows)
        for part, _ in self.parts(rows, np.arange(len(rows))):
            batch = micro_batch(rows, part, [0] * len(rows), self.device)
            values = getattr(self, measure)(batch).cpu().numpy()
            for index, number in enumerate(batch.indices.tolist()):
                measured[number] = values[index, : len(rows[number].ids)]
        return measured

    def measure(self, batch: MicroBatch) -> Tensor:
        """Return what the network says of each sampled token [B, L], 0 elsewhere."""
        raise NotImplementedError

    def too_large(self, step: StepRows) -> str:
        """Return how long the longest row is, and which settings take less memory."""
        tokens = max(map(self.length, step.rows))
        changes = advice(self.settings, tokens)
        return f"one row of {tokens} tokens. {changes}"


class PolicyUpdater(RowUpdater):
    """Trains a causal language model by an algorithm's loss.

    Args:
        module: of transformers.
        settings: of the run.
        loss: one micro-batch's share of the loss, from its ``Tokens``; None: the loss, and with it
            the reference, are those of the settings' algorithm. Only then is the sampler judged.
        reference: what the KL term is to; ``module`` itself stands for the module without its
            adapter.
        shards: of this process, where it is a learner rank.

    Attributes:
        kl_metrics: the KL a token of the last episodes, and the weight with which it was taken off
            their rewards.
    """

    name = "policy"

    def __init__(
        self,
        module: Any,
        settings: TrainSettings,
        loss: LossFunction | None = None,
        reference: torch.nn.Module | None = None,
        shards: Shards | None = None,
    ) -> None:
        self._entropy_gradient = self._warned_of_gap = is_imitation = False
        self._judges_sampler = loss is None and not imitates(settings.algorithm)
        if loss is None:
            options = algorithm_options(settings)
            loss = partial(load_algorithm(settings.algorithm).loss, options=options)
            self._entropy_gradient = bool(getattr(options, "entropy_coef", 0.0))
            is_imitation = imitates(settings.algorithm)
            self._warned_of_gap = is_imitation  # nobody sampled: any gap is right
            has_kl = getattr(options, "beta", 0.0) or settings.kl_reward
            if has_kl and reference is None:
                reference = reference_of(module, bool(settings.lora_rank), settings, shards)
        if settings.trained_layers:
            freeze_below(module, settings.trained_layers)
        # Whatever is random in training mode would part the learner from what sampled.
        # TRL's `disable_dropout` is not enough: it misses the attention dropout of Llama and Qwen.
        module.eval()
        rounds_to_integers = rounding_gap(module) > 0  # asked before adapters and shards hide it
        is_plain = shards is None and not settings.sharded and not settings.gradient_checkpointing
        self._is_wide_on_cpu = (
            is_plain
            and learning_device(module, settings).type == "cpu"
            and getattr(getattr(module, "config", None), "hidden_size", 0) >= LEAST_WIDTH
        )
        self._networks = [module] if reference is None else [module, reference]
        # Beside a CPU's few tokens, AdamW tensor by tensor would be a good part of the update.
        super().__init__(module, settings, shards, fused=self._is_wide_on_cpu or None)
        if settings.optimizer == "muon":
            weights = (weight for layer in decoder_layers(module) for weight in layer.parameters())
            use_muon(self.optimizer, [weight for weight in weights if weight.ndim == 2])
        self.place_reference(reference)
        if settings.precision != "float32" and (self._is_wide_on_cpu or settings.choose == "whole"):
            self._arithmetic = self._arithmetic._replace(integers=True)
        self._is_float32 = self.device.type == "cpu" and not (self.autocast or rounds_to_integers)
        self._is_untrained = True
        is_exact = self._is_float32 and not settings.engines
        # A ratio to an inexact sampler would clip rounding. A ratio to older weights is real.
        self._recomputes_old = settings.correction != "none" or not (
            is_exact or is_imitation or settings.max_staleness
        )
        self.loss = loss
        self.reference: Any = reference
        self.kl_weight = settings.kl_reward
        self.kl_metrics: dict[str, float] = {}
        self._largest_advantage = 0.0

    @contextmanager
    def keep_rounded_weights(self) -> Iterator[None]:
        """On a CPU, round the weights below an adapter once for all updates of the block."""
        before, size = self._arithmetic, sum(map(torch.numel, self.module.parameters()))
        if self.settings.lora_rank and size <= MOST_ROUNDED_WEIGHTS:
            self._arithmetic = before._replace(rounded={})
        try:
            yield
        finally:
            self._arithmetic = before

    def length(self, row: TrainRow) -> int:
        """Return the row's tokens, and those of the commands that it chose among whole."""
        return len(row.ids) + count_nodes(row.choices)

    def step_rows(
        self,
        rows: Sequence[TrainRow],
        targets: Mapping[str, Sequence[NDArray[np.float32]]] | None = None,
        minibatches: Sequence[NDArray[np.intp]] = (),
    ) -> StepRows:
        """Return the rows of a step, whose masks now have the imitated tokens too."""
        self._is_untrained = self.updates == 0
        return super().step_rows(complete_rows(rows), targets, minibatches)

    def prepare(self, step: StepRows) -> StepRows:
        """Return ``step`` with room for what is worked out in the first pass."""
        shape = (len(step.rows), max((len(row.ids) for row in step.rows), default=0))
        if self.settings.uniform_kl:
            advantages = (float(np.abs(row.advantages).max()) for row in step.rows)
            self._largest_advantage = max([self._largest_advantage, *advantages])
        if self._recomputes_old:
            step.old = torch.zeros(shape, device=self.device)
        if self.reference is not None and not self.settings.kl_reward:
            step.reference = torch.zeros(shape, device=self.device)
        if len(step.minibatches) > 1 and step.old is not None:
            # Later mini-batches are seen first after an update.
            for indices in step.minibatches:
                for part, _ in self.parts(step.rows, indices):
                    batch = micro_batch(step.rows, part, step.groups, self.device)
                    with torch.no_grad():
                        step.old[batch.indices, : batch.mask.shape[1]] = self._log_probs(batch)[0]
        return step

    def microbatch_loss(self, step: StepRows, indices: NDArray[np.intp]) -> Loss:
        """Return a micro-batch's share of the algorithm's loss, and of metrics to log."""
        batch = micro_batch(step.rows, indices, step.groups, self.device)
        width, totals = batch.mask.shape[1], step.totals
        imitated, unsampled = batch.stack(mark_imitated), batch.stack(mark_unsampled)
        mask, sampled = batch.mask & ~imitated, batch.mask & ~unsampled
        stale = batch.stack(mark_stale)
        sampled_totals, imitated_totals = totals, Totals(0.0, 0.0, totals.length)
        fresh_totals = totals
        if isinstance(totals, MixedTotals):
            sampled_totals, imitated_totals = Totals(totals.sampled, 0.0), totals.imitated
            fresh_totals, totals = Totals(totals.fresh, 0.0), totals.policy
        if step.shares is not None:
            totals = EpisodeTotals(*totals)
            totals.shares = torch.from_numpy(step.shares[indices]).float().to(self.device)
        if step.first_pass and step.reference is not None:
            step.reference[batch.indices, :width] = self._reference_log_probs(batch)
        now, entropy, divergences = self._log_probs(batch, is_trained=True)
        entropies = at_mask(entropy, batch.mask) if self._entropy_gradient else None
        if isinstance(step.totals, MixedTotals):
            entropy = entropy[sampled[batch.mask]]
        unscored = unsampled | (batch.log_probs == _UNSCORED)
        batch = replace(batch, log_probs=torch.where(unscored, now.detach(), batch.log_probs))
        metrics: dict[str, Tensor] = {}
        if step.updates == 0:
            if step.old is not None and len(step.minibatches) == 1:
                step.old[batch.indices, :width] = now.detach()
            gap = mismatch(now.detach(), batch.log_probs, sampled & ~stale, fresh_totals)
            metrics["mismatch_kl"] = gap.kl
            metrics["mismatch_ratio"] = gap.ratio
            metrics["mismatch_square"] = gap.square
            # Of the gap the largest is wanted and not the sum.
            largest = torch.as_tensor(self._sums["engine_gap"], device=self.device)
            self._sums["engine_gap"] = torch.maximum(largest, gap.largest)
        old, advantages = batch.log_probs, batch.advantages
        if step.old is not None:
            old = torch.where(unsampled | stale, old, step.old[batch.indices, :width])
        if self.settings.correction != "none":
            weights = rollout_weights(old, batch.log_probs, sampled, self.settings.correction)
            # No weight is negative, and for one sign of the advantage every loss is linear in it.
            advantages = advantages * weights
            metrics["correction"] = aggregate(weights, sampled, "token_mean", sampled_totals)
        reference = None
        if step.reference is not None:
            reference = step.reference[batch.indices, :width]
        loss, stats = self.loss(
            Tokens(
                log_probs=now,
                old_log_probs=old,
                advantages=advantages,
                mask=mask,
                totals=totals,
                reference_log_probs=reference,
                groups=batch.groups,
                entropies=entropies,
                rollout_log_probs=batch.log_probs,
                divergences=divergences,
                extra=batch.extra,
                imitated=imitated,
                imitated_totals=imitated_totals,
            )
        )
        if self.settings.uniform_kl and divergences is not None:
            kl = metrics["uniform_kl"] = aggregate(divergences, mask, "token_mean", totals)
            loss = loss + self.settings.uniform_kl * self._largest_advantage * kl
        metrics["entropy"] = entropy.detach().sum() / max(sampled_totals.tokens, 1.0)
        return Loss(loss, {**metrics, **stats})

    def step_metrics(self, updates: Sequence[Mapping[str, float]]) -> dict[str, float]:
        """Return the means of a step's updates; how far the sampler was is the first one's.

        A step without rows has no entropy and no distance from the sampler.

        Raises:
            ModelError, EngineFailureError: the sampler has left the learner.
        """
        metrics = {**super().step_metrics(updates), "cut_rows": len(self.cut_rows)}
        first = updates[0]
        if "mismatch_kl" not in first:
            return metrics
        gap = first["engine_gap"]
        metrics |= {"engine_gap": gap, "mismatch_kl": first["mismatch_kl"]}
        del metrics["mismatch_ratio"], metrics["mismatch_square"]
        metrics["effective_sample_size"] = effective_share(
            first["mismatch_ratio"], first["mismatch_square"]
        )
        metrics["mismatch_max_ratio"] = math.exp(min(gap, MAX_LOG_RATIO)) if gap == gap else gap
        if self._judges_sampler and (self._is_untrained or not self.settings.max_staleness):
            self._check_sampler(first["mismatch_kl"], first.get("tokens", math.inf))
        expected = self._warned_of_gap or self.settings.correction != "none"
        expected |= is_engine_rounding(self.settings, first["mismatch_kl"], self.autocast)
        if gap > ENGINE_GAP[self.autocast] and not expected and gap > rounding_gap(self.module):
            self._warned_of_gap = True
            warn_of_gap(self.settings, gap, self.autocast)
        return metrics

    def _check_sampler(self, gap: float, tokens: float) -> None:
        settings = self.settings
        # A cluster's other machines may have GPUs.
        is_exact = self._is_float32 and not settings.runtime.startswith("ray:")
        # LongRoPE reads the beginning of a long row with other positions than it was sampled with.
        is_expected = settings.correction != "none" or position_switch(self.module) is not None
        check_sampler(settings, gap, tokens, is_exact=is_exact, is_expected=is_expected)

    def state(self) -> dict[str, Any]:
        """Return the counters, as plain values."""
        state = {**super().state(), "kl_weight": self.kl_weight}
        if self.settings.uniform_kl:
            state["largest_advantage"] = self._largest_advantage
        return state

    def load_counters(self, state: Mapping[str, Any]) -> None:
        """Go on from ``state()`` alone."""
        super().load_counters(state)
        self.kl_weight = state.get("kl_weight", self.settings.kl_reward)
        self._largest_advantage = state.get("largest_advantage", 0.0)

    def divergences(self, rows: Sequence[TrainRow]) -> list[NDArray[np.float32]]:
        """Return log_prob - reference [L] of each row's sampled tokens, 0 elsewhere."""
        return self.per_token(rows)

    def measure(self, batch: MicroBatch) -> Tensor:
        """Return log_prob - reference [B, L] of the sampled tokens, 0 elsewhere."""
        sampled = batch.mask & ~batch.stack(mark_unsampled)
        return keep(batch.log_probs - self._reference_log_probs(batch), sampled)

    def score_rows(self, rows: Sequence[TrainRow]) -> list[NDArray[np.float32]]:
        """Return the policy's log-probs [L] of the tokens on each row's mask, 0 elsewhere."""
        return self.per_token(rows, "measure_log_probs") if rows else []

    def measure_log_probs(self, batch: MicroBatch) -> Tensor:
        """Return the policy's log-probs [B, L] of the tokens on the mask, 0 elsewhere."""
        return self._log_probs(batch)[0]

    def with_kl_in_rewards(self, trajectories: Sequence[Trajectory]) -> Sequence[Trajectory]:
        """Return the episodes with their KL to the reference, times its weight, off the reward.

        An episode's KL is estimated on what it sampled: sum_t (log_prob_t - reference_t). Groups
        whose rewards are all equal keep them: there is nothing to learn from such a group, and by
        its KL alone it would seem that there is.
        """
        if not self.settings.kl_reward:
            return trajectories
        earned: dict[str, set[float]] = {}
        for item in trajectories:
            earned.setdefault(item.group_id, set()).add(item.reward)
        numbered = [
            (number, row)
            for number, item in enumerate(trajectories)
            for row in rows_of(item, advantage=0.0)
        ]
        rows = [row for _, row in numbered]
        divergences = self.divergences(rows)
        sums = np.zeros(len(trajectories))
        for (number, _), values in zip(numbered, divergences, strict=True):
            sums[number] += values.sum()
        weight = self._weigh_kl(rows, divergences, len(trajectories))
        return [
            replace(item, reward=item.reward - weight * float(divergence))
            if len(earned[item.group_id]) > 1
            else item
            for item, divergence in zip(trajectories, sums, strict=True)
        ]

    def with_kl_in_token_rewards(
        self, rows: Sequence[TrainRow], rollouts: int
    ) -> Sequence[TrainRow]:
        """Return the rows with each token's KL, times its weight, off its reward."""
        if not self.settings.kl_reward:
            return rows
        divergences = self.divergences(rows)
        weight = self._weigh_kl(rows, divergences, rollouts)
        return [
            replace(row, rewards=row.rewards - np.float32(weight) * values)
            for row, values in zip(rows, divergences, strict=True)
        ]

    def _weigh_kl(
        self, rows: Sequence[TrainRow], divergences: Sequence[NDArray[np.float32]], rollouts: int
    ) -> float:
        """Return the KL's weight for this step, and steer the next one's by the KL a token."""
        settings, weight = self.settings, self.kl_weight
        tokens = sum(int((row.mask & ~mark_unsampled(row)).sum()) for row in rows)
        mean = sum(float(values.sum()) for values in divergences) / max(tokens, 1)
        self.kl_metrics = {"kl": mean, "kl_weight": weight}
        if settings.kl_target is not None:
            target, horizon = settings.kl_target
            self.kl_weight = adapt_weight(weight, mean, target, rollouts, horizon)
        return weight

    def _log_probs(
        self, batch: MicroBatch, module: Any = None, *, is_trained: bool = False
    ) -> tuple[Tensor, Tensor, Tensor | None]:
        """Return ``log_probs_of``, and in the pass that ``is_trained`` the loss's exact KL."""
        network, temperature = module or self.module, self.settings.temperature
        is_taught = is_trained and any(isinstance(row, TaughtRow) for row in batch.rows)
        divergences = Divergences(batch.rows, batch.mask, temperature) if is_taught else None
        if is_trained and self.settings.uniform_kl:
            divergences = UniformDivergences(batch.rows, batch.mask, temperature)
        arithmetic = self._arithmetic
        if self.out_of_memory:
            arithmetic = arithmetic._replace(keeps_logits=False)

        def compute() -> tuple[Tensor, Tensor, Tensor | None]:
            log_probs, entropies = log_probs_of(
                network,
                batch,
                temperature,
                arithmetic,
                entropy_gradient=is_trained and self._entropy_gradient,
                packed=self._reads_tries(),
                divergences=divergences,
            )
            return log_probs, entropies, None if divergences is None else divergences.values

        return self.run(network, compute)

    @torch.no_grad()
    def _reference_log_probs(self, batch: MicroBatch) -> Tensor:
        shared = self.reference is self.module
        with without_adapter(self.module) if shared else nullcontext():
            return self._log_probs(batch, self.reference)[0]
