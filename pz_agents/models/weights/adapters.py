"""Low-rank adapters (Hu et al., LoRA, 2021) through peft: added in place, saved alone, merged.

W x becomes W x + 2 B A x with A [rank, in] and B [out, rank] on every linear layer but the head;
the experts of a mixture and their routers stay as they are, for they are no such layers. B begins
at 0, so that the first step is on policy. Only A and B, in float32, are trained. The
network stays the same object: what plays with it sees the adapter, and ``save_pretrained`` writes
the adapter alone, with the path of the weights it belongs to.
"""

import copy
from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any

import torch
from torch import Tensor
from transformers.pytorch_utils import Conv1D

from pz_agents.errors import ModelError
from pz_agents.models.network.architecture import FAILURES
from pz_agents.models.weights.quantized import has_4bit_layers, import_bitsandbytes, is_4bit_layer
from pz_envs.errors import require

SCALE = 2
"""The adapter's output is multiplied by this (peft's ``lora_alpha`` over the rank)."""

_NAME = "default"
_TRAINED = ("lora_", ".modules_to_save.", ".trainable_tokens_delta.")


def import_peft() -> Any:
    """Return peft; raises a ``ConfigError`` if it is not installed."""
    import_bitsandbytes(required=False)  # peft imports it for every adapter
    return require("peft", "pz-agents[train]")


def add_adapter(network: Any, rank: int | Mapping[str, Any], seed: int) -> None:
    """Add an adapter of ``rank`` to a transformers ``network``; nothing else is trained then.

    A 4-bit network keeps an adapter that it has, which is then trained on.

    Args:
        network: changed in place.
        rank: of each pair of matrices; or arguments of peft's ``LoraConfig``.
        seed: decides A.

    Raises:
        ConfigError: peft is not installed.
        ModelError: the adapter that is trained on has another rank.
    """
    peft = import_peft()
    usual = {"r": rank, "lora_alpha": SCALE * rank} if isinstance(rank, int) else rank
    given: dict[str, Any] = dict(usual)
    if has_adapter(network) and has_4bit_layers(network):
        _check_rank(network.peft_config[_NAME], given.get("r", peft.LoraConfig.r))
    else:
        if given.get("target_modules", "all-linear") == "all-linear":
            given["target_modules"] = linear_layers(network)
        with torch.random.fork_rng():
            torch.manual_seed(seed)
            network.add_adapter(peft.LoraConfig(**given), adapter_name=_NAME)
    for name, parameter in network.named_parameters():
        parameter.requires_grad_(any(part in name for part in _TRAINED))
        if parameter.requires_grad:
            parameter.data = parameter.data.float()


def _check_rank(config: Any, rank: int) -> None:
    cause = "An adapter cannot be merged into 4-bit weights, so a run trains it on"
    if config.peft_type != "LORA":
        raise ModelError(f"{cause}. pz trains only LoRA, and this is {config.peft_type.value}")
    if config.r != rank:
        raise ModelError(f"{cause}. `lora_rank` is {rank}; set it to the adapter's, {config.r}")


def keep_adapter_apart(model: Any, rank: int | Mapping[str, Any]) -> None:
    """Prepare a model that samples, so that ``load_weights`` does not merge adapters of ``rank``.

    Adding an adapter to weights in bfloat16 or 4 bits rounds its small updates away. Weights in
    float32 go on merging, which samples faster. Nothing happens with rank 0, or to a model without
    a ``network``.
    """
    network = getattr(model, "network", None) if rank else None
    if network is None or has_adapter(network):
        return
    if network.dtype != torch.float32 or has_4bit_layers(network):
        add_adapter(network, rank, seed=0)


def copy_adapted(network: Any) -> Any:
    """Return a frozen copy of ``network`` with its own adapter; it shares all other weights."""
    named = network.named_parameters()
    shared = {id(w): w for name, w in named if not any(part in name for part in _TRAINED)}
    return copy.deepcopy(network, shared).requires_grad_(False)


def linear_layers(network: Any) -> list[str]:
    """Return the names of all linear layers but the head that an adapter can be merged into.

    Left out are layers whose weights another one has too, and those that answer with more than a
    product, as some routers do.

    Raises:
        ModelError: there are none.
    """
    head = network.get_output_embeddings()
    uses = Counter(id(each) for _, each in network.named_parameters(remove_duplicate=False))
    # Mamba's kernels take the weights of this layer and not the layer; peft refuses it too.
    mixers = {name for name, module in network.named_modules() if hasattr(module, "conv1d")}
    names = [
        name
        for name, module in network.named_modules()
        if module is not head
        and not (name.endswith(".out_proj") and name.rpartition(".")[0] in mixers)
        and _gives_a_product(module)
        and uses[id(module.weight)] == 1
    ]
    if not names:
        raise ModelError(
            f"{type(network).__name__} has no linear layers to put an adapter on. Train all its "
            "weights: lora_rank=0"
        )
    return names


@torch.no_grad()
def _gives_a_product(module: Any) -> bool:
    if not isinstance(module, torch.nn.Linear | Conv1D):
        return False
    if is_4bit_layer(module):
        return True
    width = module.weight.shape[0 if isinstance(module, Conv1D) else 1]
    try:
        return isinstance(module(module.weight.new_zeros(1, width)), Tensor)
    except FAILURES:
        return False


def has_adapter(network: Any) -> bool:
    """Return whether ``network`` carries an adapter."""
    return bool(getattr(network, "_hf_peft_config_loaded", False))


@contextmanager
def without_adapter(network: Any) -> Iterator[None]:
    """Let ``network`` answer with its own weights alone."""
    trained = [parameter for parameter in network.parameters() if parameter.requires_grad]
    network.disable_adapters()
    # peft freezes them too, and FSDP2 would remember that from its first pass.
    for parameter in trained:
        parameter.requires_grad_(True)
    try:
        yield
    finally:
        network.enable_adapters()


def merged_state(network: Any) -> dict[str, Tensor]:
    """Return the ``state_dict`` of ``network`` with its adapter added to the weights.

    The names are those of the architecture without an adapter; ``network`` is not changed. A
    network without one gives its own. The sums are in the host's memory, so that no GPU holds the
    weights twice. An adapter on one of two tied layers makes their weights differ.

    Raises:
        ModelError: the architecture has no place for a part of the adapter, such as a bias.
    """
    state = dict(network.state_dict())
    if not has_adapter(network):
        return state
    layers = dict(_adapted_layers(network))
    merged: dict[str, Tensor] = {}
    for key, tensor in state.items():
        parts = key.split(".")
        names = (".".join(parts[:count]) for count in range(1, len(parts)))
        name = next((name for name in names if name in layers), None)
        if name is None:
            merged[key] = tensor
        elif layers[name] is not None:
            weights = _merge_layer(name, layers[name])
            merged |= {f"{name}.{part}": weight for part, weight in weights.items()}
            layers[name] = None
    return merged


def _adapted_layers(module: Any, prefix: str = "") -> Iterator[tuple[str, Any]]:
    """Yield the outermost modules that peft has put into ``module``, with their names."""
    from peft.tuners.tuners_utils import BaseTunerLayer
    from peft.utils.other import AuxiliaryTrainingWrapper

    for name, child in module.named_children():
        if isinstance(child, BaseTunerLayer | AuxiliaryTrainingWrapper):
            yield prefix + name, child
        else:
            yield from _adapted_layers(child, f"{prefix}{name}.")


def _merge_layer(name: str, layer: Any) -> dict[str, Tensor]:
    """Return the ``state_dict`` of the plain layer that computes what ``layer`` of peft does."""
    from peft.tuners.lora import LoraLayer

    if isinstance(layer, LoraLayer) and not (layer.lora_variant or any(layer.lora_bias.values())):
        return _add_low_rank(layer)
    dtype = next(layer.parameters()).dtype  # of the base layer, which comes first
    copied = copy.deepcopy(layer).float()
    try:
        if hasattr(copied, "unload_and_optionally_merge_module"):
            plain = copied.unload_and_optionally_merge_module(True, False, None)
        else:
            copied.merge()
            plain = copied.get_base_layer()
    except (*FAILURES, NotImplementedError) as error:
        raise ModelError(f"The adapter on `{name}` cannot be merged into it: {error}") from error
    return {
        key: tensor.to("cpu", dtype if tensor.is_floating_point() else None)
        for key, tensor in plain.state_dict().items()
    }


def _add_low_rank(layer: Any) -> dict[str, Tensor]:
    """Return the ``state_dict`` of a layer with plain LoRA, B A being added to its weights."""
    merged: dict[str, Tensor] = dict(layer.get_base_layer().state_dict())
    # An adapter made elsewhere may be on a parameter of another name, or on several.
    for module in layer.modules():
        if hasattr(module, "get_delta_weight"):
            parameter = getattr(module, "parameter_name", "weight")
            weight = merged[parameter]
            if weight.is_cpu and torch.cuda.is_available():
                module = copy.deepcopy(module).cuda()  # a large model takes a CPU minutes
            change = module.get_delta_weight(_NAME).detach().float()
            merged[parameter] = (weight.to(change.device).float() + change).to("cpu", weight.dtype)
    return merged


def differing_ties(network: Any, state: Mapping[str, Tensor]) -> list[str]:
    """Return the parameters that ``network`` ties to an earlier one, but ``state`` does not."""
    first: dict[int, str] = {}
    differing = []
    for name, parameter in network.named_parameters(remove_duplicate=False):
        other = first.setdefault(id(parameter), name)
        if other != name and name in state and not _equal(state[name], state[other]):
            differing.append(name)
    return differing


def _equal(left: Tensor, right: Tensor) -> bool:
    return left.data_ptr() == right.data_ptr() or torch.equal(left.cpu(), right.cpu())


def untie_differing(network: Any, state: Mapping[str, Tensor]) -> None:
    """Give each tied parameter of ``network`` its own memory if its values in ``state`` differ."""
    for name in differing_ties(network, state):
        owner, _, attribute = name.rpartition(".")
        tied = network.get_parameter(name)
        untied = torch.nn.Parameter(tied.detach().clone(), tied.requires_grad)
        setattr(network.get_submodule(owner), attribute, untied)
        network.config.tie_word_embeddings = False
        network.config.get_text_config(decoder=True).tie_word_embeddings = False


def check_state(name: str, shapes: Mapping[str, torch.Size], state: Mapping[str, Tensor]) -> None:
    """Check that ``state`` has exactly the tensors of a model.

    Args:
        name: of the model.
        shapes: of its tensors.
        state: a ``state_dict``.

    Raises:
        ModelError: names or shapes differ.
    """
    differing = sorted(
        key
        for key in shapes.keys() | state.keys()
        if key not in state or shapes.get(key) != state[key].shape
    )
    if differing:
        raise ModelError(
            f"These weights are not of {name}'s architecture: {len(differing)} tensors "
            f"differ, e.g. `{differing[0]}`. Load them as a model of their own"
        )
