"""Finds a model whose token for the end of a turn is untrained, and gives that token its own row.

A base model has never seen the marks of its chat template. Their rows in the head are twins: almost
equal to each other, or to the mean of all rows. No hidden state prefers one twin to another, so an
adapter, which leaves the head alone, cannot learn to write the right one.

Instruction tuning moves the row towards the states at the end of replies. The same is done here,
once, in a copy of the model. The token then leads its twins but is still rare, and the adapter has
to learn when to write it. That adapter is plain LoRA, which every sampler and learner takes.
"""

import math
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, NamedTuple

import torch
from safetensors import safe_open
from safetensors.torch import save_file
from torch import Tensor

from pz_agents.models._teaching import teach_chat
from pz_agents.models.chat.tokenizer import ChatTokenizer
from pz_agents.models.files.folders import list_weight_files, read_config
from pz_agents.models.network.float32 import Float32Mode
from pz_agents.models.weights.loading import base_folder, read_tokenizer
from pz_agents.models.weights.reading import read_network, read_shapes
from pz_agents.models.weights.unused import read_weight_file

_TWIN = 0.1
"""Rows are twins below this share of the median distance. In SmolLM2-135M the end token's nearest
row is at 0.016 before instruction tuning, and at 0.15 after it. Words are at 0.4 and more."""

_BLANK = 0.2
"""The same for the distance to the mean row and to zero, near which added tokens begin."""

_LEAST_LEAD = 3.0
"""Nats by which a model that ends its turns prefers the token to all its twins together."""

_LEAD = 8.0
"""Nats by which the new row leads them, about as in SmolLM2-135M-Instruct."""

_CHUNK = 8192

_PROBE = (
    ("What is the capital of France?", "The capital of France is Paris."),
    ("What is 2 + 3?", "5"),
    ("Say hello.", "Hello!"),
)


class EndRow(NamedTuple):
    """The token that ends a turn, with its row [H] in the head as it is, and as it should be."""

    token: int
    name: str
    old: Tensor
    new: Tensor


@torch.no_grad()
def find_end_row(
    folder: Path, arguments: Mapping[str, Any], *, takes_any_end: bool = False
) -> EndRow | None:
    """Return the new row of a model's end token; None if an adapter can learn to end a turn.

    The network is loaded only if the files show that the token has twins.

    Args:
        folder: of a whole model or an adapter.
        arguments: of its chat template.
        takes_any_end: it is enough that another token which ends a reply is trained.

    Raises:
        ModelError: the folder holds no model that can be loaded.
    """
    chat, base = read_tokenizer(folder, arguments), base_folder(folder)
    token = chat.end_of_turn_id
    tokens = {token, *(_read_stop_ids(base) if takes_any_end else ())}
    matrices = list(_read_token_matrices(base))
    if not all(any(_is_untrained(matrix, end) for matrix in matrices) for end in tokens):
        return None
    network = read_network(folder)
    head = network.get_output_embeddings().weight
    if not _is_untrained(head, token):
        return None
    states, logits, is_end = _read_probe(network, chat)
    twins, is_blank = _find_twins(head, token)
    rivals = logits[is_end][:, twins]
    if is_blank:  # as a twin, the mean row would have the mean logit, and zeros would have 0
        blank = logits[is_end].mean(1).clamp(min=0)
        rivals = torch.cat([rivals, blank[:, None]], 1)
    lead = float((logits[is_end, token] - rivals.logsumexp(1)).mean())
    if lead >= _LEAST_LEAD:
        return None
    end, other = states[is_end].mean(0), states[~is_end].mean(0)
    direction = end - other * (end @ other) / (other @ other)  # leaves other positions as they are
    rows = head[:_CHUNK].float()
    scale = logits[:, :_CHUNK].std() / (states @ rows.T).std()  # some networks scale their logits
    step = direction * (_LEAD - lead) / (scale * (direction @ end))
    old = head[token].float()
    return EndRow(token, chat.tokenizer.convert_ids_to_tokens(token), old, old + step)


def write_end_row(folder: Path, row: EndRow) -> None:
    """Put ``row`` into a whole model's files. They are replaced, so that links to them are safe."""
    for file in list_weight_files(folder):
        names = _list_token_matrices(folder, file)
        tensors = read_weight_file(file) if names else {}
        heads = [name for name in names if _has_row(tensors[name], row)]
        if not heads:
            continue
        for name in heads:
            tensors[name] = tensors[name].clone()
            tensors[name][row.token] = row.new
        file.unlink()
        if file.suffix == ".safetensors":
            save_file(tensors, file, {"format": "pt"})
        else:
            torch.save(tensors, file)


def _has_row(matrix: Tensor, row: EndRow) -> bool:
    """Return whether ``matrix`` is the head, or the embeddings that are tied to it."""
    stored = matrix[row.token].float()
    return stored.shape == row.old.shape and torch.allclose(stored, row.old, rtol=1e-2, atol=1e-7)


def _read_stop_ids(folder: Path) -> list[int]:
    file = folder / "generation_config.json"
    ends = read_config(file if file.is_file() else folder / "config.json").get("eos_token_id")
    return [ends] if isinstance(ends, int) else list(ends or ())


def _list_token_matrices(folder: Path, file: Path) -> list[str]:
    """Return the names of the matrices in ``file`` that have a row for each token."""
    config = read_config(folder / "config.json")
    size = (config | (config.get("text_config") or {})).get("vocab_size")
    return [name for name, shape in read_shapes(file).items() if shape[:-1] == (size,)]


def _read_token_matrices(folder: Path) -> Iterator[Tensor]:
    for file in list_weight_files(folder):
        names = _list_token_matrices(folder, file)
        if names and file.suffix == ".safetensors":
            with safe_open(file, "pt") as tensors:
                yield from map(tensors.get_tensor, names)
        elif names:
            yield from map(read_weight_file(file).__getitem__, names)


def _is_untrained(matrix: Tensor, token: int) -> bool:
    if token >= len(matrix) or not matrix.is_floating_point():
        return False
    twins, is_blank = _find_twins(matrix, token)
    return is_blank or bool(twins.any())


def _find_twins(matrix: Tensor, token: int) -> tuple[Tensor, bool]:
    """Return which other rows [V] are twins of a token's, and whether it is the mean or zeros."""
    row, parts = matrix[token].float(), torch.split(matrix, _CHUNK)
    distances = torch.cat([(part.float() - row).norm(dim=1) for part in parts])
    mean = torch.stack([part.float().sum(0) for part in parts]).sum(0) / len(matrix)
    usual = float(distances.median())
    distances[token] = math.inf
    to_blank = min(float(row.norm()), float((row - mean).norm()))
    return distances < _TWIN * usual, to_blank < _BLANK * usual


def _read_probe(network: Any, chat: ChatTokenizer) -> tuple[Tensor, Tensor, Tensor]:
    """Return states [N, H] and logits [N, V] before each token of some replies, and which end."""
    messages = [
        {"role": role, "content": text}
        for turn in _PROBE
        for role, text in zip(("user", "assistant"), turn, strict=True)
    ]
    inputs: list[Tensor] = []
    hook = network.get_output_embeddings().register_forward_pre_hook(
        lambda _, given: inputs.append(given[0])
    )
    states, logits, targets = [], [], []
    for ids, mask in teach_chat(chat, messages).rows:
        tokens, wanted = torch.from_numpy(ids).long(), torch.from_numpy(mask[1:])
        with Float32Mode():
            logits.append(network(tokens[None, :-1], use_cache=False).logits[0, wanted])
        states.append(inputs[-1][0, wanted].float())
        targets.append(tokens[1:][wanted])
    hook.remove()
    return torch.cat(states), torch.cat(logits), torch.cat(targets) == chat.end_of_turn_id
