"""A small trial of what a run on several GPUs needs, for ``pz-agents doctor gpu``.

This process and a child become two ranks of a process group: NCCL on two GPUs, else gloo. This one
broadcasts changed weights. The child is an engine: it reloads them and must then score as they do.
"""

from __future__ import annotations

import contextlib
from pathlib import Path
from typing import Any

import numpy as np
import torch

from pz_agents.cluster.engine import own_device
from pz_agents.cluster.placement import local_devices
from pz_agents.cluster.process_group import Group, backend_for, open_group
from pz_agents.models import load_model, vllm
from pz_agents.runtime import Call, Resources, open_runtime
from pz_envs.errors import InfraError

_MODEL = "tiny"
_TEXT = "You are in a kitchen."
_GROUP_SECONDS = 120.0
_WEIGHT_SCALE = 0.5


def rehearse(logs: Path) -> str:
    """Run the trial and return what it did; the child's log goes into the folder ``logs``.

    Raises:
        PzError: a step failed, or the engine does not answer with the new weights.
    """
    model: Any = load_model(_MODEL)
    old = _score(model)
    state = {name: _WEIGHT_SCALE * value for name, value in model.network.state_dict().items()}
    model.load_state(state)
    new = _score(model)
    devices = local_devices()
    resources = Resources(devices=(devices[1 % len(devices)],) if devices else ())
    with contextlib.closing(open_runtime("local", logs=logs)) as runtime:
        [engine] = runtime.spawn(f"{__name__}:TrialEngine", 1, resources)
        device, sampler = runtime.call(engine, "describe").result()
        calls: list[Call] = []

        def invite(arguments: list[list[Any]]) -> None:
            shapes = [[name, list(value.shape)] for name, value in state.items()]
            calls.append(runtime.call(engine, "reload", arguments[0], shapes))

        def watch(error: RuntimeError | None) -> None:
            if calls[0].done():
                calls[0].result()

        ranks = [own_device(), device]
        group = open_group(ranks, runtime.host(), _GROUP_SECONDS, invite, watch)
        group.send([value.float() for value in state.values()])
        scores = np.array(calls[0].result())
        group.close()
    # Rounding differs between the two, so the test is which weights the answer is nearer to.
    if not np.abs(scores - new).sum() < np.abs(scores - old).sum() / 4:
        raise InfraError(f"{sampler} took broadcast weights and does not answer as they do")
    backend = backend_for(ranks)
    return f"two ranks met over {backend}, broadcast weights, and {sampler} reloaded them"


class TrialEngine:
    """The child's side of the trial. It uses vLLM where that is installed and can run."""

    def __init__(self, number: int) -> None:
        self._uses_vllm = vllm.available() and (bool(local_devices()) or vllm.runs_on_cpu())
        spec = f"vllm:{_MODEL}?memory=0.1&batch=1&context=64" if self._uses_vllm else _MODEL
        self._model: Any = load_model(spec)
        self._group: Group | None = None

    def describe(self) -> list[str]:
        """Return the device and the library that samples."""
        return [own_device(), "vLLM" if self._uses_vllm else "transformers"]

    def reload(self, arguments: list[Any], shapes: list[tuple[str, list[int]]]) -> list[float]:
        """Join the group, take its weights, and return the log-probs of the trial's text."""
        self._group = Group(*arguments)  # it stays open: rank 0 may still be sending
        tensors = self._group.receive([torch.empty(shape, device="meta") for _, shape in shapes])
        if self._uses_vllm:  # as an engine does that shares its GPU with a learner
            self._model.sleep()
            self._model.wake()
        self._model.load_state(dict(zip((name for name, _ in shapes), tensors, strict=True)))
        return list(map(float, _score(self._model)))


def _score(model: Any) -> Any:
    ids = model.encode(_TEXT)
    return model.score(ids[:1], [ids[1:]])[0]
