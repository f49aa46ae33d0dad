"""The audit hook of the file journal, which only a process that runs users' code gets.

A hook cannot be removed, and every ``id()`` calls it: one in Python makes ``deepcopy`` nearly twice
as slow. So it is installed once there is both a listener and code from outside pz. Between two
listeners it calls a built-in function without an effect.
"""

import functools
import operator
import sys
from collections.abc import Callable
from typing import Any

_Listener = Callable[[str, tuple[Any, ...]], object]

_hook: Any = functools.partial(operator.is_)
_has_users_code = False


def expect_users_code() -> None:
    """Note that this process is about to run code from outside pz."""
    global _has_users_code
    _has_users_code = True
    if _hook.func is not operator.is_:
        _install_hook()


def set_listener(listener: _Listener | None) -> None:
    """Send the audit events to ``listener``, from the first of users' code on."""
    _hook.__setstate__((listener or operator.is_, (), None, None))
    if listener is not None and _has_users_code:
        _install_hook()


@functools.cache
def _install_hook() -> None:
    sys.addaudithook(_hook)
