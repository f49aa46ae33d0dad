"""Writes an adapter and its base model as one whole model, which a run can train on from.

The result is compared with the adapter before it is kept. It has the adapter's tokenizer, chat
template and template arguments where the adapter has any, and all other files of the base.

A GPU loads weights in bfloat16, where rounding to the nearest value would undo much of a small
update. So on a machine with a GPU such an update is rounded stochastically, which is unbiased.
"""

import tempfile
from pathlib import Path
from typing import Any

import torch

from pz_agents.errors import ModelError
from pz_agents.models.chat.template_arguments import ARGUMENTS_FILE
from pz_agents.models.chat.tokenizer import without_progress_bars
from pz_agents.models.files.folders import has_tokenizer, merges_on_load
from pz_agents.models.files.origin import Origin
from pz_agents.models.network.architecture import WRONG, agree, some_ids, vocabulary_of
from pz_agents.models.weights.adapters import check_state, merged_state, untie_differing
from pz_agents.models.weights.loading import base_folder
from pz_agents.models.weights.reading import is_plain_lora, read_network
from pz_envs._records.splits import warn_once


def needs_only_weights(adapter: Path) -> bool:
    """Return whether an adapter is plain LoRA and has the tokenizer and template of its base."""
    base = base_folder(adapter)
    names = ("tokenizer.json", "chat_template.jinja") if has_tokenizer(adapter) else ()
    return is_plain_lora(adapter) and all(
        _content(adapter / name) == _content(base / name) for name in (*names, ARGUMENTS_FILE)
    )


@torch.no_grad()
def write_merged(adapter: Path, target: Path) -> None:
    """Write the whole model of the folder ``adapter`` into the new folder ``target``.

    Raises:
        ModelError: the adapter cannot be loaded, or its base has no place for a part of it.
    """
    network = _merge(adapter)
    base = base_folder(adapter)
    if network is None:
        raise ModelError(
            f"The adapter in {adapter} answers differently once it is merged into {base}, so a "
            "run cannot begin with it. It can still be evaluated and served"
        )
    origin = Origin(base)
    origin.take_chat_files(adapter)
    target.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=target.parent) as scratch, without_progress_bars():
        origin.save(network, Path(scratch, "model"), keeps_bfloat16=_is_for_gpu(adapter))
        if not target.is_dir():  # else another process was quicker
            Path(scratch, "model").rename(target)


def warn_of_rounding(adapter: Path, merged: Path) -> None:
    """Warn if a GPU is to load weights that were merged for a CPU, and need float32."""
    if not _is_for_gpu(adapter):
        return
    types = [Origin(folder).usual_type() for folder in (base_folder(adapter), merged)]
    if types == [torch.bfloat16, torch.float32]:
        warn_once(
            f"{merged} was merged in float32, and a GPU rounds a part of the adapter's update "
            f"away. For a new run, copy {adapter} into another folder, and name the copy as the "
            "model on this machine"
        )


def _is_for_gpu(adapter: Path) -> bool:
    """Return whether a GPU loads the merged weights; those that also play stay as they were."""
    return torch.cuda.is_available() and not merges_on_load(adapter)


def _merge(adapter: Path) -> Any:
    """Return the base network with the adapter merged in; None if it then answers differently."""
    dtype = torch.float32  # bfloat16 would round a small adapter away
    adapted = read_network(adapter, dtype)
    ids = some_ids(adapted, 8)[None]
    expected, state = adapted(ids, use_cache=False).logits, merged_state(adapted)
    base = base_folder(adapter)
    network = read_network(base, dtype)
    if vocabulary_of(network) != vocabulary_of(adapted):
        network.resize_token_embeddings(vocabulary_of(adapted), mean_resizing=False)
    shapes = {name: tensor.shape for name, tensor in network.state_dict().items()}
    advice = "Merge it with peft's merge_and_unload(), and name the folder that you save"
    try:
        check_state(str(base), shapes, state)
    except ModelError as error:
        raise ModelError(
            f"The adapter in {adapter} changes the layers of {base} (as `layer_replication` "
            f"does), so a run cannot begin with it. {advice}"
        ) from error
    untie_differing(network, state)
    network.load_state_dict(state)
    same = agree(network(ids, use_cache=False).logits, expected, dtype, WRONG)
    return network if same else None


def _content(path: Path) -> bytes | None:
    return path.read_bytes() if path.is_file() else None
