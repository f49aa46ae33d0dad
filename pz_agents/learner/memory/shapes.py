"""The sizes of a language model, read from its configuration; no weights are loaded."""

import json
import math
from collections.abc import Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from pz_agents.errors import WrongModelError
from pz_agents.models import loads_in_4bit, model_folder
from pz_agents.models.files.adapter_base import read_base
from pz_agents.models.files.folders import has_weights
from pz_agents.models.files.four_bit import is_4bit_config

MOST_TOKENS = 2**20
"""The context of a model that names none."""

_QUANTIZED_BYTES = 0.5 + 4 / 64
"""Of a 4-bit weight, with a float32 scale for each 64. Quantized scales take 8 % less in all."""


@dataclass(frozen=True, slots=True)
class Shape:
    """The sizes of a language model.

    width: of the hidden states. inner: of the feed-forward layers. queries, keys: the widths of all
    query heads and of all key heads. context: most tokens of a row. tied: the head's weights are
    the embeddings. counted: the parameters in its files; 0: they follow from the sizes.
    heads: the number of query heads; 0: not known. stored_bytes: of a weight in its files.
    is_4bit: the layers' matrices are loaded in 4 bits.
    """

    layers: int
    width: int
    inner: int
    queries: int
    keys: int
    vocabulary: int
    context: int
    tied: bool
    counted: int = 0
    heads: int = 0
    stored_bytes: int = 2
    is_4bit: bool = False

    @property
    def embedding(self) -> int:
        """Parameters of the embeddings."""
        return self.vocabulary * self.width

    @property
    def root(self) -> int:
        """Parameters outside the layers: embeddings, head and last norm."""
        return self.embedding * (1 if self.tied else 2) + self.width

    @property
    def layer(self) -> int:
        """Parameters of one layer."""
        if self.counted:
            return (self.counted - self.root) // self.layers
        matrices = self.width * (2 * self.queries + 2 * self.keys + 3 * self.inner)
        return matrices + self.queries + 2 * self.keys + 2 * self.width

    @property
    def parameters(self) -> int:
        """Parameters of the whole model."""
        return self.root + self.layers * self.layer

    def weight_bytes(self, size: int) -> int:
        """Return the bytes of all weights, if one that is not quantized has ``size``."""
        in_layers = _QUANTIZED_BYTES if self.is_4bit else size
        return size * self.root + round(in_layers * self.layers * self.layer)

    def adapter(self, rank: int) -> int:
        """Return the parameters of an adapter on all linear layers but the head."""
        sides = 7 * self.width + 2 * self.queries + 2 * self.keys + 3 * self.inner
        return self.layers * rank * sides

    def pinned_bytes(self) -> int:
        """Return the host memory of a vLLM engine that sleeps and keeps its 16-bit weights.

        vLLM copies each segment of torch's GPU allocator to pinned memory, which torch rounds up to
        a power of two. A fused matrix of 10 MiB or more is a segment; smaller ones share 20 MiB.
        """
        heights = (self.queries + 2 * self.keys, self.queries, 2 * self.inner, self.inner)
        sizes = [2 * self.width * height for height in heights] * self.layers
        sizes += [2 * self.embedding] * (1 if self.tied else 2)
        small = sum(size for size in sizes if size < 10 * 2**20)
        segments = [size for size in sizes if size >= 10 * 2**20]
        segments += [20 * 2**20] * math.ceil(small / (20 * 2**20))
        return sum(1 << (size - 1).bit_length() for size in segments)


SHAPES: Mapping[str, Shape] = {
    "qwen2.5-0.5b": Shape(24, 896, 4864, 896, 128, 151_936, 32_768, tied=True, heads=14),
    "qwen2.5-1.5b": Shape(28, 1536, 8960, 1536, 256, 151_936, 32_768, tied=True, heads=12),
    "qwen2.5-3b": Shape(36, 2048, 11_008, 2048, 256, 151_936, 32_768, tied=True, heads=16),
    "qwen2.5-7b": Shape(28, 3584, 18_944, 3584, 512, 152_064, 32_768, tied=False, heads=28),
}
"""Models that can be planned offline without their files, by how their names begin."""


def shape_of(model: str) -> Shape:
    """Return the shape of ``model``, from its files or, without them, from ``SHAPES``.

    Raises:
        WrongModelError: there is no such model, or its configuration does not name these sizes.
    """
    model = model.removeprefix("vllm:")
    return replace(_find_shape(model), is_4bit=loads_in_4bit(model))


def _find_shape(model: str) -> Shape:
    name = model.partition("?")[0]
    try:
        folder = model_folder(name, weights=False)
    except WrongModelError:
        for beginning, shape in SHAPES.items():
            if Path(name).name.lower().startswith(beginning):
                return shape
        raise
    try:
        if (folder / "adapter_config.json").is_file():
            return shape_of(read_base(folder))
        return _read_shape(folder)
    except (OSError, KeyError, TypeError, ValueError) as error:
        raise WrongModelError(
            f"No memory plan for {model}: its sizes cannot be read ({error!r}). Plans are for "
            "decoders like Llama's and Qwen's; others are trained without one"
        ) from error


def _count_by_index(folder: Path, config: Mapping[str, Any]) -> int:
    """Return the parameters in shards that are not downloaded yet; 0 without their index."""
    index = folder / "model.safetensors.index.json"
    if not index.is_file() or "quantization_config" in config:
        return 0
    size = json.loads(index.read_text("utf-8")).get("metadata", {}).get("total_size", 0)
    return int(size) // _stored_bytes(config)


def _stored_bytes(config: Mapping[str, Any]) -> int:
    return 2 if (config.get("dtype") or config.get("torch_dtype")) in ("bfloat16", "float16") else 4


def _read_shape(folder: Path) -> Shape:
    from safetensors import SafetensorError, safe_open

    whole = json.loads((folder / "config.json").read_text("utf-8"))
    config = {**whole, **whole.get("text_config", {})}
    width, heads = int(config["hidden_size"]), int(config["num_attention_heads"])
    head = int(config.get("head_dim") or width // heads)
    is_whole = has_weights(folder) and not is_4bit_config(config)  # else its files hold bytes
    counted = 0 if is_whole else _count_by_index(folder, config)
    for path in folder.glob("model*.safetensors") if is_whole else ():
        try:
            with safe_open(path, "numpy") as file:
                names = file.keys()
                counted += sum(math.prod(file.get_slice(name).get_shape()) for name in names)
        except SafetensorError as error:
            raise ValueError(f"{path.name}: {error}") from error
    return Shape(
        layers=int(config["num_hidden_layers"]),
        width=width,
        inner=int(config["intermediate_size"]),
        queries=heads * head,
        keys=int(config.get("num_key_value_heads") or heads) * head,
        vocabulary=int(config["vocab_size"]),
        context=int(config.get("max_position_embeddings") or MOST_TOKENS),
        tied=bool(config.get("tie_word_embeddings", True)),
        counted=counted,
        heads=heads,
        stored_bytes=_stored_bytes(config),
    )
