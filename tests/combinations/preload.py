"""Imported by the fork server, so that no command, worker or cell pays for imports and kernels."""

import contextlib
import importlib
import pkgutil

import pz_agents
import pz_bench
from pz_agents.training.run import draws_plots
from pz_bench.report import plots

for package in (pz_agents, pz_bench):
    for module in pkgutil.walk_packages(package.__path__, f"{package.__name__}."):
        if not any(word in module.name for word in ("ray", "tune", "vllm")):
            with contextlib.suppress(ImportError):
                importlib.import_module(module.name)

for choose in (False, True, "whole"):
    options = {"choose": choose, "max_new_tokens": 4}
    agent = pz_agents.load_agent("zeroshot", model=pz_agents.load_model("mini"), kwargs=options)
    list(pz_agents.play_held_out(agent, "pz/NumberLine-v0", 1))

# Plots would take half of the time.
draws_plots.set(False)
plots.files = lambda *_: {}
