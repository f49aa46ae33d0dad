"""A pytest plugin that runs the tests of learning with several seeds and prints their margins.

A test of learning takes the fixture ``expect``, which gives it the mark ``learning``, and the
parameter ``seed``. Seeds 1 and 2 are a sweep, unless the whole test is; ``--seeds`` chooses others.
"""

import inspect
import operator
import re
from collections import defaultdict

import pytest

_RELATIONS = {">": operator.gt, ">=": operator.ge, "<": operator.lt, "<=": operator.le}


def pytest_addoption(parser):
    parser.addoption("--seeds", help="seeds for the tests of learning, as 0,1,2; prints margins")


def pytest_generate_tests(metafunc):
    if "expect" not in metafunc.fixturenames:
        return
    given = metafunc.config.getoption("seeds")
    usual = "0" if metafunc.definition.get_closest_marker("sweep") else "0,1,2"
    seeds = [
        pytest.param(
            seed,
            id=f"seed{seed}" if seed else pytest.HIDDEN_PARAM,
            marks=pytest.mark.sweep if seed and not given else (),
        )
        for seed in map(int, (given or usual).split(","))
    ]
    metafunc.parametrize("seed", seeds)


def pytest_itemcollected(item):
    if "expect" in getattr(item, "fixturenames", ()):
        item.add_marker(pytest.mark.learning)


@pytest.fixture
def expect(request, seed):
    """Return a function that asserts and notes the margin: ``expect(success, ">=", 0.9)``."""

    def check(value, relation, threshold):
        __tracebackhide__ = True
        value, threshold = float(value), float(threshold)
        margin = value - threshold if ">" in relation else threshold - value
        test = re.sub(rf"\[seed{seed}\]|seed{seed}-|-seed{seed}(?=\])", "", request.node.name)
        place = f"{request.path.name}:{inspect.currentframe().f_back.f_lineno} {test}"
        claim = f"{value:.3g} {relation} {threshold:.3g}"
        request.node.user_properties.append(("margin", (place, margin, claim, seed)))
        if not _RELATIONS[relation](value, threshold):
            pytest.fail(f"not {claim}, with seed {seed}")

    return check


def pytest_terminal_summary(terminalreporter, config):
    if not config.getoption("seeds"):
        return
    margins = defaultdict(list)
    for outcome in ("passed", "failed"):
        for report in terminalreporter.getreports(outcome):
            for name, noted in report.user_properties:
                if name == "margin":
                    margins[noted[0]].append(noted[1:])
    terminalreporter.section("smallest margin over the seeds")
    for place, noted in sorted(margins.items()):
        margin, claim, seed = min(noted)
        terminalreporter.line(f"{margin:7.3f}  {claim} (seed {seed})  {place}")
