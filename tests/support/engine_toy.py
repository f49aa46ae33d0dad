"""What tests of shared engines put into other processes."""

import os
import sys
import threading
import time


class Here:
    """An object of this process as ``connect`` would return it."""

    def __init__(self, target):
        """Take the object."""
        self._target = target

    def call(self, method, *args, timeout=0.0):
        """Call a method."""
        return getattr(self._target, method)(*args)


class Meeting:
    """Calls that meet, wait, or count how many are served side by side."""

    def __init__(self, number, count=1):
        """Take how many calls a meeting needs."""
        self._barrier = threading.Barrier(count)
        self._lock, self._now, self._most = threading.Lock(), 0, 0

    def meet(self):
        """Return when enough calls are here."""
        self._barrier.wait(120)
        return True

    def most(self, seconds):
        """Stay for so long; return the most calls that were here at once."""
        with self._lock:
            self._now += 1
            self._most = max(self._most, self._now)
        time.sleep(seconds)
        with self._lock:
            self._now -= 1
        return self._most


class Idle:
    """A worker that is never asked to play."""

    def __init__(self, settings, engines, number):
        """Take what a worker gets."""


class Member:
    """A process with a GPU of its own in a group."""

    def __init__(self, number):
        """Take the second GPU."""
        os.environ["CUDA_VISIBLE_DEVICES"] = "1"

    def receive(self, host, port, backend, sizes):
        """Join as rank 1; return the sums of the tensors that come."""
        import torch

        from pz_agents.cluster.process_group import Group

        group = Group(1, 2, host, port, backend, 120.0)
        found = [torch.empty(size) for size in sizes]
        group.receive_into(found)
        return [float(each.sum()) for each in found]


class Noisy:
    """Writes to both streams, and fails in several ways."""

    def __init__(self, number, broken=False):
        """Fail at once if ``broken``."""
        sys.stdout.write("to stdout\n")
        os.write(2, b"to stderr\n")
        assert not broken

    def fail(self):
        """Raise an error that is not pz's."""
        raise AssertionError("no luck")

    def refuse(self):
        """Raise an error about a setting."""
        from pz_envs.errors import ConfigError

        raise ConfigError("a wrong setting")

    def ask(self, address, method):
        """Call another process."""
        from pz_agents.runtime import connect

        return connect(address).call(method)

    def visible_gpus(self):
        """Return which GPUs this process sees."""
        return os.environ.get("CUDA_VISIBLE_DEVICES")

    def hang(self):
        """Never answer."""
        threading.Event().wait()

    def crash(self):
        """End by a signal, as native code does."""
        import resource

        resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
        os.abort()
