"""What the rules know of a language model without its weights: size, template and tokens."""

import functools
from collections.abc import Callable
from typing import NamedTuple

from pz_agents.errors import ModelError
from pz_agents.models import find_recipe_model, model_folder
from pz_agents.models._specs import PRETRAINED, TAUGHT_PRIORS
from pz_agents.models.chat.reply_writer import read_prompt_end
from pz_agents.models.size import LARGE_MODEL, SMALL_MODEL, count_parameters
from pz_agents.policy_records.play import PlayRecord, read_play_record
from pz_agents.prompting.conversation import NATIVE, Template, find_template

_WRITES_COMMANDS = 1e9
"""Parameters from which a chat model writes valid commands by itself."""

_PLAIN_REPLY = 512
"""Tokens of a command under `native`, for a model that does not think first."""

_CPU_ANSWER = 1024
"""Tokens of its answer on a CPU. With 4,096, the plan of a 0.5 B model exceeds 16 GB."""


class ModelFacts(NamedTuple):
    """A model's size and prompt; ``count`` gives the tokens of a text, or estimates them."""

    parameters: float
    context: int
    template: Template
    count: Callable[[str], int] = lambda text: len(text.split()) + len(text) // 8
    thinks: bool = False

    @property
    def writes_commands(self) -> bool:
        """Whether it writes valid commands by itself."""
        return bool(self.template.by_family) and self.parameters >= _WRITES_COMMANDS


def look_at_model(name: str) -> ModelFacts:
    """Return a model's facts; estimates for one that is not here, or not built yet."""
    parameters = count_parameters(name) or _WRITES_COMMANDS
    if find_recipe_model(name) is not None:
        return ModelFacts(parameters, 2048, find_template("brief"))
    try:
        files = model_folder(name, weights=False).resolve().glob("*.json")
        stamp = frozenset((file, file.stat().st_mtime_ns) for file in files)
        return _read_model(name, parameters, stamp)
    except ModelError:  # the run's own check says how to get it
        return ModelFacts(parameters, 32_768, find_template(NATIVE))


@functools.lru_cache(maxsize=4)
def _read_model(name: str, parameters: float, stamp: object) -> ModelFacts:
    """Load a tokenizer once for all cells of a matrix; ``stamp`` changes with its files."""
    from pz_agents.data.checks import load_reader

    chat, context, template = load_reader(name)
    count = functools.cache(lambda text: len(chat.encode(text)))
    thinks = chat.replies.has_thinking and not read_prompt_end(chat.replies.prompt).closed
    return ModelFacts(parameters, context, template, count, thinks)


def is_large(model: str) -> bool:
    """Return whether a local model is too large to train in minutes; an unknown size counts."""
    is_local = bool(model) and not model.startswith("openai:")
    return is_local and not 0 < count_parameters(model) < SMALL_MODEL


def suits_native(model: str) -> bool:
    """Return whether ``model`` is a chat model that pz has not trained on a prompt."""
    if model.startswith("openai:"):
        return True
    if model in (*PRETRAINED, *TAUGHT_PRIORS) or read_play_record(model) != PlayRecord():
        return False
    return look_at_model(model).template.by_family


def choose_native_limit(name: str, *, is_answer: bool = False, has_gpu: bool = True) -> int:
    """Return the token limit of a reply in training under `native`; memory is planned by it.

    A reply ``is_answer`` where it solves a problem, and is no command of a game.
    """
    model = look_at_model(name)
    limit = find_template(NATIVE).reply_limit(model.context)
    is_long = is_answer and model.parameters >= LARGE_MODEL
    if model.thinks or (is_long and has_gpu):
        return limit
    return min(limit, _CPU_ANSWER if is_long else _PLAIN_REPLY)
