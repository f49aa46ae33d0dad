"""One version of the weights on its way to workers and engines, and what sends it."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any, Protocol

from pz_agents.models.remote import pack_files
from pz_agents.runtime import Runtime

if TYPE_CHECKING:
    from torch import Tensor

Layout = Sequence[tuple[str, str, list[int]]]
"""The name, type and shape of each tensor of a ``state_dict``, in order."""

Slots = Sequence[tuple[str, str, list[int], int]]
"""A ``Layout`` with each tensor's offset in shared memory, in bytes."""

Invite = Callable[[list[list[Any]]], None]
"""Tells the engines to join a group; it is given the arguments of each one's ``Group``."""

Watch = Callable[[RuntimeError | None], None]
"""Raises the error of an engine that has failed; see ``Group``."""


class Sender(Protocol):
    """Brings a network's weights to the engines, from this process or from learner ranks.

    On one machine it uses shared memory (``attach``, ``write``), else process groups (``join``,
    ``send``). These raise ``RuntimeError`` or a ``PzError`` when a process has failed.
    """

    def slots(self) -> Slots:
        """Return what ``write`` will write, and where."""

    def attach(self, path: str) -> bool:
        """Open the shared memory at ``path``; return whether all that hold weights could."""

    def write(self) -> None:
        """Copy the current weights into the shared memory; no engine reads it meanwhile."""

    def layout(self) -> Layout:
        """Return what ``send`` will send."""

    def join(
        self, devices: Sequence[str], host: str, seconds: float, invite: Invite, watch: Watch
    ) -> None:
        """Make the process groups with engines on ``devices``; they meet at ``host``."""

    def send(self, watch: Watch) -> None:
        """Broadcast the current weights; the engines are in ``receive`` meanwhile."""

    def leave(self) -> None:
        """Abort the process groups, and let go of the shared memory."""


def layout_of(state: Mapping[str, Tensor]) -> Layout:
    """Return the name, type and shape of each tensor."""
    return [
        (name, str(tensor.dtype).removeprefix("torch."), list(tensor.shape))
        for name, tensor in state.items()
    ]


@dataclass(slots=True, eq=False)
class Weights:
    """Weights to play with.

    save: writes a ``save_pretrained`` folder (of an adapter, where one is trained).
    version: of the weights.
    step: steps done by them.
    files: what ``save`` writes, stored in the runtime once somebody needs it.
    state: the files of what the run has learned beside them; None: it has none.
    """

    save: Callable[[Path], None]
    version: int
    step: int
    files: Any = None
    state: Mapping[str, bytes] | None = None

    def pack(self, runtime: Runtime) -> Any:
        """Return ``files``, storing them first where that was not done."""
        if self.files is None:
            self.files = runtime.share(pack_files(self.save))
        return self.files
