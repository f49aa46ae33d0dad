"""Makes large imports quicker: Gymnasium, engines, torch, transformers and TRL.

They leave up to half a million objects and little garbage. Python would look through them again
and again while they are imported.
"""

import contextlib
import gc
from collections.abc import Iterator

_YOUNG_OBJECTS = 50_000


def collect_rarely() -> None:
    """Allow more new objects between garbage collections; for processes that pz owns.

    With Python's default, a training run often walks through all of torch.
    """
    gc.set_threshold(_YOUNG_OBJECTS)


@contextlib.contextmanager
def pause_gc() -> Iterator[None]:
    """Collect no garbage meanwhile."""
    collects = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if collects:
            gc.enable()
