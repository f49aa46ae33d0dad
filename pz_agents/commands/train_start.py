"""What the command ``train`` and ``pz_agents.train`` both do before a run starts."""

import contextlib
import os
from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any, NamedTuple

from pz_agents.commands.train_options import choose_settings, names_no_tasks, parse_assignments
from pz_agents.errors import WrongModelError
from pz_agents.learner import memory
from pz_agents.learner.workload import find_workload
from pz_agents.llm_rl.layout import fit_layout
from pz_agents.models.files.commits import keep_commits
from pz_agents.models.prices import parse_price
from pz_agents.priors.served import is_served
from pz_agents.settings.report import list_remarks
from pz_agents.settings.sources import read_config
from pz_agents.training.inputs import find_stored_commits, find_working_folder
from pz_agents.training.own_code import check_stored_code
from pz_agents.training.run_folder import check_run_folder
from pz_agents.training.settings import RunSettings
from pz_agents.training.spending import check_priced, meter_run
from pz_envs.errors import ConfigError


class Run(NamedTuple):
    """The settings and the folder of a run, and how it is resumed."""

    settings: Any
    folder: Path
    resume: str


@contextlib.contextmanager
def choose_run(options: Mapping[str, Any], report: Callable[[str], None]) -> Iterator[Run]:
    """Yield the run that the options of ``train`` describe; ``report`` gets remarks for the user.

    A stored run that is named by its folder alone continues in its first working directory. API
    models are metered for as long as the block lasts.
    """
    out, from_run = (Path(options[key]) if options[key] else None for key in ("out", "from_run"))
    resume = options["resume"]
    if out is not None:
        check_run_folder(out)
    _check_code(options, out, from_run)
    with contextlib.ExitStack() as stack:
        if out is not None and names_no_tasks(options) and (home := find_working_folder(out)):
            out = out.absolute()
            resume = resume if resume in ("auto", "never", "must") else os.path.abspath(resume)
            report(f"working in {home}, where the run's relative paths lead")
            stack.enter_context(contextlib.chdir(home))
        with keep_commits(find_stored_commits(out, resume, from_run)):
            settings, folder = choose_settings({**options, "resume": resume}, out, from_run)
        check_run_folder(folder)
        stack.enter_context(keep_commits(find_stored_commits(folder, resume, from_run)))
        prices = dict(map(parse_price, options.get("prices") or ()))
        stack.enter_context(meter_run(folder, options.get("max_usd"), prices))
        for remark in list_remarks(settings):
            report(remark)
        yield Run(fit_layout(settings), folder, resume)


def _check_code(options: Mapping[str, Any], *runs: Path | None) -> None:
    """Refuse code in the folder of a run whose settings are taken over, unless it is named."""
    file = read_config(Path(options["config"])) if options["config"] else {}
    given = [options, file, parse_assignments(options["settings"])]
    named = None if options["resume"] in ("auto", "never", "must") else Path(options["resume"])
    for run in filter(None, (*runs, named)):
        check_stored_code(run, given)


def check_limit(settings: RunSettings, max_usd: float | None, prices: Iterable[str]) -> None:
    """Refuse, before any model is loaded, a limit of dollars on a model without a price."""
    parsed = dict(map(parse_price, prices))
    model = str(getattr(getattr(settings, "language", settings), "model", ""))
    if max_usd is not None and is_served(model):
        check_priced(model, parsed)


def check_memory(
    settings: RunSettings, report: Callable[[str], None], *, override: str, plays: bool = True
) -> None:
    """Refuse a run that cannot fit this machine; where it has GPUs, ``report`` gets the plan.

    The error names ``override`` as the way to start anyway. Unless the run ``plays``, its workers
    and engines are started by another command.
    """
    if find_workload(settings) is None:
        return
    if not plays and not getattr(settings, "colocate_all", False):
        settings = settings.model_copy(update={"workers": 0, "engines": 0})
    try:
        planned = memory.plan_memory(settings, memory.Machine.here())
    except WrongModelError:
        return
    if planned.gpus:
        report(memory.plan_text(planned))
    try:
        memory.check_plan(planned)
    except ConfigError as error:
        raise ConfigError(f"{error}. To start all the same: {override}") from None
