"""Reads a sequence classifier with one label: a reward model, or what a critic begins with."""

from pathlib import Path
from typing import Any

import torch
from safetensors import SafetensorError
from transformers import AutoModelForSequenceClassification, AutoTokenizer
from transformers.utils import logging

from pz_agents.errors import WrongModelError
from pz_agents.models.chat.tokenizer import without_progress_bars
from pz_agents.models.files.contents import find_model
from pz_agents.models.files.folders import has_tokenizer, is_adapter, list_weight_files
from pz_agents.models.weights.adapters import import_peft
from pz_agents.models.weights.loading import base_folder
from pz_agents.models.weights.reading import add_saved_adapter, read_shapes
from pz_agents.models.weights.unused import check_unused

MAKE = (
    "To make one, train AutoModelForSequenceClassification.from_pretrained(FOLDER, num_labels=1) "
    "on what replies are worth, and save_pretrained it together with its tokenizer"
)
"""The advice at the end of an error about a reward model."""

_HEADS = ("score.weight", "classifier.weight", "classifier.out_proj.weight")
"""The last matrix of a decoder's classifier, and of an encoder's."""


def count_labels(folder: Path) -> int | None:
    """Return how many scores the head in ``folder`` gives, 0 without one; None: no weights here."""
    files = [*folder.glob("adapter_model.*")] if is_adapter(folder) else list_weight_files(folder)
    if not files:
        return None
    for file in files:
        for name, shape in read_shapes(file).items():
            if name.removeprefix("base_model.model.").replace(".base_layer", "") in _HEADS:
                return shape[0]
    return count_labels(base_folder(folder, weights=False)) if is_adapter(folder) else 0


def refuse_headless(folder: Path) -> WrongModelError:
    """Return the error for a reward model without a head."""
    return WrongModelError(
        f"{folder} has no head that gives a score (its file lacks score.weight): it is a language "
        f"model and no reward model. {MAKE}"
    )


def find_tokenizer_folder(folder: Path) -> Path | None:
    """Return the folder with a classifier's tokenizer: its own, or that of an adapter's base."""
    candidates = (folder, base_folder(folder, weights=False))
    return next(filter(has_tokenizer, candidates), None)


def read_classifier(folder: Path, *, needs_head: bool = False) -> Any:
    """Return the classifier in ``folder``, in float32; an adapter is on it, but not merged.

    Args:
        folder: what ``save_pretrained`` wrote.
        needs_head: refuse a model without a head. Else a missing head is zeros.

    Raises:
        ModelError: there is no such model, or some of its tensors are missing or would be ignored.
    """
    folder = find_model(folder)
    if needs_head and count_labels(folder) == 0:
        raise refuse_headless(folder)
    if not is_adapter(folder):
        return _read_whole(folder)
    import_peft()
    network = _read_whole(base_folder(folder))
    config = network.config.get_text_config()
    if config.pad_token_id is None and has_tokenizer(folder):
        # The trainer has set it, and an adapter saves no configuration.
        config.pad_token_id = AutoTokenizer.from_pretrained(folder).pad_token_id
    return add_saved_adapter(network, folder)


def _read_whole(folder: Path) -> Any:
    before = logging.get_verbosity()
    logging.set_verbosity_error()
    try:
        with without_progress_bars(), torch.random.fork_rng(devices=[]):
            network, report = AutoModelForSequenceClassification.from_pretrained(
                folder,
                num_labels=1,
                dtype=torch.float32,
                output_loading_info=True,
                local_files_only=True,
                use_kernels=False,
            )
    except (OSError, ValueError, RuntimeError, ImportError, SafetensorError) as error:
        raise WrongModelError(
            f"{folder} holds no model with one value a sequence (a transformers sequence "
            f"classifier with num_labels 1): {error}"
        ) from error
    finally:
        logging.set_verbosity(before)
    missing = sorted(report["missing_keys"])
    if lacking := [name for name in missing if not name.startswith(("score.", "classifier."))]:
        raise WrongModelError(
            f"{folder} lacks {len(lacking)} of the weights of a {type(network).__name__}, e.g. "
            f"`{lacking[0]}`; they would be random. {MAKE}"
        )
    check_unused(network, report["unexpected_keys"], folder)
    for name in missing:
        torch.nn.init.zeros_(network.get_parameter(name))
    return network.eval()
