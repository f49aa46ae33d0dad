"""Runs the checks of ``_nodes.py`` on a Ray cluster: one task on each node, all at once.

A node is asked only about the processes that fit its resources, and only until it has passed. The
task starts as an actor does, with the driver's working folder, variables and module path.
"""

import contextlib
import logging
import os
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

from pz_agents.runtime._interface import NodeCheck, Resources
from pz_agents.runtime._nodes import (
    SAME_PZ,
    Problem,
    Reference,
    inspect_needs,
    mark_folder,
    report_problems,
)
from pz_agents.runtime._ray_start import INSTALL
from pz_agents.runtime._variables import adopt_variables, list_variables
from pz_envs._version import VERSION
from pz_envs.errors import require
from pz_envs.process import module_path
from pz_envs.process_child import outcome

_CHECK_SECONDS = 1800.0
"""A node may have to download a model, or to hash one."""

_logger = logging.getLogger(__name__)


def describe_driver() -> dict[str, Any]:
    """Return the arguments of ``follow_driver`` for a process that this one starts."""
    return {"path": module_path(), "folder": os.getcwd(), "variables": list_variables()}


def follow_driver(path: list[str], folder: str, variables: Mapping[str, str] | None) -> None:
    """Take the driver's module path behind our own, its variables, and its folder if it is here."""
    sys.path += [entry for entry in path if entry not in sys.path]
    sys.path[:] = module_path()  # Ray puts the driver's folder before Python's library
    with contextlib.suppress(OSError):
        os.chdir(folder)
    adopt_variables(variables)


def name_node(node: Mapping[str, Any]) -> str:
    """Return the host, address and id of an entry of ``ray.nodes()``."""
    host, address = node["NodeManagerHostname"], node["NodeManagerAddress"]
    return f"{host} ({address}, node {node['NodeID'][:8]})"


class NodeChecker:
    """Checks nodes; see ``Runtime.check_nodes``. ``wait`` is ``RayRuntime.wait``.

    Attributes:
        passed: the ids of the nodes that need no further check.
    """

    def __init__(
        self,
        wait: Callable[[Any, float], None],
        checks: Sequence[NodeCheck],
        folder: Path | None,
        needs_folder: bool,
    ) -> None:
        self._ray = require("ray", INSTALL)
        self._wait, self._checks = wait, checks
        self._folder, self._needs_folder = folder, needs_folder
        self.passed: set[str] = set()

    def check(self, node_id: str | None = None) -> None:
        """Check one node, or all. One that dies meanwhile has not passed, and raises nothing.

        Raises:
            ConfigError: some differ from this machine.
        """
        alive = (node for node in self._ray.nodes() if node["Alive"])
        wanted = (node for node in alive if node_id in (None, node["NodeID"]))
        nodes = []
        for node in wanted:
            if not any(_fits(check.resources, node) for check in self._checks):
                self.passed.add(node["NodeID"])
            elif node["NodeID"] not in self.passed:
                nodes.append(node)
        if not nodes:
            return
        _logger.info("checking %s", ", ".join(map(name_node, nodes)))
        with mark_folder(self._folder) as marker:
            answers = self._ask(nodes, marker)
        answered = [node for node in nodes if node["NodeID"] in answers]
        report_problems({name_node(node): answers[node["NodeID"]] for node in answered})
        self.passed.update(answers)

    def _ask(self, nodes: Sequence[Mapping[str, Any]], marker: str) -> dict[str, list[Problem]]:
        """Return the problems of each node that is still alive, by its id."""
        shared = {"marker": marker, "is_required": self._needs_folder}
        installation = NodeCheck("pz_agents.runtime._nodes:Installation", shared, Resources(0.0))
        references = [Reference(check) for check in (installation, *self._checks)]
        strategies = require("ray.util.scheduling_strategies", INSTALL)
        task = self._ray.remote(num_cpus=0, max_calls=1, max_retries=0)(_inspect_node)
        pending = {}
        for node in nodes:
            asked = [item for item in references if _fits(item.check.resources, node)]
            checks = [(item.check.factory, item.check.kwargs) for item in asked]
            strategy = strategies.NodeAffinitySchedulingStrategy(node["NodeID"], soft=False)
            ref = task.options(scheduling_strategy=strategy).remote(describe_driver(), checks)
            pending[node["NodeID"]] = ref, asked
        until = time.monotonic() + _CHECK_SECONDS
        errors, answers = self._ray.exceptions, {}
        for node_id, (ref, asked) in pending.items():
            with contextlib.suppress(errors.NodeDiedError, errors.TaskUnschedulableError):
                answers[node_id] = self._read_answer(ref, asked, until)
        return answers

    def _read_answer(self, ref: Any, asked: Sequence[Reference], until: float) -> list[Problem]:
        errors = self._ray.exceptions
        self._wait(ref, until)
        try:
            outcomes = self._ray.get(ref, timeout=max(until - time.monotonic(), 0.0))
        except (errors.RayTaskError, errors.RuntimeEnvSetupError) as error:
            cause = str(error).strip().splitlines()[-1]
            return [Problem(f"it cannot import pz {VERSION} ({cause}). {SAME_PZ}")]
        except (TimeoutError, errors.WorkerCrashedError, errors.OutOfMemoryError) as error:
            # One game that hangs or crashes must not stop a whole matrix.
            self._ray.cancel(ref, force=True)
            return [Problem(f"its check did not finish ({type(error).__name__})", is_error=False)]
        problems: list[Problem] = []
        for reference, (has_report, report) in zip(asked, outcomes, strict=True):
            if has_report:
                problems += reference.compare(report)
            else:
                _, message = report
                problems.append(Problem(message))
        return problems


def _inspect_node(driver: dict[str, Any], checks: list[tuple[str, Any]]) -> list[Any]:
    os.environ["CUDA_VISIBLE_DEVICES"] = ""  # the task has reserved no GPU
    follow_driver(**driver)
    return [outcome(inspect_needs, *check) for check in checks]


def _fits(resources: Resources, node: Mapping[str, Any]) -> bool:
    amounts = {"CPU": resources.cpus, "GPU": resources.gpus, **resources.custom}
    return all(node["Resources"].get(name, 0) >= amount for name, amount in amounts.items())
