"""The policy's updater on TRL's models: their layers and head, accelerate's ranks, torch's files.

``PolicyUpdater`` still cuts the rows into micro-batches, computes the loss, and skips an update
that is not finite. Every rank has all rows and makes equally many passes.
"""

import contextlib
import warnings
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import torch
from numpy.typing import NDArray
from torch import Tensor
from torch.distributed.checkpoint.filesystem import FileSystemReader
from torch.distributed.checkpoint.state_dict import (
    get_optimizer_state_dict,
    set_optimizer_state_dict,
)
from torch.distributed.checkpoint.state_dict_loader import load
from torch.distributed.checkpoint.state_dict_saver import save
from torch.distributed.fsdp import FSDPModule
from torch.nn.parallel import DistributedDataParallel

from pz_agents.algorithms.rows import TrainRow
from pz_agents.algorithms.targets import TaughtRow
from pz_agents.learner.batching import Indices
from pz_agents.learner.logits import pick_in_chunks
from pz_agents.learner.micro_batch import MicroBatch, at_mask
from pz_agents.learner.policy import PolicyUpdater
from pz_agents.learner.sharding import Shards
from pz_agents.learner.shared_prefixes import trie_batches
from pz_agents.learner.state import trained_weights
from pz_agents.learner.uniform_kl import UniformDivergences
from pz_agents.models._trie_scores import Arithmetic
from pz_agents.models.network.architecture import split_at_switch
from pz_agents.models.network.trie_layers import TrieLayers, reads_tries
from pz_agents.training.settings import TrainSettings
from pz_envs.errors import ConfigError

CPU_STATES = 2**23
"""Most tokens x width x layers of a trie on a CPU: 0.6 GB of activations. Tuned on SmolLM2-135M."""


class RunUpdater(PolicyUpdater):
    """The updater as the run sees it: it writes checkpoints.

    With learner ranks it passes all work to their ``team``. Else a ``TrlUpdater`` does it.
    """

    _is_packed = False
    """One process on a CPU reads tries, as ``choose=whole`` does anywhere. Others pad."""

    def _reads_tries(self) -> bool:
        return (self._is_packed or self.settings.choose == "whole") and super()._reads_tries()

    def _choose_kernels(self) -> None:
        """Keep TRL's own."""
        self.is_fast = False
        self._arithmetic = Arithmetic(self.autocast, sharded=self.shards is not None)

    def checkpoint(self, folder: Path) -> dict[str, Any]:
        """Write weights and optimizer to ``folder/shards``, and return the counters."""
        self.write_state(self._shard_folder(folder))
        return {"trained": {}, "optimizer": {}, "state": self.state()}

    def resume(self, saved: Mapping[str, Any], folder: Path) -> None:
        """Go on from ``checkpoint(folder)``, bit for bit, however many ranks wrote it."""
        self.load_counters(saved["state"])
        self.read_state(self._shard_folder(folder))

    def write_state(self, folder: Path) -> None:
        """Let the ranks write the trained weights and the optimizer's state."""
        assert self.team is not None
        self.team.write_shards(self, folder, ())

    def read_state(self, folder: Path) -> None:
        """Let the ranks read what ``write_state`` wrote."""
        assert self.team is not None
        self.team.read_shards(self, folder)
        self.team.recall_limits(self)


class TrlUpdater(RunUpdater):
    """Trains the policy of TRL's ``trainer``, alone or as one of several ranks.

    ``network`` is the transformers model in the trainer's, which may be peft's wrapper.
    """

    def __init__(self, trainer: Any, network: Any, settings: TrainSettings) -> None:
        self._trainer, self._is_restricted = trainer, False
        accelerator = trainer.accelerator
        shards = _Ranks(accelerator) if settings.sharded else None
        super().__init__(
            network, settings, reference=network if trainer.beta else None, shards=shards
        )
        has_own_kernels = "model_init_kwargs" in settings.trl  # a trie would replace its attention
        self._is_packed = self._is_wide_on_cpu and not has_own_kernels and reads_tries(network)
        trainer.create_optimizer()
        self._wrapped, optimizer = accelerator.prepare(trainer.model, trainer.optimizer)
        self.optimizer = optimizer.optimizer
        self._wrapped.eval()
        if trainer.ref_model is not None:
            self.reference = trainer.ref_model.eval()

    def _add_adapter(self, rank: int | Mapping[str, Any], seed: int) -> None:
        """Add nothing: TRL has."""

    def parts(self, rows: Sequence[TrainRow], indices: Indices) -> list[tuple[Indices, bool]]:
        """Return this process's micro-batches; all ranks choose the same head, by all ``rows``."""
        if any(isinstance(row, TaughtRow) for row in rows):
            raise ConfigError("`backend=trl` cannot learn from a teacher's rows; set backend=pz")
        self._is_restricted = any(len(row.allowed) or row.token_masks for row in rows)
        return super().parts(rows, indices)

    def make_microbatches(self, rows: Sequence[TrainRow]) -> list[Indices]:
        """Return which rows make a micro-batch; a trie on a CPU stays within ``CPU_STATES``."""
        if not self._is_packed:
            return super().make_microbatches(rows)
        config = self.module.config
        budget = min(self.budget, CPU_STATES // (config.hidden_size * config.num_hidden_layers))
        lengths = [len(row.ids) for row in rows]
        return split_at_switch(self.module, lengths, trie_batches(rows, budget))

    def per_token(
        self, rows: Sequence[TrainRow], measure: str = "measure"
    ) -> list[NDArray[np.float32]]:
        """Return [L] the method ``measure`` of each row; a rank leaves other ranks' rows empty."""
        measured = super().per_token(rows, measure)
        for part in self._wrapped.modules():  # the head stays gathered until a backward pass
            if isinstance(part, FSDPModule):
                part.reshard()
        return measured

    def _pass(self, *, is_last: bool) -> contextlib.AbstractContextManager[Any]:
        # Not for FSDP2, which would keep whole gradients meanwhile.
        if isinstance(self._wrapped, DistributedDataParallel) and not is_last:
            return self._wrapped.no_sync()
        return contextlib.nullcontext()

    def _backward(self, loss: Tensor) -> None:
        # DDP and FSDP2 average over the ranks, and the loss is a share of the whole update's.
        accelerator = self._trainer.accelerator
        accelerator.backward(loss * accelerator.num_processes)

    def _log_probs(
        self, batch: MicroBatch, module: Any = None, *, is_trained: bool = False
    ) -> tuple[Tensor, Tensor, Tensor | None]:
        """Return log-probs [B, L] and entropies [N] by the trainer's policy, or by ``module``."""
        if any(row.choices for row in batch.rows):
            return super()._log_probs(batch, module, is_trained=is_trained)
        model = network = module or self.module
        if network is self.module:
            model = self._wrapped if is_trained else self._trainer.model
        mask, ids, inputs = batch.mask, batch.sampled_ids, {"input_ids": batch.ids}
        rows, columns = batch.predicting.nonzero(as_tuple=True)
        with self._arithmetic.products(self.device), contextlib.ExitStack() as stack:
            if self._is_packed and len(ids):
                trie, nodes = batch.trie
                layers = TrieLayers(network, trie, self.device)
                stack.enter_context(layers.replace())
                inputs, rows, columns = layers.inputs, 0 * rows, torch.from_numpy(nodes)
            if not self._is_restricted:
                hook = partial(_keep_states, rows, columns)
                stack.enter_context(network.base_model.register_forward_hook(hook))
                output = model(**inputs, shift_labels=ids[None], fused_lm_head=True)
                entropies = output.log_probs if output.entropy is None else output.entropy
                return at_mask(output.log_probs[0], mask), entropies[0], None
            kept, columns = torch.unique(columns, return_inverse=True)
            logits = model(**inputs, logits_to_keep=kept, use_cache=False).logits[rows, columns]
        head = torch.nn.Identity()
        log_probs, entropies = pick_in_chunks(
            self.module,
            head,
            logits,
            ids,
            self.settings.temperature,
            is_trained and self._entropy_gradient,
            batch.allowed,
            batch.token_masks,
        )
        if not (is_trained and self.settings.uniform_kl):
            return at_mask(log_probs, mask), entropies, None
        divergences = UniformDivergences(batch.rows, mask, self.settings.temperature)
        divergences.add_tokens(self.module, head, logits, mask.nonzero().cpu().numpy())
        return at_mask(log_probs, mask), entropies, divergences.values

    def write_state(self, folder: Path) -> None:
        """Write this process's part of the trained weights and of the optimizer's state."""
        with _allow_one_process():
            save(self._saved_state(bool(self.optimizer.state)), checkpoint_id=folder)

    def read_state(self, folder: Path) -> None:
        """Read this process's part of what any number of ranks wrote."""
        names = FileSystemReader(folder).read_metadata().state_dict_metadata
        state = self._saved_state(any(name.startswith("optimizer.") for name in names))
        with _allow_one_process():
            load(state, checkpoint_id=folder)
        if "optimizer" in state:
            set_optimizer_state_dict(self.module, self.optimizer, state["optimizer"])

    def _saved_state(self, has_moments: bool) -> dict[str, Any]:
        state: dict[str, Any] = {"weights": trained_weights(self.module)}
        if has_moments:  # asking a fresh optimizer for its state makes it take a step
            state["optimizer"] = get_optimizer_state_dict(self.module, self.optimizer)
        return state


class _Ranks(Shards):
    """accelerate's processes, as an updater and a learner rank ask for them."""

    def __init__(self, accelerator: Any) -> None:
        self._accelerator, self.device = accelerator, accelerator.device
        self.rank, self.size = accelerator.process_index, accelerator.num_processes

    def add(self, network: Any, dtype: torch.dtype | None) -> None:
        """Do nothing: accelerate places the networks."""

    def run(self, network: torch.nn.Module, compute: Callable[[], Any]) -> Any:
        """Return ``compute()``."""
        return compute()

    def clip(self, parameters: Sequence[Any], max_norm: float) -> float:
        """Scale gradients down, and return their norm over all ranks."""
        norm = self._accelerator.clip_grad_norm_(parameters, max_norm) if parameters else 0.0
        return float(whole_tensor(norm))


def whole_tensor(tensor: Any) -> Any:
    """Return a tensor that FSDP2 has sharded, gathered from all ranks; any other as it is."""
    return tensor.full_tensor() if hasattr(tensor, "full_tensor") else tensor


def _keep_states(rows: Tensor, columns: Tensor, body: Any, inputs: Any, output: Any) -> None:
    """Pass on only N last hidden states: without Triton, TRL's head scores all that it gets."""
    output.last_hidden_state = output.last_hidden_state[rows, columns][None]


@contextlib.contextmanager
def _allow_one_process() -> Iterator[None]:
    with warnings.catch_warnings():
        warnings.filterwarnings("ignore", "torch.distributed is disabled")
        yield
