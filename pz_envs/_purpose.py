"""Passes the purpose of ``make_env`` on to the pz environments that a user's code makes in it.

So a function that wraps ``gymnasium.make("pz/Sokoban-v0")`` is evaluated on the test split, as the
bare id is. A split that the user's code names is kept.
"""

from collections.abc import Mapping, Sequence
from contextlib import AbstractContextManager
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any, Literal

from pz_envs._arguments import read_signature
from pz_envs.families import EnvRow

_default_splits: dict[str, str] = {}
"""The splits in Gymnasium's registry. Each is an object of its own, so that its identity tells it
from an equal one that a user has named. A subclass of ``str`` could not be written as YAML."""


@dataclass(slots=True)
class Request:
    """A call of ``make_env`` that runs a user's code.

    rows: the catalogue.
    made: the row of each pz environment that the code has made, by the object's ``id``.
    """

    purpose: Literal["train", "eval"] | None
    rows: Sequence[EnvRow]
    made: dict[int, EnvRow] = field(default_factory=dict)


_request: ContextVar[Request | None] = ContextVar("request", default=None)


def passing_on(request: Request) -> AbstractContextManager[object]:
    """Let ``request`` hold for the environments that this thread makes in the block."""
    return _request.set(request)


def default_kwargs(row: EnvRow) -> dict[str, Any]:
    """Return a row's arguments, with those that a purpose replaces marked as defaults."""
    keys = {*row.train_kwargs, *row.eval_kwargs}
    return {
        key: _mark_default(value) if key in keys and isinstance(value, str) else value
        for key, value in row.kwargs.items()
    }


def _mark_default(split: str) -> str:
    return _default_splits.setdefault(split, split.encode().decode())


def _is_default(value: object) -> bool:
    return isinstance(value, str) and _default_splits.get(value) is value


def add_split(env: object, arguments: Sequence[Any], named: Mapping[str, Any]) -> dict[str, Any]:
    """Return the named arguments for the constructor of ``env``, with the purpose's split."""
    kwargs = dict(named)
    request, kind = _request.get(), type(env)
    if request is None or id(env) in request.made:
        return kwargs
    rows = [r for r in request.rows if r.entry_point == f"{kind.__module__}:{kind.__qualname__}"]
    if not rows:
        return kwargs
    given = dict(zip(read_signature(kind).parameters, arguments, strict=False)) | dict(named)
    row = request.made[id(env)] = max(
        rows, key=lambda r: sum(1 if given.get(k) == v else -1 for k, v in r.kwargs.items())
    )
    split = {"train": row.train_kwargs, "eval": row.eval_kwargs, None: {}}[request.purpose]
    chosen = {key for key, value in given.items() if not _is_default(value)}
    if (row.train_kwargs.keys() | row.eval_kwargs.keys()) - chosen and request.purpose:
        defaults = {key: row.kwargs[key] for key in row.train_kwargs if key in row.kwargs}
        kwargs |= {key: value for key, value in {**defaults, **split}.items() if key not in chosen}
    return kwargs
