"""Notices that a network has changed, so that what was computed from it is dropped."""

from typing import Any, NamedTuple

import torch

_PROBES = 16
"""Entries of each weight tensor that are compared to notice a change that torch does not count."""

_ADAPTER_STATE = ("_disable_adapters", "_active_adapter", "scaling", "merged_adapters")


class Stamp(NamedTuple):
    """Values that change when a network does.

    structure: its modules, their modes and hooks, its tensors' addresses, and its adapters' state.
    weights: the values of its weights.
    """

    structure: list[object]
    weights: list[object]


def stamp_network(network: Any) -> Stamp:
    """Return the stamp of a network as it is now.

    Torch counts most writes to a tensor, but not those through ``.data`` or by a fused optimizer.
    So some entries are part of the stamp too, except of 16-bit weights on a CPU: these are views
    of their files, which nobody writes to.
    """
    stamp, on_gpu, modules = Stamp([], []), [], [network]
    for module in modules:
        state = vars(module)
        modules += [child for child in module._modules.values() if child is not None]
        hooks = (*module._forward_hooks, *module._forward_pre_hooks, "forward" in state)
        stamp.structure.append((id(module), module.training, hooks))
        if "_disable_adapters" in state:
            stamp.structure.append([str(state.get(name)) for name in _ADAPTER_STATE])
        for weight in module._parameters.values():
            if type(weight) is not torch.nn.Parameter:  # absent or quantized
                stamp.structure.append(id(weight))
                continue
            stamp.structure.append(weight.data_ptr())
            stamp.weights.append(0 if weight.is_inference() else weight._version)
            step = weight.numel() // _PROBES + 1
            if not weight.is_cpu:
                on_gpu.append(weight.detach().flatten()[::step])
            elif weight.dtype is torch.float32:
                stamp.weights.append(weight.detach().numpy().reshape(-1)[::step].tobytes())
    if on_gpu:
        stamp.weights.append(torch.cat(on_gpu).float().cpu().numpy().tobytes())
    return stamp
