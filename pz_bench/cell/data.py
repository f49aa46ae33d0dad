"""Compares the data of cells by their tasks, whichever release and machine recorded the files."""

import contextlib
import re
from collections.abc import Mapping
from typing import Any

from pz_bench.cell.spec import Spec
from pz_envs._data_identity import reads_no_data, replace_copies
from pz_envs.catalog import find, find_family
from pz_envs.errors import PzError

_INPUT = "data."
# Files that only training played are named "train NAME", or "train ENV NAME" in another game.
_NAME = re.compile(r"(train (?:(\S+-v\d+) )?)?(.*)", re.DOTALL)


def uses_expert(spec: Spec) -> bool:
    """Return whether a cell may follow the stored solutions of its tasks."""
    # On a reference engine, the teacher of imitation and of examples is the expert.
    return spec.algorithm == "expert" or spec.env_kwargs.get("engine") == "reference"


def drop_file_arguments(env: str, env_kwargs: Mapping[str, Any]) -> dict[str, Any]:
    """Return the arguments without those that the hashes of the played files stand for."""
    dropped: tuple[str, ...] = ()
    if env.startswith("pz/"):
        with contextlib.suppress(PzError):
            dropped = find_family(find(env).family)._file_arguments
    return {name: value for name, value in env_kwargs.items() if name not in dropped}


def normalize_data(
    spec: Spec, data: Mapping[str, str], *, with_solutions: bool = False
) -> dict[str, str]:
    """Return a cell's data hashes in the form that all cells with the same tasks share.

    Left out are pz's own code, and files that lay in the folder of an environment which reads none.
    """
    arguments = [spec.env_kwargs, spec._training_env_kwargs]
    if spec.train.get("envs"):  # each further game may have its own
        arguments.append({})
    groups: dict[tuple[str, str], dict[str, str]] = {}
    for key, digest in data.items():
        prefix, env, name = _NAME.findall(key)[0]
        if not name.startswith("pz_bench."):
            groups.setdefault((prefix, env or spec.env), {})[name] = digest
    normalized: dict[str, str] = {}
    for (prefix, env), hashes in groups.items():
        if env.startswith("pz/"):  # to find another id may run a user's code
            with contextlib.suppress(PzError):
                row = find(env)
                if all(reads_no_data(row, kwargs or {}) for kwargs in arguments):
                    continue
                hashes = replace_copies(row, hashes, with_solutions=with_solutions)
        normalized |= {prefix + name: digest for name, digest in hashes.items()}
    return normalized


def normalize_inputs(spec: Spec, inputs: Mapping[str, Any]) -> dict[str, Any]:
    """Return a cell's inputs with ``normalize_data`` applied to those that are data."""
    data = {key.removeprefix(_INPUT): inputs[key] for key in inputs if key.startswith(_INPUT)}
    data = normalize_data(spec, data, with_solutions=uses_expert(spec))
    others = {key: value for key, value in inputs.items() if not key.startswith(_INPUT)}
    return others | {_INPUT + name: digest for name, digest in data.items()}
