"""Notices that a network's weights have changed, so that what was computed from them is dropped."""

from typing import Any

import torch

_PROBES = 16
"""Entries of each weight tensor that are compared to notice a change that torch does not count."""

_ADAPTER_STATE = ("_disable_adapters", "_active_adapter", "scaling")


def stamp_structure(network: Any) -> list[object]:
    """Return a value that changes when modules, tensors or the adapters' state are replaced."""
    stamp: list[object] = []
    for module in network.modules():
        attributes = vars(module)
        stamp.append(id(module))
        if "_disable_adapters" in attributes:
            stamp.append([str(attributes.get(name)) for name in _ADAPTER_STATE])
        for weight in module._parameters.values():
            stamp.append(weight.data_ptr() if type(weight) is torch.nn.Parameter else id(weight))
    return stamp


def stamp_weights(network: Any, version: object) -> list[object]:
    """Return a value that changes when the weights' values or ``version`` do.

    Torch counts most writes to a tensor, but not those through ``.data`` or by a fused optimizer.
    So some entries are part of the value too, except of 16-bit weights on a CPU: these are views
    of their files, which nobody writes to.
    """
    stamp: list[object] = [version]
    on_gpu = []
    for weight in network.parameters():
        if type(weight) is not torch.nn.Parameter:  # quantized
            continue
        stamp.append((id(weight), 0 if weight.is_inference() else weight._version))
        step = weight.numel() // _PROBES + 1
        if not weight.is_cpu:
            on_gpu.append(weight.detach().flatten()[::step].float())
        elif weight.dtype is torch.float32:
            stamp.append(weight.detach().numpy().reshape(-1)[::step].tobytes())
    if on_gpu:
        stamp.append(torch.cat(on_gpu).tolist())
    return stamp
