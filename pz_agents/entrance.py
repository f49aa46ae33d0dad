"""``pz_agents.train``: the command ``pz-agents train`` as a function."""

import contextlib
import logging
import os
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any

from pz_agents.algorithms import Algorithm
from pz_agents.commands.shared import say
from pz_agents.commands.train_console import print_progress
from pz_agents.commands.train_start import check_memory, choose_run
from pz_agents.config.keys import keys_of_command
from pz_agents.data.live_rows import list_data_files
from pz_agents.llm_rl.modes import train_both
from pz_agents.runtime.deadline import start_clock
from pz_agents.settings.report import describe_choices
from pz_agents.settings.sources import name_objects
from pz_agents.training.steps import OnProgress
from pz_agents.training.verdict import PolicyPath
from pz_envs._file_journal import record_files

_Path = str | os.PathLike[str]
_Code = str | Callable[..., Any]

_logger = logging.getLogger(__name__)


@start_clock()
@record_files()
def train(
    *,
    algorithm: str | Algorithm | None = None,
    env: _Code | Sequence[_Code] | None = None,
    model: _Path | None = None,
    agent: _Code | None = None,
    data: Any = None,
    preset: str | None = None,
    config: _Path | None = None,
    from_run: _Path | None = None,
    steps: int | None = None,
    seed: int | None = None,
    workers: int | None = None,
    runtime: str | None = None,
    out: _Path | None = None,
    resume: _Path = "auto",
    plan: bool = True,
    on_progress: OnProgress | None = None,
    max_usd: float | None = None,
    prices: str | Sequence[str] | None = None,
    **settings: Any,
) -> PolicyPath:
    """Train with any method, as ``pz-agents train`` does. The same call resumes a stopped run.

    Args:
        algorithm: a name such as ``grpo`` or ``priorzero``, or your own ``Algorithm``.
        env: an environment's id, class or factory, or a list of them.
        model: the language model: a bundled name, a folder, or a name on the Hugging Face hub.
        agent: the agent or program whose model calls are trained.
        data: files of questions or chats to train on, in place of an environment. A list of
            dictionaries, a ``Dataset`` or a ``DataFrame`` is written to a file in pz's cache.
        preset: names of presets, separated by commas. All other arguments override them.
        config: a TOML, YAML or JSON file of settings. Keyword arguments override it.
        from_run: the folder of a finished run, whose policy this run starts from.
        steps: the number of training steps.
        seed: the seed of tasks, sampling and initial weights.
        workers: the number of processes that play episodes; with 0 this process plays.
        runtime: where workers and engines run: ``local``, ``ray`` or ``ray:ADDRESS``.
        out: the run's folder, by default under ``runs/``. If no environment or data is named, the
            run in that folder continues with its stored settings.
        resume: ``auto``, ``never``, ``must``, or the path of a checkpoint.
        plan: whether to refuse a run that the memory plan says cannot fit.
        on_progress: called after each step with the step, the number of steps, and the metrics.
            Without it, a line of progress goes to standard error every 20 seconds, unless the
            logger ``pz_agents`` has another level than WARNING.
        max_usd: the dollars that the run's API models may bill, since it began. A resumed run
            keeps its limit unless another is given.
        prices: ``MODEL=READ,WRITE`` for each API model, in dollars for a million tokens.
        **settings: any other setting by its name, as with ``--set``. Nested settings are
            dictionaries, such as ``options={"beta": 0.01}``.

    Returns:
        The folder of the trained policy: a ``Path`` whose ``verdict`` says whether the run learned.

    Raises:
        ConfigError: a setting is wrong, or differs from those that the run in ``out`` began with.
        InfraError: another process trains in ``out``, episodes keep failing, or ``max_usd`` is
            spent.
        ModelError: the model cannot be trained, memory ran out, or the loss is not finite.
    """
    options = {
        **name_objects({"algorithm": algorithm, "agent": agent}),
        "env": [name_objects({"env": game})["env"] for game in _as_list(env)],
        "model": model,
        "data": list_data_files(data),
        "preset": preset,
        "config": config,
        "from_run": from_run,
        "steps": steps,
        "seed": seed,
        "workers": workers,
        "runtime": runtime,
        "out": out,
        "resume": resume,
        "max_usd": max_usd,
        "prices": list(map(str, _as_list(prices))),
        "settings": list(_convert_paths(name_objects(settings)).items()),
    }
    with (
        keys_of_command(options),
        choose_run(_convert_paths(options), _logger.warning) as run,
        contextlib.ExitStack() as stack,
    ):
        chosen = run.settings
        is_shown = on_progress is None and _logger.getEffectiveLevel() == logging.WARNING
        report = partial(say, err=True) if is_shown else _logger.info
        if choices := describe_choices(chosen):
            report(choices)
        if plan:
            check_memory(chosen, _logger.info, override="plan=False")
        if is_shown:
            on_progress = stack.enter_context(print_progress(chosen))
        return train_both(chosen, run.folder, resume=run.resume, on_progress=on_progress)


def _as_list(value: Any) -> list[Any]:
    if value is None:
        return []
    return list(value) if isinstance(value, list | tuple) else [value]


def _convert_paths(value: Any) -> Any:
    """Return ``value`` with strings in place of paths, as the command line would give it."""
    if isinstance(value, Mapping):
        return {key: _convert_paths(inner) for key, inner in value.items()}
    if isinstance(value, list):
        return [_convert_paths(inner) for inner in value]
    return os.fspath(value) if isinstance(value, os.PathLike) else value
