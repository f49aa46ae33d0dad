"""Reads a network from a folder: whole weights, or an adapter on the weights that it belongs to.

transformers loads plain LoRA. It loads some other adapters wrongly or not at all (DoRA, added
tokens, initialisations that change the base), so peft itself loads all others. An adapter that
works only through peft's wrapper around the network is refused, and so is a folder with
tensors that would be left out.
"""

import re
import warnings
from pathlib import Path
from typing import Any

import torch
from safetensors import SafetensorError, safe_open
from transformers import AutoConfig, AutoModelForCausalLM

from pz_agents.errors import ModelError
from pz_agents.models.chat.tokenizer import without_progress_bars
from pz_agents.models.files.contents import find_model
from pz_agents.models.files.folders import (
    ADAPTER_CONFIG,
    bundled_name,
    is_adapter,
    list_weight_files,
    read_config,
)
from pz_agents.models.files.four_bit import ARGUMENT, has_4bit_mark, is_4bit_config
from pz_agents.models.network.architecture import FAILURES, vocabulary_of
from pz_agents.models.weights.adapters import check_state, has_adapter, import_peft, merged_state
from pz_agents.models.weights.loading import base_folder
from pz_agents.models.weights.quantized import (
    has_4bit_layers,
    import_bitsandbytes,
    make_4bit_config,
    prepare_4bit_network,
)
from pz_agents.models.weights.unused import check_unused, holds_state

TAKES = "Use a causal language model: one that save_pretrained wrote as AutoModelForCausalLM"
"""The advice at the end of an error about a folder's weights."""

_PLAIN_TENSOR = re.compile(r"(?!.*(?:lm_head|embed_out)\.).*\.lora_[AB]\.weight")
_UNUSED_KEY = r"unexpected adapter keys: .*'(?![^']*\.(?:modules_to_save|original_module)\.)\w"
"""In peft's warning; it also lists the second names under which it has saved resized embeddings."""

_NEEDS_WRAPPER = ("XLORA", "POLY", "ADAPTION_PROMPT")


def read_network(
    folder: Path,
    dtype: torch.dtype | None = None,
    device: torch.device | str = "cpu",
    *,
    load_in_4bit: bool = False,
) -> Any:
    """Return the network in ``folder``; an adapter is on it, but not merged.

    Args:
        folder: what ``save_pretrained`` wrote.
        dtype: of the weights; None keeps that of the files.
        device: where the network is to be.
        load_in_4bit: quantize the linear layers, also if the folder does not ask for it.

    Raises:
        ConfigError: it needs peft or bitsandbytes, which is not installed.
        ModelError: the folder holds no causal language model, or an adapter that pz cannot use.
    """
    folder = find_model(folder).resolve()
    if is_adapter(folder):
        import_peft()
    base = base_folder(folder)
    config = read_config(base / "config.json") if (base / "config.json").is_file() else {}
    load_in_4bit = load_in_4bit or has_4bit_mark(folder) or is_4bit_config(config)
    if not is_adapter(folder):
        if load_in_4bit:
            return _read_in_4bit(folder, config, dtype, device)
        return _read_with_transformers(folder, dtype).to(device)
    # transformers would look on the hub for a base that has a name, or has moved.
    stored = read_config(folder / ADAPTER_CONFIG)["base_model_name_or_path"]
    is_in_place = Path(stored) == base and bundled_name(stored) is None
    if is_plain_lora(folder) and is_in_place and not load_in_4bit:
        return _read_with_transformers(folder, dtype).to(device)
    network = read_network(base, dtype, device, load_in_4bit=load_in_4bit)
    return add_saved_adapter(network, folder)


def add_saved_adapter(network: Any, folder: Path) -> Any:
    """Return ``network`` with the adapter in ``folder``, as peft would run it.

    Whole weights beside the adapter must be needless: those of its base, or its own merge.

    Raises:
        ModelError: they are neither, or peft cannot load the adapter.
    """
    is_clear = not list_weight_files(folder) or has_4bit_layers(network)
    is_clear = is_clear or holds_state(folder, network.state_dict())
    network = _add_with_peft(network, folder)
    if not (is_clear or holds_state(folder, merged_state(network))):
        whole = list_weight_files(folder)[0].resolve()
        raise ModelError(
            f"{whole.parent} holds an adapter, and whole weights ({whole.name}) that are neither "
            "its base nor its merge. So it is unclear which model is meant. Move one of them out"
        )
    return network


def load_adapter(network: Any, folder: Path) -> None:
    """Give ``network`` the adapter in ``folder``, in place; its own weights are not read again.

    Raises:
        ModelError: the folder holds no adapter, or one of other sizes than the network carries.
    """
    if not is_adapter(folder):
        raise ModelError(
            f"{folder} holds whole weights, and a 4-bit model takes only an adapter. Load them as "
            "a model of their own"
        )
    peft = import_peft()
    if not has_adapter(network):
        _add_with_peft(network, folder)
        return
    saved = peft.load_peft_weights(str(folder), device="cpu")
    state = {name.removeprefix("base_model.model."): tensor for name, tensor in saved.items()}
    shapes = {name: tensor.shape for name, tensor in network.get_adapter_state_dict().items()}
    check_state("the adapter", shapes, state)
    peft.set_peft_model_state_dict(network, state)


def is_plain_lora(folder: Path) -> bool:
    """Return whether a folder has only pairs of low-rank matrices, and none is on the head."""
    config = read_config(folder / ADAPTER_CONFIG)
    extras = ("layer_replication", "alora_invocation_tokens", "use_dora", "modules_to_save")
    return (
        config.get("peft_type") == "LORA"
        and not (folder / "config.json").is_file()  # transformers would load the weights beside it
        and not list_weight_files(folder)
        and not any(config.get(name) for name in extras)
        and config.get("init_lora_weights", True) in (True, False, "gaussian")
        and all(map(_PLAIN_TENSOR.fullmatch, _adapter_shapes(folder)))
    )


def _read_in_4bit(
    folder: Path, config: dict[str, Any], dtype: torch.dtype | None, device: torch.device | str
) -> Any:
    """Return a whole model in 4 bits. Each matrix is quantized as it is read, on ``device``."""
    import_bitsandbytes()
    options: dict[str, Any] = {"device_map": {"": device}}
    if not config.get("quantization_config"):
        options["quantization_config"] = make_4bit_config()
    elif not is_4bit_config(config):
        raise ModelError(f"{folder} is quantized already, in another way. Leave `{ARGUMENT}` out")
    network = _read_with_transformers(folder, dtype, **options)
    if not has_4bit_layers(network):
        raise ModelError(f"{folder} has no linear layers to quantize. Leave `{ARGUMENT}` out")
    prepare_4bit_network(network, dtype or network.dtype)
    return network


def _read_with_transformers(folder: Path, dtype: torch.dtype | None, **options: Any) -> Any:
    try:
        with without_progress_bars():
            network, report = AutoModelForCausalLM.from_pretrained(
                folder,
                dtype=dtype or "auto",
                output_loading_info=True,
                use_kernels=False,
                **options,
            )  # else transformers, since 5.25, may replace layers by code from the hub
        two_parts = not is_adapter(folder) and AutoConfig.from_pretrained(folder).is_encoder_decoder
    except (OSError, ValueError, RuntimeError, ImportError, SafetensorError) as error:
        raise ModelError(
            f"{folder} holds no causal language model that can be loaded: {error}. "
            f"Write one there with model.save_pretrained({str(folder)!r})"
        ) from error
    kind = type(network).__name__
    if two_parts:
        raise ModelError(f"{folder} holds an encoder and a decoder ({kind}). {TAKES}")
    missing = sorted(report["missing_keys"])
    if missing:
        raise ModelError(
            f"{folder} lacks {len(missing)} of the weights of a {kind}, e.g. `{missing[0]}`; "
            f"they would be random. {TAKES}"
        )
    check_unused(network, report["unexpected_keys"], folder)
    return network


def _add_with_peft(network: Any, folder: Path) -> Any:
    peft = import_peft()
    try:
        config = peft.PeftConfig.from_pretrained(str(folder))
        config.base_model_name_or_path = network.name_or_path  # peft would seek a name on the hub
        kind = config.peft_type.value
        activated = getattr(config, "alora_invocation_tokens", None)
        if config.is_prompt_learning or kind in _NEEDS_WRAPPER or activated:
            raise ModelError(
                f"The adapter in {folder} ({'activated LoRA' if activated else kind}) works only "
                "inside peft's own model class and cannot be merged into weights. Use one that "
                "changes weights, such as LoRA, DoRA or IA3"
            )
        with torch.random.fork_rng(devices=[]), warnings.catch_warnings():
            warnings.simplefilter("ignore")
            warnings.filterwarnings("error", f".*(?:missing adapter keys|{_UNUSED_KEY})")
            _grow_vocabulary(network, _adapter_shapes(folder))
            peft.PeftModel.from_pretrained(network, str(folder), config=config, torch_device="cpu")
    except (*FAILURES, OSError, UserWarning, SafetensorError) as error:
        raise ModelError(
            f"peft cannot load the adapter in {folder} onto its base model: {str(error)[:400]}"
        ) from error
    network._hf_peft_config_loaded = True  # as after transformers' own add_adapter
    return network.eval()


def _grow_vocabulary(network: Any, shapes: dict[str, tuple[int, ...]]) -> None:
    """Give ``network`` as many embeddings as an adapter with added tokens has saved."""
    embedding = network.get_input_embeddings()
    name = next(name for name, module in network.named_modules() if module is embedding)
    saved = re.compile(rf".*\b{re.escape(name)}\.(?:(?:token_adapter\.)?base_layer\.)?weight")
    for key, shape in shapes.items():
        if saved.fullmatch(key) and shape[0] != vocabulary_of(network):
            network.resize_token_embeddings(shape[0], mean_resizing=False)


def _adapter_shapes(folder: Path) -> dict[str, tuple[int, ...]]:
    """Return the shape of each tensor that an adapter has saved.

    Raises:
        ModelError: its weights are missing or cannot be read.
    """
    file = folder / "adapter_model.safetensors"
    is_pickled = not file.is_file() and file.with_suffix(".bin").is_file()
    return read_shapes(file.with_suffix(".bin") if is_pickled else file)


def read_shapes(file: Path) -> dict[str, tuple[int, ...]]:
    """Return the shape of each tensor in a safetensors or PyTorch file.

    Raises:
        ModelError: it is missing or cannot be read.
    """
    try:
        if file.suffix == ".bin":
            state = torch.load(file, map_location="meta", weights_only=True)
            return {name: tuple(tensor.shape) for name, tensor in state.items()}
        with safe_open(file, "pt") as tensors:
            names = tensors.keys()
            return {name: tuple(tensors.get_slice(name).get_shape()) for name in names}
    except (OSError, RuntimeError, SafetensorError) as error:
        raise ModelError(f"The weights in {file} cannot be read: {error}") from error
