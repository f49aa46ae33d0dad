"""An engine: a process that serves one model to several workers.

New weights come through shared memory or a process group, and replace the served ones only when all
have arrived.
"""

import logging
from typing import TYPE_CHECKING, Any

from pz_agents.cluster.weights import Layout, Slots, layout_of
from pz_agents.errors import EngineMissing
from pz_agents.models._choices import CANNOT_CHOOSE
from pz_agents.models.remote import ModelHost
from pz_agents.models.size import ANY_GPU
from pz_agents.runtime import Resources
from pz_agents.training.progress import announce
from pz_agents.training.settings import FleetSettings, adapter_rank
from pz_envs.errors import ConfigError, InfraError

if TYPE_CHECKING:
    from torch import Tensor

    from pz_agents.cluster.process_group import Group
    from pz_agents.cluster.shared_weights import SharedWeights


_logger = logging.getLogger(__name__)


def engine_model(
    settings: FleetSettings, source: str, resources: Resources, context: int = 0
) -> str:
    """Return what engines with these ``resources`` load for the model ``source``, and log it.

    That is vLLM where it is installed and they have GPUs, or it is a build for CPUs. ``context``
    is the most tokens that vLLM is to serve; 0: as many as the model can.

    Raises:
        EngineMissing: the settings require vLLM, and it is not so.
        ConfigError: it is so, and vLLM cannot do what `choose` asks.
    """
    from pz_agents.models import vllm

    has_gpu = bool(resources.gpus or resources.devices)
    if not vllm.available():
        reason = f"vLLM is not installed. Install it: {vllm.INSTALL}"
    elif not has_gpu and not vllm.runs_on_cpu():
        reason = "vLLM needs a GPU, and engines have none"
    else:
        if getattr(settings, "choose", False) is True:
            raise ConfigError(CANNOT_CHOOSE)
        where = f"{settings.engine_share:g} of a GPU's memory each" if has_gpu else "on the CPU"
        limit = f", with room for a context of {context} tokens" if context else ""
        announce(f"engines ({settings.engines}) sample with vLLM, {where}{limit}")
        separator = "&" if "?" in source else "?"  # arguments of the chat template come first
        spec = f"vllm:{source}{separator}required=true&memory={settings.engine_share}"
        if rank := adapter_rank(getattr(settings, "lora_rank", 0)):
            spec += f"&lora_rank={rank}"
        batches_ahead: int = getattr(settings, "batches_ahead", 0)
        if batches_ahead or not settings.colocate_all:
            spec += "&sleeps=false"
        if context:
            spec += f"&context={context}"
        return spec
    if settings.vllm_required:
        raise EngineMissing(f"`vllm_required` is set, but {reason}")
    _logger.warning("engines (%d) sample with transformers: %s", settings.engines, reason)
    return source


def own_device() -> str:
    """Return the GPU of this process, or ``cpu`` where it has none."""
    from pz_agents.cluster.process_group import device_name
    from pz_agents.models.transformers import default_device

    return device_name(default_device())


class Engine(ModelHost):
    """What runs in an engine: a ``ModelHost`` that can also get weights from a ``Sender``.

    ``lora_rank`` is the run's setting; the other arguments are those of ``ModelHost``.
    """

    def __init__(self, *arguments: Any, lora_rank: Any = 0, **options: Any) -> None:
        from pz_agents.models.weights.adapters import keep_adapter_apart

        options["forgets"] = not lora_rank
        options.setdefault("device", ANY_GPU)
        super().__init__(*arguments, **options)
        keep_adapter_apart(self.model, lora_rank)
        self._group: Group | None = None
        self._received: dict[str, Tensor] = {}
        self._shared: SharedWeights | None = None

    def device(self) -> str:
        """Return which device the model is on."""
        return own_device()

    def attach(self, path: str, slots: Slots) -> bool:
        """Open the shared memory in which weights will be; return whether this machine has it."""
        from pz_agents.cluster.shared_weights import open_shared

        self._leave_group()
        self._shared = open_shared(path, slots)
        if self._shared is not None:
            self._received = {}
        return self._shared is not None

    def take_shared(self, path: str, name: str, slots: Slots, version: int) -> int:
        """Take up weights that are in shared memory already; see ``SharedWeights.address``.

        Raises:
            InfraError: this process cannot open that memory.
        """
        from pz_agents.cluster.shared_weights import reopen_shared

        shared = reopen_shared(path, name, slots)
        if shared is None:
            raise InfraError("a new engine cannot open the weights in shared memory")
        with self.new_weights(version):
            self.model.load_state(shared.tensors)
        return version

    def join(self, *arguments: Any) -> None:
        """Join a ``Group`` in which rank 0 sends weights."""
        from pz_agents.cluster.process_group import Group

        self._leave_group()
        self._group = Group(*arguments)

    def receive(self, layout: Layout, version: int) -> int:
        """Take up the weights in shared memory, or those that rank 0 sends when all are here.

        Raises:
            InfraError: they did not arrive whole; the engine has what it had.
        """
        state = self._shared.tensors if self._shared else self._receive_broadcast(layout, version)
        with self.new_weights(version):
            self.model.load_state(state)
        return version

    def _receive_broadcast(self, layout: Layout, version: int) -> dict[str, Tensor]:
        import torch

        if self._group is None:
            raise InfraError("this engine has joined no group to get weights through")
        try:
            # The buffers are kept: touching new memory takes longer than the copy.
            if layout_of(self._received) != [tuple(entry) for entry in layout]:
                self._received = {
                    name: torch.empty(shape, dtype=getattr(torch, dtype))
                    for name, dtype, shape in layout
                }
            self._group.receive_into(self._received.values())
        except RuntimeError as error:
            self._leave_group()
            raise InfraError(f"weights {version} did not arrive whole: {error}") from error
        return self._received

    def _leave_group(self) -> None:
        self._shared = None
        if self._group is not None:
            self._group.close(abort=True)
            self._group = None
