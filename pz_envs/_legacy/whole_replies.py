"""Finds the wrappers that were written for release 0.5.0, which gave them the whole reply."""

from __future__ import annotations

import inspect
import re
import warnings
from typing import Any

from pz_envs._layers import list_wrappers, overrides

_TAG = re.compile(r"</?(think|action|answer)|\\boxed")


def reads_whole_replies(env: object) -> bool:
    """Return whether a wrapper's code looks for tags in its action, as a format reward does."""
    for wrapper in list_wrappers(env):
        names, texts = _read_code(wrapper)
        if "reply" not in names and ("parse_reply" in names or any(map(_TAG.search, texts))):
            return True
    return False


def warn_of_commands(env: object) -> None:
    """Warn of each wrapper whose ``step`` may expect more than the command."""
    for wrapper in list_wrappers(env):
        if overrides(wrapper, "step") and "reply" not in _read_code(wrapper)[0]:
            warnings.warn(
                f"the wrapper {type(wrapper).__name__} gets the command, without tags and "
                "thoughts. If it needs the whole reply, read `action.reply`",
                stacklevel=1,
            )


def _read_code(wrapper: Any) -> tuple[set[str], list[str]]:
    """Return the names that a wrapper's own ``step`` and ``action`` use, and their texts."""
    names: set[str] = set()
    values: list[Any] = []
    for method in ("step", "action"):
        function = getattr(type(wrapper), method, None)
        if inspect.isfunction(function) and overrides(wrapper, method):
            code = function.__code__
            scope = {**function.__globals__, **vars(type(wrapper)), **vars(wrapper)}
            names.update(code.co_names)
            values += [value for value in code.co_consts if value != function.__doc__]
            values += map(scope.get, code.co_names)
    texts = (value.pattern if isinstance(value, re.Pattern) else value for value in values)
    return names, [text for text in texts if isinstance(text, str)]
