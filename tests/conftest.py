"""Settings that every test shares: where data and caches are, and one thread per process."""

from __future__ import annotations

import contextlib
import gc
import importlib.util
import itertools
import os
import signal
import sys
import uuid
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings
from startup import fork_server

_REPOSITORY = Path(__file__).resolve().parents[1]
_ENV_TESTS = _REPOSITORY / "tests" / "envs"

os.environ.setdefault("OMP_NUM_THREADS", "1")
# Kernels are named by their sources, so tests share the user's, whichever PZ_CACHE they set.
_CACHES = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")
_USERS_CACHE = Path(os.environ.get("PZ_CACHE") or _CACHES / "pz").expanduser().absolute()
os.environ.setdefault("NUMBA_CACHE_DIR", str(_USERS_CACHE / "kernels"))
# One cache for all runs of this checkout. Never the user's: it may hold downloaded data sets.
os.environ["PZ_CACHE"] = str(_REPOSITORY / ".pytest_cache" / "pz")
# Else every process that a test starts compiles all that it imports of pz.
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
# Ray gives its workers the lowest priority but for a few: beside other tests they would starve.
os.environ.setdefault("RAY_worker_niceness", "0")
_STARTUP = str(_REPOSITORY / "tests" / "support" / "startup")
os.environ["PYTHONPATH"] = os.pathsep.join(filter(None, (_STARTUP, os.environ.get("PYTHONPATH"))))
os.environ["PZ_OFFLINE"] = os.environ["HF_HUB_OFFLINE"] = "1"
# No test cuts the power, so none waits for the disk. This still refuses a closed descriptor.
os.fsync = os.fstat

# A shell starts background jobs with Ctrl-C ignored, and children inherit that; tests that
# interrupt a child need it to be as a terminal would have it.
if signal.getsignal(signal.SIGINT) == signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)
if signal.getsignal(signal.SIGHUP) == signal.SIG_IGN:  # as under nohup
    signal.signal(signal.SIGHUP, signal.SIG_DFL)

# The same examples on every run, and no deadline on a shared machine: a red run is a change of
# ours. To explore afresh: pytest --hypothesis-profile=default.
settings.register_profile(
    "steady", derandomize=True, deadline=None, suppress_health_check=[HealthCheck.too_slow]
)
settings.load_profile("steady")


gc.disable()  # until the tests begin: imports leave no garbage


def pytest_collection_finish() -> None:
    """Leave what the imports made to itself when garbage is collected.

    Every training run collects some, which would take most of a second among half a million objects
    of torch and transformers.
    """
    gc.collect()
    gc.freeze()
    gc.enable()
    from pz_agents.cpu.quick_exit import skip_collection_at_exit

    skip_collection_at_exit()


@pytest.fixture(scope="module", autouse=True)
def _freeze_survivors() -> None:
    """Keep what earlier files imported or cached out of this file's garbage collections."""
    gc.collect()
    gc.freeze()


@pytest.fixture(scope="module", autouse=True)
def _ignore_earlier_mappings():
    """A database that an earlier file has left open would rule out this file's dry runs."""
    with pytest.MonkeyPatch.context() as patch:
        if dry_run := sys.modules.get("pz_agents.sdk.dry_run"):
            list_files = dry_run._list_mapped_files
            earlier = list_files()
            patch.setattr(dry_run, "_list_mapped_files", lambda: list_files() - earlier)
        yield


@pytest.fixture(scope="module")
def no_plots():
    """Runs and tables in this process get no plots, which take longer than a small run."""
    from pz_agents.training.run import draws_plots

    with draws_plots.set(False), pytest.MonkeyPatch.context() as patch:
        patch.setattr("pz_bench.report.plots.files", lambda *_: {})
        yield


@pytest.fixture
def no_forks(monkeypatch):
    """Start new Pythons, for a test of what happens at a process's start."""
    monkeypatch.delenv(fork_server.VARIABLE, raising=False)


@pytest.fixture
def nested_forks(monkeypatch):
    """Use the fork server also for the workers of a worker, as in a part of the doctor."""
    monkeypatch.setenv(fork_server.NESTED, "1")


@contextlib.contextmanager
def _show_data(visible: bool):
    """Hide ``PZ_DATA`` unless ``visible``. Task counts made with the data are not kept."""

    def forget_counts() -> None:
        if visible and (matrix := sys.modules.get("pz_bench.matrix.expansion")):
            matrix._count_tasks.cache_clear()

    with pytest.MonkeyPatch.context() as patch:
        if not visible:
            patch.delenv("PZ_DATA", raising=False)
        forget_counts()
        yield
        forget_counts()


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(collector: pytest.Collector):
    """Import a test file without ``PZ_DATA`` unless it marks a test ``data``.

    Its parameters and skip conditions then see what its tests will see.
    """
    if not isinstance(collector, pytest.Module):
        return (yield)
    with _show_data("pytest.mark.data" in collector.path.read_text("utf-8")):
        report = yield
    _skip_for_what_is_absent(report, collector.path)
    return report


_CAN_FORK = fork_server.is_available()
_servers: dict[frozenset, str] = {}


@contextlib.contextmanager
def _use_fork_server(item: pytest.Item):
    """Name the fork server to a test, unless it is one of ``pz_envs``, which imports no torch.

    The first such test starts it. With ``PZ_TEST_FORKS=0`` every process is a new Python.
    """
    with pytest.MonkeyPatch.context() as patch:
        if _CAN_FORK and not item.path.is_relative_to(_ENV_TESTS):
            variables = fork_server.import_settings(os.environ)  # a library may have set one
            if variables not in _servers:
                stack = contextlib.ExitStack()
                item.config.add_cleanup(stack.close)
                _servers[variables] = stack.enter_context(fork_server.run_server())
            patch.setenv(fork_server.VARIABLE, _servers[variables])
        yield


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item):
    """Hide ``PZ_DATA`` from every test, and its fixtures, that is not marked ``data``.

    A test that needs data without saying so then fails everywhere, not only on a fresh machine.
    """
    with _show_data(item.get_closest_marker("data") is not None), _use_fork_server(item):
        return (yield)


_ABSENT_ENGINES = [
    name for name in ("jericho", "textworld", "minigrid") if not importlib.util.find_spec(name)
]
"""Those that ``tools/install.sh`` has left out, because they could not be built."""


def _skip_for_what_is_absent(report: pytest.CollectReport | pytest.TestReport, path: Path) -> None:
    """Turn a failure into a skip if it names such an engine, or ``/proc``, and that is absent."""
    if not report.failed:
        return
    signs = {} if os.path.isdir("/proc") else {"/proc": "/proc"}
    for engine in _ABSENT_ENGINES:
        signs |= {f"No module named '{engine}": engine, f"`{engine}` is not installed": engine}
    text = str(report.longrepr)
    if absent := next((name for sign, name in signs.items() if sign in text), None):
        report.outcome, report.longrepr = "skipped", (str(path), 0, f"needs {absent}")


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item):
    report = yield
    _skip_for_what_is_absent(report, item.path)
    return report


@pytest.fixture(scope="module", autouse=True)
def _replies_of_file(tmp_path_factory: pytest.TempPathFactory):
    """Give a file's fixtures no paid reply of an earlier mock server that had the same port."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PZ_REPLIES", str(tmp_path_factory.getbasetemp() / f"replies-{uuid.uuid4()}"))
        yield


@pytest.fixture(autouse=True)
def _replies_of_test(_replies_of_file: None):
    """Likewise for each test."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PZ_REPLIES", f"{os.environ['PZ_REPLIES']}/{uuid.uuid4()}")
        yield


@pytest.fixture(autouse=True)
def _stop_journal():
    """A cell that was measured in this process leaves its journal on, which later runs inherit."""
    from pz_envs._file_journal import stop_journal

    yield
    stop_journal()


@pytest.fixture(autouse=True)
def _small_models_on_the_card(request: pytest.FixtureRequest) -> None:
    """Let the small models of a test marked ``gpu`` take the card, also in its child processes."""
    if request.node.get_closest_marker("gpu") is not None:
        request.getfixturevalue("monkeypatch").setenv("PZ_ALWAYS_GPU", "1")


def pytest_runtest_setup(item: pytest.Item) -> None:
    """Skip the tests marked ``data`` or ``gpu`` on a machine without the data sets or a card."""
    if item.get_closest_marker("gpu") is not None:
        import torch

        if not torch.cuda.device_count():
            pytest.skip("needs a CUDA device")
    if item.get_closest_marker("data") is not None and not os.environ.get("PZ_DATA"):
        pytest.skip("needs the real data sets; set PZ_DATA")


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_auto_num_workers(config: pytest.Config) -> int:
    """Return one worker a core, and one more outside ``make test``: many of those tests wait."""
    from pz_envs.platforms import count_cores

    return count_cores() + (config.getoption("part") != "core")


_LONG_FILES = (
    "agents/cluster/test_faults_ray.py",
    "agents/learner/test_ranks.py",
    "agents/runtime/test_ray_addresses.py",
    "agents/cluster/test_faults.py",
    "agents/runtime/test_runtime.py",
    "agents/cluster/test_engines.py",
    "agents/models/test_gguf.py",
    "agents/test_tune.py",
    "agents/training/test_stops.py",
    "integration/test_kill_and_resume.py",
    "envs/test_partners.py",
    "envs/test_scienceworld.py",
    "agents/algorithms/test_ppo_learnability.py",
    "agents/priorzero/ppo/test_priorzero_ppo_runs.py",
    "agents/test_agents_cli.py",
    "agents/cluster/test_pretend_card.py",
    "integration/test_two_nodes.py",
)
"""Files with long tests or costly fixtures; they are dealt to the workers in turn.

The two files about faults mostly wait. Of three workers the same one gets both, so no core idles.
"""


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Let every worker begin with long files, so that these are neither split nor left to the end.

    ``--dist worksteal`` cuts the list into equal parts, and idle workers take from a part's end.
    """
    workers = int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "0"))
    if not workers:
        return
    paths = [_REPOSITORY / "tests" / name for name in _LONG_FILES]
    others = (item for item in items if item.path not in paths)
    ordered: list[pytest.Item] = []
    for worker in range(workers):
        size = (len(items) - len(ordered)) // (workers - worker)
        first = [item for path in paths[worker::workers] for item in items if item.path == path]
        ordered += [*first, *itertools.islice(others, max(size - len(first), 0))]
    items[:] = [*ordered, *others]
