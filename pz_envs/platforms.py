"""What differs between Linux (with WSL) and macOS: cores, memory, open files, installers.

Other modules ask here instead of making calls that only one platform has. It needs the standard
library alone. What depends on torch's build and the CPU's instructions is in
``pz_agents.cpu.features``.
"""

import contextlib
import math
import os
import resource
import shutil
import sys
import threading
import time
from collections.abc import Iterable, Iterator
from pathlib import Path

SHARED_MEMORY = "/dev/shm"
"""The folder whose files are shared memory. macOS has none."""

_OWN_CGROUPS, _CGROUPS = Path("/proc/self/cgroup"), Path("/sys/fs/cgroup")

_OPEN_FILES = 10_240
"""The most that macOS grants a process by default (its ``OPEN_MAX``)."""

_MEMORY_POLL_SECONDS = 0.1

_COMPILER = ("sudo apt-get install gcc make", "xcode-select --install")
_INSTALL_COMMANDS = {
    "gcc": _COMPILER,
    "make": _COMPILER,
    "java": ("sudo apt-get install default-jre-headless", "brew install --cask temurin"),
}
"""For each program, the command on Debian and Ubuntu and the one on macOS."""


def is_macos() -> bool:
    """Return whether this is macOS."""
    return sys.platform == "darwin"


def count_cores() -> int:
    """Return the number of cores that this process may use, also in a container or SLURM job."""
    affinity = getattr(os, "sched_getaffinity", None)
    limits = [len(affinity(0)) if affinity else os.cpu_count() or 1]
    limits += _slurm_numbers("SLURM_CPUS_ON_NODE")
    for folder in _list_cgroups("cpu"):
        quota = _read_numbers(folder, "cpu.max", "cpu.cfs_quota_us", "cpu.cfs_period_us")
        if len(quota) == 2:  # microseconds of CPU time, and the period that they are for
            limits.append(math.ceil(quota[0] / quota[1]))
    return min(limits)


def host_memory() -> int:
    """Return the bytes of memory that this process may use, also in a container or SLURM job."""
    limits = [os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")]
    for folder in _list_cgroups("memory"):
        limits += _read_numbers(folder, "memory.max", "memory.limit_in_bytes")
    limits += [size << 20 for size in _slurm_numbers("SLURM_MEM_PER_NODE")]
    if len(share := _slurm_numbers("SLURM_MEM_PER_CPU", "SLURM_CPUS_ON_NODE")) == 2:
        limits.append(math.prod(share) << 20)
    return min(limits)


def _list_cgroups(controller: str) -> Iterator[Path]:
    """Yield the folders of this process's control group and of its ancestors, in v1 and v2."""
    try:
        lines = _OWN_CGROUPS.read_text().splitlines()
    except OSError:
        return
    for line in lines:
        controllers, _, group = line.partition(":")[2].partition(":")
        if not controllers or controller in controllers.split(","):
            path = Path(group.lstrip("/"))
            yield from (_CGROUPS / controllers / part for part in (path, *path.parents))


def _read_numbers(folder: Path, *names: str) -> list[int]:
    """Return the positive numbers in those of the files that exist; "max" and -1 mean no limit."""
    words: list[str] = []
    for name in names:
        with contextlib.suppress(OSError):
            words += (folder / name).read_text().split()
    return _positive(words)


def _slurm_numbers(*names: str) -> list[int]:
    return _positive(os.environ.get(name, "") for name in names)


def _positive(words: Iterable[str]) -> list[int]:
    return [int(word) for word in words if word.isdecimal() and int(word)]


def free_shared_memory() -> int:
    """Return the bytes that are free in ``SHARED_MEMORY``; 0 where it cannot be used."""
    return shutil.disk_usage(SHARED_MEMORY).free if os.access(SHARED_MEMORY, os.W_OK) else 0


def install_program_command(program: str) -> str:
    """Return the command that installs ``gcc``, ``make`` or ``java`` on this platform."""
    return _INSTALL_COMMANDS[program][is_macos()]


def raise_open_file_limit() -> None:
    """Raise the soft limit on open files, as far as the hard limit allows. Children inherit it.

    macOS starts with 256, and each episode in progress may hold a child process or a connection.
    """
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = _OPEN_FILES if hard == resource.RLIM_INFINITY else min(hard, _OPEN_FILES)
    if soft != resource.RLIM_INFINITY and soft < wanted:
        with contextlib.suppress(ValueError, OSError):
            resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))


def limit_memory(megabytes: int) -> None:
    """Limit the memory of this process, and forbid core dumps.

    On Linux, allocations beyond this much address space fail. macOS does not enforce that limit,
    so there a thread ends the process when its resident memory has passed it.
    """
    limit = megabytes * 2**20
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    if is_macos():
        threading.Thread(target=_exit_beyond, args=(limit,), daemon=True).start()
    else:
        with contextlib.suppress(ValueError, OSError):  # a lower hard limit is in force
            resource.setrlimit(resource.RLIMIT_AS, (limit, limit))


def _exit_beyond(limit: int) -> None:
    """End this process when its peak resident memory exceeds ``limit``; macOS counts bytes."""
    while resource.getrusage(resource.RUSAGE_SELF).ru_maxrss <= limit:
        time.sleep(_MEMORY_POLL_SECONDS)
    os.write(2, f"MemoryError: the process took more than {limit // 2**20} MiB\n".encode())
    os._exit(1)


def read_boot_id() -> str:
    """Return an id that all containers of one running Linux share; empty on other systems."""
    try:
        with open("/proc/sys/kernel/random/boot_id", encoding="ascii") as file:
            return file.read().strip()
    except OSError:
        return ""
