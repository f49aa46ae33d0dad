"""Updaters in the shapes of Qwen2.5, and the bytes that they hold."""

from __future__ import annotations

import contextlib
import gc
import re
import tempfile
import warnings
import weakref
from collections.abc import Iterator, Mapping
from pathlib import Path
from types import SimpleNamespace
from typing import Any, NamedTuple
from unittest.mock import patch

import numpy as np
import torch
from torch._subclasses import FakeTensorMode
from torch.distributed.tensor import DTensor
from torch.testing._internal.distributed.fake_pg import FakeStore
from torch.utils._python_dispatch import TorchDispatchMode
from torch.utils._pytree import tree_leaves
from transformers import AutoModelForCausalLM, Qwen2Config

from pz_agents.algorithms.rows import TrainRow
from pz_agents.learner.critic import policy_and_critic
from pz_agents.learner.memory import Machine, Shape, plan_memory
from pz_agents.learner.sharding import Shards
from pz_agents.training.settings import TrainSettings
from tests.support.written_out import written_out

aten = torch.ops.aten


class Case(NamedTuple):
    """A model, the tokens of its rows, and settings of the run."""

    name: str
    shape: Shape
    tokens: int
    settings: Mapping[str, Any]


KL = {"options": {"beta": 0.01}}

PPO = {"algorithm": "ppo", "options": {"critic_update_steps": 1}}


class Meter(TorchDispatchMode):
    """Counts the bytes of all storages that are alive, and their ``peak``."""

    def __init__(self) -> None:
        super().__init__()
        self.now = self.peak = 0
        self._sizes: dict[int, int] = {}
        self._fake_mode = torch._guards.active_fake_mode()

    def count(self, storage: torch.UntypedStorage) -> None:
        """Take note of a new storage, or of its new size."""
        key = id(storage)
        if key not in self._sizes:
            weakref.finalize(storage, self._forget, key)
        self.now += storage.nbytes() - self._sizes.get(key, 0)
        self._sizes[key] = storage.nbytes()
        self.peak = max(self.peak, self.now)

    def _forget(self, key: int) -> None:
        self.now -= self._sizes.pop(key)

    def __torch_dispatch__(
        self, operation: Any, types: Any, args: Any = (), kwargs: Any = None
    ) -> Any:
        """Run an operation and count what it returns."""
        if DTensor in types:
            return NotImplemented  # it comes again, on the shards
        run = without_values if self._fake_mode else with_values
        result = run(operation, args, kwargs or {})
        for tensor in tree_leaves(result):
            # DTensor works out shapes on tensors of its own, which take no memory.
            ours = getattr(tensor, "fake_mode", None) is self._fake_mode
            if isinstance(tensor, torch.Tensor) and ours and not tensor.is_meta:
                self.count(tensor.untyped_storage())
        return result


def with_values(operation: Any, args: Any, kwargs: Any) -> Any:
    """Run an operation; products of bfloat16 in float32 blocks, as most CPUs are slow at them."""
    if operation is not aten.mm.default or args[0].dtype != torch.bfloat16:
        return operation(*args, **kwargs)
    left, right = args
    product = left.new_empty(len(left), right.shape[1])
    left = left.float()
    for block, columns in zip(product.split(128, 1), right.split(128, 1), strict=True):
        block.copy_(left @ columns.float())
    return product


def without_values(operation: Any, args: Any, kwargs: Any) -> Any:
    """Run an operation on fake tensors; where it needs values, every number is 1."""
    if operation is aten._local_scalar_dense.default:
        return 1.0 if args[0].is_floating_point() else True
    if operation is aten.equal.default:
        return True
    if operation is aten.masked_scatter_backward.default:
        return args[0].new_empty(args[2])
    if operation is aten.index.Tensor and getattr(args[1][0], "dtype", None) == torch.bool:
        tensor, [mask] = args
        return tensor.new_empty(mask.numel(), *tensor.shape[mask.ndim :])
    return operation(*args, **kwargs)


@contextlib.contextmanager
def metered(*, meta: bool) -> Iterator[Meter]:
    """Count the tensors that are made meanwhile; with ``meta`` they have no values."""
    resize = torch.UntypedStorage.resize_

    def resize_and_count(storage: torch.UntypedStorage, size: int) -> None:
        resize(storage, size)  # how FSDP2 frees gathered weights
        meter.count(storage)

    with contextlib.ExitStack() as stack:
        if meta:
            mode = stack.enter_context(FakeTensorMode(allow_non_fake_inputs=True))
            # A module with fake weights could otherwise be neither copied nor cast.
            mode.__deepcopy__ = lambda _: mode
            stack.enter_context(patch("torch.utils.swap_tensors", torch.Tensor.data.__set__))
            stack.enter_context(warnings.catch_warnings(action="ignore", category=UserWarning))
            # For fake tensors transformers would make an attention mask that real ones do not get.
            stack.enter_context(patch("transformers.masking_utils.is_tracing", lambda *_: False))
            for user in ("learner.policy", "models._trie_scores"):  # the trial needs values
                stack.enter_context(patch(f"pz_agents.{user}.reads_tries", lambda _: True))
        meter = stack.enter_context(Meter())
        stack.enter_context(patch.object(torch.UntypedStorage, "resize_", resize_and_count))
        yield meter


def write_case(case: Case, folder: Path) -> TrainSettings:
    """Write the model's configuration to ``folder``; return settings as they are on a GPU."""
    shape = case.shape
    head = min(shape.keys, 128)
    Qwen2Config(
        vocab_size=shape.vocabulary,
        hidden_size=shape.width,
        intermediate_size=shape.inner,
        num_hidden_layers=shape.layers,
        num_attention_heads=shape.queries // head,
        num_key_value_heads=shape.keys // head,
        max_position_embeddings=case.tokens,
        tie_word_embeddings=shape.tied,
    ).save_pretrained(folder)
    values = {"env": "pz/Countdown-v0", "steps": 2, "model": str(folder), "engines": 1}
    values |= {"precision": "bfloat16", "gradient_checkpointing": True}
    values |= {"max_tokens_per_microbatch": case.tokens}
    return written_out(TrainSettings, {**values, **case.settings})


def make_updaters(settings: TrainSettings, shards: Shards | None, device: str = "cpu") -> list[Any]:
    """Return the updaters of a model with random weights, after a first short update."""
    config = Qwen2Config.from_pretrained(settings.model)
    with torch.device(device):
        network = AutoModelForCausalLM.from_config(config, dtype=torch.bfloat16)
    policy: Any = SimpleNamespace(network=network, origin=None)
    updaters = list(filter(None, policy_and_critic(settings, policy, shards=shards)))
    for updater in updaters:
        updater._warned_of_gap = True  # nobody sampled these rows
    update(updaters, 4, settings.learner_ranks)
    return updaters


def update(updaters: list[Any], tokens: int, rows: int) -> None:
    """Take one update of each network, on rows whose tokens were all sampled but the first."""
    ones, mask = np.ones(tokens, np.float32), np.arange(tokens) > 0
    texts = ((first + np.arange(tokens, dtype=np.int32)) % 64 for first in range(rows))
    unshared = [TrainRow(ids, mask, -ones, ids, ids, ones, "", "") for ids in texts]
    for updater in updaters:
        targets = {"values": [ones] * rows, "returns": [ones] * rows}
        updater.take(updater.step_rows(unshared, targets))
        assert not updater.skipped


def resident(name: str) -> int:
    """Return the bytes that this process holds (``VmRSS``), or has held at most (``VmHWM``)."""
    return 1024 * int(re.findall(rf"{name}:\s*(\d+)", Path("/proc/self/status").read_text())[0])


class Bytes(NamedTuple):
    """Between updates and at the peak, planned and measured; and how much the process grew."""

    planned_rest: int
    rest: int
    planned_peak: int
    peak: int
    growth: int


def measure(case: Case, *, meta: bool) -> Bytes:
    """Return what the plan says of the first rank, and what it holds."""
    gc.collect()
    before = resident("VmRSS")
    with contextlib.ExitStack() as stack:
        settings = write_case(case, Path(stack.enter_context(tempfile.TemporaryDirectory())))
        plan = plan_memory(settings, Machine.parse("16x1000"))
        ranks = settings.learner_ranks
        torch.distributed.init_process_group("fake", store=FakeStore(), rank=0, world_size=ranks)
        stack.callback(torch.distributed.destroy_process_group)
        shards = Shards(torch.device("cpu")) if settings.sharded else None
        meter = stack.enter_context(metered(meta=meta))
        updaters = make_updaters(settings, shards)
        gc.collect()
        rest = meter.peak = meter.now
        with contextlib.suppress(OSError):
            Path("/proc/self/clear_refs").write_text("5")  # forgets the peak of loading
        update(updaters, case.tokens, 2 * ranks)
    held = sum(plan.learner.get(name, 0) for name in ("weights", "optimizer", "reference"))
    return Bytes(held, rest, plan.learner_bytes, meter.peak, resident("VmHWM") - before)
