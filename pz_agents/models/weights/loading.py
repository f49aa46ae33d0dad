"""A local model's tokenizer and context, read without its weights."""

from collections.abc import Mapping
from pathlib import Path
from typing import Any, NamedTuple

from pz_agents.errors import ModelError, WrongModelError
from pz_agents.models._specs import model_folder
from pz_agents.models.chat.template_arguments import read_arguments, split_arguments
from pz_agents.models.chat.tokenizer import ChatTokenizer
from pz_agents.models.files import four_bit
from pz_agents.models.files.adapter_base import check_base, read_base
from pz_agents.models.files.folders import ADAPTER_CONFIG, has_tokenizer, is_adapter


class LoadedTokenizer(NamedTuple):
    """A model's tokenizer, and the most tokens that the model reads."""

    chat: ChatTokenizer
    max_context: int


def load_tokenizer(spec: str) -> LoadedTokenizer:
    """Return the tokenizer and context of the local model ``spec``, with its template arguments.

    Raises:
        ModelError: there is no such model, or it has no tokenizer with a chat template.
    """
    from transformers import AutoConfig

    from pz_agents.models.network.architecture import context_of

    folder = model_folder(spec, weights=False)
    chat = read_tokenizer(folder, split_arguments(spec)[1])
    base = base_folder(folder, weights=False)
    try:
        config = AutoConfig.from_pretrained(base)
    except (OSError, ValueError) as error:
        raise ModelError(f"{base} holds no model's configuration: {error}") from error
    return LoadedTokenizer(chat, context_of(config, chat.tokenizer))


def read_tokenizer(folder: Path, arguments: Mapping[str, Any] | None = None) -> ChatTokenizer:
    """Return the tokenizer in ``folder``; for an adapter without one, that of its base model."""
    arguments = {key: value for key, value in (arguments or {}).items() if key != four_bit.ARGUMENT}
    if is_adapter(folder) and not has_tokenizer(folder):
        arguments = {**read_arguments(folder), **arguments}
        return ChatTokenizer(base_folder(folder, weights=False), arguments)
    return ChatTokenizer(folder, arguments)


def base_folder(folder: Path, *, weights: bool = True) -> Path:
    """Return the folder of the model that an adapter belongs to; any other ``folder`` itself.

    Args:
        folder: of an adapter or a whole model.
        weights: False downloads no weights.

    Raises:
        WrongModelError: the adapter names no model, or one that is missing or has changed.
    """
    if not is_adapter(folder):
        return folder
    base = read_base(folder)
    if not base:
        raise WrongModelError(
            f"{folder / ADAPTER_CONFIG} names no model. Set `base_model_name_or_path` there"
        )
    try:
        source = model_folder(base, weights=weights)
    except WrongModelError as error:
        raise WrongModelError(
            f"The adapter in {folder} belongs to `{base}` (`base_model_name_or_path` in "
            f"{ADAPTER_CONFIG}). {error}"
        ) from error
    if weights:
        check_base(folder, source)
    return source
