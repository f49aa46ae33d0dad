"""What a cell will take: the tokens of its evaluation, disk space, and the dollars of API models.

Tokens follow from a cell's own settings and from assumptions, which ``pz-bench plan`` prints beside
its figures. No time is predicted: a cell has one only if a sister (the same cell but for the seed)
was measured. Tables show no estimate.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

from pz_agents.learner.memory import OBSERVATION_TOKENS, USED_REPLY, PromptTokens
from pz_agents.learner.workload import USED_TURNS
from pz_agents.methods import LEARN
from pz_agents.models import find_recipe_model
from pz_agents.models._specs import PRETRAINED, SPECIALISTS
from pz_agents.models.prices import Price, Spending, price_of
from pz_agents.priorzero.served import is_served
from pz_agents.prompting.conversation import TEMPLATES
from pz_agents.training.ending import has_open_length
from pz_bench.cell import CellSpec, short_model, training_settings
from pz_bench.cell.contents import texts_in
from pz_bench.runner.cell_process import keeps_checkpoints
from pz_bench.runner.job import Job, Need, PromptSizes
from pz_bench.runner.node import model_of, need_of
from pz_bench.runner.protocol_tokens import estimate_tokens

EVALUATED_REPLY = 128
"""Tokens of a reply where the cell does not say how long one may be."""

_USUAL_STEPS = 80
"""Most runs that stop by themselves have ended by then."""

_BRIEF_TOKENS = 30
"""Tokens of an observation for `mini`, whose prompts are brief and whose tokens are whole words."""

_BRIEF_REPLY = 8
"""Tokens of a reply of `mini`, which writes a command and no reasons."""

_SCORED_COMMANDS = 10
"""Commands of a state; a server reads the whole prompt again to score each."""


@dataclass(frozen=True, slots=True)
class Estimate:
    """The tokens of one cell's evaluation, and its GPUs.

    ``prompt_tokens`` are read once each (the prefix is cached), and ``sampled_tokens`` written.
    ``billed_prompt_tokens`` are the whole prompts, where they were measured. ``gpus`` is 0 for a
    cell that runs on a CPU.
    """

    prompt_tokens: float
    sampled_tokens: float
    billed_prompt_tokens: float
    gpus: int


def estimate(
    spec: CellSpec,
    need: Need | None = None,
    prompts: PromptTokens | None = None,
    sizes: PromptSizes | None = None,
) -> Estimate:
    """Return what a cell will take.

    Args:
        spec: of the cell.
        need: its GPUs; None: those that it takes of a node of eight.
        prompts: the tokens that were measured; None: the assumed ones.
        sizes: the whole prompts, if they were measured.
    """
    settings = training_settings(spec) if spec.is_trained else None
    reads, writes = _evaluated(spec, settings, prompts)
    billed = 0.0
    if sizes and sizes.are_whole:
        turns = max(1.0, USED_TURNS * spec._most_turns)
        billed = spec.episodes * turns * sizes.mean(turns)
        if spec.model is None:
            reads, writes = billed, spec.episodes * turns * _prior_reply_tokens(settings)
    return Estimate(reads, writes, billed, (need or need_of(spec)).gpus)


def find_prompt_tokens(job: Job) -> PromptTokens | None:
    """Return the prompts' lengths that a rehearsal or the plan has measured, if one has."""
    if job.rehearsal and job.rehearsal.tokens:
        return job.rehearsal.tokens
    return job.prompts.added if job.prompts else None


class Disk(NamedTuple):
    """The bytes of a training on disk: at its ``peak``, and what is ``kept`` when it is over."""

    peak: int = 0
    kept: int = 0


def disk_use(job: Job) -> Disk:
    """Return what a job's training writes; zeros where it is over or has no memory plan."""
    if job.memory is None or not job.trains:
        return Disk()
    policies = 2 * job.memory.policy_bytes  # the last and the best
    peak = job.memory.disk_bytes + job.memory.experience_bytes + policies
    return Disk(peak, peak if keeps_checkpoints(job.spec) else policies)


def sister_key(spec: CellSpec) -> str:
    """Return what ``spec`` shares with its sisters of other seeds."""
    return spec.model_copy(update={"seed": 0}).model_dump_json()


def assumptions(rehearsed: bool = False, *, measured: bool = False) -> str:
    """Return, for people, what the figures rest on."""
    where = " where the rehearsal measured none" if rehearsed else ""
    if measured and not rehearsed:
        where = " where no prompt was measured"
    return (
        f"Tokens are calculated, not counted. Assumed: {USED_TURNS:.0%} of the turns, "
        f"{USED_REPLY:.0%} of the longest reply, {OBSERVATION_TOKENS} tokens an observation "
        f"(mini: {_BRIEF_TOKENS}, and {_BRIEF_REPLY} a reply){where}, and "
        "prompts that stay in the cache."
    )


def _evaluated(spec: CellSpec, settings: Any, prompts: PromptTokens | None) -> tuple[float, float]:
    """Return (read, written) in evaluation."""
    if spec.model is None:
        return 0.0, 0.0
    if tokens := estimate_tokens(spec):
        return spec.episodes * tokens.prompts, spec.episodes * tokens.replies
    longest = EVALUATED_REPLY if settings is None else settings.max_new_tokens
    if settings is None and (template := TEMPLATES.get(str(spec.agent_kwargs.get("template")))):
        longest = template.max_new_tokens or longest
    reply = float(spec.agent_kwargs.get("max_new_tokens", longest))
    return _play(spec.model, spec.episodes, max(1.0, USED_TURNS * spec._most_turns), reply, prompts)


def _prior_reply_tokens(settings: Any) -> float:
    """Return the tokens that a prior writes in a turn."""
    guide = settings.language
    replies = settings.samples_per_turn or int(guide.reasoning or guide.ranks)
    return float(replies * USED_REPLY * guide.max_new_tokens)


def _play(
    model: str | None, episodes: float, turns: float, reply: float, prompts: PromptTokens | None
) -> tuple[float, float]:
    is_terse = model in PRETRAINED and model not in SPECIALISTS
    written = min(reply, _BRIEF_REPLY) if is_terse else USED_REPLY * reply
    read = prompts.total(turns) if prompts else turns * _observation_tokens(model)
    return episodes * read, episodes * turns * written


def _observation_tokens(model: str | None) -> int:
    is_brief = model in (*PRETRAINED, "mini-prior") or find_recipe_model(model)
    return _BRIEF_TOKENS if is_brief else OBSERVATION_TOKENS


def _collected_turns(settings: Any) -> float:
    """Return the turns that a trainer of ``TRAINERS`` plays in its whole training."""
    turns = getattr(settings, "turns_per_step", None)
    turns = turns or settings.episodes_per_step * max(1.0, USED_TURNS * settings.episode_turns)
    is_limit = has_open_length(settings) and settings.stop_early
    return float(turns * (min(settings.steps, _USUAL_STEPS) if is_limit else settings.steps))


def estimate_prior_usd(
    spec: CellSpec, prices: Mapping[str, Price], sizes: PromptSizes | None = None
) -> float:
    """Return what a cell's served prior bills if every turn takes a request.

    Returns, kept replies and proposals save many of these, so no limit is held against it.
    """
    settings: Any = training_settings(spec) if spec.is_trained else None
    language = getattr(settings, "language", None)
    if language is None or not is_served(language.model):
        return 0.0
    if (price := price_of(language.model, prices)) is None:
        return 0.0
    used = max(1.0, USED_TURNS * settings.episode_turns)
    turns = spec.episodes * max(1.0, USED_TURNS * spec._most_turns)
    if spec.trains:  # an evaluation plays with the search, and with the prior alone
        evaluations = math.ceil(settings.steps / (settings.eval_every or settings.save_every))
        episodes = spec.episodes if settings.eval_episodes == "all" else settings.eval_episodes
        asked = settings.model_turns if settings.warm_start else _collected_turns(settings)
        turns += asked + 2 * evaluations * episodes * used
    prompt = (2 + min(language.history, used / 2)) * OBSERVATION_TOKENS  # with the rules
    if sizes:
        prompt = sizes.mean(used)
    if requests := turns * (settings.samples_per_turn or language.as_asked().ranks):
        return price.usd(
            Spending(round(requests * prompt), round(requests * language.max_new_tokens))
        )
    return price.usd(Spending(round(turns * prompt * _SCORED_COMMANDS)))


def estimate_learning_usd(spec: CellSpec, prices: Mapping[str, Price]) -> float:
    """Return what a learning agent's API model bills for one request a turn, without `learn`."""
    settings: Any = training_settings(spec) if spec.algorithm == LEARN else None
    if settings is None or (price := price_of(settings.model, prices)) is None:
        return 0.0
    turns = max(1.0, USED_TURNS * min(settings.episode_turns, spec._most_turns))
    episodes = spec.episodes + spec.trains * settings.steps * settings.episodes_per_step
    reads, writes = _play(settings.model, episodes, turns, EVALUATED_REPLY, None)
    return price.usd(Spending(round((reads + writes) * (turns + 1) / 2), round(writes)))


def list_models_to_build(specs: Sequence[CellSpec]) -> list[str]:
    """Return the models of ``specs`` that are still to be built from a recipe."""
    models = {
        model_of(spec, training_settings(spec) if spec.is_trained and not spec.model else None)
        for spec in specs
    }
    models |= {text for spec in specs for text in texts_in(dict(spec.train))}  # e.g. a teacher
    recipes = {model: find_recipe_model(model) for model in sorted(filter(None, models))}
    return [
        short_model(model)
        for model, recipe in recipes.items()
        if recipe and not recipe.folder.is_dir()
    ]
