"""The folders of the search side say what runs: only PriorZero runs code of ``priorzero/``."""

import sys
from pathlib import Path

import pytest

import pz_agents

PACKAGE = Path(pz_agents.__file__).parent
SHORT = {
    "env": "pz/NumberLine-v0",
    "steps": 2,
    "episodes_per_step": 10,
    "max_turns": 4,
    "eval_episodes": 1,
    "verdict_episodes": 2,
}
SMALL = {
    "unizero": {"max_updates": 1},
    "planner": {"width": 8, "layers": 1, "updates": 1, "warm_start": {"steps": 1}},
    "priorzero": {"max_updates": 1, "preset": "cpu", "steps": 1, "turns_per_step": 8},
}


def trace_folders(algorithm, out):
    """Train and play a short run; return the folders of ``pz_agents`` whose functions it calls."""
    files, monitoring = set(), sys.monitoring

    def note(code, _offset):
        files.add(code.co_filename)
        return monitoring.DISABLE  # once for each function is enough

    monitoring.use_tool_id(monitoring.PROFILER_ID, "folders")
    monitoring.register_callback(monitoring.PROFILER_ID, monitoring.events.PY_START, note)
    monitoring.set_events(monitoring.PROFILER_ID, monitoring.events.PY_START)
    monitoring.restart_events()
    try:
        pz_agents.train(**SHORT | SMALL[algorithm], algorithm=algorithm, out=out)
        pz_agents.play_held_out(pz_agents.load_agent(out), SHORT["env"], 1)
    finally:
        monitoring.free_tool_id(monitoring.PROFILER_ID)
    paths = (path for path in map(Path, files) if path.is_relative_to(PACKAGE))
    return {path.relative_to(PACKAGE).parts[0] for path in paths}


@pytest.mark.usefixtures("no_plots")
@pytest.mark.parametrize("algorithm", SMALL)
def test_only_priorzero_runs_its_folder(algorithm, tmp_path):
    folders = trace_folders(algorithm, tmp_path / "run")
    assert algorithm in folders
    assert ("priorzero" in folders) == (algorithm == "priorzero")
