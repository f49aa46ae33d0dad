"""Compares the nodes of a cluster with the driver, and writes the message about their differences.

A ``NodeCheck`` names an object with the methods of ``Needs``. It is built on each node and on the
driver, and the facts that it describes must be equal. What fails on the driver too is no fault of
a node: the run reports it in its usual way. ``_ray_nodes.py`` asks the nodes.
"""

import contextlib
import importlib.metadata
import logging
import os
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from pkgutil import resolve_name
from typing import Any, NamedTuple, Protocol

from pz_agents.runtime._interface import NodeCheck
from pz_envs._file_journal import hash_if_present, is_below, list_accesses, record_files
from pz_envs._version import VERSION, hash_packages
from pz_envs.errors import ConfigError

SAME_PZ = "Install the same pz there, and start Ray from its environment"
COPY = "Copy it to the same path there, or keep it in a shared folder or PZ_CACHE"

_MACHINE_SETTINGS = ("/etc/", "/run/", "~/.config/")
_LIBRARIES = ("torch", "transformers", "tokenizers", "numpy", "gymnasium")
_MAX_LINES = 8

_logger = logging.getLogger(__name__)


class Fact(NamedTuple):
    """A value that all nodes share, and the fix if one differs. If optional, that only warns."""

    value: str
    fix: str
    is_required: bool = True


class Problem(NamedTuple):
    """One difference of a node, with its fix."""

    text: str
    is_error: bool = True


class Needs(Protocol):
    """What some of a run's processes need of their node."""

    def list_trials(self) -> Mapping[str, Callable[[], object]]:
        """Return calls that must not raise, by what each does. They may download what is needed."""

    def describe(self) -> Mapping[str, Fact]:
        """Return the facts by their subject; what this machine lacks is left out."""


class Installation:
    """The ``Needs`` of every process: pz, its libraries, and the folder with the file ``marker``.

    Unless the folder ``is_required``, a node that does not share it only causes a warning.
    """

    def __init__(self, marker: str, is_required: bool) -> None:
        self._marker, self._is_required = marker, is_required

    def list_trials(self) -> Mapping[str, Callable[[], object]]:
        """Return no calls."""
        return {}

    def describe(self) -> Mapping[str, Fact]:
        """Return the versions, and whether the folder is shared."""
        facts = {"pz": Fact(f"{VERSION} ({hash_packages('pz_envs', 'pz_agents')})", SAME_PZ)}
        for library in _LIBRARIES:
            with contextlib.suppress(importlib.metadata.PackageNotFoundError):
                version = importlib.metadata.version(library).partition("+")[0]
                fix = f"Run there: pip install {library}=={version}"
                facts[library] = Fact(version, fix, is_required=False)
        if self._marker:
            folder = os.path.dirname(self._marker)
            state = "writable" if os.access(folder, os.W_OK) else "read-only"
            facts[f"the folder {folder}"] = Fact(
                state if os.path.exists(self._marker) else "not shared",
                "Choose a folder that every node mounts under the same path",
                self._is_required,
            )
        return facts


@contextlib.contextmanager
def mark_folder(folder: Path | None) -> Iterator[str]:
    """Yield the path of a new file in ``folder``, which only nodes that share it can see."""
    if folder is None:
        yield ""
        return
    folder.mkdir(parents=True, exist_ok=True)
    with tempfile.NamedTemporaryFile(prefix=".probe-", dir=folder.resolve()) as marker:
        yield marker.name


def inspect_needs(factory: str, kwargs: Mapping[str, Any]) -> dict[str, Any]:
    """Return this node's report for one check.

    It has the trials' ``failures``, the ``files`` that users' code read in them, and the ``facts``.
    """
    with record_files():
        needs: Needs = resolve_name(factory)(**kwargs)
        failures = {name: _find_failure(trial) for name, trial in needs.list_trials().items()}
        accesses = list_accesses()
    written = {access.path for access in accesses if access.kind == "write"}
    read = (access for access in accesses if access.kind == "read")
    return {
        "failures": {name: failure for name, failure in failures.items() if failure},
        "files": {access.path: access.digest for access in read if access.path not in written},
        "home": os.path.realpath(Path.home()),
        "facts": {name: fact.value for name, fact in needs.describe().items()},
    }


class Reference:
    """The driver's side of a check. Make it before the nodes are asked."""

    def __init__(self, check: NodeCheck) -> None:
        self.check = check
        self._needs: Needs = resolve_name(check.factory)(**check.kwargs)
        self._facts = self._needs.describe()
        self._failures: dict[str, str] = {}

    def compare(self, report: Mapping[str, Any]) -> Iterator[Problem]:
        """Yield how a node's report from ``inspect_needs`` differs from this machine."""
        latest = None
        for name, fact in self._facts.items():
            value = report["facts"].get(name, "missing")
            if value == fact.value:
                continue
            latest = latest or self._needs.describe()
            if latest.get(name) == fact:  # else it is being written, like a log
                text = f"{name}: {value} there, {fact.value} here. {fact.fix}"
                yield Problem(text, fact.is_required)
        yield from _compare_files(report["files"], report["home"])
        trials = self._needs.list_trials()
        for name, failure in report["failures"].items():
            if name in trials and name not in self._failures:
                self._failures[name] = _find_failure(trials[name])
            if not self._failures.get(name):
                # A check sees no GPU, so what failed there may work in a process that has one.
                needs_gpu = self.check.resources.gpus > 0
                trial = f"{name} (tried without its GPU)" if needs_gpu else name
                yield Problem(f"it cannot {trial}: {failure}", is_error=not needs_gpu)


def report_problems(problems: Mapping[str, Sequence[Problem]]) -> None:
    """Log the warnings among each named node's problems, and raise one error with the others.

    Raises:
        ConfigError: a node lacks something that is required.
    """
    if warnings := _format_problems(problems, is_error=False):
        _logger.warning("nodes of the cluster differ from this machine:\n%s", warnings)
    if errors := _format_problems(problems, is_error=True):
        raise ConfigError(
            f"nodes of the cluster differ from this machine:\n{errors}\n"
            "Fix these nodes or take them out of the cluster, then run the same command again"
        )


def _format_problems(problems: Mapping[str, Sequence[Problem]], *, is_error: bool) -> str:
    """Return a paragraph for each set of nodes that have the same problems."""
    groups: dict[tuple[str, ...], list[str]] = {}
    for node, listed in problems.items():
        if texts := tuple(dict.fromkeys(item.text for item in listed if item.is_error == is_error)):
            groups.setdefault(texts, []).append(node)
    lines = []
    for texts, nodes in groups.items():
        lines += [f"{', '.join(nodes)}:", *(f"  - {text}" for text in texts[:_MAX_LINES])]
        if len(texts) > _MAX_LINES:
            lines.append(f"  - and {len(texts) - _MAX_LINES} more")
    return "\n".join(lines)


def _compare_files(hashes: Mapping[str, str], home: str) -> Iterator[Problem]:
    """Compare a node's files with those here that have the same path, or the same below ``~``."""
    for path, digest in hashes.items():
        name = os.path.join("~", os.path.relpath(path, home)) if is_below(path, home) else path
        ours = hash_if_present(os.path.expanduser(name)) or hash_if_present(path)
        if ours and ours != digest and not name.startswith(_MACHINE_SETTINGS):
            state = "has other content" if digest else "is missing"
            yield Problem(f"the file {name} {state} there. {COPY}")


def _find_failure(trial: Callable[[], object]) -> str:
    try:
        trial()
    except Exception as error:  # a user's game may raise anything
        return " ".join(str(error).split()) or type(error).__name__
    return ""
