"""One version of the weights, on its way to workers and engines."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from pz_agents.models.remote import pack_files
from pz_agents.runtime import Runtime


@dataclass(slots=True, eq=False)
class Weights:
    """Weights to play with.

    save: writes a ``save_pretrained`` folder (of an adapter, where one is trained).
    version: of the weights.
    step: steps done by them.
    files: what ``save`` writes, stored in the runtime once somebody needs it.
    """

    save: Callable[[Path], None]
    version: int
    step: int
    files: Any = None

    def pack(self, runtime: Runtime) -> Any:
        """Return ``files``, storing them first where that was not done."""
        if self.files is None:
            self.files = runtime.share(pack_files(self.save))
        return self.files
