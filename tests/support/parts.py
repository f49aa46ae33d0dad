"""A pytest plugin whose ``--part NAME`` collects only some folders.

Every test file is in one of ``PARTS``, or else in ``rest``. The part ``core`` cuts across them: it
has the folders of ``make test``, and ``non-core`` all others.
"""

import functools
from pathlib import Path

TESTS = Path(__file__).parents[1]


def _in_agents(names):
    return tuple(f"agents/{name}/" for name in names.split())


PARTS = {
    "envs": ("envs/",),
    "bench": ("bench/",),
    "search": _in_agents(
        "acting baselines go_explore planner priors priorzero search unizero worldmodel"
    ),
    "language": _in_agents("algorithms data llm_rl models pretraining prompting rollout sdk"),
    "cluster": _in_agents("cluster learner runtime"),
}
CORE = (
    *("envs/", "bench/", "integration/"),
    *_in_agents("algorithms data llm_rl rollout sdk search unizero worldmodel"),
)


@functools.cache
def list_parts(file):
    """Return the names of the parts that have a test file."""
    path = file.as_posix().removeprefix(f"{TESTS.as_posix()}/")
    names = [name for name, folders in PARTS.items() if path.startswith(folders)] or ["rest"]
    return [*names, "core" if path.startswith(CORE) else "non-core"]


def pytest_addoption(parser):
    names = [*PARTS, "rest", "core", "non-core"]
    parser.addoption("--part", choices=names, help="collect only its folders")


def pytest_ignore_collect(collection_path, config):
    part = config.getoption("part")
    if part and collection_path.is_file() and part not in list_parts(collection_path):
        return True
    return None  # False would overrule the `collect_ignore` of a folder
