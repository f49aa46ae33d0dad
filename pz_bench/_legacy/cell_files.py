"""Converts the ``cell.json`` of formats 0 to 6 when it is read. The file stays as it is."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import Any

from pz_agents.policy_records.runs import read_run_settings
from pz_bench.cell import CellSpec
from pz_bench.cell.changes import CHANGES, is_before
from pz_bench.cell.contents import PZ_CODE, is_pz_code
from pz_bench.cell.given import DEBUG_MODE, list_given, list_inputs
from pz_envs.errors import PzError


def upgrade_cell(folder: Path, spec: CellSpec, values: dict[str, Any]) -> dict[str, Any]:
    """Return the other values of a ``cell.json`` with the fields of format 7.

    Those formats do not say which settings pz had filled in, so all of ``spec`` counts as given.
    Training settings that were left to their defaults are not in it.
    """
    if values.get("given"):
        return values
    parts = values.get("identity", {})
    inputs = list_inputs(spec, parts)
    if is_pz_code(spec.algorithm) and not spec.is_trained:  # up to 0.5.0, the hash of pz's file
        inputs["agent"] = PZ_CODE
    upgraded = values | {"given": list_given(spec, parts), "inputs": inputs}
    upgraded["given"].pop(DEBUG_MODE, None)  # today's variable says nothing of that run
    if _had_debug_mode(folder, spec, values.get("release", "")):
        upgraded["given"][DEBUG_MODE] = True
    upgraded["no_update"] = any(text.startswith("no update") for text in values.get("warnings", ()))
    if sentence := values.get("misplayed"):  # 0.6.0 named the one field that a program had
        names = (change.name for change in CHANGES if change.sentence == sentence)
        upgraded["changes"] = [next(names, "request-fields")]
    return upgraded


def _had_debug_mode(folder: Path, spec: CellSpec, release: str) -> bool:
    """Return whether a training got `debug` unasked, or UniZero missed its default, `cpu`."""
    preset = None
    if spec.train.get("preset") is None:
        with suppress(PzError):  # `store.verify` reports a damaged file
            preset = (read_run_settings(folder / "train") or {}).get("preset")
    if preset == "" and spec.algorithm == "unizero" and not is_before(release, "0.5.0"):
        return spec.train.keys().isdisjoint({"steps", "tasks", "frontier"})
    return preset == "debug"
