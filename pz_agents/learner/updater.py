"""The optimizer step of everything that is trained: policy, critic, language prior, world model.

``Updater.take`` reads from top to bottom: accumulate gradients over micro-batches, clip them, set
the learning rate, and step AdamW. To train with another loss, write a subclass with its own
``microbatch_loss``.

The loss of an update is the sum of its micro-batches' parts, so it does not depend on how the rows
are cut. An update that is not finite changes no parameter, optimizer state or learning rate.

With learner ranks (``ranks.py``), each rank has an updater with ``shards``, and the updater in the
run's process passes its work to their ``team``.
"""

import contextlib
import logging
import math
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, cast

import numpy as np
import torch
from numpy.typing import NDArray
from torch import Tensor

from pz_agents.algorithms.losses import Loss
from pz_agents.errors import ModelError, PassTooLargeError, WrongModelError, is_out_of_memory
from pz_agents.learner.batching import Batcher, Step
from pz_agents.learner.devices import learning_device
from pz_agents.learner.state import UpdaterState
from pz_agents.models.network.architecture import decoder_layers
from pz_agents.models.network.trie_layers import recompute_layers
from pz_agents.models.weights.adapters import add_adapter
from pz_agents.models.weights.quantized import cast_to_float32
from pz_agents.runtime.deadline import check_deadline
from pz_agents.training.schedules import Schedule
from pz_envs.seeding import derive_seed

if TYPE_CHECKING:
    from pz_agents.learner.sharding import Shards
    from pz_agents.training.settings import RankSettings


MOST_SKIPS = 5
"""So many non-finite updates in a row end the run."""


_logger = logging.getLogger(__name__)


class Updater(Batcher, UpdaterState):
    """A network with its optimizer, its schedule and its counters; a subclass has the loss.

    Args:
        module: trained in place. Its weights become float32, in which small updates do not vanish;
            with an adapter and ``autocast`` only the adapter's do.
        learning_rate: the highest.
        max_grad_norm: gradients are scaled down to this norm.
        autocast: the type of matrix products; None: that of the weights.
        lora_rank: of the adapter that is added and trained instead of the weights, or arguments of
            peft's ``LoraConfig``; 0: none.
        seed: decides the adapter's start.
        schedule: of the learning rate; None: it is constant.
        budget: the most that the rows of a micro-batch take (``length``); 0: no limit.
        passes: over the rows of a step.
        parameters: groups for AdamW; None: all that is trained.
        ranks: how a language model is spread over devices; None: this is none.
        shards: of this process, where it is a learner rank.
        adamw: further arguments of AdamW.

    Attributes:
        updates: optimizer steps taken.
        skipped: those that were not: nothing to learn, or a loss or gradient that was not finite.
        longest: the most tokens of a row that fit into memory; 0: no limit is known.
        delegates: learner ranks learn, and ``module`` is only a copy of their weights.
        team: these ranks, once they have joined.
    """

    rate_setting = "learning_rate"
    """The setting that is the network's learning rate."""

    def __init__(
        self,
        module: Any,
        *,
        learning_rate: float,
        max_grad_norm: float,
        autocast: torch.dtype | None = None,
        lora_rank: int | Mapping[str, Any] = 0,
        seed: int = 0,
        schedule: Schedule | None = None,
        budget: int = 0,
        passes: int = 1,
        parameters: Sequence[Mapping[str, Any]] | None = None,
        ranks: RankSettings | None = None,
        shards: Shards | None = None,
        **adamw: Any,
    ) -> None:
        self.module = module
        self.device = learning_device(module, ranks)
        self.autocast = autocast
        self.shards = shards
        self.trains_adapter = bool(lora_rank)
        self.delegates = ranks is not None and ranks.sharded and shards is None
        if shards is None and (autocast is None or not (lora_rank or self.delegates)):
            cast_to_float32(module)
        if lora_rank:
            self._add_adapter(lora_rank, derive_seed(seed, "lora") % 2**31)
        self._choose_kernels()
        if shards is not None:
            shards.add(module, autocast)
        if ranks is not None:
            adamw["foreach"] = False  # on a GPU it would take room for all weights once more
        if ranks is not None and (self.device.type == "cuda" or (shards and ranks.offload)):
            adamw["fused"] = True  # with ``offload`` it steps on a CPU, ten times as fast
        self.optimizer = torch.optim.AdamW(
            [dict(group) for group in parameters]
            if parameters
            else [p for p in module.parameters() if p.requires_grad],
            lr=learning_rate,
            **adamw,
        )
        self.learning_rate = learning_rate
        self.max_grad_norm = max_grad_norm
        self.schedule = schedule or Schedule("constant", 0, 1)
        self.budget = budget
        self.longest = 0
        self.passes = passes
        self.updates = 0
        self.skipped = 0
        self.out_of_memory = 0
        self.skips_in_a_row = 0
        self._sums: defaultdict[str, Tensor | float] = defaultdict(float)
        self.team = None

    def microbatch_loss(self, step: Any, indices: NDArray[np.intp]) -> Loss:
        """Return one micro-batch's part of the update's loss and metrics.

        Args:
            step: a ``Step``; ``step.totals`` is what the whole update holds.
            indices: the micro-batch's rows in ``step.rows``.
        """
        raise NotImplementedError

    def place_reference(self, reference: Any) -> None:
        """Shard a frozen copy of ``module``, where there is one, and let it compute alike."""
        if reference is None or reference is self.module:
            return
        if self.shards is not None:
            self.shards.add(reference, self.autocast)
        elif self.autocast is None:
            cast_to_float32(reference)

    def pack(self, step: Any) -> bytes:
        """Return ``step`` for the learner ranks."""
        raise NotImplementedError

    def unpack(self, packed: bytes) -> Step:
        """Return the step that ``pack`` was given, ready for its first update on this rank."""
        raise NotImplementedError

    def take(self, step: Step, *, count_empty: bool = False) -> list[dict[str, float]]:
        """Take every optimizer step of ``step``; return the metrics of each.

        A mini-batch without rows has no metrics. With ``count_empty`` it counts as a skipped update
        and has that update's metrics.

        Raises:
            ModelError: not even a part of a row fits into memory, or too many updates in a row were
                not finite.
        """
        metrics: list[dict[str, float]] = []
        for _ in range(self.passes * len(step.minibatches)):
            if step.size or count_empty:
                metrics.append(self.take_one(step))
            else:
                step.updates += 1  # fewer rows than mini-batches
                metrics.append({})
        if self.plays:
            self.fetch_weights()
        return metrics

    def take_one(self, step: Step) -> dict[str, float]:
        """Take the optimizer step whose turn it is and return its metrics."""
        self.accumulate(step)
        metrics = self.clip_and_set_lr()
        self.optimizer.step()
        self.module.zero_grad(set_to_none=True)
        return metrics

    def accumulate(self, step: Step) -> Tensor:
        """Leave the gradients of one update over ``step`` and return its loss, detached.

        Learner ranks take the whole update here, and leave no gradients in this process.

        Raises:
            ModelError: not even a part of a row fits into memory.
            PassTooLargeError: a rank ran out of memory; new ranks will take less at once.
        """
        if self.team is None:
            while not self._fits(step):
                self._make_room(step)
        else:
            try:
                self._sums.update(self.team.update(self, step))
            except PassTooLargeError:
                self._make_room(step)
                self.team.remember_limits(self)
                raise
        step.updates += 1
        return torch.as_tensor(self._sums["loss"], dtype=torch.float32, device=self.device)

    def run[Result](self, network: Any, compute: Callable[[], Result]) -> Result:
        """Return ``compute()``, one pass through ``network``; a rank gathers its weights for it."""
        return cast(Result, self.shards.run(network, compute)) if self.shards else compute()

    def _fits(self, step: Step) -> bool:
        """Add up the gradients and metrics of an update; return False when memory ran out."""
        self._sums.clear()
        parts = self.parts(step.rows, step.indices)
        try:
            with recompute_layers(self.module) if self.recomputes else contextlib.nullcontext():
                for number, (part, counts) in enumerate(parts, 1):
                    check_deadline()
                    with self._pass(is_last=number == len(parts)):
                        loss, metrics = self.microbatch_loss(step, part)
                        self._backward(loss if counts else 0.0 * loss)
                    if counts:
                        for name, value in {**metrics, "loss": loss}.items():
                            self._sums[name] += value.detach()
        except RuntimeError as error:
            if not is_out_of_memory(error):
                raise
            if self.shards is not None:
                raise PassTooLargeError(f"out of memory in a pass of the {self.name}") from error
            return False
        if self.shards is not None:
            self._sums["loss"] = self.shards.add_up(self._sums["loss"])
        padded = sum(self._padded(step, part) for part, _ in parts)
        used = sum(self.length(step.rows[n]) for part, counts in parts if counts for n in part)
        self._sums["tokens"] = step.totals.tokens
        self._sums["micro_batches"] = float(len(parts))
        self._sums["padding"] = 1.0 - used / padded if padded > used else 0.0
        return True

    def _pass(self, *, is_last: bool) -> contextlib.AbstractContextManager[Any]:
        """Return the context of one micro-batch's forward and backward pass."""
        return contextlib.nullcontext()

    def _backward(self, loss: Tensor) -> None:
        torch.autograd.backward(loss)

    def clip_and_set_lr(self) -> dict[str, float]:
        """Set the rate, clip the gradients or drop them, and return the update's metrics.

        Without gradients the optimizer passes over every parameter and its moments.

        Raises:
            ModelError: too many updates in a row were not finite.
        """
        metrics = {"loss": 0.0, **{name: float(value) for name, value in self._sums.items()}}
        self._sums.clear()
        if self.team is not None:
            return metrics
        rate = self.learning_rate * self.schedule.rate(self.updates)
        parameters = [p for p in self.module.parameters() if p.grad is not None]
        clip = self.shards.clip if self.shards else torch.nn.utils.clip_grad_norm_
        norm = float(clip(parameters, self.max_grad_norm))
        finite = math.isfinite(norm) and math.isfinite(metrics["loss"])
        metrics["grad_norm"] = norm
        metrics["learning_rate"] = rate
        if finite and metrics["tokens"] > 0:
            for group in self.optimizer.param_groups:
                group["lr"] = rate
            self.updates += 1
            self.skips_in_a_row = 0
            return metrics
        self.module.zero_grad(set_to_none=True)
        self.skipped += 1
        self.skips_in_a_row = 0 if finite else self.skips_in_a_row + 1
        if not finite:
            _logger.warning("update skipped: loss %s, gradient norm %s", metrics["loss"], norm)
        if self.skips_in_a_row >= MOST_SKIPS:
            raise ModelError(
                f"{MOST_SKIPS} updates in a row were not finite (the {self.name}'s loss "
                f"{metrics['loss']}, gradient norm {norm}). Lower "
                f"`{self.rate_setting}` (now {self.learning_rate:g}) and train into another folder."
            )
        return metrics

    def step_metrics(self, updates: Sequence[Mapping[str, float]]) -> dict[str, float]:
        """Return the means of a step's updates, and what was skipped so far."""
        names = dict.fromkeys(name for update in updates for name in update)
        metrics = {
            name: float(np.mean([update[name] for update in updates if name in update]))
            for name in names
        }
        return metrics | {"skipped_updates": self.skipped, "out_of_memory": self.out_of_memory}

    def _add_adapter(self, rank: int | Mapping[str, Any], seed: int) -> None:
        add_adapter(self.module, rank, seed)

    def _choose_kernels(self) -> None:
        """Decide how passes compute. ``module`` has its adapter now, and is not sharded yet."""


def freeze_below(module: torch.nn.Module, count: int) -> None:
    """Freeze all of a language model but its top ``count`` decoder layers.

    Raises:
        WrongModelError: it has fewer layers.
    """
    layers = decoder_layers(module)
    if count > len(layers):
        raise WrongModelError(
            f"`trained_layers` is {count}, and the model has {len(layers)} layers. Allowed: 1 to "
            f"{len(layers)}, or 0 for all weights"
        )
    module.requires_grad_(False)
    for layer in layers[-count:]:
        layer.requires_grad_(True)
