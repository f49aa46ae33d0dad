"""Learner ranks that show what they hold, and ranks that fail."""

from __future__ import annotations

import gc
import os
from pathlib import Path

import safetensors.torch
import torch

from pz_agents.learner.ranks import Rank


def live_bytes() -> int:
    """The bytes of all tensors that this process has made and still holds, whoever holds them."""
    gc.collect()
    tensors = [item for item in gc.get_objects() if issubclass(type(item), torch.Tensor)]
    tensors += [item.grad for item in tensors if item.is_leaf and item.grad is not None]
    storages = [getattr(item, "_local_tensor", item).untyped_storage() for item in tensors]
    return sum({storage.data_ptr(): storage.nbytes() for storage in storages}.values())


def before_steps(updater, look) -> None:
    """Call ``look`` with the gradients by name whenever the optimizer is about to step."""
    named = updater.module.named_parameters
    updater.optimizer.register_step_pre_hook(
        lambda *_: look({name: p.grad for name, p in named() if p.grad is not None})
    )


class OpenRank(Rank):
    """Gives the last update's gradients as the kind ``grad``, and says what it holds."""

    def build(self, *arguments):
        self._updaters, self._gradients, self._step = {}, {}, None
        super().build(*arguments)
        for updater in self._updaters.values():
            before_steps(updater, lambda grads, name=updater.name: self._keep(name, grads))

    def _keep(self, name, gradients):
        self._gradients[name] = {key: grad.to_local() for key, grad in gradients.items()}

    def read(self, name, kind, names, dtype):
        if kind != "grad":
            return super().read(name, kind, names, dtype)
        return safetensors.torch.save({k: t.clone() for k, t in self._gradients[name].items()})

    def pid(self):
        return os.getpid()

    def held(self):
        return live_bytes()

    def refuse(self, tokens):
        """Let the last rank's allocator refuse passes of more than ``tokens``."""

        def look(layer, inputs):
            if inputs[0].shape[:2].numel() > tokens:
                torch.empty(2**60, dtype=torch.uint8)

        policy = self._updaters["policy"]
        if self._number == policy.shards.size - 1:
            policy.module.model.layers[0].register_forward_pre_hook(look)


class DyingRank(Rank):
    """Rank 1 dies before each update of the policy for which the model's folder has a mark."""

    def update(self, name, counters, *step):
        mark = Path(self._updaters[name].settings.model).with_name(f"die-{counters['updates']}")
        if self._number == 1 and name == "policy" and mark.exists():
            mark.unlink()
            os.kill(os.getpid(), 9)
        return super().update(name, counters, *step)
