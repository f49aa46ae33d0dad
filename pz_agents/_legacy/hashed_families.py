"""Keeps the hash of a script's object that holds one of pz's own families."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from pz_envs.alfworld import FAMILY as ALFWORLD
from pz_envs.families import DataFile, Family
from pz_envs.mathqa import FAMILY as MATH

_WITH_NEW_FIELDS = ("countdown", "jericho", "math", "textworld")
"""The families of release 0.6.0 that set a field which it lacked."""

_MATH_OF_0_7 = {
    "title": "DAPO-Math-17k, AIME24, AMC23, MATH-500, GSM8K, Minerva",
    "licence": "DAPO Apache-2.0; GSM8K and MATH MIT; AIME and AMC texts (c) MAA; "
    "Minerva not stated",
}
_MATH_FILES_OF_0_7 = 7


def drop_new_fields(value: Any) -> Any:
    """Return a family as earlier releases had it, and any other value as it is."""
    if type(value) is not Family:
        return value
    value = replace(value, _task_sets=(), _missing_download=None, _file_arguments=())
    if value.name in _WITH_NEW_FIELDS:
        value = replace(value, has_rooms=False, stop_command=None, lists_commands=True)
    if value.datasets == MATH.datasets:
        (dataset,) = value.datasets
        older = dataset._replace(files=dataset.files[:_MATH_FILES_OF_0_7], **_MATH_OF_0_7)
        value = replace(value, datasets=(older,))
    if value.datasets == ALFWORLD.datasets:
        dataset = value.datasets[0]
        unsized = tuple(DataFile(*file[:3]) for file in dataset.files)
        value = replace(value, datasets=(dataset._replace(files=unsized),))
    return value
