"""Translates the calls and members of release 85e0d64 in ``pz_bench``.

This file is imported while the modules that it adapts are, so it imports them inside functions.
"""

from __future__ import annotations

import inspect
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

from pz_envs._legacy.forwarding import Function, warn_old

itself = property(lambda result: result)
nothing_is_built = property(lambda board: None)


def _usual_node() -> Any:
    from pz_bench.runner.node import USUAL, Node

    return Node.of(USUAL)


def plan_lines(
    function: Function,
    /,
    jobs: Any,
    node: Any = None,
    prices: Any = None,
    *args: Any,
    **kwargs: Any,
) -> Any:
    """Take a call without ``node``, whose second argument is the prices."""
    if node is None or isinstance(node, Mapping):
        warn_old("pz_bench.runner.plan_table.lines(jobs, prices)", "lines(jobs, node, prices)")
        node, prices = _usual_node(), node or prices
    return function(jobs, node, prices or {}, *args, **kwargs)


def plan_to_text(
    function: Function,
    /,
    found: Any,
    gpu_price: float,
    node: Any = None,
    runs: Path = Path("runs"),
    *args: Any,
    **kwargs: Any,
) -> Any:
    """Take a call without ``node`` and ``runs``."""
    if node is None:
        warn_old(
            "pz_bench.plan.to_text(found, gpu_price)",
            "to_text(found, gpu_price, node, runs)",
        )
        node = _usual_node()
    return function(found, gpu_price, node, runs, *args, **kwargs)


def init_board(function: Function, /, *args: Any, **kwargs: Any) -> None:
    """Take ``building``, which stood where ``began`` stands, and drop it."""
    by_position = len(args) > 2 and isinstance(args[2], Mapping | None)
    if by_position or "building" in kwargs:
        warn_old("pz_bench.runner.Board(building=)", "Board(jobs, began)")
        kwargs.pop("building", None)
        args = (*args[:2], *args[3:]) if by_position else args
    function(*args, **kwargs)


def run_jobs(function: Function, /, *args: Any, **kwargs: Any) -> Any:
    """Take a ``launch`` of three arguments: folder, further words of the command, and job."""
    launch = kwargs.get("launch")
    if launch is not None and _needs_three_arguments(launch):
        warn_old("launch(folder, arguments, job)", "launch(folder, job)")
        kwargs["launch"] = lambda folder, job: launch(folder, (), job)
    return function(*args, **kwargs)


def _needs_three_arguments(launch: Function) -> bool:
    try:
        inspect.signature(launch).bind(None, None)
    except TypeError:
        return True
    return False


def init_result(function: Function, /, *args: Any, **kwargs: Any) -> None:
    """Take ``versions`` and ``data``, as in ``dataclasses.replace(result, data=...)``."""
    for name in kwargs.keys() & {"versions", "data"}:
        warn_old(f"CellResult({name}=)", f"identity={{{name!r}: ...}}")
        kwargs["identity"] = {**kwargs.get("identity", {}), name: kwargs.pop(name)}
    function(*args, **kwargs)


def init_score(function: Function, /, *args: Any, **kwargs: Any) -> None:
    """Take ``episodes`` and what follows it at the position where ``cut_replies`` stands now."""
    # There stood a count and an integer; now there stand a share and a tuple.
    if len(args) > 23 and isinstance(args[24] if len(args) > 24 else args[23], int):
        warn_old("pz_bench.scores.Score with `episodes` as argument 23", "`episodes=`")
        names = ("episodes", "failures", "seeds", "planned", "max_turns")
        kwargs |= zip(names, args[23:], strict=False)
        args = args[:23]
    function(*args, **kwargs)


class _Difference(float):
    """A difference that also has ``mean``, ``low``, ``high`` and ``p``, as it had in 85e0d64."""

    parts: Mapping[str, float | None] = {}

    def __getattr__(self, name: str) -> float | None:
        if name not in self.parts:
            raise AttributeError(f"'float' object has no attribute {name!r}")
        successor = "difference" if name == "mean" else name
        warn_old(f"compare(...).difference.{name}", f"compare(...).{successor}")
        return self.parts[name]


def compare(function: Function, /, *args: Any, **kwargs: Any) -> Any:
    """Let ``compare(left, right, metric).difference`` answer for its interval and p-value."""
    result = function(*args, **kwargs)
    if result is None or not kwargs.keys() <= {"left", "right", "metric"}:
        return result
    difference = _Difference(result.difference)
    interval = {"low": result.low, "high": result.high}
    difference.parts = {"mean": result.difference, "p": result.p, **interval}
    return replace(result, difference=difference)
