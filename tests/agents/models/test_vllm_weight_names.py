"""Trained weights reach vLLM under the names of the folder that it has loaded."""

import pytest
import torch
import transformers
from network_cases import tool
from safetensors.torch import load_file
from transformers import AutoConfig, AutoModelForCausalLM

from pz_agents.errors import ModelError
from pz_agents.models.vllm.weight_names import WeightNames
from pz_agents.models.weights.adapters import add_adapter


def names_for(folder):
    config = AutoConfig.from_pretrained(folder)
    with torch.device("meta"):
        return WeightNames(folder, config, AutoModelForCausalLM.from_config(config))


@pytest.mark.parametrize(
    ("kind", "architecture", "is_part"),
    [
        ("llama", "LlamaForCausalLM", False),
        ("mixtral", "MixtralForCausalLM", False),
        ("qwen3_5", "Qwen3_5ForConditionalGeneration", True),
    ],
)
def test_the_weights_of_a_folder_come_back_as_its_files_have_them(
    tmp_path, kind, architecture, is_part
):
    config = tool().small_config(kind)
    if is_part:
        config.vision_config.out_hidden_size = config.text_config.hidden_size
    getattr(transformers, architecture)(config).save_pretrained(tmp_path)
    names, stored = names_for(tmp_path), load_file(tmp_path / "model.safetensors")
    sent = names.translate(AutoModelForCausalLM.from_pretrained(tmp_path).state_dict())
    assert names.is_part == is_part
    torch.testing.assert_close(dict(sent), {n: t for n, t in stored.items() if "visual" not in n})

    network = AutoModelForCausalLM.from_pretrained(tmp_path)
    add_adapter(network, 2, seed=0)
    network.save_pretrained(tmp_path / "adapter")
    adapter = load_file(tmp_path / "adapter" / "adapter_model.safetensors")
    renamed = names.translate_adapter(adapter)
    modules = {name.removeprefix("base_model.model.").partition(".lora_")[0] for name in renamed}
    assert len(renamed) == len(adapter)
    assert {f"{module}.weight" for module in modules} <= stored.keys()
    with pytest.raises(ModelError, match="nowhere"):
        names.translate_adapter({"base_model.model.nowhere.lora_A.weight": torch.zeros(1)})


def test_a_model_whose_text_part_cannot_be_found_is_refused(tmp_path):
    config = tool().small_config("qwen3_5")
    config.architectures = ["Unheard"]
    config.save_pretrained(tmp_path)
    with pytest.raises(ModelError, match=r"as Unheard.*engines=0"):
        names_for(tmp_path).translate({})
