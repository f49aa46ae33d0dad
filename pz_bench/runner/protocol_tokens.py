"""Estimates an episode's tokens by rendering the protocol's prompt for turns of a typical size."""

import functools
import json
from collections import defaultdict
from typing import NamedTuple

from pz_agents.prompting._prompt_templates import Exchange, turn_variables
from pz_bench.cell import CellSpec, canonical
from pz_bench.protocol.schema import Protocol
from pz_envs.errors import ConfigError

_CHARS_PER_TOKEN = 4
_MESSAGE_TOKENS = 4
_OPENING_TOKENS = 200
_OBSERVATION_TOKENS = 40
_COMMAND = "go to countertop 1"
_COMMANDS = 30
_USED_REPLY = 0.3
_MOST_RENDERED = 20

PROTOCOL_ASSUMPTIONS = (
    f"A protocol's cells count the whole prompt of all their turns, with {_OBSERVATION_TOKENS} "
    "tokens an observation. A model that wins early takes less, a verbose one more."
)


class EpisodeTokens(NamedTuple):
    """The tokens of all prompts of an episode, each counted whole, and of all replies."""

    prompts: float
    replies: float


def estimate_tokens(spec: CellSpec) -> EpisodeTokens | None:
    """Return the tokens of an episode that uses all turns; None without a protocol's prompt."""
    if not spec.protocol or not spec._has_prompt:
        return None
    reply = _USED_REPLY * float(spec.agent_kwargs.get("max_new_tokens", 128))
    prompts = _count_prompts(canonical(spec.protocol), spec.max_turns)
    return EpisodeTokens(prompts, spec.max_turns * reply)


@functools.cache
def _count_prompts(protocol_json: str, turns: int) -> float:
    """Sum the first prompts; each later one grows by as much as the last of these did."""
    protocol = Protocol.model_validate(json.loads(protocol_json))
    templates, sources = protocol.prompt, protocol.prompt.load_sources()
    opening, observation = "the " * _OPENING_TOKENS, "the " * _OBSERVATION_TOKENS
    commands = [_COMMAND] * _COMMANDS * protocol.list_commands
    info = {"instruction": observation, "admissible_commands": commands, "extra": defaultdict(str)}
    history: list[Exchange] = []
    sizes = [0.0]
    for turn in range(1, min(turns, _MOST_RENDERED) + 1):
        values = turn_variables(turn, opening, observation if history else opening, info) | sources
        try:
            messages = templates.write(values, history)
            history.append(templates.read(values, messages[-1], _COMMAND))
        except ConfigError:  # the templates need a real game's texts
            return turns * (_OPENING_TOKENS + _OBSERVATION_TOKENS * turns / 2)
        chars = sum(len(message["content"]) for message in messages)
        sizes.append(chars / _CHARS_PER_TOKEN + _MESSAGE_TOKENS * len(messages))
    left, growth = turns - len(history), max(sizes[-1] - sizes[-2], 0.0)
    return sum(sizes) + left * sizes[-1] + growth * left * (left + 1) / 2
