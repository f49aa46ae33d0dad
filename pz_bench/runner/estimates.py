"""What a cell will take: disk space, and the tokens that are paid for.

Tokens follow from a cell's own settings and from assumptions, unless the plan has measured a range
(``bill_range.py``). No time is predicted: a cell has one only if a sister (the same cell but for
the seed) was measured. Tables show no estimate, and no limit is held against one.
"""

import math
from collections.abc import Sequence
from typing import Any, NamedTuple

from pz_agents.learner.memory import OBSERVATION_TOKENS, USED_REPLY
from pz_agents.learner.workload import USED_TURNS
from pz_agents.methods import LEARN
from pz_agents.models import find_recipe_model
from pz_agents.models.prices import Spending
from pz_agents.training.ending import has_open_length
from pz_bench.cell import CellSpec, short_model, training_settings
from pz_bench.cell.contents import texts_in
from pz_bench.runner.cell_process import keeps_checkpoints
from pz_bench.runner.job import Job, PromptSizes
from pz_bench.runner.node import model_of
from pz_bench.runner.protocol_tokens import estimate_tokens

EVALUATED_REPLY = 128
"""Tokens of a reply where the cell does not say how long one may be."""

ASSUMPTIONS = (
    f"Tokens are calculated, not counted. Assumed: {USED_TURNS:.0%} of the turns, {USED_REPLY:.0%} "
    f"of the longest reply, and {OBSERVATION_TOKENS} tokens an observation where no prompt was "
    "measured."
)

_USUAL_STEPS = 80
"""Most runs that stop by themselves have ended by then."""


_SCORED_COMMANDS = 10
"""Commands of a state; a server reads the whole prompt again to score each."""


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


def _collected_turns(settings: Any) -> float:
    """Return the turns that a trainer of ``TRAINERS`` plays in its whole training."""
    turns = getattr(settings, "turns_per_step", None)
    turns = turns or settings.episodes_per_step * _count_used(settings.episode_turns)
    is_limit = has_open_length(settings) and settings.stop_early
    return float(turns * (min(settings.steps, _USUAL_STEPS) if is_limit else settings.steps))


def estimate_bill(
    spec: CellSpec, sizes: PromptSizes | None = None, *, has_trained: bool = False
) -> Spending:
    """Return the tokens of a cell's model, if each turn takes a request with its whole prompt.

    The model is the one that plays, a learning agent's, or a search's prior. ``sizes`` are its
    measured prompts. If it ``has_trained``, only its evaluation counts.
    """
    trains = spec.trains and not has_trained
    if tokens := estimate_tokens(spec):
        return Spending(*(round(spec.episodes * count) for count in tokens))
    episodes, most = spec.episodes, spec._most_turns
    if spec.model is None:
        settings: Any = training_settings(spec)
        if spec.algorithm != LEARN:
            return _estimate_prior(spec, settings, sizes, trains)
        episodes += trains * settings.steps * settings.episodes_per_step
        most = min(settings.episode_turns, most)
    turns = _count_used(most)
    reply = USED_REPLY * float(spec.agent_kwargs.get("max_new_tokens") or EVALUATED_REPLY)
    # Turn k reads what the k turns before it added.
    prompt = (OBSERVATION_TOKENS + reply) * (turns + 1) / 2
    if sizes and sizes.are_whole:
        prompt = sizes.mean(turns)
    return Spending(round(episodes * turns * prompt), round(episodes * turns * reply))


def _count_used(max_turns: int) -> float:
    return max(1.0, USED_TURNS * max_turns)


def _estimate_prior(
    spec: CellSpec, settings: Any, sizes: PromptSizes | None, trains: bool
) -> Spending:
    """Return a served prior's tokens. Returns, kept replies and proposals save many of them."""
    language, used = settings.language, _count_used(settings.episode_turns)
    turns = spec.episodes * _count_used(spec._most_turns)
    if trains:  # an evaluation plays with the search, and with the prior alone
        evaluations = math.ceil(settings.steps / (settings.eval_every or settings.save_every))
        episodes = spec.episodes if settings.eval_episodes == "all" else settings.eval_episodes
        asked = settings.model_turns if settings.warm_start else _collected_turns(settings)
        turns += asked + 2 * evaluations * episodes * used
    prompt = (2 + min(language.history, used / 2)) * OBSERVATION_TOKENS  # with the rules
    if sizes:
        prompt = sizes.mean(used)
    if requests := turns * (settings.samples_per_turn or language.as_asked().ranks):
        return Spending(round(requests * prompt), round(requests * language.max_new_tokens))
    return Spending(round(turns * prompt * _SCORED_COMMANDS))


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
