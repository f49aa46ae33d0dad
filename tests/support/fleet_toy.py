"""What tests of runtimes and fleets put into other processes: workers and engines that break.

And a Ray of a certain size, and by how much the weights of two runs differ.

Faults happen once: whoever makes the mark first has the fault.
"""

import contextlib
import hashlib
import os
import time

import toy_envs

from pz_agents.cluster.engine import Engine
from pz_agents.errors import ModelError
from pz_agents.llm_rl.worker import RolloutWorker
from pz_agents.runtime import connect

ENGINE_MARK = "engine-mark"
"""A file in the folder of the engine's model."""


def weights_apart(left, right):
    """Return the largest difference between the policies in the folders of two runs."""
    from safetensors.torch import load_file

    one, two = (load_file(folder / "policy" / "model.safetensors") for folder in (left, right))
    return max(float((one[name] - two[name]).abs().max()) for name in one)


@contextlib.contextmanager
def two_gpus(cpus):
    """Start a Ray that counts two GPUs, whatever this machine has."""
    import pytest  # not in the processes that import this file

    from pz_agents.runtime._ray_start import start_local_ray

    ray = pytest.importorskip("ray", reason="needs pz-agents[ray]")
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("CUDA_VISIBLE_DEVICES", "0,1")
        start_local_ray(num_cpus=cpus, num_gpus=2)
        yield
        ray.shutdown()


def by_place(completions):
    """Rewards that always differ, so that every step moves the weights."""
    return [number % 3 + len(text) / 10 for number, text in enumerate(completions)]


def first_to_ask(mark):
    """Return whether nobody made this mark before."""
    try:
        os.close(os.open(mark, os.O_CREAT | os.O_EXCL))
    except FileExistsError:
        return False
    return True


class ParityEnv(toy_envs.ParityEnv):
    """Has three tasks, and may break."""

    tasks = 3

    def __init__(self, fault="", mark="", **kwargs):
        """Take a fault: ``die`` at the mark, ``third`` of the tasks, or ``always``."""
        super().__init__()
        self._fault, self._mark = fault, mark

    def _advance(self, command):
        outcome = super()._advance(command)
        if "die" in self._fault and self._turn == 2 and first_to_ask(self._mark):
            os.kill(os.getpid(), 9)
        if self._fault == "always" or ("third" in self._fault and self._task_id == "parity-0"):
            raise RuntimeError("the engine broke")
        return outcome


class ClientWorker(RolloutWorker):
    """Asks a model that somebody serves; its weights are not a run's business."""

    def play(self, batch, tasks, version, weights):
        """Play with the weights that the model has."""
        self._host.version = version
        return super().play(batch, tasks, version, None)


class MarkedEngine(Engine):
    """Breaks once, at the mark in its model's folder."""

    asked = loaded = 0

    def __init__(self, model, **given):
        """Remember where the mark goes."""
        super().__init__(model, **given)
        self.mark = os.path.join(model, ENGINE_MARK)


class DyingEngine(MarkedEngine):
    """Dies by SIGKILL in the middle of its third request, once."""

    def generate(self, requests, wanted):
        """Sample, and die before the answer is sent."""
        self.asked += 1
        done = super().generate(requests, wanted)
        if self.asked == 3 and first_to_ask(self.mark):
            os.kill(os.getpid(), 9)
        return done


class HangingEngine(MarkedEngine):
    """Hangs in the middle of its third request, once."""

    def generate(self, requests, wanted):
        """Sample, and never send the answer."""
        self.asked += 1
        done = super().generate(requests, wanted)
        if self.asked == 3 and first_to_ask(self.mark):
            time.sleep(3600)
        return done


class HalfLoadedEngine(MarkedEngine):
    """Dies by SIGKILL when the first half of its second weights is in place, once."""

    def load(self, weights, version):
        """Load, but for the last half."""
        self.loaded += 1
        if self.loaded == 2 and first_to_ask(self.mark):
            state = self.model.network.state_dict()
            for tensor in list(state.values())[: len(state) // 2]:
                tensor.fill_(0.5)
            os.kill(os.getpid(), 9)
        return super().load(weights, version)


class Told(Engine):
    """Tells what it holds and how it came; breaks where version 4 or 5 is to arrive."""

    received = loaded = 0

    def load(self, weights, version):
        """Count."""
        self.loaded += 1
        return super().load(weights, version)

    def receive(self, kinds, version):
        """Count; engine 1 loses its way to the weights before version 4, and dies of version 5."""
        if self.number == 1 and version == 4:
            self._group = self._shared = None
        if self.number == 1 and version == 5:
            os.kill(os.getpid(), 9)
        self.received += 1
        return super().receive(kinds, version)

    def __init__(self, model, number, **given):
        """Remember which it is."""
        super().__init__(model, number, **given)
        self.number = number

    def told(self):
        """Return the version, a digest of all weights, and how often they came each way."""
        return [self.version, checksum(self.model.network), self.received, self.loaded]


class HangingWorker:
    """Plays nothing; hangs the first time that it is asked."""

    def __init__(self, settings, engines, number):
        """Find the mark among the settings."""
        self.mark = settings["env_kwargs"]["mark"]

    def play(self, number, places, version, weights):
        """Return no episodes, or never."""
        if first_to_ask(self.mark):
            time.sleep(3600)
        return []


class Thing:
    """A small object to call."""

    def __init__(self, number, base=0):
        """Take a number and where the sum begins."""
        if base < 0:
            raise ModelError(f"base is {base}")
        self.number, self.total = number, base

    def add(self, amount):
        """Return the number and the sum so far."""
        self.total += amount
        return [self.number, self.total]

    def size(self, data):
        """Return how many bytes came."""
        return len(data)

    def back(self, value):
        """Return what came."""
        return value

    def sleep(self, seconds):
        """Take so long."""
        time.sleep(seconds)
        return seconds

    def raise_model_error(self):
        """Raise an error of pz."""
        raise ModelError("no such model")

    def raise_key_error(self):
        """Raise an error that is not of pz."""
        raise KeyError("x")

    def ask(self, address):
        """Return the answer of another thing."""
        return connect(address).call("add", 10)


def checksum(module) -> str:
    """Return a digest of every bit of ``module``'s parameters, worked out where they are."""
    import torch

    sums = []
    for parameter in module.parameters():
        bits = parameter.detach().contiguous()
        whole = bits.view(torch.int32 if bits.element_size() == 4 else torch.int16)
        sums.append(int(whole.sum(dtype=torch.int64)))
    return hashlib.sha256(repr(sums).encode()).hexdigest()
