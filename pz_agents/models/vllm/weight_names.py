"""Gives a trained network's tensors the names under which vLLM loads them.

vLLM builds the class that a folder's configuration names, and reads the names of its files. The
network that transformers trains can differ from both: it may be the text part of a multimodal
model (Qwen3.5), or have its experts fused into one tensor (Mixtral).
"""

import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import torch
import transformers
from safetensors import safe_open
from torch import Tensor
from transformers.core_model_loading import revert_weight_conversion

from pz_agents.errors import ModelError

_ADAPTER_TENSOR = re.compile(r"(base_model\.model\.)(.+?)(\.lora_.+)")


class WeightNames:
    """Translates the ``state_dict`` of ``trained`` for an engine that has loaded ``folder``.

    Args:
        folder: whole weights and their configuration.
        config: that configuration.
        trained: transformers' causal language model of it, on the meta device.

    Attributes:
        is_part: vLLM's model has weights that ``trained`` lacks, such as a vision tower.
    """

    def __init__(self, folder: Path, config: Any, trained: Any) -> None:
        self._folder, self._config, self._trained = folder, config, trained
        self._architecture = next(iter(config.architectures or ()), "")
        self.is_part = config.get_text_config() is not config and (
            self._architecture not in ("", type(trained).__name__)
            and trained.config.get_text_config() is trained.config
        )
        self._plan: tuple[Any, dict[str, str], bool] | None = None
        self._modules: dict[str, str] = {}

    def translate(self, state: Mapping[str, Tensor]) -> Mapping[str, Tensor]:
        """Return the tensors of ``state`` under vLLM's names.

        Raises:
            ModelError: the trained network cannot be found in the class that vLLM builds.
        """
        self._plan = self._plan or self._make_plan()
        served, names, reverts = self._plan
        renamed = {names[name]: tensor for name, tensor in state.items()}
        return revert_weight_conversion(served, renamed) if reverts else renamed

    def translate_adapter(self, state: Mapping[str, Tensor]) -> dict[str, Tensor]:
        """Return the tensors of a LoRA adapter, each named after its module as vLLM names that.

        vLLM ignores a tensor whose module it does not find, without a warning.

        Raises:
            ModelError: a module is not in the model, or vLLM has it in several parts.
        """
        renamed = {}
        for name, tensor in state.items():
            if parts := _ADAPTER_TENSOR.fullmatch(name):
                if parts[2] not in self._modules:
                    self._modules[parts[2]] = self._translate_module(parts[2])
                name = f"{parts[1]}{self._modules[parts[2]]}{parts[3]}"
            renamed[name] = tensor
        return renamed

    def _translate_module(self, module: str) -> str:
        self._plan = self._plan or self._make_plan()
        served, names, reverts = self._plan
        name = names.get(f"{module}.weight", f"{module}.weight")
        try:
            weights = {name: served.get_parameter(name)}
        except AttributeError:
            weights = {}
        found = [*(revert_weight_conversion(served, weights) if reverts and weights else weights)]
        if len(found) != 1:
            raise ModelError(
                f"vLLM would ignore the adapter's `{module}`, which is not one module of "
                f"{self._architecture} there. Train with `lora_rank=0`, or with `engines=0`"
            )
        return str(found[0]).removesuffix(".weight")

    def _make_plan(self) -> tuple[Any, dict[str, str], bool]:
        """Return the served class, each tensor's name in it, and whether the files have others."""
        state = self._trained.state_dict()
        served, names = self._trained, {name: name for name in state}
        if self.is_part:
            served, names = self._find_in_whole()
        stored = set()
        for path in self._folder.glob("*.safetensors"):
            with safe_open(path, "pt") as file:
                stored |= set(file.keys())
        renamed = {names[name]: tensor for name, tensor in state.items()}
        known = len(stored & renamed.keys())
        if not stored or known >= len(renamed) - 1:  # a tied head is not stored
            return served, names, False
        return served, names, len(stored & revert_weight_conversion(served, renamed).keys()) > known

    def _find_in_whole(self) -> tuple[Any, dict[str, str]]:
        """Return the multimodal model, and the name that each trained tensor has in it."""
        names: dict[str, str] = {}
        whole: Any = None
        if kind := getattr(transformers, self._architecture, None):
            with torch.device("meta"):
                whole = kind._from_config(self._config)
            # The first of several names wins, as in the files.
            paths = {id(module): name for name, module in reversed([*whole.named_modules()])}
            own = {id(module): name for name, module in self._trained.named_modules()}
            for getter in ("get_decoder", "get_output_embeddings"):
                old = own.get(id(getattr(self._trained, getter)()))
                new = paths.get(id(getattr(whole, getter)()))
                inside = (name for name in self._trained.state_dict() if name.startswith(f"{old}."))
                names |= {name: f"{new}{name.removeprefix(str(old))}" for name in inside}
        present = whole.state_dict() if names else {}
        if missing := [key for key in self._trained.state_dict() if names.get(key) not in present]:
            raise ModelError(
                f"vLLM serves {self._folder} as {self._architecture}, in which pz cannot find "
                f"`{missing[0]}` of the {type(self._trained).__name__} that it trains. Train with "
                "`engines=0`, or from a folder that holds the text model alone"
            )
        return whole, names
