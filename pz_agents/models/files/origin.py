"""Saves trained weights with the files of the folder that the model was loaded from."""

import json
import math
import os
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

import torch
from safetensors import safe_open
from safetensors.torch import save_file
from torch import Tensor
from transformers import CONFIG_MAPPING
from transformers.tokenization_utils_base import TOKENIZER_CONFIG_FILE
from transformers.utils import (
    CHAT_TEMPLATE_DIR,
    CONFIG_NAME,
    GENERATION_CONFIG_NAME,
    SAFE_WEIGHTS_INDEX_NAME,
)

from pz_agents.models.chat.template_arguments import ARGUMENTS_FILE, dump_arguments
from pz_agents.models.files.adapter_base import BASE_FILE, hash_model, make_portable
from pz_agents.models.files.commits import COMMITS_FILE
from pz_agents.models.files.folders import (
    ADAPTER_CONFIG,
    FORMAT_FILE,
    has_tokenizer,
    list_weight_files,
)
from pz_agents.models.files.four_bit import write_4bit_mark

_TOKENIZER_FILES = (
    *("tokenizer", "vocab.", "merges.", "special_tokens_map.", "added_tokens.", "chat_template."),
    *("tekken.", "spiece.", CHAT_TEMPLATE_DIR),
)
"""How the names of a tokenizer's files begin."""

_WEIGHTS = (
    *(".safetensors", ".index.json", ".bin", ".pt", ".pth", ".ckpt", ".gguf", ".h5", ".msgpack"),
    *(".onnx", ".ot", ".npz"),
)
"""How the names of files end that hold weights, or list files that do."""

_LARGEST = 2**27
"""Bytes of a file that is still kept; the largest tokenizers have a third of that."""

_TYPES = {"F32": torch.float32, "F16": torch.float16, "BF16": torch.bfloat16}
"""The types that are given back, as safetensors names them."""

_RECORDS = ("trained_tasks.json", "pz_play.json")
"""What pz has recorded about a trained model."""

_SAMPLE = 4096
"""Starting values that are kept of each 16-bit tensor, to measure the update by."""

_MOST_LOST = 0.05
"""Weights are rounded only if the squared error is at most this share of the squared update."""


class Origin:
    """What a trained model keeps of its folder: every file but the weights, and their types.

    transformers would write the generation settings and the tokenizer that it holds in memory. A
    trainer has changed those by then, and some that it reads it refuses to write. Here the files
    come back byte for byte, so that a model stops at every token that it stopped at before, and
    each tensor comes back in the type that it was given in. Only where that would round much of the
    training away is the model saved in float32. The folder is read once; what happens to it later
    changes nothing here.

    Args:
        folder: what ``save_pretrained`` wrote, of a whole model or of an adapter.
    """

    def __init__(self, folder: Path) -> None:
        paths = [*folder.iterdir(), *(folder / CHAT_TEMPLATE_DIR).glob("*")]
        self._files = {
            str(path.relative_to(folder)): path.read_bytes()
            for path in paths
            if path.is_file()
            and path.name not in (ADAPTER_CONFIG, BASE_FILE, FORMAT_FILE, COMMITS_FILE)
            and not path.name.endswith(_WEIGHTS)
            and path.stat().st_size <= _LARGEST
        }
        self._config: bytes = self._files.pop(CONFIG_NAME, b"{}")
        self._folder, self._versions = folder.resolve(), _list_versions(folder)
        self._hashes: dict[Path, str] = {}
        self._types: dict[str, torch.dtype] = {}
        self._starts: dict[str, Tensor] = {}
        for file in folder.glob("*.safetensors"):
            for name, kind, part in _list_tensors(file):
                self._types[name] = kind
                if kind != torch.float32:
                    self._starts[name] = _take_sample(part)

    def keep_arguments(self, arguments: Mapping[str, Any]) -> None:
        """Save the chat template's ``arguments`` with the model, if there are any."""
        if arguments:
            self._files[ARGUMENTS_FILE] = dump_arguments(arguments)

    def replace_template(self, source: str) -> None:
        """Save the chat template ``source`` with the model, in place of the folder's templates."""
        old = ("chat_template.", CHAT_TEMPLATE_DIR)
        self._files = {name: data for name, data in self._files.items() if not name.startswith(old)}
        self._files["chat_template.jinja"] = source.encode()
        config = json.loads(self._files.get("tokenizer_config.json", b"{}"))
        stale = config.keys() & {"chat_template", "response_template", "response_schema"}
        if stale:
            kept = {key: value for key, value in config.items() if key not in stale}
            self._files["tokenizer_config.json"] = json.dumps(kept, indent=2).encode()

    def take_chat_files(self, adapter: Path) -> None:
        """Take the tokenizer, template, generation settings and records that ``adapter`` has."""
        names: tuple[str, ...] = (ARGUMENTS_FILE, GENERATION_CONFIG_NAME, *_RECORDS)
        if has_tokenizer(adapter):
            names += _TOKENIZER_FILES
            for name in [name for name in self._files if name.startswith(_TOKENIZER_FILES)]:
                del self._files[name]
        files = Origin(adapter)._files
        self._files |= {name: data for name, data in files.items() if name.startswith(names)}

    def save(
        self,
        network: Any,
        folder: Path,
        weights: Mapping[str, Tensor] | None = None,
        *,
        tokenizer_class: str = "",
        keeps_bfloat16: bool = False,
    ) -> None:
        """Write a folder like this one with other weights; of an adapter, the adapter alone.

        Args:
            network: a transformers model that began with this folder's weights.
            folder: is made where it is missing.
            weights: takes the place of the network's ``state_dict``.
            tokenizer_class: of this folder's tokenizer. transformers takes it from the model's
                configuration as well, which an adapter's folder has not; there it is named.
            keeps_bfloat16: an update that is too small for a bfloat16 model is rounded
                stochastically, in place of saving float32.
        """
        network.save_pretrained(folder, state_dict=weights)
        (folder / GENERATION_CONFIG_NAME).unlink(missing_ok=True)
        config = folder / CONFIG_NAME
        usual = None
        files = sorted(folder.glob("*.safetensors"))
        rounds, rng = True, None
        if config.is_file():  # an adapter has none
            usual = self.usual_type()
            rounds = self._may_round(files, usual)
            if not rounds and keeps_bfloat16 and usual == torch.bfloat16:
                rounds, rng = True, torch.Generator().manual_seed(0)
            text = self._config_for(config.read_bytes(), usual)
            config.write_bytes(text if rounds else _name_float32(text))
        elif (folder / ADAPTER_CONFIG).is_file():
            task_type = "CAUSAL_LM" if network.can_generate() else "SEQ_CLS"
            make_portable(folder, task_type, self._hash_base)
            if getattr(network, "is_loaded_in_4bit", False):
                write_4bit_mark(folder)
        for file in files if rounds else ():
            self._retype(file, usual, rng)
        index = folder / SAFE_WEIGHTS_INDEX_NAME
        if index.is_file():
            listed = json.loads(index.read_text("utf-8"))
            listed["metadata"]["total_size"] = sum(map(_size_of_tensors, files))
            index.write_text(json.dumps(listed, indent=2), "utf-8")
        kept = dict(self._files)
        if usual is None and tokenizer_class:
            kept[TOKENIZER_CONFIG_FILE] = _name_class(
                kept.get(TOKENIZER_CONFIG_FILE, b"{}"), tokenizer_class
            )
        _write_files(folder, kept)

    def save_without_weights(self, folder: Path) -> None:
        """Write a whole model's configuration, tokenizer and other files."""
        _write_files(folder, {**self._files, CONFIG_NAME: self._config})

    def _hash_base(self, base: Path) -> str:
        """Return the hash that ``base`` had when it was loaded; empty if it has changed unseen."""
        if base not in self._hashes:
            is_same = base != self._folder or _list_versions(base) == self._versions
            self._hashes[base] = hash_model(base) if is_same else ""
        return self._hashes[base]

    @property
    def _is_tied(self) -> bool:
        """Whether this folder's configuration ties the head to the embeddings."""
        values = json.loads(self._config)
        if "tie_word_embeddings" in values or values.get("model_type") not in CONFIG_MAPPING:
            return bool(values.get("tie_word_embeddings"))
        return bool(getattr(CONFIG_MAPPING[values["model_type"]], "tie_word_embeddings", False))

    def usual_type(self) -> torch.dtype:
        """Return the type that the configuration names, for tensors of another name than here."""
        config = json.loads(self._config)
        config = (config.get("text_config") or {}) | config
        name = config.get("dtype") or config.get("torch_dtype") or "float32"
        found: torch.dtype = getattr(torch, name)
        return found

    def _config_for(self, written: bytes, usual: torch.dtype) -> bytes:
        """Return this folder's configuration if it is of the network that was written.

        It is not for a critic, for the text part of a larger model, for weights that are no longer
        quantised or tied, or for a larger vocabulary.
        """
        then, now = json.loads(self._config), json.loads(written)
        same = all(
            now.get(key) == then.get(key) for key in ("architectures", "quantization_config")
        )
        same &= now.get("vocab_size") == then.get("vocab_size", now.get("vocab_size"))
        untied = now.get("tie_word_embeddings") is False and self._is_tied
        if same and not untied:
            return self._config
        now["dtype"] = str(usual).removeprefix("torch.")
        return json.dumps(now, indent=2, sort_keys=True).encode()

    def _may_round(self, files: Sequence[Path], usual: torch.dtype) -> bool:
        """Return whether the update in ``files`` survives the types that the tensors have here."""
        lost = update = 0.0
        for file in files:
            for name, kind, part in _list_tensors(file):
                target = self._types.get(name, usual)
                if kind != torch.float32 or target == torch.float32:
                    continue
                now, start = _take_sample(part), self._starts.get(name)
                weight = math.prod(part.get_shape()) / max(len(now), 1)
                lost += weight * float((now - now.to(target).float()).square().sum())
                if start is not None and start.shape == now.shape:
                    update += weight * float((now - start.float()).square().sum())
        return lost <= _MOST_LOST * update

    def _retype(self, file: Path, usual: torch.dtype | None, rng: torch.Generator | None) -> None:
        """Give a file's tensors the types that they have here."""
        with safe_open(file, "pt") as saved:
            names = saved.keys()
            kinds = {name: _TYPES.get(saved.get_slice(name).get_dtype()) for name in names}
            types = {
                name: self._types.get(name, usual or kind) if kind else None
                for name, kind in kinds.items()
            }
            if types == kinds:
                return
            tensors = {name: _round(saved.get_tensor(name), types[name], rng) for name in names}
        # A tensor whose type stays may still be read from the file.
        beside = file.with_suffix(".new")
        save_file(tensors, beside, {"format": "pt"})
        os.replace(beside, file)


def _list_versions(folder: Path) -> list[int]:
    return [file.stat().st_mtime_ns for file in list_weight_files(folder)]


def _round(tensor: Tensor, dtype: torch.dtype | None, rng: torch.Generator | None) -> Tensor:
    """Return ``tensor`` as ``dtype``. With ``rng``, bfloat16 is rounded stochastically.

    bfloat16 is the upper half of float32. Uniform noise in the lower half carries over with the
    probability that leaves each weight's expected value as it was.
    """
    if rng is not None and (tensor.dtype, dtype) == (torch.float32, torch.bfloat16):
        noise = torch.randint(1 << 16, tensor.shape, generator=rng, dtype=torch.int32)
        tensor = ((tensor.view(torch.int32) + noise) >> 16 << 16).view(torch.float32)
    return tensor.to(dtype)


def _write_files(folder: Path, files: Mapping[str, bytes]) -> None:
    for name, data in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(data)


def _list_tensors(file: Path) -> Iterator[tuple[str, torch.dtype, Any]]:
    """Yield name, type and lazy slice of each tensor in ``file`` that has one of ``_TYPES``."""
    with safe_open(file, "pt") as tensors:
        for name in tensors.keys():  # noqa: SIM118
            part = tensors.get_slice(name)
            if part.get_dtype() in _TYPES:
                yield name, _TYPES[part.get_dtype()], part


def _take_sample(part: Any) -> Tensor:
    """Return the first values of a tensor, reading no more rows than hold them."""
    shape = part.get_shape()
    if not shape or not all(shape):
        return torch.zeros(0)
    rows: Tensor = part[: min(math.ceil(_SAMPLE / math.prod(shape[1:])), shape[0])]
    return rows.flatten()[:_SAMPLE].clone()


def _name_float32(config: bytes) -> bytes:
    """Return a model's configuration with float32 as its type."""
    values = json.loads(config)
    for part in (values, values.get("text_config") or {}):
        part.update({key: "float32" for key in ("dtype", "torch_dtype") if key in part})
    return json.dumps(values, indent=2).encode()


def _size_of_tensors(file: Path) -> int:
    """Return the bytes behind a safetensors file's header, whose length stands before it."""
    with file.open("rb") as data:
        return file.stat().st_size - 8 - int.from_bytes(data.read(8), "little")


def _name_class(tokenizer_config: bytes, tokenizer_class: str) -> bytes:
    """Return a tokenizer's settings with its class in them."""
    settings = json.loads(tokenizer_config)
    if settings.get("tokenizer_class") == tokenizer_class:
        return tokenizer_config
    settings["tokenizer_class"] = tokenizer_class
    return json.dumps(settings, indent=2, ensure_ascii=False).encode()
