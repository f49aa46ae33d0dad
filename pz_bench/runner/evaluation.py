"""A cell's ``Evaluation``: the matrix's tasks and limits, and the decoding of the run's verdict."""

from dataclasses import replace
from pathlib import Path
from typing import Any

from pz_agents.algorithms import TRAINERS
from pz_agents.data import QUESTIONS_ENV
from pz_agents.evaluation.plan import (
    Policy,
    check_tools,
    find_run_policy,
    plan_evaluation,
    read_policy,
)
from pz_agents.policy_records.play import (
    read_play_record,
    read_player_record,
    record_of_settings,
)
from pz_agents.policy_records.runs import read_run_settings
from pz_agents.rollout.evaluation import Evaluation
from pz_bench import store
from pz_bench.cell import CellSpec, training_settings
from pz_bench.protocol.schema import TEMPLATED

PROMPTED = ("zeroshot", "best-of-n", "self-consistency", "few-shot", "reflexion")
"""The agents whose replies have the form that training teaches."""

LIMITS = {
    "max_turns": "turns",
    "max_tokens": "tokens",
    "max_seconds": "seconds",
    "max_invalid_streak": "invalid_streak",
    "max_repeats": "repeats",
}
"""A cell's limits, each with its name in an ``Evaluation``."""

_STORED = ("temperature", "max_new_tokens", "choose", "template")


def policy_of(spec: CellSpec, source: Path | None = None) -> Policy:
    """Return who plays a cell.

    ``source`` is the folder of the cell that has trained the policy, perhaps with earlier defaults.
    """
    if spec.is_trained:
        return _read_trained_policy(spec, source)
    if spec.run_method:
        return find_run_policy(spec.algorithm)
    policy = read_policy(spec.algorithm, spec.model)
    check_tools(policy, spec.agent_kwargs, takes_own_file=True)
    has_prompt = spec.algorithm == TEMPLATED and spec.protocol.get("prompt")
    return replace(policy, is_runs_agent=False) if has_prompt else policy


def _read_trained_policy(spec: CellSpec, source: Path | None) -> Policy:
    run = training_settings(spec).resolved()
    if source is not None:
        # The agent's files may have moved since the training.
        agent = {name: run[name] for name in ("agent", "agent_kwargs") if name in run}
        run = {**(read_run_settings(source / store.TRAIN) or run), **agent}
    is_method, record = run["algorithm"] in TRAINERS, record_of_settings(run)
    folder = str(store.policy_folder(source or Path(), best=spec.best))
    if source is not None and is_method:
        record = read_player_record(folder)
    elif source is not None:
        record = record.model_copy(update={"stop_scores": read_play_record(folder).stop_scores})
    name = run["algorithm"] if is_method else run.get("agent", "zeroshot")
    return Policy(name, folder, record, run, is_runs_agent=True)


def evaluation_of(spec: CellSpec, source: Path | None = None) -> Evaluation:
    """Return how a cell is played; ``source`` is as for ``policy_of``."""
    policy = policy_of(spec, source)
    planned = plan_evaluation(policy, spec.env, spec.max_turns, spec.agent_kwargs)
    on_file = spec.env == QUESTIONS_ENV
    instruction = policy.record.instruction if on_file else None
    values = {
        **{field: getattr(spec, key) for key, field in LIMITS.items()},
        "env_kwargs": {
            **({} if instruction is None else {"instruction": instruction}),
            **spec.env_kwargs,
        },
        "tasks": spec.tasks,
        "protocol": spec.protocol,
        "seed": spec.seed,
        "reward_function": "",
    }
    if spec.is_trained and not spec.protocol:
        values["seed"] = planned.seed  # after `sft`, a run has a seed of its own
        if source is not None and "max_turns" not in store.read_cell(source).given:
            values["turns"] = planned.turns  # the run's limit may have grown
    return planned.model_copy(update=values)


def agent_kwargs_of(spec: CellSpec, source: Path | None = None) -> dict[str, Any]:
    """Return the matrix's arguments of a cell's agent, over the decoding of its run."""
    return {**evaluation_of(spec, source).decoding, **spec.agent_kwargs}


def env_kwargs_of(spec: CellSpec) -> dict[str, Any]:
    """Return the arguments of a cell's environment; a file's rows are asked as in training."""
    return dict(evaluation_of(spec).env_kwargs if spec.env == QUESTIONS_ENV else spec.env_kwargs)


def describe_play(spec: CellSpec, evaluation: Evaluation, agent: object = None) -> dict[str, Any]:
    """Return how a cell's language model plays, with the defaults of ``agent``; else nothing."""
    if spec.model is None:
        return {}
    from pz_agents.prompting.agents import ZeroShot

    kwargs = {**evaluation.decoding, **spec.agent_kwargs}
    play: dict[str, Any] = {"max_turns": evaluation.turns}
    if spec.algorithm in PROMPTED or isinstance(agent, ZeroShot):
        play |= {"temperature": 1.0, "choose": False, "template": None}
    play |= {name: kwargs[name] for name in _STORED if kwargs.get(name) is not None}
    if isinstance(agent, ZeroShot):
        play |= {"temperature": agent._temperature, "max_new_tokens": agent._max_new_tokens}
        play["template"] = agent.template.name
        if agent._commands is not None:
            play["choose"] = "whole" if agent._commands.whole else True
        elif agent._thinks:
            play["choose"] = "think"
    return play
