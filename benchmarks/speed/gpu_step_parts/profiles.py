"""Says where a part of a step spends its time, on the card and on the host."""

import sys
import threading
import time
from collections import Counter
from pathlib import Path
from types import FrameType

import torch
from torch.autograd import DeviceType
from torch.profiler import ProfilerActivity

from gpu_step_parts.works import read_clock

_LINES = 12
_INTERVAL_SECONDS = 0.002


class Profile:
    """Records this process from its creation on. Without a card, torch's operators are kernels."""

    def __init__(self) -> None:
        self._has_card = torch.cuda.is_available()
        activity = ProfilerActivity.CUDA if self._has_card else ProfilerActivity.CPU
        self._profiler = torch.profiler.profile(activities=[activity])
        self._profiler.start()
        self._host_seconds: Counter[str] = Counter()
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._sample_stacks, daemon=True)
        self._began = read_clock()
        self._thread.start()

    def finish(self, title: str) -> str:
        """Stop recording, and return the costliest kernels and host functions."""
        seconds = read_clock() - self._began
        self._stopped.set()
        self._thread.join()
        self._profiler.stop()
        kernel_seconds: Counter[str] = Counter()
        calls: Counter[str] = Counter()
        # `key_averages` would take minutes for the kernels of 2,000 decoding steps.
        for event in self._profiler.profiler.kineto_results.events():
            if not self._has_card or event.device_type() == DeviceType.CUDA:
                name = event.name()
                kernel_seconds[name] += event.duration_ns() / 1e9
                calls[name] += 1
        total = f"{kernel_seconds.total():.2f} s in {calls.total():,} kernels"
        lines = [f"{title}: {seconds:.2f} s under the profiler, with {total}"]
        for name, spent in kernel_seconds.most_common(_LINES):
            lines.append(f"  kernel {spent:6.3f} s {calls[name]:>7} x {_shorten(name)}")
        for name, spent in self._host_seconds.most_common(_LINES):
            lines.append(f"  host   {spent:6.3f} s {name}")
        return "\n".join(lines)

    def _sample_stacks(self) -> None:
        last, main = time.time(), threading.main_thread().ident
        positions: dict[int, tuple[int, int]] = {}
        while not self._stopped.wait(_INTERVAL_SECONDS):
            elapsed, last = time.time() - last, time.time()
            for thread, frame in sys._current_frames().items():
                position = (id(frame), frame.f_lasti)
                has_moved = positions.get(thread, position) != position  # else it waits for work
                positions[thread] = position
                if thread == main or (has_moved and thread != threading.get_ident()):
                    self._host_seconds[_name_function(frame)] += elapsed


def _name_function(innermost: FrameType) -> str:
    """Return pz's innermost function on a stack; a wait for the card counts as its time too."""
    frame: FrameType | None = innermost
    while frame is not None and not frame.f_globals.get("__name__", "").startswith("pz_"):
        frame = frame.f_back
    code = (frame or innermost).f_code
    return f"{'/'.join(Path(code.co_filename).parts[-2:])}: {code.co_qualname}"


def _shorten(kernel: str) -> str:
    for noise in ("void ", "at::native::", "(anonymous namespace)::", "c10::"):
        kernel = kernel.replace(noise, "")
    return kernel[:100]
