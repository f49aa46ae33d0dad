"""Measures the prompts of a plan's pretrained models, in the first turns of one episode a game.

The expert plays, or random commands where there is none. Prompts are written by the cell's own
template or prior, with the model's tokenizer. No weights are loaded and no server is asked. Users'
games, agents and priors are left out, because a plan starts none of their code.
"""

from __future__ import annotations

import contextlib
import functools
import json
import statistics
from collections.abc import Sequence
from dataclasses import replace
from typing import Any, NamedTuple

import numpy as np

from pz_agents.acting.root_prior import GameKind, PriorInput
from pz_agents.learner.memory import PromptTokens
from pz_agents.llm_rl.stand_in import StandIn
from pz_agents.models.chat.byte_tokenizer import ByteTokenizer
from pz_agents.models.protocol import ChatModel, Completion
from pz_agents.priorzero.prior import PRIORS
from pz_agents.priorzero.settings import GuidedSettings
from pz_agents.prompting.conversation import Conversation, find_template, for_family, write_reply
from pz_agents.types import Episode, Turn, shared_length
from pz_bench.cell import CellSpec, canonical, training_settings
from pz_bench.runner.estimates import sister_key
from pz_bench.runner.job import Job, PromptSizes
from pz_bench.runner.node import model_of
from pz_bench.runner.play_settings import agent_kwargs_of, env_kwargs_of
from pz_envs import catalog
from pz_envs.errors import PzError
from pz_envs.seeding import generator

_TURNS = 8
_MAX_GAMES = 12
"""A plan of more games measures none; each takes up to a few seconds."""

_BYTES_PER_TOKEN = 4
"""Of an API model, whose tokenizer is not known."""

_API_CONTEXT = 128_000


class _Played(NamedTuple):
    """The first turns of an episode, each with the command that was played."""

    family: str
    tag: str
    steps: list[tuple[Turn, str]]


def measure_prompts(jobs: Sequence[Job]) -> None:
    """Give ``prompts`` to the pending jobs whose prompts can be measured."""
    pending = {sister_key(job.spec): job for job in jobs if job.state == "owed"}
    models = {key: model for key, job in pending.items() if (model := _find_model(job))}
    if len({pending[key].spec.env for key in models}) > _MAX_GAMES:
        return
    load, play = functools.cache(_load_stand_in), functools.cache(_play)
    sizes = {}
    for key, name in models.items():
        spec = pending[key].spec
        with contextlib.suppress(PzError):  # the plan then assumes, and `run` reports the cause
            model = load(name)
            played = play(spec.env, canonical(env_kwargs_of(spec)), min(spec.max_turns, _TURNS))
            measure = _measure_agent if spec.model else _measure_prior
            sizes[key] = measure(spec, model, played)
    for job in jobs:
        job.prompts = sizes.get(sister_key(job.spec))


def _find_model(job: Job) -> str | None:
    """Return a cell's large or served model, if pz writes its prompts in one of pz's games."""
    spec, row = job.spec, catalog.find(job.spec.env)
    if spec.protocol or row.family not in catalog.families() or catalog.missing(row):
        return None
    settings = training_settings(spec) if spec.is_trained else None
    if language := getattr(settings, "language", None):
        is_known = isinstance(settings, GuidedSettings) and language.kind in PRIORS
    else:
        agent = (getattr(settings, "agent", "") or "zeroshot") if settings else spec.algorithm
        is_known = spec.model is not None and agent in ("zeroshot", "hand-rule")
    model = model_of(spec, settings) or ""
    return model if is_known and (job.need.gpus or model.startswith("openai:")) else None


def _load_stand_in(name: str) -> Any:
    if not name.startswith("openai:"):
        return StandIn(name)
    model: Any = ChatModel(name, ByteTokenizer())
    model.max_context = _API_CONTEXT * _BYTES_PER_TOKEN
    return model


def _play(env_id: str, env_kwargs: str, turns: int) -> _Played:
    kwargs = {"admissible_commands": True, **(json.loads(env_kwargs) or {})}
    rng, steps, reward = generator(0), [], 0.0
    with contextlib.closing(catalog.make_env(env_id, purpose="eval", **kwargs)) as env:
        episode = Episode("plan", env_id, 0, env=env)
        observation, info = env.reset(seed=0, options={"expert": True})
        for index in range(turns):
            command = env.expert_action() or env.random_action(rng) or ""
            steps.append((Turn(episode, index, observation, info, reward, 0), command))
            observation, reward, terminated, truncated, info = env.step(command)
            if terminated or truncated:
                break
        return _Played(env.family, env.reply_tag, steps)


def _measure_agent(spec: CellSpec, model: Any, played: _Played) -> PromptSizes:
    kwargs = agent_kwargs_of(spec)
    template = find_template(kwargs.get("template") or model.template)
    conversation = Conversation(model, template, max_new_tokens=1)
    lengths, added, cached = [], [], np.empty(0, np.int32)
    for turn, command in played.steps:
        prompt = conversation.prompt_ids(turn)
        lengths.append(len(prompt))
        added.append(len(prompt) - shared_length(prompt, cached))
        reply = write_reply(template, command, played.tag, turn.info["admissible_commands"])
        reply_ids = model.encode(reply)
        conversation.add_reply(Completion(reply_ids, np.empty(0, np.float32), reply, "length", 0))
        cached = np.concatenate([prompt, reply_ids])
    history = for_family(template, played.family).history
    sizes = _extend(model, lengths, added, history, spec.max_turns)
    return sizes._replace(are_whole=template.trims_past)


def _measure_prior(spec: CellSpec, model: Any, played: _Played) -> PromptSizes:
    settings = training_settings(spec)
    prior, lengths = settings.prior(model), []
    instruction = played.steps[0][0].info["instruction"]
    state = PriorInput("", instruction, (), game=GameKind(played.family, played.tag))
    for turn, command in played.steps:
        commands = tuple(turn.info["admissible_commands"] or ())
        state = replace(state, observation=turn.observation, commands=commands, turn=turn.index)
        lengths.append(len(prior._ask(state)))
        history = (*state.history, (turn.observation, command, 0.0))
        state = replace(state, history=history, past_lists=(*state.past_lists, commands))
    return _extend(model, lengths, lengths, settings.guide.as_asked().history, spec.max_turns)


def _extend(
    model: Any, lengths: Sequence[int], added: Sequence[int], history: int | None, turns: int
) -> PromptSizes:
    """Return the sizes of ``turns`` prompts, which grow as the measured ones until ``history``."""
    growth = max(lengths[-1] - lengths[0], 0) / max(len(lengths) - 1, 1)
    shown = turns if history is None else history
    later = [lengths[0] + growth * min(turn, shown) for turn in range(len(lengths), turns)]
    unit = _BYTES_PER_TOKEN if isinstance(model.chat, ByteTokenizer) else 1
    return PromptSizes(
        tuple(round(min(length, model.max_context) / unit) for length in (*lengths, *later)),
        PromptTokens(round(added[0] / unit), round(statistics.fmean(added[1:] or added) / unit)),
    )
