"""Saves and restores an updater: trained weights, AdamW's moments and counters."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import torch
from torch import Tensor

from pz_agents.cluster.packets import packets
from pz_agents.learner.shard_files import KINDS, read_packets, write_packet
from pz_agents.learner.team import RankTeam
from pz_agents.training.schedules import Schedule

_COUNTERS = ("updates", "skipped", "skips_in_a_row", "out_of_memory", "budget")


class UpdaterState:
    """The part of an ``Updater`` that saves and restores weights, optimizer and counters."""

    name = "network"
    """What messages and checkpoints call the network that is trained."""

    plays = True
    """Whether the run's process needs the weights that learner ranks train after every step."""

    module: Any
    trains_adapter: bool
    optimizer: torch.optim.AdamW
    schedule: Schedule
    team: RankTeam | None

    def state(self) -> dict[str, Any]:
        """Return the counters, as plain values."""
        counters = {name: getattr(self, name) for name in _COUNTERS}
        return {**counters, "schedule": self.schedule.state()}

    def load_state(self, state: Mapping[str, Any], optimizer: Mapping[str, Any]) -> None:
        """Go on from ``state()`` and the optimizer's ``state_dict()``."""
        self.load_counters(state)
        # How AdamW computes belongs to this device, and the checkpoint may be from another.
        own = {"fused": self.optimizer.defaults["fused"]}
        groups = [group | own for group in optimizer["param_groups"]]
        self.optimizer.load_state_dict({**optimizer, "param_groups": groups})

    def load_counters(self, state: Mapping[str, Any]) -> None:
        """Go on from ``state()`` alone; earlier versions did not save all of it."""
        for name in _COUNTERS:
            setattr(self, name, state.get(name, getattr(self, name)))
        if "schedule" in state:
            self.schedule.load_state(state["schedule"])

    def checkpoint(self, folder: Path) -> dict[str, Any]:
        """Return what ``resume`` needs, for ``torch.save``.

        Weights are those that are trained: a saved model may have them rounded or merged. A team's
        weights and moments go to ``folder/shards`` instead; see ``shard_files``. Ranks write them
        themselves, unless they are on machines that do not have the folder.
        """
        saved = {"optimizer": self.optimizer.state_dict(), "state": self.state()}
        if self.team is None:
            return {"trained": trained_weights(self.module), **saved}
        files = self._shard_folder(folder)
        if self.team.shares_files:
            self.team.write_shards(self, files, self._packet_names())
        else:
            for number, names in enumerate(self._packet_names()):
                for kind in KINDS:
                    write_packet(files, kind, number, self.team.gather(self, kind, names))
        return {"trained": {}, **saved}

    def save_model(self, folder: Path, save: Callable[[Path], None]) -> None:
        """Write the model's folder: by the first learner rank, or here by ``save(folder)``."""
        if self.team is not None and self.team.shares_files and not self.trains_adapter:
            self.team.write_model(self, folder)
        else:
            self.fetch_weights()
            save(folder)

    def resume(self, saved: Mapping[str, Any], folder: Path) -> None:
        """Go on from ``checkpoint(folder)``, bit for bit, however many ranks wrote it."""
        self.load_state(saved["state"], {**saved["optimizer"], "state": {}})
        if self.team is not None and self.team.shares_files and not saved["trained"]:
            self.team.read_shards(self, self._shard_folder(folder))
        else:
            write = partial(self.team.scatter, self) if self.team else self.write_tensors
            for kind, tensors in self._saved_tensors(saved, folder):
                write(kind, tensors)
        if self.team is not None:
            self.team.recall_limits(self)
        if self.plays:
            self.fetch_weights()

    def fetch_weights(self) -> None:
        """Copy what a team has learned into ``module``; without a team it is there already."""
        if self.team is not None:
            for names in self._packet_names():
                self.write_tensors("weights", self.team.read_weights(self, names))

    def read_tensors(self, kind: str, names: Sequence[str]) -> dict[str, Tensor]:
        """Return this process's part of some weights, or of what AdamW has for them so far.

        ``kind`` is ``weights``, ``step``, ``exp_avg`` or ``exp_avg_sq``.
        """
        tensors = {}
        for name in names:
            weight = self.module.get_parameter(name)
            held = {"weights": weight, **self.optimizer.state.get(weight, {})}
            if kind in held:
                tensors[name] = local_shard(held[kind])
        return tensors

    def write_tensors(self, kind: str, tensors: Mapping[str, Tensor]) -> None:
        """Take up what ``read_tensors`` returned."""
        for name, tensor in tensors.items():
            target = weight = self.module.get_parameter(name)
            if kind != "weights":
                # Fused AdamW counts steps on the weight's device, and the other kinds on the host.
                is_on_host = kind == "step" and not self.optimizer.defaults["fused"]
                device = "cpu" if is_on_host else weight.device
                target = torch.zeros_like(tensor if kind == "step" else weight, device=device)
                self.optimizer.state[weight][kind] = target
            local_shard(target).copy_(tensor)

    def _saved_tensors(
        self, saved: Mapping[str, Any], folder: Path
    ) -> Iterator[tuple[str, dict[str, Tensor]]]:
        """Yield a checkpoint's tensors, a few of one kind at a time."""
        if not saved["trained"]:
            yield from read_packets(self._shard_folder(folder))
            return
        order = list(trained_weights(self.module))
        moments = {order[number]: state for number, state in saved["optimizer"]["state"].items()}
        for names in self._packet_names():
            yield "weights", {name: saved["trained"][name] for name in names}
            for kind in KINDS[1:]:
                held = (name for name in names if kind in moments.get(name, ()))
                yield kind, {name: moments[name][kind] for name in held}

    def _packet_names(self) -> list[list[str]]:
        """Return the names of the trained weights, as many together as travel together."""
        names = {weight: name for name, weight in trained_weights(self.module).items()}
        return [[names[weight] for weight in packet] for packet in packets(list(names))]

    def _shard_folder(self, folder: Path) -> Path:
        return folder / "shards" / self.name.replace(" ", "-")


def trained_weights(module: torch.nn.Module) -> dict[str, Tensor]:
    """Return what is trained of ``module``, to go on from: saved models may have it rounded."""
    named = module.named_parameters()
    return {name: parameter.detach() for name, parameter in named if parameter.requires_grad}


def local_shard(tensor: Any) -> Tensor:
    """Return the part of a tensor that this process holds, without gradient."""
    local: Tensor = tensor.to_local() if hasattr(tensor, "to_local") else tensor
    return local.detach()
