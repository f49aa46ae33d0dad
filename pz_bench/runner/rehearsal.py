"""Rehearses the cells of a matrix, so that their plan rests on measured tokens."""

import re
from collections.abc import Callable, Sequence
from dataclasses import replace

from pz_agents.learner.memory import Machine
from pz_agents.llm_rl.layout import fit_layout
from pz_agents.llm_rl.rehearsal_report import Problem, Rehearsal, describe_rehearsals
from pz_agents.llm_rl.stand_in import ROLES
from pz_agents.priors.rehearsal import PriorRehearser
from pz_agents.training.settings import TrainSettings
from pz_bench.cell import CellSpec, training_settings
from pz_bench.runner.estimates import sister_key
from pz_bench.runner.evaluation import agent_kwargs_of, env_kwargs_of
from pz_bench.runner.job import Job

_PROMPTED_TASKS = 4


def rehearse_jobs(
    jobs: Sequence[Job], machine: Machine, tokenizer: str | None, announce: Callable[[str], None]
) -> None:
    """Give each job that is not done its ``rehearsal``; the seeds of a cell share one.

    Args:
        jobs: the plan.
        machine: where the cells that need GPUs will run.
        tokenizer: a model whose tokenizer stands in for those that are not on this machine.
        announce: is told each environment as its turn comes.
    """
    rehearser = PriorRehearser(tokenizer)
    sisters: dict[str, Rehearsal] = {}
    pending = [job for job in jobs if job.state != "done"]
    for env in dict.fromkeys(job.spec.env for job in pending):
        announce(env)
        # Cells of one model follow one another, because they can share their episodes.
        on_env = (job for job in pending if job.spec.env == env)
        for job in sorted(on_env, key=lambda job: job.spec.model or ""):
            if (key := sister_key(job.spec)) not in sisters:
                sisters[key] = _rehearse(rehearser, job, machine if job.need.gpus else Machine())
            job.rehearsal = sisters[key]


def describe_jobs(jobs: Sequence[Job]) -> str:
    """Return what the rehearsals found, for the first seed of each cell."""
    firsts: dict[str, tuple[str, Rehearsal]] = {}
    for job in jobs:
        if job.rehearsal is not None:
            firsts.setdefault(sister_key(job.spec), (job.title, job.rehearsal))
    return describe_rehearsals(list(firsts.values()))


def _rehearse(rehearser: PriorRehearser, job: Job, machine: Machine) -> Rehearsal:
    spec = job.spec
    if job.trains:
        rehearsal = rehearser.run(fit_layout(training_settings(spec), machine), machine)
    elif spec.protocol:
        note = "A protocol's prompts are not rehearsed; the plan estimates their tokens"
        return rehearser.probe(spec.env, env_kwargs_of(spec)).add(note)
    elif spec.model is not None and not (spec.is_trained or spec.run_method):
        rehearsal = rehearser.play(_prompted_settings(spec), learns=False)
    else:
        return rehearser.probe(spec.env, env_kwargs_of(spec))
    problems = tuple(_spell_for_matrix(problem, spec) for problem in rehearsal.problems)
    held_out = rehearser.probe(spec.env, env_kwargs_of(spec))
    return replace(rehearsal, problems=problems).add(*held_out.problems)


def _prompted_settings(spec: CellSpec) -> TrainSettings:
    """Return the settings of a run that plays as a cell of a prompted agent does."""
    kwargs = agent_kwargs_of(spec)
    kwargs.pop("temperature", None)
    play = {
        key: kwargs.pop(key) for key in kwargs.keys() & {"template", "choose", "max_new_tokens"}
    }
    values = {"env": spec.env, "env_kwargs": env_kwargs_of(spec), "max_turns": spec.max_turns}
    values |= {"model": spec.model, "agent": spec.algorithm, "agent_kwargs": kwargs}
    sizes = {"groups_per_step": min(spec.episodes, _PROMPTED_TASKS), "group_size": len(ROLES)}
    given = {key: value for key, value in play.items() if value is not None}
    return TrainSettings.model_validate({"steps": 1, **values, **sizes, **given})


def _spell_for_matrix(problem: Problem, spec: CellSpec) -> Problem:
    """Return ``problem`` with a run's settings under the keys that they have in a matrix."""
    section = "train" if spec.trains else "agent_kwargs"
    pattern = "--set " if "env_kwargs" in spec.train else r"--set (?!env_kwargs\.)"
    return replace(problem, mend=re.sub(pattern, f"--set {section}.", problem.mend))
