"""How a cell's language model plays its episodes: as it was trained, unless the matrix says else.

That holds for what the cell trains, and for a trained policy in a prompted agent or a program.
The tasks and the turn limit are the matrix's, because all rows of a column share them.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

from pz_agents.data import QUESTIONS_ENV
from pz_agents.evaluation.trained import run_agent
from pz_agents.methods import LEARN
from pz_agents.policy_records.play import (
    PlayRecord,
    read_play_record,
    read_run_record,
    record_of_settings,
    spell_setting,
)
from pz_agents.policy_records.runs import read_run_settings
from pz_agents.sdk.arguments import select_play_settings
from pz_agents.sdk.loading import load_object
from pz_bench import store
from pz_bench.cell import CellSpec, plays_trained_in_program, training_settings
from pz_envs import catalog

_PROMPTED = ("zeroshot", "best-of-n", "self-consistency", "few-shot", "reflexion")
"""The agents whose replies have the form that training teaches."""

_STORED = ("temperature", "max_new_tokens", "choose", "template")
_SHOWN_DIFFERENCES = 4


def record_of(spec: CellSpec, source: Path | None = None) -> PlayRecord:
    """Return how the model of a cell was trained to play; an empty record if pz does not know.

    ``source`` is the folder of the cell that has trained it, perhaps with earlier defaults.
    """
    if spec.model is not None and spec.is_trained:
        stored = None if source is None else read_run_settings(source / store.TRAIN)
        record = record_of_settings(stored or training_settings(spec).resolved())
        if source is None:
            return record
        policy = read_play_record(str(store.policy_folder(source, best=spec.best)))
        return record.model_copy(update={"stop_scores": policy.stop_scores})
    if spec.run_method and spec.model is None:
        return PlayRecord(environments=read_run_record(spec.algorithm).environments)
    follows = spec.algorithm in _PROMPTED or spec.run_method or plays_trained_in_program(spec)
    return read_play_record(spec.model if follows else None)


def _read_play(record: PlayRecord, spec: CellSpec) -> dict[str, Any]:
    return record.agent_kwargs(on_file=spec.env == QUESTIONS_ENV, evaluation=record.has_route)


def agent_kwargs_of(spec: CellSpec, source: Path | None = None) -> dict[str, Any]:
    """Return the arguments of a cell's agent: the matrix's, over those of the record."""
    recorded = _read_play(record_of(spec, source), spec)
    if spec.algorithm == LEARN:  # its file may have moved since the training
        recorded = {"agent": training_settings(spec).agent}
    if recorded and not spec.is_trained:
        agent = run_agent(spec.algorithm) if spec.run_method else spec.algorithm
        recorded = select_play_settings(load_object(agent), recorded)
    return {**recorded, **spec.agent_kwargs}


def env_kwargs_of(spec: CellSpec) -> dict[str, Any]:
    """Return the arguments of a cell's environment; a file's rows are asked as in training."""
    instruction = record_of(spec).instruction if spec.env == QUESTIONS_ENV else None
    return {**({} if instruction is None else {"instruction": instruction}), **spec.env_kwargs}


def describe_play(spec: CellSpec, agent: object, source: Path | None = None) -> dict[str, Any]:
    """Return what is stored of how ``agent`` plays a cell; empty if it has no language model."""
    if spec.model is None:
        return {}
    from pz_agents.prompting.agents import ZeroShot

    kwargs = agent_kwargs_of(spec, source)
    play: dict[str, Any] = {"max_turns": spec.max_turns}
    if spec.algorithm in _PROMPTED or isinstance(agent, ZeroShot):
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


def describe_differences(specs: Sequence[CellSpec]) -> str | None:
    """Return one line that says where these cells play otherwise than they were trained."""
    alike = {spec.model_copy(update={"seed": 0}).model_dump_json(): spec for spec in specs}
    differences = list(dict.fromkeys(t for spec in alike.values() for t in _differences(spec)))
    if not differences:
        return None
    more = len(differences) - _SHOWN_DIFFERENCES
    shown = differences[:_SHOWN_DIFFERENCES] + [f"and {more} more"] * (more > 0)
    return f"the table plays differently than training did: {', '.join(shown)}"


def _differences(spec: CellSpec) -> Iterator[str]:
    record = record_of(spec)
    recorded = _read_play(record, spec)
    if not (recorded or spec.run_method):
        return
    played = {"choose": False, **agent_kwargs_of(spec), "max_turns": spec.max_turns}
    if spec.is_trained and "temperature" not in spec.train:  # a run evaluates greedily too
        is_greedy = played["temperature"] == record.eval_temperature
        recorded["temperature"] = None if is_greedy else record.temperature
    if {played["choose"], record.choose} <= {True, "whole"}:  # these have no reply limit
        recorded["max_new_tokens"] = None
    in_env = record.in_env(spec.env)
    # A longer training is no difference where the table has the environment's usual limit.
    usual = min(in_env.max_turns or 0, catalog.find(spec.env).max_turns)
    if "max_turns" in spec.train or usual > spec.max_turns:
        recorded["max_turns"] = in_env.max_turns
    if not spec.is_trained:  # a trained cell's other tasks are named by the matrix itself
        recorded |= {f"env_kwargs.{name}": value for name, value in in_env.env_kwargs.items()}
        asked = {"admissible_commands": True} if played["choose"] else {}  # by the agent
        given = asked | env_kwargs_of(spec)
        played |= {f"env_kwargs.{name}": value for name, value in given.items()}
    for name, value in recorded.items():
        if value is not None and played.get(name) != value:
            trained = spell_setting(name, value).partition("=")[2]
            now = spell_setting(name, played[name]) if name in played else f"no {name}"
            yield f"{now} (training: {trained})"
