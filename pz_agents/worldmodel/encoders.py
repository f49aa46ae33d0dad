"""The encoders that turn a state into a fixed vector, and the factory that chooses one.

Without an encoder, the world model learns embeddings of a state's n-grams (``texts.py``) or tokens
(``latent_reader.py``). It always reads commands as n-grams: below the root they have no context.
"""

import hashlib
from collections.abc import Iterator, Sequence
from functools import cache
from typing import NamedTuple

import numpy as np
import torch
from torch.nn.utils.rnn import pad_sequence

from pz_agents.models import model_folder
from pz_agents.models._scoring import PASS_TOKENS
from pz_agents.worldmodel.network import choose_device
from pz_agents.worldmodel.texts import Encoder, StateText, Vectors, features
from pz_envs.catalog import load_object
from pz_envs.errors import ConfigError

READERS = ("ngrams", "tokens", "sentences", "hidden")

POOLS, CONFIDENCES = 5, 2
"""The vectors and the numbers of a command in ``PooledStates``."""

NGRAM_BUCKETS = 4096
MAX_TOKENS = 512
MAX_CACHE_ENTRIES = 4096
PRETRAINED_BYTES = 500_000_000
"""An allowance for a `text_encoder`: BERT-base in float32."""

_Inputs = dict[str, torch.Tensor]


class EncoderSpec(NamedTuple):
    """The settings `reader`, `text_encoder`, `network.text_width`, `improve.width`."""

    reader: str
    model: str
    width: int
    hidden_width: int

    @property
    def device_bytes(self) -> int:
        """An estimate of the encoder's memory on the world model's device."""
        return PRETRAINED_BYTES if self.model else 0

    def describe(self) -> str:
        """Return the name of what is read, for a run's first line."""
        names = {"hidden": "the language model's hidden states", "ngrams": "n-grams"}
        return self.model or names.get(self.reader, self.reader)


class FrozenEncoder(Encoder):
    """A pretrained text encoder, whose vector is the last hidden state of the first (CLS) token.

    A CPU reads texts one at a time, without padding, so that a vector depends on its text alone,
    bit for bit. A GPU reads those of a turn together. Of a long text only the beginning is read.

    Args:
        spec: a folder that save_pretrained wrote, or the id of a model of the hub.
        device: where it reads, or `auto`; its vectors are on the CPU.
    """

    def __init__(self, spec: str, device: str = "cpu") -> None:
        from transformers import AutoModel, AutoTokenizer

        folder = model_folder(spec)
        self._tokenizer = AutoTokenizer.from_pretrained(folder)
        self._network = AutoModel.from_pretrained(
            folder, dtype=torch.float32, use_kernels=False
        ).eval()
        self._network.to(choose_device(device, self._network))
        self.width = int(self._network.config.hidden_size)
        positions = getattr(self._network.config, "max_position_embeddings", MAX_TOKENS)
        self._max_tokens = min(MAX_TOKENS, positions)
        self.reads_batches = self._network.device.type != "cpu"
        self._recent: dict[str, torch.Tensor] = {}

    def __call__(self, text: str) -> torch.Tensor:
        """Return the vector [W] of a text."""
        return self._read_batch([self._tokenize(text)])[0]

    def read_ahead(self, states: Sequence[StateText], commands: Sequence[str]) -> None:
        """Read the states and commands of a turn together."""
        self._encode([*map(self._write_state, states), *commands])

    def encode_states(self, states: Sequence[StateText]) -> Vectors:
        """Return the vectors [N, W] of the states."""
        return torch.stack(self._encode([*map(self._write_state, states)])).numpy()

    def encode_commands(self, state: StateText, commands: Sequence[str]) -> Vectors:
        """Return the vectors [A, W] of the commands, each read without its state."""
        return torch.stack(self._encode(commands)).numpy()

    def _write_state(self, state: StateText) -> str:
        return state.with_hashes

    def _pool(self, states: torch.Tensor, mask: torch.Tensor) -> torch.Tensor:
        """Return the vectors [B, W] of ``states`` [B, L, W]; ``mask`` [B, L] is 0 at padding."""
        return states[:, 0]

    def _encode(self, texts: Sequence[str]) -> list[torch.Tensor]:
        """Return the vector of each text; recent ones are not read again."""
        recent = self._recent
        if new := [text for text in dict.fromkeys(texts) if text not in recent]:
            if len(recent) >= MAX_CACHE_ENTRIES:
                recent = self._recent = {text: recent[text] for text in texts if text in recent}
            recent.update(
                self._read_together(new)
                if self.reads_batches
                else zip(new, map(self, new), strict=True)
            )
        return [recent[text] for text in texts]

    def _read_together(self, texts: Sequence[str]) -> Iterator[tuple[str, torch.Tensor]]:
        """Yield each text with its vector, from passes over texts of similar lengths."""
        ids = {text: self._tokenize(text) for text in texts}
        unread = sorted(texts, key=lambda text: -len(ids[text]["input_ids"]))
        while unread:
            count = PASS_TOKENS // max(len(ids[unread[0]]["input_ids"]), 1)
            batch, unread = unread[:count], unread[count:]
            yield from zip(batch, self._read_batch([ids[text] for text in batch]), strict=True)

    def _tokenize(self, text: str) -> _Inputs:
        fields = self._tokenizer(
            text, truncation=True, max_length=self._max_tokens, return_attention_mask=True
        )
        return {name: torch.tensor(values, dtype=torch.int64) for name, values in fields.items()}

    @torch.no_grad()
    def _read_batch(self, rows: Sequence[_Inputs]) -> torch.Tensor:
        """Return the vectors [B, W] of tokenized texts, on the CPU."""
        device = self._network.device
        inputs = {
            name: pad_sequence([row[name] for row in rows], batch_first=True).to(device)
            for name in rows[0]
        }
        states = self._network(**inputs).last_hidden_state
        return self._pool(states, inputs["attention_mask"]).to("cpu", copy=True)


class SentenceEncoder(FrozenEncoder):
    """A pretrained text encoder with mean pooling. It reads no hashes."""

    def _write_state(self, state: StateText) -> str:
        return state.text

    def _pool(self, states: torch.Tensor, mask: torch.Tensor) -> torch.Tensor:
        return (states * mask[..., None]).sum(1) / mask.sum(1, keepdim=True)


class HiddenStateEncoder(Encoder):
    """Projects the hidden states that the prior has computed; a state without any is all zeros."""

    def __init__(self, hidden_width: int) -> None:
        self._hidden_width = hidden_width
        self.width = hidden_width + len(StateText._field_defaults["progress"])

    def encode_states(self, states: Sequence[StateText]) -> Vectors:
        """Return the prompts' last hidden states with the episodes' progress: [N, W + 2]."""
        vectors = np.zeros((len(states), self.width), np.float32)
        for vector, state in zip(vectors, states, strict=True):
            if state.hidden is not None:
                vector[:] = np.append(
                    project(state.hidden.prompt, self._hidden_width), state.progress
                )
        return vectors

    def encode_commands(self, state: StateText, commands: Sequence[str]) -> Vectors:
        """Return the pools [A, B, W] of the commands' hidden states."""
        if state.hidden is None:
            return np.zeros((len(commands), POOLS, self._hidden_width), np.float32)
        return project(state.hidden.commands, self._hidden_width)


class NgramEncoder(Encoder):
    """Adds up fixed random vectors of a text's n-grams, for the heads of a run without a model."""

    def __init__(self, width: int) -> None:
        self.width = width

    def encode_states(self, states: Sequence[StateText]) -> Vectors:
        """Return the vectors [N, W] of the states' texts."""
        table = _random_matrix(NGRAM_BUCKETS, self.width)
        bags = (np.unique(features(state.text, NGRAM_BUCKETS)) for state in states)
        return np.array([table[bag].sum(0) / len(bag) ** 0.5 for bag in bags], np.float32)


def project(vectors: Vectors, width: int) -> Vectors:
    """Return [..., width] of [..., H]: filled up with zeros, or by a fixed random projection."""
    given = vectors.shape[-1]
    if given > width:
        projected: Vectors = vectors @ _random_matrix(given, width) / given**0.5
        return projected
    zeros = np.zeros((*vectors.shape[:-1], width - given), np.float32)
    return np.concatenate([vectors, zeros], axis=-1)


@cache
def _random_matrix(rows: int, columns: int) -> Vectors:
    """Return signs from a hash. Stored heads depend on them, and NumPy's draws may change."""
    data = hashlib.shake_128(b"projection").digest(rows * columns)
    is_odd = np.frombuffer(data, np.uint8).reshape(rows, columns) % 2
    return np.where(is_odd, 1, -1).astype(np.float32)


def load_encoder_class(name: str) -> type[Encoder]:
    """Return the user's class that the setting `reader` names."""
    kind = load_object(name)
    if not (isinstance(kind, type) and issubclass(kind, Encoder)):
        raise ConfigError(
            f"`reader` is {name}, which is no subclass of pz_agents.worldmodel.texts.Encoder"
        )
    return kind


def make_encoder(spec: EncoderSpec, device: str) -> Encoder | None:
    """Build the encoder of a run; None where the world model learns its own embeddings.

    Raises:
        ConfigError: a width is set without an encoder, or a user's class is no ``Encoder``.
    """
    if spec.reader not in READERS:
        return load_encoder_class(spec.reader)()
    if spec.reader == "hidden":
        return HiddenStateEncoder(spec.hidden_width)
    if spec.reader == "sentences":
        return SentenceEncoder(spec.model, device)
    if spec.model:
        return FrozenEncoder(spec.model, device)
    if spec.width:
        raise ConfigError(
            f"`network.text_width` is {spec.width}, and there is no `text_encoder` that gives such "
            "vectors. Name one, or leave the width out"
        )
    return None
