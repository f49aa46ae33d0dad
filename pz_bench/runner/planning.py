"""Which cells are pending: those wanted, against the store and what this machine can run."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from pz_agents._user_code import is_library_file
from pz_agents.methods import list_spellings
from pz_agents.models.transport import is_equivalent
from pz_bench import store
from pz_bench.cell import CellSpec, canonical, cell_id, code_version, identity, mark_own_algorithm
from pz_bench.cell.contents import locate
from pz_bench.cell.given import PARENTS, REVISION, select_training
from pz_bench.cell.training import align_training
from pz_bench.runner.allowance import api_models
from pz_bench.runner.downloads import fetch_models, find_lack, refuse_jobs
from pz_bench.runner.job import Job
from pz_bench.runner.lookup import Lookup
from pz_bench.runner.node import need_of
from pz_bench.runner.refusals import explain_refusal
from pz_bench.store.trainings import has_begun_training
from pz_envs._fetching import missing_for
from pz_envs._version import VERSION
from pz_envs.catalog import find
from pz_envs.errors import ConfigError, did_you_mean


def plan(runs: Path, specs: Sequence[CellSpec], *, retry_failed: bool = False) -> list[Job]:
    """Compare ``specs`` with the store.

    Args:
        runs: the store.
        specs: the cells wanted.
        retry_failed: make failed cells, and failed episodes of done cells, pending again.

    Raises:
        ConfigError: a cell cannot exist (no such agent file, environment, model).
        DataError: a file of the store is broken.
    """
    reasons: dict[tuple[str, str, str | None], tuple[str, str | None] | None] = {}
    lacks = fetch_models(specs, weights=False)  # an id has the revision that this fixes
    lookup = Lookup(runs)
    jobs = [_job(runs, lookup, spec, retry_failed) for spec in specs]
    for job in jobs:
        if job.state != "owed":
            continue
        tasks = job.spec.model_dump_json(include={"env", "env_kwargs"})
        names = (job.spec.algorithm, tasks, job.spec.model)
        if names not in reasons:
            reasons[names] = unavailable(job.spec)
        if (why := reasons[names] or _refused(job.spec)) is not None:
            job.state, (job.reason, job.command) = "not_run", why
    refuse_jobs(jobs, lacks)
    return jobs


def _refused(spec: CellSpec) -> tuple[str, None] | None:
    """Return why a cell's settings are refused, in the form of ``unavailable``, else None."""
    return (refusal, None) if (refusal := explain_refusal(spec)) else None


def _job(runs: Path, lookup: Lookup, spec: CellSpec, retry_failed: bool) -> Job:
    spec = mark_own_algorithm(spec)
    found = lookup.find(spec)
    job = Job(spec, cell_id(found.parts), found.parts, "owed", need=need_of(spec))
    job.other_defaults, job.other_versions = found.other_defaults, found.other_versions
    job.outline, job.trained_by = found.outline, found.trained_by
    folder = store.cell_folder(runs, job.id)
    job.trains = spec.trains and not store.has_trained(runs / (job.trained_by or job.id))
    job.seal = ""
    if (folder / store.CELL).exists():
        cell = store.read_cell(folder)
        job.seal = read_seal(cell)
        if cell.status in {"done", "failed"}:
            job.state, job.reason = ("done" if cell.status == "done" else "failed"), cell.reason
            job.measured_seconds = cell.seconds if cell.status == "done" else 0.0
            if cell.status == "done":
                job.outdated, job.stale = cell.outdated, is_stale(cell)
            old, new = api_models(cell.spec), api_models(spec)
            has_new_options = old != new and is_equivalent(old, new)  # these may mend a failure
            if (retry_failed or has_new_options) and (
                cell.status == "failed"
                or any(episode.status == "failed" for episode in store.read_episodes(folder))
            ):
                job.state, job.reason = "owed", None
                job.changed = "--retry-failed plays the failed episodes again"
                if not retry_failed:
                    job.changed = "the model has new options, so failed episodes are played again"
    return job


def read_seal(cell: store.CellResult) -> str:
    """Return a text that differs each time that a cell ends; empty while it is pending."""
    return "" if cell.status == "partial" else f"{cell.status} {cell.sha256} {cell.seconds}"


def is_stale(cell: store.CellResult) -> bool:
    """Return whether pz's own code was edited since it measured a cell; an upgrade is no edit."""
    if not cell.code or cell.code[-1] == code_version():
        return False
    return cell.release == VERSION or not is_library_file(__file__)


def renew(jobs: Sequence[Job], names: Sequence[str]) -> None:
    """Make the named jobs pending again. Their results stay until each is started.

    Cells that evaluate what they train, or train on from it, are pending again with them. Each
    gets today's defaults and libraries, and so perhaps another id. With ``defaults``, a cell keeps
    its training unless the defaults of that have changed.

    Args:
        jobs: the plan.
        names: cell ids, algorithms, or ``all``; ``outdated`` for the cells with an older revision,
            or ``defaults`` for those with other defaults.

    Raises:
        ConfigError: a name is not in the plan, or its cell cannot be run here.
    """
    words = ("all", "defaults", "outdated")
    known: dict[str, set[str]] = {word: set() for word in words}
    for job in jobs if names else ():
        spec = job.spec
        marks = ["outdated"] * bool(job.outdated) + ["defaults"] * bool(job.other_defaults)
        spellings = (*list_spellings(spec.algorithm), spec.player, spec.method)
        for name in ("all", job.id, *spellings, *marks):
            known.setdefault(name, set()).add(job.id)
    ids: set[str] = set()
    retrained: set[str] = set()
    for name in names:
        if (key := name if name in known else locate(name)) not in known:
            hint = did_you_mean(name, known)
            raise ConfigError(f"--fresh {name}: no such cell in this run.{hint} See: pz-bench plan")
        ids |= known[key]
        retrained |= known[key] if key != "defaults" else set()
    retrained |= {job.id for job in jobs if job.id in ids and not _has_todays_training(job)}
    for job in jobs:
        if not {job.id, *list_ancestors(job.parts)} & ids:
            continue
        why = unavailable(job.spec) or _refused(job.spec)
        if why is None:
            if job.state == "done":
                named = "it" if job.id in ids else "the cell whose weights it uses"
                job.changed = f"--fresh names {named}"
            is_kept = job.spec.trains and not {job.id, *list_ancestors(job.parts)} & retrained
            job.trained_by = (job.trained_by or job.id) if is_kept and not job.trains else ""
            job.state, job.reason, job.fresh = "owed", None, True
            job.trains = job.spec.trains and not job.trained_by
        elif job.id in names:
            command = f" Get it: {why[1]}" if why[1] else ""
            raise ConfigError(f"--fresh {job.id}: it cannot be run here. {why[0]}{command}")
    _give_new_ids([job for job in jobs if job.fresh])


def _has_todays_training(job: Job) -> bool:
    """Return whether a job's cell has a finished training, with the settings of today."""
    if job.trains or job.outdated or not job.spec.trains:
        return False
    today = identity(job.spec)["spec"]["train"]
    return is_equivalent(align_training(job.parts["spec"]["train"], today, job.spec), today)


def share_trainings(runs: Path, jobs: Sequence[Job]) -> None:
    """Let only one of the pending jobs that differ in their scoring alone train."""
    pending = [job for job in jobs if job.state == "owed" and job.trains and not job.fresh]
    begun = {job.id for job in pending if has_begun_training(runs / job.id)}
    trainers: dict[str, str] = {}
    shared = {job.id: job.trained_by for job in jobs if job.trained_by}
    for job in sorted(pending, key=lambda job: (bool(job.parent), job.id not in begun)):
        spec, start = job.spec, shared.get(job.parent, job.parent)
        # An identity has no paths, but these jobs name their files at the same moment.
        names = [spec.algorithm, spec.env, spec.model, spec._training_env_kwargs, start]
        key = canonical([select_training(job.parts["spec"]), names])
        if (trainer := trainers.setdefault(key, job.id)) != job.id and job.id not in begun:
            job.trained_by, job.trains = trainer, False
            shared[job.id] = shared.get(trainer, trainer)


def _give_new_ids(jobs: Sequence[Job]) -> None:
    """Give jobs the identities of today; each keeps its parents, under their new ids."""
    renamed: dict[str, str] = {}
    for job in sorted(jobs, key=lambda job: len(list_ancestors(job.parts))):
        parts = _renewed_identity(job)
        for key in parts["spec"].keys() & PARENTS:
            parent = job.parts["spec"][key]
            parts["spec"][key] = renamed.get(parent, parent)
        if list_ancestors(job.parts) <= renamed.keys():
            job.other_defaults = ""
        if parts != job.parts and is_equivalent(parts, job.parts):
            parts = dict(job.parts)  # else the earlier options would still find the old result
        renamed[job.id] = cell_id(parts)
        job.id, job.parts, job.other_versions = cell_id(parts), parts, ""
        if job.trained_by == job.id:  # its folder is emptied
            job.trained_by, job.trains = "", True


def _renewed_identity(job: Job) -> dict[str, Any]:
    """Return today's identity, which must not be that of a cell that read other files."""
    parts = identity(job.spec)
    if job.outline is None:
        return parts
    if job.other_defaults or job.other_versions:
        return parts | {REVISION: job.id}
    return {**job.parts, "spec": dict(job.parts["spec"])}


def first_owed(jobs: Sequence[Job], limit: int | None) -> list[Job]:
    """Return the jobs of the first ``limit`` pending cells, further evaluations included."""
    owed = [job for job in jobs if job.state == "owed"]
    cells = set(list(dict.fromkeys(job.source or job.id for job in owed))[:limit])
    return [job for job in owed if (job.source or job.id) in cells]


def list_ancestors(parts: Mapping[str, Any]) -> set[str]:
    """Return the ids of all cells whose weights the cell with this identity depends on."""
    return {parts["spec"][key] for key in PARENTS if key in parts["spec"]}


def unavailable(spec: CellSpec) -> tuple[str, str | None] | None:
    """Return why a cell cannot be run here and the command that would change it, else None."""
    row = find(spec.env)
    if spec.algorithm == "expert" and row.expert is False:
        return f"No expert is known for {row.id}.", None
    sentence = missing_for(row, spec.env_kwargs)
    if sentence is None:
        return None if spec.model is None else find_lack(spec.model, weights=False)
    reason, _, command = sentence.rpartition(": ")
    if not command.startswith(("pz-envs ", "pip ")):
        return sentence, None
    return reason.rpartition(". ")[0] + ".", command
