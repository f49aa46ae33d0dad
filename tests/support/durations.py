"""A pytest plugin that marks tests as slow by their measured time.

``tests/durations.json`` has the seconds of every test that is not negligible, and
``pytest --record-durations`` renews those of the tests that it runs. A test's time includes its
share of the fixtures that it has in common with others.
"""

import json
import time
from collections import Counter, defaultdict
from pathlib import Path

import pytest

RECORD = Path(__file__).parents[1] / "durations.json"

SLOW_SECONDS = 0.5
"""A test that took longer is slow, unless it has the mark ``quick``."""

REPORTED_SECONDS = 5.0
"""A test that is not slow and takes longer is named at the end."""

_LEAST_SECONDS = 0.5

_fixture_seconds = {}


def pytest_addoption(parser):
    parser.addoption("--record-durations", action="store_true", help=f"renew {RECORD.name}")


def pytest_configure(config):
    if not hasattr(config, "workerinput"):
        config.pluginmanager.register(Durations())


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items):
    """Set the marks before ``-m`` reads them."""
    seconds = json.loads(RECORD.read_text("utf-8"))
    for item in items:
        is_long = seconds.get(item.nodeid, 0) > SLOW_SECONDS
        if item.get_closest_marker("network") or (is_long and not item.get_closest_marker("quick")):
            item.add_marker(pytest.mark.slow)


@pytest.hookimpl(wrapper=True)
def pytest_fixture_setup(fixturedef):
    began = time.perf_counter()
    try:
        return (yield)
    finally:
        if fixturedef.scope != "function":
            _fixture_seconds[fixturedef.argname] = time.perf_counter() - began


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item):
    report = yield
    report.fixtures, report.fixture_seconds = list(item.fixturenames), dict(_fixture_seconds)
    _fixture_seconds.clear()
    return report


class Durations:
    """Adds up the reports of all workers."""

    def __init__(self):
        self.own, self.shared, self.fixtures, self.unmarked = Counter(), defaultdict(float), {}, []

    def pytest_runtest_logreport(self, report):
        if not hasattr(report, "fixtures"):  # its worker has crashed
            return
        test, file = report.nodeid, report.nodeid.partition("::")[0]
        self.own[test] += report.duration - sum(report.fixture_seconds.values())
        self.fixtures[test] = [(file, name) for name in report.fixtures]
        for name, seconds in report.fixture_seconds.items():
            self.shared[file, name] = max(self.shared[file, name], seconds)
        if report.when == "call" and not {"slow", "quick", "sweep"} & report.keywords.keys():
            self.unmarked.append(test)

    def pytest_terminal_summary(self, terminalreporter, config):
        users = Counter(name for names in self.fixtures.values() for name in names)
        seconds = {
            test: self.own[test] + sum(self.shared[name] / users[name] for name in names)
            for test, names in self.fixtures.items()
        }
        if config.getoption("record_durations"):
            merged = json.loads(RECORD.read_text("utf-8")) | seconds
            kept = {
                test: round(value, 1)
                for test, value in sorted(merged.items())
                if value >= _LEAST_SECONDS and (config.rootpath / test.partition("::")[0]).exists()
            }
            RECORD.write_text(json.dumps(kept, indent=0) + "\n", "utf-8")
        elif long := [test for test in self.unmarked if seconds[test] > REPORTED_SECONDS]:
            terminalreporter.section("not marked as slow; see --record-durations")
            for test in long:
                terminalreporter.line(f"{seconds[test]:5.1f} s {test}")
