"""What a cell will take: tokens, hours, disk space, and the dollars of its served models.

Tokens follow from a cell's own settings; how much of a limit is used, and how fast models run, are
the assumptions named below, which ``pz-bench plan`` prints beside its figures. A cell whose sister
(the same but for the seed) was measured takes that cell's time instead. Tables show no estimate.
"""

from __future__ import annotations

import inspect
import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

from pz_agents.algorithms import load_algorithm
from pz_agents.learner.episode_size import EpisodeTokens
from pz_agents.learner.memory import OBSERVATION_TOKENS, STORED_BYTES, USED_REPLY, PromptTokens
from pz_agents.learner.training_time import DECODE_FLOPS, estimate_passes, estimate_training
from pz_agents.learner.workload import LEARN_FLOPS, USED_TURNS, RunTokens
from pz_agents.methods import LEARN
from pz_agents.models import find_recipe_model
from pz_agents.models._specs import PRETRAINED, SPECIALISTS
from pz_agents.models.metering import Spending
from pz_agents.models.prices import Price, price_of
from pz_agents.priorzero.served import is_served
from pz_agents.prompting.conversation import TEMPLATES
from pz_agents.sdk.loading import BUILT_IN, load_object
from pz_agents.training.ending import has_open_length
from pz_agents.training.settings import TrainSettings
from pz_bench.cell import CellSpec, short_model, training_settings
from pz_bench.cell.contents import texts_in
from pz_bench.runner.cell_process import keeps_checkpoints
from pz_bench.runner.job import Job, Need, PromptSizes
from pz_bench.runner.node import model_of, need_of, parameters
from pz_bench.runner.protocol_tokens import estimate_tokens

EVALUATED_REPLY = 128
"""Tokens of a reply where the cell does not say how long one may be."""

REFLECTION = 1.3
"""Reports and guided retries of algorithms that reflect, beside the tokens of their attempts."""

_USUAL_STEPS = 80
"""Most runs that stop by themselves have ended by then."""

_BRIEF_TOKENS = 30
"""Tokens of an observation for `mini`, whose prompts are brief and whose tokens are whole words."""

_BRIEF_REPLY = 8
"""Tokens of a reply of `mini`, which writes a command and no reasons."""

_LEARNED_TURN_SECONDS = 0.005
"""Seconds that a trainer without a search spends on learning for each turn, on one core."""

TURN_SECONDS = 0.005
"""Seconds of a turn of a player that only chooses, on one core."""

SIMULATION_SECONDS = 0.01
"""Seconds of a simulation in the true game."""

IMAGINED_SECONDS = 0.001
"""Seconds of a simulation in a world model of width 96, its share of learning included, on one
core."""

_SCORED_COMMANDS = 10
"""Commands of a state; a server reads the whole prompt again to score each."""


@dataclass(frozen=True, slots=True)
class Estimate:
    """What one cell will take.

    ``prompt_tokens`` are read once each (the prefix is cached), ``sampled_tokens`` written,
    ``trained_tokens`` gone through by the learner; of the first two, evaluation's are in
    ``evaluated_prompt_tokens`` and ``evaluated_sampled_tokens``. ``gpus`` is 0 for a cell that runs
    on one core. ``hours`` is wall clock, None where the speed of a server or of somebody's own
    agent is not known; ``measured`` says that it is the time a sister cell took.
    ``evaluation_hours`` are those of ``hours`` in which it has one GPU alone.
    ``billed_prompt_tokens`` are evaluation's whole prompts, where they were measured.
    """

    prompt_tokens: float
    sampled_tokens: float
    trained_tokens: float
    evaluated_prompt_tokens: float
    evaluated_sampled_tokens: float
    gpus: int
    hours: float | None
    measured: bool = False
    evaluation_hours: float = 0.0
    billed_prompt_tokens: float = 0.0

    @property
    def gpu_hours(self) -> float:
        """GPUs x hours."""
        return self.gpus * ((self.hours or 0.0) - self.evaluation_hours) + self.evaluation_hours


def estimate(
    spec: CellSpec,
    sister_seconds: float | None = None,
    need: Need | None = None,
    prompts: PromptTokens | None = None,
    sizes: PromptSizes | None = None,
    *,
    training_episode: EpisodeTokens | None = None,
) -> Estimate:
    """Return what a cell will take.

    Args:
        spec: of the cell.
        sister_seconds: a measured sister's wall clock.
        need: its GPUs; None: those that it takes of a node of eight.
        prompts: the tokens that were measured; None: the assumed ones.
        sizes: the whole prompts, if they were measured.
        training_episode: the tokens of one, if they were measured.
    """
    settings = training_settings(spec) if spec.is_trained else None
    need, model = need or need_of(spec), model_of(spec, settings)
    size = None if model is None or "openai:" in model else parameters(model)
    evaluated = _evaluated(spec, settings, prompts)
    reads, writes, learns = _trained(spec, settings, prompts, training_episode)
    rows = billed = 0.0
    if sizes and sizes.are_whole:
        turns = max(1.0, USED_TURNS * spec.max_turns)
        billed = spec.episodes * turns * sizes.mean(turns)
        if spec.model is None:
            evaluated = billed, spec.episodes * turns * _prior_reply_tokens(settings)
        elif spec.trains and isinstance(settings, TrainSettings):
            attempts = settings.steps * settings.groups_per_step * settings.group_size
            rows = attempts * settings.max_turns * sizes.mean(settings.max_turns) + writes
            learns = rows * settings.iterations
    hours, alone = None, 0.0
    if size is not None:
        alone = _hours(size, Need(players=need.players), *evaluated, 0.0)
        if spec.trains and need.gpus and isinstance(settings, TrainSettings):
            training = estimate_training(size, settings, need, reads, writes, rows)
            hours = alone + training.seconds / 3600
        else:
            hours = alone + _hours(size, need, reads, writes, learns)
    if sister_seconds is not None:
        hours = sister_seconds / 3600
    elif spec.model is None:
        search = _hours_without_model(spec, settings)
        hours = None if search is None else search + (hours or 0.0)
    reads, writes = reads + evaluated[0], writes + evaluated[1]
    alone = min(alone, hours or 0.0) * need.players
    measured = sister_seconds is not None
    return Estimate(reads, writes, learns, *evaluated, need.gpus, hours, measured, alone, billed)


def estimate_step(spec: CellSpec, need: Need, prompts: PromptTokens) -> float:
    """Return the seconds of a training step's sampling or learning, whichever is longer."""
    settings, size = training_settings(spec), parameters(spec.model)
    if size is None:
        return 0.0
    reads, writes, _ = _trained(spec, settings, prompts)
    whole = estimate_training(size, settings, need, reads, writes)
    return float(max(whole.sampling, whole.learning) / settings.steps)


def find_prompt_tokens(job: Job) -> PromptTokens | None:
    """Return the prompts' lengths that a rehearsal or the plan has measured, if one has."""
    if job.rehearsal and job.rehearsal.tokens:
        return job.rehearsal.tokens
    if job.prompts and job.spec.model is None:  # a prior reads its whole prompt in every turn
        mean = job.prompts.mean(USED_TURNS * job.spec.max_turns)
        return PromptTokens(job.prompts.lengths[0], round(mean))
    return job.prompts.added if job.prompts else None


class Disk(NamedTuple):
    """The bytes of a training on disk: at its ``peak``, and what is ``kept`` when it is over."""

    peak: int = 0
    kept: int = 0


def disk_use(job: Job) -> Disk:
    """Return what a job's training writes; zeros where it is over or has no memory plan."""
    if job.memory is None or not job.trains:
        return Disk()
    reads, writes, _ = _trained(job.spec, job.memory.settings, find_prompt_tokens(job))
    policies = 2 * job.memory.policy_bytes  # the last and the best
    peak = job.memory.disk_bytes + int(STORED_BYTES * (reads + writes)) + policies
    return Disk(peak, peak if keeps_checkpoints(job.spec) else policies)


def sisters(cells: Sequence[tuple[CellSpec, float]]) -> Mapping[str, float]:
    """Return mean seconds by cell-without-its-seed of the (spec, seconds) that were measured."""
    times: dict[str, list[float]] = {}
    for spec, seconds in cells:
        times.setdefault(sister_key(spec), []).append(seconds)
    return {key: sum(values) / len(values) for key, values in times.items()}


def sister_key(spec: CellSpec) -> str:
    """Return what ``spec`` shares with its sisters of other seeds."""
    return spec.model_copy(update={"seed": 0}).model_dump_json()


def assumptions(rehearsed: bool = False, *, measured: bool = False, on_gpus: bool = True) -> str:
    """Return, for people, what the figures rest on."""
    where = " where the rehearsal measured none" if rehearsed else ""
    if measured and not rehearsed:
        where = " where no prompt was measured"
    text = (
        "These figures are arithmetic, not measurements, except times marked *, which another seed "
        f"took. Assumed: all turns in training and {USED_TURNS:.0%} in evaluation, "
        f"{USED_REPLY:.0%} of the longest reply, {OBSERVATION_TOKENS} tokens an observation "
        f"(mini: {_BRIEF_TOKENS}, and {_BRIEF_REPLY} a reply){where}, and "
        "prompts that stay in the cache"
    )
    if not on_gpus:
        return f"{text}."
    return (
        f"{text}; a GPU samples at {DECODE_FLOPS / 1e12:.0f} and learns at "
        f"{LEARN_FLOPS / 1e12:.0f} TFLOP/s. Training on GPUs counts attention, recomputation, the "
        "reference model, the critic, moving weights and saving."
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
    return _play(spec.model, spec.episodes, max(1.0, USED_TURNS * spec.max_turns), reply, prompts)


def _prior_reply_tokens(settings: Any) -> float:
    """Return the tokens that a prior writes in a turn."""
    guide = settings.language
    replies = settings.samples_per_turn or int(guide.reasoning or guide.ranks)
    return float(replies * USED_REPLY * guide.max_new_tokens)


def _trained(
    spec: CellSpec,
    settings: Any,
    prompts: PromptTokens | None,
    measured: EpisodeTokens | None = None,
) -> tuple[float, float, float]:
    """Return (read, written, learned from) in training.

    A language model that guides the search with a world model judges each turn that is collected,
    with half of the turns before it in view.
    """
    guide = getattr(settings, "language", None)
    if not spec.trains or (spec.model is None and guide is None):
        return 0.0, 0.0, 0.0
    if guide is not None and settings.warm_start:
        tokens: RunTokens = settings.estimate_tokens()
        return tokens
    if guide is not None:
        used = max(1.0, USED_TURNS * settings.max_turns)
        turns = _collected_turns(settings)
        reads = turns * (1 + min(guide.history, used / 2)) * _observation_tokens(str(guide.model))
        reads = turns * prompts.later if prompts else reads
        writes = turns * _prior_reply_tokens(settings)
        return reads, writes, (reads + writes) if settings.trains_language else 0.0
    from pz_agents.prompting.reflect_retry import RetryOptions  # with it come all agents

    attempts = settings.steps * settings.groups_per_step * settings.group_size
    reads, writes = _play(
        spec.model, attempts, settings.max_turns, settings.max_new_tokens, prompts
    )
    if measured:
        reads, writes = attempts * measured.reads, attempts * measured.writes
    elif prompts is None and (episode := estimate_tokens(spec)):
        reads, writes = attempts * episode.prompts, attempts * episode.replies
    if isinstance(load_algorithm(spec.algorithm).defaults, RetryOptions):
        reads, writes = REFLECTION * reads, REFLECTION * writes
    return reads, writes, (reads + writes) * settings.iterations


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
    turns = turns or settings.episodes_per_step * max(1.0, USED_TURNS * settings.max_turns)
    is_limit = has_open_length(settings) and settings.stop_early
    return float(turns * (min(settings.steps, _USUAL_STEPS) if is_limit else settings.steps))


def _hours_without_model(spec: CellSpec, settings: Any) -> float | None:
    """Return the hours of a cell that no language model plays, by what plays it."""
    turns = spec.episodes * max(1.0, USED_TURNS * spec.max_turns)
    if settings is None:
        if spec.algorithm not in BUILT_IN:
            return None
        search = inspect.signature(load_object(spec.algorithm)).parameters.get("simulations")
        if search is None:
            return turns * TURN_SECONDS / 3600
        simulations = float(spec.agent_kwargs.get("simulations", search.default))
        return turns * simulations * SIMULATION_SECONDS / 3600
    collected = _collected_turns(settings) if spec.trains else 0.0
    turns += collected
    if not hasattr(settings, "network"):
        return (turns * TURN_SECONDS + collected * _LEARNED_TURN_SECONDS) / 3600
    width: float = settings.network.embed / 96
    simulations = float(settings.search.simulations)
    return float(turns * simulations * IMAGINED_SECONDS * max(1.0, width**2) / 3600)


def _hours(size: float, need: Need, reads: float, writes: float, learns: float) -> float:
    """Return the hours that a language model of ``size`` parameters computes on these GPUs."""
    return estimate_passes(size, need, RunTokens(reads, writes, learns)) / 3600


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
    used = max(1.0, USED_TURNS * settings.max_turns)
    turns = spec.episodes * max(1.0, USED_TURNS * spec.max_turns)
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
    turns = max(1.0, USED_TURNS * min(settings.max_turns, spec.max_turns))
    episodes = spec.episodes + spec.trains * settings.steps * settings.episodes_per_step
    reads, writes = _play(settings.model, episodes, turns, EVALUATED_REPLY, None)
    return price.usd(Spending(round((reads + writes) * (turns + 1) / 2), round(writes)))


def estimate_build_hours(specs: Sequence[CellSpec]) -> dict[str, float]:
    """Return the core hours of each model of ``specs`` that is still to be built from a recipe."""
    models = {
        model_of(spec, training_settings(spec) if spec.is_trained and not spec.model else None)
        for spec in specs
    }
    models |= {text for spec in specs for text in texts_in(dict(spec.train))}  # e.g. a teacher
    recipes = {model: find_recipe_model(model) for model in sorted(filter(None, models))}
    return {
        short_model(model): _hours(recipe.parameters, Need(), 0.0, 0.0, recipe.tokens)
        for model, recipe in recipes.items()
        if recipe and not recipe.folder.is_dir()
    }
