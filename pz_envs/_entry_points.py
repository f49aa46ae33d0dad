"""What ``gymnasium.make`` calls for an id of a family: ``"pz_envs._entry_points:pz/Zork1-v0"``."""

import functools
from typing import Any

from pz_envs import catalog


def __getattr__(name: str) -> Any:
    """Return what makes the game with this id, and takes ``attempts`` too."""
    if name.startswith("__"):
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    make: Any = functools.partial(catalog.make_registered, name)
    if metadata := getattr(catalog.load_object(catalog.find(name).entry_point), "metadata", None):
        make.metadata = metadata  # Gymnasium checks `render_mode` by it
    return make
