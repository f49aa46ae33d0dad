"""The model that is timed, its arithmetic, and the peak of the machine."""

import json
import math
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from gpu_step_parts.works import Episode, Work, read_clock


class Shape(NamedTuple):
    """Sizes of a network, by their names in ``Qwen2Config``."""

    hidden_size: int
    intermediate_size: int
    num_hidden_layers: int
    num_attention_heads: int
    num_key_value_heads: int
    vocab_size: int = 151_936
    tie_word_embeddings: bool = True


SHAPES = {
    "test": Shape(128, 256, 2, 2, 1, vocab_size=512),
    "0.5b": Shape(896, 4864, 24, 14, 2),
    "1.5b": Shape(1536, 8960, 28, 12, 2),
    "3b": Shape(2048, 11_008, 36, 16, 2),
    "7b": Shape(3584, 18_944, 28, 28, 4, vocab_size=152_064, tie_word_embeddings=False),
}
"""All but ``test`` are those of Qwen2.5. A larger tokenizer enlarges the vocabulary."""

_CONTEXT = 32_768


@dataclass(frozen=True, slots=True)
class Setup:
    """The model and the machine.

    Attributes:
        device: the card's name; empty without one.
        gpu_bytes: its memory.
        peak: FLOP/s of a large matrix product, in bfloat16 on a card.
        model: the model's folder.
        unequal_model: the same weights; random ones have more end tokens there.
        parameters: the number of all weights.
        layer_weights: the number of weights that every token passes.
        head_weights: the number of weights that turn a hidden state into logits.
        attention_width: the width of the queries, summed over the layers.
    """

    device: str
    gpu_bytes: int
    peak: float
    model: Path
    unequal_model: Path
    parameters: int
    layer_weights: int
    head_weights: int
    attention_width: int

    def count_flops(self, episodes: Sequence[Episode]) -> float:
        """Return the FLOPs that learning from these episodes needs, whatever a trainer spends.

        Episodes share their first prompt, and only sampled tokens need logits. The backward pass
        costs two forward passes, and the reference model one.
        """
        prompts = [len(prompt) for prompt in {episode.prompt for episode in episodes}]
        spans = [(0, length) for length in prompts]
        spans += [(len(episode.prompt), episode.length) for episode in episodes]
        tokens = sum(end - start for start, end in spans)
        pairs = sum(end**2 - start**2 for start, end in spans) / 2
        sampled = sum(sum(episode.replies) for episode in episodes)
        products = self.layer_weights * tokens + self.head_weights * sampled
        return 4 * (2 * products + 4 * self.attention_width * pairs)


def prepare(model: str, tokenizer: str, works: Sequence[Work], folder: Path) -> Setup:
    """Find ``model``, or write that shape into ``folder``, and measure the machine."""
    import torch
    from transformers import AutoConfig, AutoModelForCausalLM

    from pz_agents.models import model_folder

    if model in SHAPES:
        tokenizer_folder = model_folder(tokenizer, weights=False)
        source = folder / f"{model}-{tokenizer_folder.name}"
        if not source.exists():
            write_shape(SHAPES[model], tokenizer_folder, source)
    else:
        source = model_folder(model)
    unequal_model = source
    for work in works:
        if work.is_unequal and model in SHAPES:
            unequal_model = add_end_tokens(source, work.end_chance)

    config = AutoConfig.from_pretrained(source)
    with torch.device("meta"):
        network = AutoModelForCausalLM.from_config(config)
    text = config.get_text_config()
    width = getattr(text, "head_dim", None) or text.hidden_size // text.num_attention_heads
    embeddings = network.get_input_embeddings().weight.numel()
    return Setup(
        device=torch.cuda.get_device_name() if torch.cuda.is_available() else "",
        gpu_bytes=torch.cuda.mem_get_info()[1] if torch.cuda.is_available() else 0,
        peak=measure_peak(),
        model=source,
        unequal_model=unequal_model,
        parameters=network.num_parameters(),
        layer_weights=network.base_model.num_parameters() - embeddings,
        head_weights=network.get_output_embeddings().weight.numel(),
        attention_width=text.num_hidden_layers * text.num_attention_heads * width,
    )


def write_shape(shape: Shape, tokenizer_folder: Path, folder: Path) -> None:
    """Write a model with random weights. It costs what a real one costs, and rarely stops."""
    import torch
    from transformers import AutoModelForCausalLM, AutoTokenizer, Qwen2Config

    tokenizer = AutoTokenizer.from_pretrained(tokenizer_folder, model_max_length=_CONTEXT)
    config = Qwen2Config(
        **shape._replace(vocab_size=max(shape.vocab_size, len(tokenizer)))._asdict(),
        max_position_embeddings=_CONTEXT,
        bos_token_id=tokenizer.bos_token_id,
        eos_token_id=tokenizer.eos_token_id,
    )
    torch.manual_seed(0)
    with torch.device("cuda" if torch.cuda.is_available() else "cpu"):
        network = AutoModelForCausalLM.from_config(config, dtype=torch.bfloat16)
    unfinished = folder.with_name(f"{folder.name}-unfinished")
    network.save_pretrained(unfinished)
    tokenizer.save_pretrained(unfinished)
    unfinished.rename(folder)


def add_end_tokens(source: Path, chance: float) -> Path:
    """Return a folder with the weights of ``source``, whose replies end at ``chance`` a token.

    Random weights draw all tokens about equally often, so that share of them become end tokens.
    """
    folder = source.with_name(f"{source.name}-unequal")
    folder.mkdir(exist_ok=True)
    name = "generation_config.json"
    for path in source.iterdir():
        if path.name != name and not (folder / path.name).exists():
            (folder / path.name).hardlink_to(path)
    vocabulary = json.loads((source / "config.json").read_text("utf-8"))["vocab_size"]
    config = json.loads((source / name).read_text("utf-8"))
    ends = range(vocabulary - round(chance * vocabulary) + 1, vocabulary)
    config |= {"eos_token_id": [config["eos_token_id"], *ends], "_from_model_config": False}
    (folder / name).write_text(json.dumps(config), "utf-8")
    return folder


def measure_peak() -> float:
    """Return the FLOP/s of the fastest of some series of large matrix products."""
    import torch

    if torch.cuda.is_available():
        matrix = torch.randn(8192, 8192, dtype=torch.bfloat16, device="cuda")
    else:
        matrix = torch.randn(1024, 1024)
    products, seconds = 10, math.inf
    for _ in range(3):
        began = read_clock()
        for _ in range(products):
            torch.mm(matrix, matrix)
        seconds = min(seconds, read_clock() - began)
    return products * 2 * len(matrix) ** 3 / seconds
