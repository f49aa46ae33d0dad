"""Kernels work whatever happens to their cache on disk."""

import errno
import signal
import sys
import threading
import time
from types import ModuleType

import numpy as np
import pytest

numba = pytest.importorskip("numba")

from pz_agents.cpu import _numba_cache  # noqa: E402
from pz_agents.cpu.kernel_cache import compile_kernel  # noqa: E402
from pz_agents.interrupt import Terminated  # noqa: E402
from pz_agents.training.progress import Progress  # noqa: E402
from pz_envs.files import locked  # noqa: E402

SOURCE = """
from pz_agents.cpu.kernel_cache import compile_kernel

@compile_kernel()
def add(number):
    return number + {}
"""


@pytest.fixture
def load(tmp_path, monkeypatch):
    """Returns the kernel that adds ``term``, as a new process would have it."""
    monkeypatch.setattr(numba.config, "CACHE_DIR", str(tmp_path / "cache"))
    monkeypatch.setattr(_numba_cache._OptionalCache, "_warned", False)

    def run(term, folder="one", name="kernel", **imported):
        source = tmp_path / folder / f"{name}.py"
        source.parent.mkdir(exist_ok=True)
        source.write_text(SOURCE.format(term))
        module = ModuleType(name)
        vars(module).update(imported, __file__=str(source))
        monkeypatch.setitem(sys.modules, name, module)
        exec(compile(source.read_text(), str(source), "exec"), vars(module))
        return module.add

    return run


def test_installations_share_the_users_cache(load, tmp_path, monkeypatch):
    monkeypatch.setattr(numba.config, "CACHE_DIR", "")
    monkeypatch.setenv("PZ_CACHE", str(tmp_path / "user"))
    assert (load(1, "one")(1), load(5, "two")(1)) == (2, 6)
    again = load(1, "three")
    assert again(1) == 2
    assert again.stats.cache_hits
    assert again.stats.cache_path.startswith(str(tmp_path / "user" / "kernels"))


def test_kernel_follows_what_it_imports(load):
    for term, constant in ((1, 10), (2, 10), (2, 20)):
        kernel = load("inner(SHIFT)", inner=load(term, name="inner"), SHIFT=constant)
        assert kernel(0) == term + constant


@pytest.mark.parametrize("suffix", ["nbi", "nbc"])
def test_a_damaged_file_is_named_once_and_replaced(load, tmp_path, caplog, suffix):
    assert load(1)(1) == 2
    (damaged,) = tmp_path.rglob(f"*.{suffix}")
    damaged.write_bytes(b"")
    assert load(1)(1) == 2
    assert caplog.text.count(str(damaged.parent)) == 1
    again = load(1)
    assert again(1) == 2
    assert again.stats.cache_hits


def test_a_full_disk_stops_nothing_and_leaves_no_old_code_in_use(load, monkeypatch, caplog):
    def refuse(*_):
        raise OSError(errno.EFBIG, "File too large")

    assert load(1)(1) == 2
    with monkeypatch.context() as patch:
        patch.setattr("numba.core.caching.IndexDataCacheFile._save_data", refuse)
        assert load(10)(1) == 11
    assert "NUMBA_CACHE_DIR" in caplog.text
    assert load(10)(1) == 11


def test_a_kernel_that_another_compiles_is_waited_for_and_the_status_says_so(load, tmp_path):
    assert load(1)(1) == 2
    (lock,) = tmp_path.rglob("*.lock")
    kernel, progress = load(1), Progress(steps=2, max_turns=1)
    waiting = threading.Thread(target=kernel, args=(1,), daemon=True)
    with progress.phase("playing", 1):
        with locked(lock):
            waiting.start()
            until = time.monotonic() + 60
            while "compiling kernels, once" not in progress.describe():
                assert time.monotonic() < until
                time.sleep(0.05)
            assert not kernel.signatures
        waiting.join(60)
        assert kernel.stats.cache_hits
        assert "compiling" not in progress.describe()


@pytest.mark.parametrize("name", ["_CacheLocator", "CompileResultCacheImpl", "FunctionCache"])
def test_kernels_compile_without_numbas_class(load, name, monkeypatch, caplog):
    monkeypatch.delattr(f"numba.core.caching.{name}")
    monkeypatch.delitem(sys.modules, _numba_cache.__name__)
    assert (load(1)(1), load(5)(1)) == (2, 6)
    [warning] = caplog.messages
    assert name in warning


def test_signal_during_a_kernel_raises_its_own_exception(tmp_path, monkeypatch):
    monkeypatch.setattr(numba.config, "CACHE_DIR", str(tmp_path))

    @compile_kernel()
    def two_arrays(size):
        roots = np.empty(size)
        for index in range(size):
            roots[index] = index**0.5
        return roots, np.empty(1)

    def terminate(*_):
        raise Terminated

    def compute_until_signal():
        signal.setitimer(signal.ITIMER_VIRTUAL, 0.002)
        while True:
            two_arrays(1_000_000)

    two_arrays(1)
    before = signal.signal(signal.SIGVTALRM, terminate)
    try:
        for _ in range(5):
            with pytest.raises(Terminated):
                compute_until_signal()
    finally:
        signal.signal(signal.SIGVTALRM, before)
