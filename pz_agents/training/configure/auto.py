"""The preset `auto`: settings from a short look at the model, the environment and the machine.

Without a language model it means the planner. With one it chooses how commands are chosen, the
prompt, the limits, the learning rate and the size of the run. No weights are loaded, and no rule
names an environment. What the user set, or the starting model was trained with, stays.
"""

from __future__ import annotations

import functools
import math
import statistics
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

from pz_agents.algorithms import imitates, learns_from_rewards
from pz_agents.config.differences import spell_setting
from pz_agents.errors import ModelError
from pz_agents.models import find_recipe_model, model_folder
from pz_agents.models._specs import PRETRAINED, TAUGHT_PRIORS
from pz_agents.models.chat.reply_writer import read_prompt_end
from pz_agents.policy_records.play import PlayRecord, read_play_record
from pz_agents.prompting.conversation import NATIVE, Template, find_template, write_reply
from pz_agents.runtime._gpus import Machine
from pz_agents.training.configure.default_rate import count_parameters, reinforcement_rate
from pz_agents.training.configure.env_probe import Probe, probe_environment, probe_traits
from pz_agents.training.configure.presets import names_recommended, preset_names
from pz_agents.training.settings import TrainSettings

SMALL_MODEL = 5e7
"""Parameters below which a model trains on a CPU in minutes; it gets the same run everywhere."""

LARGE_MODEL = 3e8
"""Parameters from which a model works out long answers, and the published recipes hold."""

_WRITES_COMMANDS = 1e9
"""Parameters from which a chat model writes valid commands by itself."""

_MOST_SCORED = 100
"""The longest list of commands that is scored whole in every turn."""

_UNEVEN_LENGTHS = 0.6
"""The coefficient of variation of the commands' token counts from which `whole` is too biased."""

_UNEVEN_PIECES = 0.5
"""The standard deviation of the commands' tokens per word from which it is too."""

_PLAIN_REPLY = 512
"""Tokens of a command under `native`, for a model that does not think first."""

_CPU_ANSWER = 1024
"""Tokens of its answer on a CPU. With 4,096, the plan of a 0.5 B model exceeds 16 GB."""

_EXPLORING_TEMPERATURE = 3.0
"""At 1, a small chat model's choices collapse. Tuned with SmolLM2-135M on Crates' dev words."""

_FEWEST_TURNS = 10
_USUAL_TURNS = 30
_WARMUP_UPDATES = 5
_BYTES_PER_WEIGHT = 20
"""Weights, gradients, AdamW's moments and a copy that samples."""

REASONS = {
    "template": "whether a chat model chooses from a list",
    "choose": "the model's size and the game's lists of commands",
    "temperature": "a small chat model soon stops exploring a list of commands",
    "max_new_tokens": "the length of this model's replies in this game",
    "max_turns": "the length of a few probed episodes",
    "lora_rank": "all weights would not fit the GPU",
    "learning_rate": "the model's size",
    "warmup_updates": "AdamW's first updates are large",
    **dict.fromkeys(
        ("group_size", "groups_per_step", "steps"), "the cost of an episode on this machine"
    ),
}
"""What each choice depends on, for ``--why``."""


@dataclass(frozen=True, slots=True)
class _Model:
    """What is known of a model without its weights; ``count`` gives the tokens of a text."""

    parameters: float
    context: int
    template: Template
    count: Callable[[str], int]
    thinks: bool = False


def choose_automatically(settings: TrainSettings, fixed: Mapping[str, Any]) -> dict[str, Any]:
    """Return the settings that `auto` chooses for a language model, with `auto_chosen`.

    Args:
        settings: of the run without these choices.
        fixed: what the user set, and what the run inherits. None of it is chosen.

    Raises:
        ConfigError: an environment does not exist, or does not take its arguments.
    """
    model = _look_at_model(settings.model)
    main = probe_environment(settings.env, settings.env_kwargs)
    further = [
        probe_environment(share.env, {**settings.env_kwargs, **share.env_kwargs})
        if share.env == settings.env
        else probe_environment(share.env, share.env_kwargs)
        for share in settings.envs
    ]
    probes = [main, *further]
    chosen: dict[str, Any] = {}

    def settle(name: str, value: Any) -> Any:
        """Choose ``value`` unless the setting is fixed; return what the run will have."""
        if name in fixed:
            return getattr(settings, name)
        chosen[name] = value
        return value

    is_chat = model.template.by_family
    has_lists = any(commands for probe in probes for commands in probe.lists)
    writes = is_chat and model.parameters >= _WRITES_COMMANDS
    restricts = bool(settings.choose) if "choose" in fixed else has_lists and not writes
    name = _choose_template(settings, restricts=restricts) if is_chat else None
    template = find_template(settle("template", name) or model.template.name)
    lists = [listed for probe in probes for listed in _measure_lists(probe, model, template)]
    way = settle("choose", restricts and _way_of_choosing(lists, has_engines=settings.engines > 0))
    if way in (True, "whole") and not writes and _needs_exploration(settings, probes):
        settle("temperature", _EXPLORING_TEMPERATURE)
    card = 0
    if model.parameters >= SMALL_MODEL:
        gpus = settings.preset_gpus
        card = (Machine.parse(gpus) if gpus else Machine.here()).gpu_bytes
    is_answer = names_recommended(settings.preset) and any(p.tag == "answer" for p in probes)
    is_answer = is_answer and not probe_traits(settings.env, settings.env_kwargs).lists_commands
    is_long = is_answer and template.by_family and model.parameters >= LARGE_MODEL
    if (template.name == NATIVE or is_long) and not restricts:
        tokens = choose_native_limit(settings.model, is_answer=is_answer, has_gpu=card > 0)
    elif template.by_family and not restricts:
        tokens = 512 if card else 256
    else:
        said = [write_reply(template, text, p.tag, ()) for p in probes for text in p.replies]
        counts = [*map(model.count, said), *(n.tokens for listed in lists for n in listed)]
        longest = max(counts, default=0)
        tokens = 8 * math.ceil((2 * longest or 32) / 8)
    tokens = settle("max_new_tokens", min(tokens, model.context // 4))
    turns = settle("max_turns", choose_turn_limit(main))
    if "max_turns" not in fixed and any(share.max_turns is None for share in settings.envs):
        chosen["envs"] = [
            share.model_dump() | {"max_turns": share.max_turns or choose_turn_limit(probe)}
            for share, probe in zip(settings.envs, further, strict=True)
        ]
    rank = settings.lora_rank
    ranks = settings.learner_ranks == 1 and not settings.offload
    if card and ranks and model.parameters * _BYTES_PER_WEIGHT > 0.7 * card:
        rank = settle("lora_rank", 16)
    if not imitates(settings.algorithm):
        settle("learning_rate", reinforcement_rate(model.parameters, adapter=bool(rank)))
        # AdamW's first updates move every weight by the full rate, whatever the gradient.
        settle("warmup_updates", max(settings.warmup_updates, _WARMUP_UPDATES))
        turns = min(turns, 2 * max(probe.random_turns or turns for probe in probes))
        episodes, steps = _size_run(model.parameters, turns, 1 if restricts else tokens, bool(card))
        alone = settings.group_size == 1  # the algorithm's preset: it compares no attempts
        size = settle("group_size", 1 if alone else 8 if episodes >= 32 else 4)
        settle("groups_per_step", max(episodes // size, 1))
        if "epochs" not in fixed:
            settle("steps", steps)
    elif "lora_rank" in chosen:
        settle("learning_rate", reinforcement_rate(model.parameters, adapter=True))
    return chosen | {"auto_chosen": tuple(chosen)}


def _needs_exploration(settings: TrainSettings, probes: Sequence[Probe]) -> bool:
    """Return whether `recommended` trains a new chat model by RL, and every reply is a choice."""
    if not learns_from_rewards(settings.algorithm):
        return False
    if not (names_recommended(settings.preset) and suits_native(settings.model)):
        return False
    return settings.agent == "zeroshot" and all(any(probe.lists) for probe in probes)


def _choose_template(settings: TrainSettings, *, restricts: bool) -> str | None:
    """Return the template of a chat model; None is `chat`."""
    # Rows are imitated bare, and a user's reward may look for the think tags that `chat` asks for.
    has_format = settings.reward_function or (settings.datasets and imitates(settings.algorithm))
    is_native = (
        names_recommended(settings.preset) and not has_format and suits_native(settings.model)
    )
    # A restricted reply has no thought, so a prompt that asks for one only costs tokens. But `grid`
    # compares the model with itself as a prior, so both need the same template.
    if restricts and not (is_native and "grid" in preset_names(settings.preset or "")):
        return "brief"
    return NATIVE if is_native else None


def suits_native(model: str) -> bool:
    """Return whether ``model`` is a chat model that pz has not trained on a prompt."""
    if model.startswith("openai:"):
        return True
    if model in (*PRETRAINED, *TAUGHT_PRIORS) or read_play_record(model) != PlayRecord():
        return False
    return _look_at_model(model).template.by_family


def choose_native_limit(name: str, *, is_answer: bool = False, has_gpu: bool = True) -> int:
    """Return the token limit of a reply in training under `native`; memory is planned by it.

    A reply ``is_answer`` where it solves a problem, and is no command of a game.
    """
    model = _look_at_model(name)
    limit = find_template(NATIVE).reply_limit(model.context)
    if model.thinks:
        return limit
    if is_answer and model.parameters >= LARGE_MODEL:
        return limit if has_gpu else min(limit, _CPU_ANSWER)
    return min(limit, _PLAIN_REPLY)


def thinks_first(name: str) -> bool:
    """Return whether a model's chat template lets it think before each reply."""
    return _look_at_model(name).thinks


def _look_at_model(name: str) -> _Model:
    """Return a model's size and tokenizer; estimates for one that is not here, or not built yet."""
    parameters, is_recipe = count_parameters(name), find_recipe_model(name) is not None
    if not is_recipe:
        try:
            files = model_folder(name, weights=False).resolve().glob("*.json")
            stamp = frozenset((file, file.stat().st_mtime_ns) for file in files)
            return _read_model(name, parameters or _WRITES_COMMANDS, stamp)
        except ModelError:  # the run's own check says how to get it
            parameters = parameters or _WRITES_COMMANDS
    template = find_template("brief" if is_recipe else "chat")
    context = 2048 if is_recipe else 32_768
    return _Model(parameters, context, template, lambda text: len(text.split()) + len(text) // 8)


@functools.lru_cache(maxsize=4)
def _read_model(name: str, parameters: float, stamp: object) -> _Model:
    """Load a tokenizer once for all cells of a matrix; ``stamp`` changes with its files."""
    from pz_agents.data.checks import load_reader

    chat, context, template = load_reader(name)
    count = functools.cache(lambda text: len(chat.encode(text)))
    thinks = chat.replies.has_thinking and not read_prompt_end(chat.replies.prompt).closed
    return _Model(parameters, context, template, count, thinks)


class _Length(NamedTuple):
    """The size of a reply."""

    tokens: int
    words: int


def _measure(reply: str, model: _Model) -> _Length:
    return _Length(model.count(reply), len(reply.split()))


def _measure_lists(probe: Probe, model: _Model, template: Template) -> list[list[_Length]]:
    """Return the size of each command as the model would write it, state by state."""
    lists = [commands[: _MOST_SCORED + 1] for commands in probe.lists if commands]
    return [
        [_measure(write_reply(template, command, probe.tag, listed), model) for command in listed]
        for listed in lists
    ]


def _way_of_choosing(lists: Sequence[Sequence[_Length]], *, has_engines: bool) -> bool | str:
    """Return the value of `choose` for these lists of commands.

    A softmax over summed log-probs favours commands with few tokens, most of all where the model
    spells unknown words in pieces. Choosing token by token does not, but vLLM cannot do it.
    """
    if has_engines or not lists:
        return "whole"
    tokens = [[length.tokens for length in lengths] for lengths in lists]
    pieces = [[length.tokens / max(length.words, 1) for length in lengths] for lengths in lists]
    variation = statistics.fmean(statistics.pstdev(n) / max(statistics.fmean(n), 1) for n in tokens)
    spread = statistics.fmean(map(statistics.pstdev, pieces))
    is_biased = variation >= _UNEVEN_LENGTHS or spread >= _UNEVEN_PIECES
    return True if is_biased or max(map(len, lists)) > _MOST_SCORED else "whole"


def choose_turn_limit(probe: Probe) -> int:
    """Return about three times the expert's longest episode, or without an expert a usual limit."""
    if probe.expert_turns:
        turns = min(max(3 * probe.expert_turns, _FEWEST_TURNS), max(probe.expert_turns + 10, 50))
        return 1 if probe.expert_turns == 1 else min(turns, probe.limit)
    # Random play may lose long before good play wins, so its episodes only raise the limit.
    ended = probe.random_turns if probe.random_turns < probe.limit else 0
    return min(max(ended, _USUAL_TURNS), probe.limit)


def _size_run(parameters: float, turns: int, reply_tokens: int, has_gpu: bool) -> tuple[int, int]:
    """Return the episodes of a step, and the steps."""
    if has_gpu:
        return 256, 200
    if parameters < SMALL_MODEL:
        return min(max(512 // turns // 8 * 8, 16), 128), 80
    cost = turns * math.ceil(reply_tokens / 32)
    return min(max(128 // cost // 8 * 8, 8), 128), 20


def describe_choices(settings: TrainSettings) -> str:
    """Return one line with what `auto` chose; empty if it chose nothing."""
    values = settings.model_dump(mode="json")
    words = [
        f"envs.max_turns={[share['max_turns'] for share in values[name]]}"
        if name == "envs"
        else spell_setting(name, values[name])
        for name in values.get("auto_chosen", ())
        if values[name] is not None
    ]
    return f"preset auto chose: {' '.join(words)}" if words else ""
