"""A pytest plugin that marks the further inputs of a test, which only ``make test-all`` runs.

The mark ``sweep_all_but`` takes the ids of the cases that stay; the others get the mark ``sweep``.
"""

import pytest


@pytest.hookimpl(wrapper=True)
def pytest_pycollect_makeitem(name):
    cases = yield
    if isinstance(cases, list) and cases and (mark := cases[0].get_closest_marker("sweep_all_but")):
        kept = {f"{name}[{case_id}]" for case_id in mark.args}
        unknown = kept - {case.name for case in cases}
        if unknown and not cases[0].config.getoption("seeds", None):  # seeds are in the ids
            pytest.fail(f"sweep_all_but names {min(unknown)}, which is no case", pytrace=False)
        for case in cases:
            if case.name not in kept:
                case.add_marker(pytest.mark.sweep)
    return cases
