"""Measures the games of a plan: the length of their episodes, and the size of their prompts.

Prompts are written by the cell's own template or prior, with the model's tokenizer. No weights are
loaded and no server is asked. A user's game is played; a user's agents and priors are not run.
"""

import contextlib
import functools
import statistics
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

import numpy as np

from pz_agents._user_code import describe_error
from pz_agents.learner.memory import PromptTokens
from pz_agents.llm_rl.stand_in import StandIn
from pz_agents.models.chat.byte_tokenizer import ByteTokenizer
from pz_agents.models.openai.spec import estimate_context
from pz_agents.models.protocol import ChatModel, Completion
from pz_agents.prompting.conversation import Conversation, choose_template, for_family, write_reply
from pz_agents.types import shared_length
from pz_bench.cell import CellSpec, canonical, training_settings
from pz_bench.runner.allowance import api_models
from pz_bench.runner.bill_range import measure_bill
from pz_bench.runner.estimates import sister_key
from pz_bench.runner.evaluation import agent_kwargs_of, env_kwargs_of
from pz_bench.runner.game_probe import ProbedGame, probe_game, probe_opening
from pz_bench.runner.job import BillRange, Job, PromptSizes
from pz_bench.runner.node import model_of
from pz_envs import catalog
from pz_envs._fetching import missing_for
from pz_envs.errors import PzError

_MAX_GAMES = 12
"""In a plan of more games, one stands for its family in the bills, and no prompts are measured."""

_BYTES_PER_TOKEN = 4
"""Of an API model, whose tokenizer is not known."""


def measure_games(jobs: Sequence[Job]) -> list[str]:
    """Give the pending jobs their ``prompts``, ``longest`` and ``bill``.

    Returns:
        A line for each game that could not be played, or whose length is a guess.
    """
    measure_prompts(jobs)
    pending = [job for job in jobs if job.state == "owed" and _needs_probe(job.spec)]
    has_many = len({job.spec.env for job in pending}) > _MAX_GAMES
    games: dict[tuple[str, str, int], ProbedGame | None] = {}
    bills: dict[str, BillRange] = {}
    problems = []
    for job in pending:
        spec, family = job.spec, catalog.find(job.spec.env).family
        name = family if has_many and family in catalog.families() else spec.env
        key = name, canonical(env_kwargs_of(spec)), spec.max_turns
        if key not in games:
            try:
                games[key] = probe_game(spec.env, *key[1:])
            except Exception as error:  # a user's game; `run` reports its fault in full
                games[key] = None
                problems.append(f"{spec.env} is estimated without a probe: {describe_error(error)}")
        if (game := games[key]) is None:
            continue
        job.longest = game.find_longest(spec.max_turns)
        if job.longest < spec.max_turns and game.has_only_losses and _is_billed(spec):
            problems.append(
                f"{spec.env} is estimated to end at turn {job.longest}, where every scripted "
                "episode was lost. If a better player lasts longer: --set max_turns=N"
            )
        if _is_billed(spec) and sister_key(spec) not in bills:
            with contextlib.suppress(PzError):  # the plan then assumes, and `run` reports the cause
                bills[sister_key(spec)] = measure_bill(spec, game)
        job.bill = bills.get(sister_key(spec))
    return list(dict.fromkeys(problems))


def _is_billed(spec: CellSpec) -> bool:
    return (spec.model or "").startswith("openai:") and not spec.is_trained


def _needs_probe(spec: CellSpec) -> bool:
    """Return whether a cell has an API model, and pz's own way to play a game that is here."""
    is_here = not missing_for(catalog.find(spec.env), spec.env_kwargs)
    return bool(api_models(spec)) and is_here and not spec.protocol


def measure_prompts(jobs: Sequence[Job]) -> None:
    """Give ``prompts`` to the pending jobs whose prompts can be measured."""
    pending = {sister_key(job.spec): job for job in jobs if job.state == "owed"}
    models = {key: model for key, job in pending.items() if (model := _find_model(job))}
    if len({pending[key].spec.env for key in models}) > _MAX_GAMES:
        return
    load, probe = functools.cache(_load_stand_in), functools.cache(probe_opening)
    sizes = {}
    for key, name in models.items():
        spec = pending[key].spec
        with contextlib.suppress(PzError):  # the plan then assumes, and `run` reports the cause
            model = load(name)
            game = probe(spec.env, canonical(env_kwargs_of(spec)), spec.max_turns)
            measure = _measure_agent if spec.model else _measure_prior
            sizes[key] = measure(spec, model, game)
    for job in jobs:
        job.prompts = sizes.get(sister_key(job.spec))


def _find_model(job: Job) -> str | None:
    """Return a cell's large or served model, if pz writes its prompts in one of pz's games."""
    spec, row = job.spec, catalog.find(job.spec.env)
    if spec.protocol or row.family not in catalog.families() or missing_for(row, spec.env_kwargs):
        return None
    settings = training_settings(spec) if spec.is_trained else None
    if language := getattr(settings, "language", None):
        from pz_agents.priors.language import PRIORS  # these import torch
        from pz_agents.priorzero.settings import GuidedSettings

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
    model.max_context = estimate_context(name) * _BYTES_PER_TOKEN
    return model


def _measure_agent(spec: CellSpec, model: Any, game: ProbedGame) -> PromptSizes:
    kwargs = agent_kwargs_of(spec)
    template = choose_template(kwargs.get("template"), model.template)
    conversation = Conversation(model, template, max_new_tokens=1)
    steps = game.list_turns(spec.env, game.by_expert[0])
    lengths, added, cached = [], [], np.empty(0, np.int32)
    for turn, command in steps:
        prompt = conversation.prompt_ids(turn)
        lengths.append(len(prompt))
        added.append(len(prompt) - shared_length(prompt, cached))
        reply = write_reply(template, command, game.env.reply_tag, turn.info["admissible_commands"])
        reply_ids = model.encode(reply)
        conversation.add_reply(Completion(reply_ids, np.empty(0, np.float32), reply, "length", 0))
        cached = np.concatenate([prompt, reply_ids])
    history = for_family(template, game.env.family).history
    sizes = _extend(model, lengths, added, history, spec.max_turns)
    return sizes._replace(are_whole=template.trims_past)


def _measure_prior(spec: CellSpec, model: Any, game: ProbedGame) -> PromptSizes:
    from pz_agents.acting.root_prior import GameKind, PriorInput  # it imports torch

    settings = training_settings(spec)
    prior, lengths = settings.prior(model), []
    steps = game.list_turns(spec.env, game.by_expert[0])
    instruction = steps[0][0].info["instruction"]
    state = PriorInput("", instruction, (), game=GameKind(game.env.family, game.env.reply_tag))
    for turn, command in steps:
        commands = tuple(turn.info["admissible_commands"] or ())
        state = replace(state, observation=turn.observation, commands=commands, turn=turn.index)
        lengths.append(len(prior._ask(state)))
        history = (*state.history, (turn.observation, command, 0.0))
        state = replace(state, history=history, past_lists=(*state.past_lists, commands))
    return _extend(
        model, lengths, lengths, settings.prior_settings.as_asked().history, spec.max_turns
    )


def _extend(
    model: Any, lengths: Sequence[int], added: Sequence[int], history: int | None, turns: int
) -> PromptSizes:
    """Return the sizes of ``turns`` prompts, which grow as the measured ones until ``history``."""
    growth = max(lengths[-1] - lengths[0], 0) / max(len(lengths) - 1, 1)
    shown = turns if history is None else history
    later = [lengths[0] + growth * min(turn, shown) for turn in range(len(lengths), turns)]
    unit = _BYTES_PER_TOKEN if isinstance(model.chat_tokenizer, ByteTokenizer) else 1
    return PromptSizes(
        tuple(round(min(length, model.max_context) / unit) for length in (*lengths, *later)),
        PromptTokens(round(added[0] / unit), round(statistics.fmean(added[1:] or added) / unit)),
    )
