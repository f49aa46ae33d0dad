"""The optimizer step of everything that is trained: policy, critic, language prior, world model.

``Updater.take`` is the step from top to bottom: gradients in micro-batches that fit into memory,
what guards them, AdamW. To train something by another loss, write a subclass with ``share``.

Rows are sorted by length and cut into micro-batches where the padding and the fixed cost of one
more micro-batch add up to the least, none above a budget. The loss of an update is the sum of its
micro-batches' shares, so that it does not depend on how the rows are cut. When memory runs out, the
gradients so far are dropped and the update begins anew with half the budget, or with its longest
row cut. An update that is not finite changes no parameter, no optimizer state and no learning rate.

Where learner ranks learn (``ranks.py``), each has an updater with ``shards``, and the updater in
the process of the run passes its work on to their ``team``.
"""

from __future__ import annotations

import contextlib
import gc
import logging
import math
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal, TypeVar, cast

import numpy as np
import torch
from numpy.typing import NDArray
from safetensors.torch import load_file, save_file
from torch import Tensor
from torch.utils.checkpoint import checkpoint

from pz_agents.algorithms.losses import Loss
from pz_agents.errors import ModelError, PassTooLargeError, is_out_of_memory
from pz_agents.models.adapters import add_adapter
from pz_agents.models.architecture import decoder_layers, split_at_switch
from pz_agents.training.schedules import Schedule
from pz_envs.seeding import derive_seed

if TYPE_CHECKING:
    from pz_agents.training.ranks import Team
    from pz_agents.training.settings import RankSettings
    from pz_agents.training.sharding import Shards

MOST_SKIPS = 5
"""So many non-finite updates in a row end the run."""

MICRO_BATCH_COST = {"cpu": 128, "cuda": 2048}
"""What one more micro-batch costs on each kind of device, in tokens: its kernels start whatever
their size."""

_COUNTERS = ("updates", "skipped", "skips_in_a_row", "out_of_memory", "budget")

_MOMENTS = ("step", "exp_avg", "exp_avg_sq")
"""What AdamW keeps for each weight."""

PACKET = 1 << 26
"""Most bytes of tensors that travel together, unless one tensor has more."""

Backward = Callable[[Tensor], None]
Numbers = NDArray[np.intp]
Result = TypeVar("Result")

_logger = logging.getLogger(__name__)


@dataclass(slots=True, eq=False, kw_only=True)
class Step:
    """Rows to learn from, cut into mini-batches of one optimizer step each.

    rows: whatever the updater's loss is of. minibatches: the numbers of each one's rows.
    sums: what each one holds, to divide its loss by; ``tokens`` of it is 0 where there is nothing
        to learn. updates: how many optimizer steps were taken.
    """

    rows: Sequence[Any]
    minibatches: Sequence[NDArray[np.intp]]
    sums: Sequence[Any]
    updates: int = 0

    @property
    def totals(self) -> Any:
        """What the mini-batch holds whose turn it is."""
        return self.sums[self.updates % len(self.minibatches)]

    @property
    def numbers(self) -> NDArray[np.intp]:
        """The rows of the mini-batch whose turn it is."""
        return self.minibatches[self.updates % len(self.minibatches)]

    @property
    def size(self) -> int:
        """The number of these rows."""
        return len(self.numbers)

    @property
    def first_pass(self) -> bool:
        """Whether these rows are seen for the first time."""
        return self.updates < len(self.minibatches)


class Updater:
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

    name = "network"
    """What messages call the network that is trained."""

    rate_setting = "learning_rate"
    """The setting that is the network's learning rate."""

    plays = True
    """Whether the weights are needed outside the learner after every step."""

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
        self.delegates = ranks is not None and ranks.sharded and shards is None
        recomputes = ranks.gradient_checkpointing if ranks else False
        self._recomputes = self.device.type == "cuda" if recomputes is None else recomputes
        if shards is None and (autocast is None or not (lora_rank or self.delegates)):
            module.float()
        if lora_rank:
            self._add_adapter(lora_rank, derive_seed(seed, "lora") % 2**31)
        if shards is not None:
            shards.add(module, autocast)
        if ranks is not None:
            adamw["foreach"] = False  # on a GPU it would take room for all weights once more
        if shards is not None and ranks is not None and ranks.offload:
            adamw["fused"] = True  # ten times as fast on a CPU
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
        self.team: Team | None = None

    def share(self, step: Any, numbers: NDArray[np.intp]) -> Loss:
        """Return a micro-batch's share of the update's loss, and of figures to log.

        Args:
            step: a ``Step``; ``step.totals`` is what the whole update holds.
            numbers: of the rows of the micro-batch.
        """
        raise NotImplementedError

    def too_large(self, step: Any) -> str:
        """Return what does not fit into memory, one row of ``step`` alone, and what to change."""
        raise NotImplementedError

    def place_reference(self, reference: Any) -> None:
        """Shard a frozen copy of ``module``, where there is one, and let it compute alike."""
        if reference is None or reference is self.module:
            return
        if self.shards is not None:
            self.shards.add(reference, self.autocast)
        elif self.autocast is None:
            reference.float()

    def length(self, row: Any) -> int:
        """Return how much a row takes of the budget of a micro-batch."""
        return 1

    def together(self, rows: Sequence[Any]) -> list[Numbers]:
        """Return which of ``rows`` make a micro-batch; none of several rows exceeds the budget."""
        lengths = [*map(self.length, rows)]
        batches = micro_batches(lengths, self.budget, cost_on(self.device))
        return split_at_switch(self.module, lengths, batches)

    def size(self, rows: Sequence[Any]) -> int:
        """Return how much a micro-batch of ``rows`` takes of the budget, padding included."""
        return len(rows) * max(map(self.length, rows))

    def cut(self, step: Any, tokens: int) -> None:
        """Leave no row of ``step`` longer than ``tokens``.

        Raises:
            ModelError: these rows cannot be cut, or nothing to learn from would be left.
        """
        raise ModelError(f"memory ran out with {self.too_large(step)}")

    def pack(self, step: Any) -> bytes:
        """Return ``step`` for the learner ranks."""
        raise NotImplementedError

    def unpack(self, packed: bytes) -> Step:
        """Return the step that ``pack`` was given, ready for its first update on this rank."""
        raise NotImplementedError

    def take(self, step: Step) -> list[dict[str, float]]:
        """Take every optimizer step of ``step``; return the metrics of each, empty without rows.

        Raises:
            ModelError: not even a part of a row fits into memory, or too many updates in a row were
                not finite.
        """
        metrics: list[dict[str, float]] = []
        for _ in range(self.passes * len(step.minibatches)):
            if step.size:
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
        metrics = self.before_update()
        self.optimizer.step()
        self.module.zero_grad(set_to_none=True)
        return metrics

    def accumulate(self, step: Step, backward: Backward | None = None) -> Tensor:
        """Leave the gradients of one update over ``step`` and return its loss, detached.

        ``backward`` takes a loss's gradients; None: ``Tensor.backward``. A team takes the whole
        update here and leaves no gradients.

        Raises:
            ModelError: not even a part of a row fits into memory.
            PassTooLargeError: a rank ran out of memory; new ranks will take less at once.
        """
        if self.team is None:
            while not self._fits(step, backward):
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

    def parts(self, rows: Sequence[Any], numbers: Numbers) -> list[tuple[Numbers, bool]]:
        """Return this process's micro-batches of the rows ``numbers``, and whether each counts.

        All ranks make equally many passes: one that has fewer micro-batches than another fills up
        with the shortest row, which does not count. A row's rank does not depend on the budget.
        """
        dealt = self._deal(rows, numbers)
        parts = [(part, True) for part in dealt[self.shards.rank if self.shards else 0]]
        if missing := max(map(len, dealt)) - len(parts):
            shortest = min(numbers, key=lambda number: self.length(rows[number]))
            parts += [(np.array([shortest]), False)] * missing
        return parts

    def run(self, network: Any, compute: Callable[[], Result]) -> Result:
        """Return ``compute()``, one pass through ``network``; a rank gathers its weights for it."""
        return cast(Result, self.shards.run(network, compute)) if self.shards else compute()

    def _deal(self, rows: Sequence[Any], numbers: Numbers) -> list[list[Numbers]]:
        """Return the micro-batches of every rank."""
        ranks = self.shards or self.team
        lengths = [self.length(rows[number]) for number in numbers]
        return [
            [numbers[share[part]] for part in self.together([rows[n] for n in numbers[share]])]
            for share in balance_rows(lengths, ranks.size if ranks else 1)
        ]

    def _padded(self, step: Step, part: Numbers) -> int:
        return self.size([step.rows[number] for number in part])

    def _fits(self, step: Step, backward: Backward | None) -> bool:
        """Add up the gradients and figures of an update; return False when memory ran out."""
        self._sums.clear()
        parts = self.parts(step.rows, step.numbers)
        try:
            with _recompute(self.module) if self._recomputes else contextlib.nullcontext():
                for part, counts in parts:
                    loss, figures = self.share(step, part)
                    (backward or torch.autograd.backward)(loss if counts else 0.0 * loss)
                    if counts:
                        for name, value in {**figures, "loss": loss}.items():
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

    def _make_room(self, step: Step) -> None:
        """Forget what was added up so far, and shrink the largest micro-batch of ``step``."""
        self.module.zero_grad(set_to_none=True)
        gc.collect()
        if self.device.type == "cuda":
            torch.cuda.empty_cache()
        self.out_of_memory += 1
        parts = [part for share in self._deal(step.rows, step.numbers) for part in share]
        tokens, rows = max((self._padded(step, part), len(part)) for part in parts)
        if rows > 1:
            self.budget = max(tokens // 2, 1)
            _logger.warning(
                "memory ran out with %d tokens a micro-batch; going on with %d", tokens, self.budget
            )
            return
        self.longest = tokens * 3 // 4
        self.cut(step, self.longest)
        _logger.warning(
            "memory ran out with one row of %d tokens; rows are cut after %d", tokens, self.longest
        )

    def before_update(self) -> dict[str, float]:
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
                f"{metrics['loss']}, gradient norm {norm}); the last checkpoint is whole. Lower "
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

    def state(self) -> dict[str, Any]:
        """Return the counters, as plain values."""
        counters = {name: getattr(self, name) for name in _COUNTERS}
        return {**counters, "schedule": self.schedule.state()}

    def load_state(self, state: Mapping[str, Any], optimizer: Mapping[str, Any]) -> None:
        """Go on from ``state()`` and the optimizer's ``state_dict()``."""
        self.load_counters(state)
        # How AdamW computes belongs to this device, and the checkpoint may be from another.
        own = {"fused": self.optimizer.defaults["fused"]}
        groups = [group | own for group in optimizer["param_groups"]]
        self.optimizer.load_state_dict({**optimizer, "param_groups": groups})

    def load_counters(self, state: Mapping[str, Any]) -> None:
        """Go on from ``state()`` alone; earlier versions did not save all of it."""
        for name in _COUNTERS:
            setattr(self, name, state.get(name, getattr(self, name)))
        if "schedule" in state:
            self.schedule.load_state(state["schedule"])

    def checkpoint(self, folder: Path) -> dict[str, Any]:
        """Return what ``resume`` needs, for ``torch.save``.

        Weights are those that are trained: a saved model may have them rounded or merged. A team's
        weights and moments go to ``folder/shards`` instead, a few tensors a file, so that no
        process holds them all and any number of ranks can read them.
        """
        saved = {"optimizer": self.optimizer.state_dict(), "state": self.state()}
        if self.team is None:
            return {"trained": trained_weights(self.module), **saved}
        files = self._shard_folder(folder)
        files.mkdir(parents=True)
        for number, names in enumerate(self._packet_names()):
            for kind in ("weights", *_MOMENTS):
                tensors = self.team.gather(self, kind, names)
                save_file(tensors, files / f"{kind}-{number:05d}.safetensors")
        return {"trained": {}, **saved}

    def resume(self, saved: Mapping[str, Any], folder: Path) -> None:
        """Go on from ``checkpoint(folder)``, bit for bit, however many ranks wrote it."""
        self.load_state(saved["state"], {**saved["optimizer"], "state": {}})
        write = partial(self.team.scatter, self) if self.team else self.write_tensors
        for kind, tensors in self._saved_tensors(saved, folder):
            write(kind, tensors)
        if self.team is not None:
            self.team.recall_limits(self)
            self.fetch_weights()

    def fetch_weights(self) -> None:
        """Copy what a team has learned into ``module``; without a team it is there already."""
        if self.team is not None:
            dtype = next(iter(trained_weights(self.module).values())).dtype
            for names in self._packet_names():
                self.write_tensors("weights", self.team.gather(self, "weights", names, dtype))

    def read_tensors(self, kind: str, names: Sequence[str]) -> dict[str, Tensor]:
        """Return this process's part of some weights, or of what AdamW has for them so far.

        ``kind`` is ``weights``, ``step``, ``exp_avg`` or ``exp_avg_sq``.
        """
        tensors = {}
        for name in names:
            weight = self.module.get_parameter(name)
            held = {"weights": weight, **self.optimizer.state.get(weight, {})}
            if kind in held:
                tensors[name] = _local(held[kind])
        return tensors

    def write_tensors(self, kind: str, tensors: Mapping[str, Tensor]) -> None:
        """Take up what ``read_tensors`` returned."""
        for name, tensor in tensors.items():
            target = weight = self.module.get_parameter(name)
            if kind != "weights":
                target = torch.zeros_like(tensor if kind == "step" else weight)
                self.optimizer.state[weight][kind] = target
            _local(target).copy_(tensor)

    def _saved_tensors(
        self, saved: Mapping[str, Any], folder: Path
    ) -> Iterator[tuple[str, dict[str, Tensor]]]:
        """Yield a checkpoint's tensors, a few of one kind at a time."""
        if not saved["trained"]:
            for kind in ("weights", *_MOMENTS):
                for file in sorted(self._shard_folder(folder).glob(f"{kind}-*")):
                    yield kind, load_file(file)
            return
        order = list(trained_weights(self.module))
        moments = {order[number]: state for number, state in saved["optimizer"]["state"].items()}
        for names in self._packet_names():
            yield "weights", {name: saved["trained"][name] for name in names}
            for kind in _MOMENTS:
                yield kind, {name: moments[name][kind] for name in names if name in moments}

    def _packet_names(self) -> list[list[str]]:
        """Return the names of the trained weights, as many together as travel together."""
        names = {weight: name for name, weight in trained_weights(self.module).items()}
        return [[names[weight] for weight in packet] for packet in packets(list(names))]

    def _shard_folder(self, folder: Path) -> Path:
        return folder / "shards" / self.name.replace(" ", "-")

    def _add_adapter(self, rank: int | Mapping[str, Any], seed: int) -> None:
        add_adapter(self.module, rank, seed)


def balance_rows(lengths: Sequence[int], parts: int) -> list[NDArray[np.intp]]:
    """Return which rows each of ``parts`` ranks takes, by their lengths in tokens.

    The longest row is given away first, each to the rank with the least sum of squared lengths.
    Every rank gets a row where there are enough, rank 0 the longest.
    """
    shares: list[list[int]] = [[] for _ in range(parts)]
    loads = [0] * parts
    for number in np.argsort(-np.asarray(lengths, np.int64), kind="stable").tolist():
        least = loads.index(min(loads))
        shares[least].append(number)
        loads[least] += int(lengths[number]) ** 2
    return [np.array(share, np.intp) for share in shares]


def micro_batches(
    lengths: Sequence[int], budget: int, cost: int = MICRO_BATCH_COST["cpu"]
) -> list[NDArray[np.intp]]:
    """Return which rows go together, longest first: the cuts of the sorted rows that cost least.

    ``budget`` is the most tokens of a micro-batch, padding included (a longer row goes alone; 0:
    all rows go together), and ``cost`` that of one more micro-batch, in tokens.
    """
    count = len(lengths)
    if count == 0:
        return []
    order = np.argsort(-np.asarray(lengths), kind="stable")
    if budget == 0:
        return [order]
    # rest[i]: cost of the rows from i on; after[i]: where the micro-batch beginning with i ends.
    rest = np.zeros(count + 1, np.int64)
    after = np.zeros(count, np.intp)
    for first in range(count - 1, -1, -1):
        longest = int(lengths[order[first]])
        most = min(max(budget // max(longest, 1), 1), count - first)
        sizes = np.arange(1, most + 1)
        costs = sizes * longest + cost + rest[first + 1 : first + most + 1]
        best = int(np.argmin(costs))
        rest[first], after[first] = costs[best], first + best + 1
    parts = []
    first = 0
    while first < count:
        parts.append(order[first : after[first]])
        first = int(after[first])
    return parts


def cost_on(device: torch.device) -> int:
    """Return what one more micro-batch costs on ``device``, in tokens."""
    return MICRO_BATCH_COST["cpu" if device.type == "cpu" else "cuda"]


def trained_weights(module: torch.nn.Module) -> dict[str, Tensor]:
    """Return what is trained of ``module``, to go on from: saved models may have it rounded."""
    named = module.named_parameters()
    return {name: parameter.detach() for name, parameter in named if parameter.requires_grad}


def packets(tensors: Sequence[Tensor]) -> Iterator[list[Tensor]]:
    """Yield the tensors in order, as many at once as travel together."""
    packet: list[Tensor] = []
    for tensor in tensors:
        if packet and sum(other.nbytes for other in packet) + tensor.nbytes > PACKET:
            yield packet
            packet = []
        packet.append(tensor)
    if packet:
        yield packet


def learning_device(module: torch.nn.Module, ranks: RankSettings | None) -> torch.device:
    """Return where ``module`` is trained: ranks take a GPU wherever its weights were loaded."""
    if ranks is not None and ranks.sharded and torch.cuda.is_available():
        return torch.device("cuda")
    return next(module.parameters()).device


def autocast_type(
    precision: Literal["auto", "float32", "bfloat16"], device: torch.device
) -> torch.dtype | None:
    """Return the type that matrix products are cast to; None: that of the weights.

    Raises:
        ModelError: bfloat16 was asked for and the device has none.
    """
    on_gpu = device.type == "cuda" and torch.cuda.is_bf16_supported(including_emulation=False)
    if precision == "float32" or (precision == "auto" and not on_gpu):
        return None
    if not on_gpu and device.type != "cpu":
        raise ModelError(
            f"This device ({device.type}) has no bfloat16; set `precision` to float32 or auto"
        )
    return torch.bfloat16


def _local(tensor: Any) -> Tensor:
    """Return the part of a tensor that this process holds, without gradient."""
    local: Tensor = tensor.to_local() if hasattr(tensor, "to_local") else tensor
    return local.detach()


@contextlib.contextmanager
def _recompute(module: torch.nn.Module) -> Iterator[None]:
    """Keep only what goes into each layer, and compute the rest again for the gradients.

    The model's own switch for this acts in training mode alone, and so would its dropout.
    """
    layers = decoder_layers(module)
    for layer in layers:
        layer.forward = partial(checkpoint, layer.forward, use_reentrant=False)
    try:
        yield
    finally:
        for layer in layers:
            del layer.forward
