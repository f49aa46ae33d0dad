"""Mistakes that pass on a CPU. Each makes a patch of pz, to show that it is noticed on the card."""

import contextlib
from dataclasses import replace
from functools import partial
from unittest import mock

import torch

from pretend_card import engine
from pz_agents.learner import micro_batch, policy, sharding
from pz_agents.llm_rl import trl_arguments
from pz_agents.models.transformers import TransformersModel
from pz_agents.priorzero import prior_trainer

_micro_batch, _mismatch, _prepare = (
    policy.micro_batch,
    policy.mismatch,
    policy.PolicyUpdater.prepare,
)


def _mask_on_host(*arguments):
    batch = _micro_batch(*arguments)
    return replace(batch, mask=batch.mask.cpu())


def _zeros_without_device(flat, mask):
    return torch.zeros(mask.shape, dtype=flat.dtype).masked_scatter(mask, flat)


def _old_on_host(updater, step):
    step = _prepare(updater, step)
    step.old = step.old.cpu()
    return step


def _numpy_without_cpu(log_probs, *others):
    log_probs.detach().numpy()
    return _mismatch(log_probs, *others)


def _sum_on_host(shards, value):
    total = torch.tensor(float(value))
    torch.distributed.all_reduce(total)
    return float(total)


def _optimizer_left_behind(shards, device, optimizers, move=sharding.Shards.move):
    move(shards, device, optimizers if device == "cpu" else [])


def _defaults_of_the_cpu(args):
    return type(args)(args.output_dir, use_cpu=True)


@contextlib.contextmanager
def _full_card():
    full = RuntimeError("CUDA Error: out of memory at csrc/cumem_allocator.cpp:139")
    with engine.installed(), mock.patch.object(engine.Engine, "wake_up", side_effect=full):
        yield


def _patch(*arguments):
    return partial(mock.patch.object, *arguments)


MISTAKES = {
    "mask on the host": _patch(policy, "micro_batch", _mask_on_host),
    "zeros without a device": _patch(micro_batch, "at_mask", _zeros_without_device),
    "old log-probs on the host": _patch(policy.PolicyUpdater, "prepare", _old_on_host),
    "numpy without cpu": _patch(policy, "mismatch", _numpy_without_cpu),
    "host tensor for NCCL": _patch(sharding.Shards, "add_up", _sum_on_host),
    "optimizer left behind": _patch(sharding.Shards, "move", _optimizer_left_behind),
    "defaults of the CPU": _patch(trl_arguments, "_default_arguments", _defaults_of_the_cpu),
    "weights ignored": _patch(TransformersModel, "load_state"),
    "engines unchecked": _patch(prior_trainer, "EngineProbe", lambda *_: None),
    "full card": _full_card,
}
