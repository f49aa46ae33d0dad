"""The process that measures one cell: the runner starts ``run`` in a child process.

It trains first where the algorithm is a trained one, then evaluates, appending every finished
episode to the cell's log; what is there already is not measured again. Exit codes: 0 done, 1 failed
for a reason that a second try would not change (recorded in ``cell.json``), 75 another process is
writing this cell, 76 trained with ranks or engines and to be evaluated by a process with one GPU,
77 the disk is full, 130 interrupted; anything else is a crash.
"""

import contextlib
import gc
import json
import logging
import os
import shutil
import signal
import sys
import time
from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from pz_agents.cpu.quick_exit import skip_collection_at_exit
from pz_agents.errors import AgentError, ModelError
from pz_agents.methods import LEARN
from pz_agents.models import find_recipe_model, merge_adapter
from pz_agents.models.transport import prefer_transport
from pz_agents.rollout import overlap
from pz_agents.rollout.episode import MakeEnv, has_open_slots
from pz_agents.sdk.changes import describe_change, watch_changes
from pz_agents.training import checkpoint
from pz_agents.training._run_files import read_json
from pz_agents.training.full_disk import FullDiskError, explain_full_disk
from pz_agents.training.metrics import read_metrics
from pz_bench import store
from pz_bench.cell import CellSpec, training_settings
from pz_bench.cell.contents import named_in_code, note_writes, texts_in
from pz_bench.cell.data import normalize_inputs
from pz_bench.cell.given import PARENTS, join_differences, list_inputs
from pz_bench.cell.outline import list_arguments, list_code
from pz_bench.cell.programs import PROGRAM_FILES, command_of, note_outputs
from pz_bench.cell.revisions import ALGORITHM, FIRST, list_revisions
from pz_bench.protocol.schema import TEMPLATED
from pz_bench.runner.allowance import api_models
from pz_bench.runner.cell_notes import (
    collect_warnings,
    reset_warnings,
    store_change,
    store_findings,
    storing_cpu_time,
    storing_play,
)
from pz_bench.runner.evaluation import describe_play, evaluation_of, policy_of
from pz_bench.runner.lookup import compare_with_today, pair_with_today
from pz_bench.runner.metering import meter_cell, meter_training
from pz_bench.runner.node import CUDA, is_spread, model_of
from pz_bench.runner.observed_play import watch_sampling
from pz_bench.runner.protocol_env import make_cell_env
from pz_bench.spelling import spell_command
from pz_bench.store.file_changes import FileChanges
from pz_bench.store.file_record import read_record, start_recording
from pz_bench.store.progress import clear_progress
from pz_bench.store.sharing import claim_cell
from pz_envs import catalog
from pz_envs.errors import ConfigError, DataError, PzError
from pz_envs.files import Locked, write_atomic
from pz_envs.imports import collect_rarely
from pz_envs.process_child import encode, receive

if TYPE_CHECKING:
    from pz_agents.models import LanguageModel
    from pz_agents.protocols import Agent
    from pz_agents.rollout.evaluation import Evaluation

DONE, FAILED, LOCKED, TRAINED, NO_ROOM, INTERRUPTED = 0, 1, 75, 76, 77, 130

_STEPS = "steps.json"
_ALONE = {"engines": 1, "colocate_all": False}
_MODEL_CONCURRENCY = 32
_CONCURRENCY = 8
_TURN_TOKENS = 64
_LOCK_SECONDS = 3.0

_logger = logging.getLogger(__name__)


class Progress:
    """Tells the parent how far the cell is, through a small file, a few times a second.

    Beside ``done`` of ``total`` it says where the phase began (``from``) and its ``seconds`` so
    far, from which a reader can tell what is left. A phase ``is_stage`` if steps of another cost
    may follow it, and ``is_limit`` if it usually ends well before ``total``.
    """

    def __init__(self, folder: Path) -> None:
        self._path = folder / store.PROGRESS
        self._last = 0.0
        self._phase = ""
        self._began = 0.0
        self._from = 0

    def __call__(
        self, phase: str, done: int, total: int, *, is_stage: bool = False, is_limit: bool = False
    ) -> None:
        """Report ``done`` of ``total`` in ``phase``; the first and last report are always seen."""
        now = time.monotonic()
        if phase != self._phase:
            self._phase, self._began, self._from = phase, now, done
        elif 0 < done < total and now - self._last < 0.5:
            return
        self._last = now
        values = {"phase": phase, "done": done, "total": total, "from": self._from}
        if is_stage:
            values["is_stage"] = True
        if is_limit:
            values["is_limit"] = True
        temporary = self._path.with_suffix(".new")  # not synced: it is of no use after a crash
        temporary.write_text(json.dumps(values | {"seconds": round(now - self._began, 3)}), "ascii")
        temporary.replace(self._path)


def measure(folder: Path) -> int:
    """Finish measuring the cell in ``folder`` and seal it; returns DONE or TRAINED.

    Raises:
        PzError: the cell cannot be measured.
    """
    began = time.monotonic()
    cell = store.read_cell(folder)
    spec = cell.spec
    progress = Progress(folder)
    try:
        with (
            store.hold_cell(folder, wait_seconds=_LOCK_SECONDS),
            note_outputs(command_of(spec.algorithm, spec.train), folder),
        ):
            try:
                start_recording(folder, spec)
                code = texts_in([spec.algorithm, spec.env, dict(spec.train)])
                named = (path for text in code for path in named_in_code(text))
                note_writes(spec.player, [*list_arguments(spec), *named], folder)
                remarks = _check_unchanged(folder, cell)
                began += _build_model(spec, progress)
                _record_revisions(folder)
                store.begin_cell(folder)
                trains = spec.trains and not store.has_trained(folder)
                if trains:
                    _train(spec, folder, progress)
                if spec.trains and not keeps_checkpoints(spec):
                    _delete_checkpoints(folder / store.TRAIN)
                if trains and is_spread(training_settings(spec)):
                    _seal(folder, "partial", None, began)
                    return TRAINED
                with collect_warnings() as warnings:
                    with prefer_transport(api_models(spec) if spec.is_trained else ()):
                        agent, model, evaluation = _player(spec, folder)
                    play = describe_play(spec, evaluation, agent)
                    _update_cell(folder, play=play, evaluation=evaluation)
                    is_users = ":" in spec.algorithm and not spec.is_trained
                    with (
                        meter_cell(folder, spec, model),
                        watch_sampling(agent, model, is_users=is_users) as watched,
                        storing_play(folder, watched),
                    ):
                        agent = watch_changes(agent, model)
                        _evaluate(spec, agent, model, folder, progress)
                store_findings(folder, [*remarks, *warnings], watched)
            except (ConfigError, DataError, AgentError, ModelError) as error:
                _seal(folder, "failed", str(error), began)
                raise
            except BaseException:
                _seal(folder, "partial", None, began)
                raise
            _seal(folder, *_verdict(folder), began)
            store_change(folder, describe_change(agent))
            return DONE
    finally:
        if not store.is_held(folder):  # else the report is another process's
            clear_progress(folder)


def _check_unchanged(folder: Path, cell: store.CellResult) -> list[str]:
    """Return a warning if the cell goes on with other libraries than it began with.

    Raises:
        ConfigError: its inputs, or before its first start its settings, have changed.
    """
    record = read_record(folder, with_journal=False)
    files = FileChanges(folder.parent).find(record, cell.spec)
    cell, parts = pair_with_today(cell, record, cell.spec)
    if record:  # a cell beside this one may be writing a database that an argument names
        arguments = {"agent_kwargs": cell.identity["spec"]["agent_kwargs"]}
        parts = {**parts, "spec": parts["spec"] | arguments}
    found, inputs = compare_with_today(cell, cell.spec, parts), list_inputs(cell.spec, parts)
    inputs, stored = (normalize_inputs(cell.spec, hashes) for hashes in (inputs, cell.inputs))
    # A cell beside this one may be writing the program's log.
    keys = {*inputs, *stored} - {PROGRAM_FILES, *(f"spec.{name}" for name in PARENTS)}
    changed = sorted(key for key in keys if inputs.get(key) != stored.get(key))
    causes = [*map(str, files), *(_describe_input(cell.spec, key) for key in changed)]
    if found.other_defaults and not (cell.code or causes):
        causes = [found.other_defaults]
    if changes := join_differences(list(dict.fromkeys(causes))):
        sections = ", ".join(sorted({key.partition(".")[0] for key in changed})) or "an input"
        raise ConfigError(
            f"{sections} of this cell changed since it was planned ({changes}); run the same "
            "command again, which measures it as a new cell"
        )
    return [f"it went on with other libraries: {text}" for text in [found.other_versions] if text]


def _describe_input(spec: CellSpec, key: str) -> str:
    """Return a phrase that names the file behind a changed key of ``inputs``."""
    code = list_code(spec)
    section, _, name = key.partition(".")
    if key == "agent":
        name = code.get("algorithm") or code.get("agent") or spec.player
    return f"`{code.get(f'{name}.0') or name or section}` changed"


def _record_revisions(folder: Path) -> None:
    """Give a cell today's revisions, unless it has begun. Outdated weights stay outdated."""
    if (folder / store.TRAIN).exists() or store.read_totals(folder).turns:
        return
    revisions = list_revisions(store.read_cell(folder).spec)
    for parent in {store.parent_folder(folder, name) for name in ("sft", "trained_on")} - {folder}:
        if ALGORITHM in store.read_cell(parent).outdated:
            revisions[ALGORITHM] = FIRST - 1
    _update_cell(folder, revisions=revisions)


def _build_model(spec: CellSpec, progress: Progress) -> float:
    """Build a model that is named by its recipe; returns the seconds, which are not the cell's."""
    began = time.monotonic()
    recipe = find_recipe_model(model_of(spec, training_settings(spec) if spec.is_trained else None))
    if recipe and not recipe.folder.is_dir():
        progress("pretrain", 0, 1)
        recipe.build()
    return time.monotonic() - began


def _train(spec: CellSpec, folder: Path, progress: Progress) -> None:
    """Train, and put the policy of the best checkpoint beside that of the last."""
    from pz_agents.algorithms import find_trainer
    from pz_agents.llm_rl.layout import fit_layout
    from pz_agents.llm_rl.modes import train_both
    from pz_agents.training.progress import current_stage
    from pz_agents.training.run import draws_plots

    def on_step(step: int, steps: int, metrics: Mapping[str, float]) -> None:
        if (stage := current_stage()) and stage.then:
            progress(stage.name, step, stage.last_step, is_stage=True)
        else:
            is_limit = bool(settings.minutes or getattr(settings, "stop_early", False))
            progress("train", step, stage.last_step if stage else steps, is_limit=is_limit)

    settings, run = training_settings(spec), folder / store.TRAIN
    if spec.sft:
        policy = _checked_policy(store.parent_folder(folder, "sft"))
        settings = settings.model_copy(update={"model": str(merge_adapter(policy.resolve()))})
    is_asked = settings.origin_of("verdict_episodes").kind in ("user", "preset")
    if not (is_asked and settings.verdict_episodes):  # the cell has its own evaluation
        settings = settings.model_copy(update={"verdict_episodes": 0})
    # The leaderboard has the curves, so a run that is not kept whole needs no plots of its own.
    with draws_plots.set(keeps_checkpoints(spec)), meter_training(folder), storing_cpu_time(folder):
        train_both(fit_layout(settings), run, on_progress=on_step)
    last = checkpoint.steps_in(run / "checkpoints")[0]
    best = checkpoint.best(run / "checkpoints") or last
    if best != last and (faults := checkpoint.problems(best)):
        _logger.warning("%s; the last checkpoint counts as the best", faults[0])
        best = last

    def write(target: Path) -> None:
        find_trainer(settings).copy_policy(best, target)
        steps = {"best_step": checkpoint.step_of(best), "planned_steps": settings.steps}
        write_atomic(target / _STEPS, json.dumps(steps))

    checkpoint.write_folder(store.policy_folder(folder, best=True), write)


def _checked_policy(cell: Path, *, best: bool = False) -> Path:
    """Return the folder of a cell's trained policy; raises DataError where it is damaged."""
    policy = store.policy_folder(cell, best=best)
    if faults := checkpoint.problems(policy):
        raise DataError(
            f"{faults[0]}. To train it again: the same command with --fresh {cell.name}"
        )
    return policy


def keeps_checkpoints(spec: CellSpec) -> bool:
    """Return whether checkpoints stay after training: a language model's only if asked for."""
    return spec.model is None or "keep_checkpoints" in spec.train


def _delete_checkpoints(run: Path) -> None:
    """Delete what a run needs only to go on: its checkpoints and its episodes."""
    shutil.rmtree(run / "checkpoints", ignore_errors=True)
    for path in run.glob("experience.db*"):
        path.unlink()


def finish(folder: Path) -> bool:
    """Make the step under way, or the last saved one, the end of a cell's training.

    Returns:
        Whether a process is measuring the cell.

    Raises:
        ConfigError: the cell is not training, or has nothing to keep yet.
    """
    cell, running = store.read_cell(folder), store.is_held(folder)
    name = f"{cell.id} ({cell.spec.title})"
    if not cell.spec.trains or cell.status == "done" or store.has_trained(folder):
        status = spell_command(folder.parent, "status")
        raise ConfigError(f"{name} has no training left to end. See: {status}")
    if not running and not checkpoint.last_step(folder / store.TRAIN):
        raise ConfigError(f"{name} has no checkpoint yet. Start it first: pz-bench run")
    write_atomic(folder / store.TRAIN / checkpoint.FINISH, "")
    if cell.status == "failed" and not running:
        with claim_cell(folder):
            store.reopen_cell(folder)
    return running


def _player(spec: CellSpec, folder: Path) -> tuple[Agent, LanguageModel | None, Evaluation]:
    """Return who plays, with which model, and how.

    Raises:
        DataError: the trained policy is damaged.
    """
    from pz_agents.evaluation.plan import check_tools
    from pz_agents.evaluation.trained import load_player
    from pz_agents.models import open_model

    source = store.parent_folder(folder, "trained_on")
    options: dict[str, Any] = {}
    if spec.is_trained:
        model, options = _load_trained(spec, _checked_policy(source, best=spec.best))
    else:
        model = None if spec.model is None else open_model(spec.model)
        if "torch" in sys.modules:
            sys.modules["torch"].set_num_threads(1)
    if spec.algorithm == TEMPLATED:
        options["prompt"] = spec.protocol.get("prompt")
    policy, evaluation = policy_of(spec, source), evaluation_of(spec, source)
    if not spec.is_trained:
        check_tools(policy, spec.agent_kwargs, takes_own_file=True)
    agent = load_player(policy, evaluation, model, **options)
    return agent, getattr(agent, "model", None) if spec.is_trained else model, evaluation


def _load_trained(spec: CellSpec, policy: Path) -> tuple[LanguageModel | None, dict[str, Any]]:
    """Return a cell's trained language model, or else the user's code in its method's agent."""
    import torch

    from pz_agents.cluster.engine import engine_model
    from pz_agents.errors import EngineStartError
    from pz_agents.models import open_model
    from pz_agents.runtime import Resources

    settings = training_settings(spec)
    torch.set_num_threads(1 if spec.model is None else settings.threads)
    if spec.model is None:
        code = {name: getattr(settings, name, "") for name in ("agent", "reader", "root_policy")}
        return None, {
            name: text for name, text in code.items() if ":" in text or text.endswith(".py")
        }
    if settings.engines:  # what sampled in training samples here: vLLM where it can
        gpus = Resources(gpus=torch.cuda.device_count())
        alone = settings.model_copy(update=_ALONE)
        try:
            return open_model(engine_model(alone, str(policy), gpus)), {}
        except EngineStartError as error:  # the training may have gone on without it too
            if settings.vllm_required:
                raise
            _logger.warning("pz's sampler plays, since vLLM does not start: %s", error)
    return open_model(str(policy)), {}


def _update_cell(folder: Path, **values: Any) -> None:
    store.write_cell(folder, replace(store.read_cell(folder), **values))


def choose_concurrency(spec: CellSpec, model: LanguageModel | None) -> int:
    """Return how many episodes are evaluated at once, unless the user or an API decides it."""
    concurrency = _CONCURRENCY if spec.model is None else _MODEL_CONCURRENCY
    if getattr(model, "is_on_gpu", False):
        concurrency = overlap.GPU_CONCURRENCY
    if tokens := getattr(model, "cpu_cache_tokens", 0):
        # An episode that loses its KV cache is read again in every turn.
        fitting = tokens // (spec.max_turns * _TURN_TOKENS)
        concurrency = min(concurrency, max(fitting, _CONCURRENCY))
    if spec.algorithm == LEARN:
        concurrency = training_settings(spec).concurrency
    return concurrency


def _evaluate(
    spec: CellSpec,
    agent: Agent,
    model: LanguageModel | None,
    folder: Path,
    progress: Progress,
) -> None:
    from pz_agents.rollout.evaluate import held_out_kwargs, play_evaluation

    decode = None if model is None else model.decode
    tokenizer = getattr(model, "chat_tokenizer", None) or getattr(model, "_chat", None)
    decode_prompt = getattr(tokenizer, "decode_prompt", None)
    evaluation, default = store.read_cell(folder).evaluation, choose_concurrency(spec, model)
    concurrency = overlap.choose_concurrency(agent, default)
    if concurrency is None and "concurrency" in spec.train:  # a given limit is never passed
        concurrency = default
    assert evaluation is not None
    kwargs = held_out_kwargs(agent, spec.env, evaluation.env_kwargs, concurrency)
    make: MakeEnv = partial(catalog.make_env, purpose="eval", **kwargs)
    if spec.tasks or spec.protocol:
        wants_commands = getattr(agent, "needs_admissible_commands", False)
        make = partial(make_cell_env, spec, evaluation.env_kwargs, wants_commands)
    with contextlib.closing(store.EpisodeLog(folder)) as log:
        owed = [number for number in range(spec.episodes) if number not in log.numbers]
        progress("evaluate", spec.episodes - len(owed), spec.episodes)
        trajectories = play_evaluation(agent, evaluation, owed, make=make, concurrency=concurrency)
        with contextlib.closing(trajectories):  # type: ignore[type-var]
            for trajectory in trajectories:
                if trajectory.status == "failed":
                    _logger.warning("episode %s failed: %s", trajectory.key, trajectory.error)
                log.append(store.record(int(trajectory.key), trajectory, decode, decode_prompt))
                progress("evaluate", len(log.numbers), spec.episodes)


def _verdict(folder: Path) -> tuple[store.Status, str | None]:
    """Return ``done``, or ``failed`` when not one episode could be played."""
    episodes = store.read_episodes(folder)
    if any(episode.status != "failed" for episode in episodes):
        return "done", None
    return "failed", f"all {len(episodes)} episodes failed; the first: {episodes[0].error}"


def _seal(folder: Path, status: store.Status, reason: str | None, began: float) -> None:
    metrics = _summarize(read_metrics(folder / store.TRAIN / "metrics.jsonl"))
    steps = store.policy_folder(folder, best=True) / _STEPS
    if metrics is not None and steps.is_file():
        metrics = {**metrics, **read_json(steps)}
    seconds = time.monotonic() - began
    gpus = len(os.environ[CUDA].replace(",", " ").split()) if CUDA in os.environ else None
    store.finish_cell(
        folder, status, reason=reason, seconds=seconds, train_metrics=metrics, gpus=gpus
    )


def _summarize(lines: Sequence[Mapping[str, Any]]) -> Mapping[str, Any] | None:
    """Return what a table wants of a training's metrics, one line a step; None without any.

    ``steps``, ``first`` and ``last`` line, and where attempts were retried the shares of retries
    (``improve``) and of base attempts (``improve_per_base``) that a retry bettered, over all steps.
    """
    if not lines:
        return None
    summary: dict[str, Any] = {"steps": len(lines), "first": lines[0], "last": lines[-1]}
    if "retries" in lines[0]:
        retries = sum(line["retries"] for line in lines)
        bases = sum(line["base_attempts"] for line in lines)
        better = sum(line["improve"] * line["retries"] for line in lines)
        summary["retries"] = retries
        summary["improve"] = better / retries if retries else None
        summary["improve_per_base"] = better / bases if bases else None
    return summary


def redirect_output(folder: str) -> None:
    """Send all that this process prints to the log of the cell in ``folder``."""
    with open(Path(folder, store.LOG), "ab") as log:
        for stream in (sys.stdout, sys.stderr):
            stream.flush()
            os.dup2(log.fileno(), stream.fileno())


def _take_next_cell(connection: Any) -> tuple[str, bool]:
    """Report a done cell, and return the next one's arguments of ``run``; its log takes over."""
    connection.sendall(encode(DONE))
    folder, stays = receive(connection)
    redirect_output(folder)
    reset_warnings()
    gc.collect()  # the last cell's model
    if not gc.get_freeze_count():
        gc.freeze()  # what is left is mostly modules, which each later collection would walk
    return folder, stays


def run(connection: object, folder: str, stays: bool = False) -> int:
    """Measure the cell in ``folder``, and with ``stays`` the next one; returns the exit code."""
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    skip_collection_at_exit()
    if gpus := os.environ.get(CUDA):
        _logger.info("starts on GPUs %s", gpus)
    else:
        collect_rarely()
    try:
        with explain_full_disk(Path(folder).parent):
            while (code := measure(Path(folder))) == DONE and stays and not has_open_slots():
                folder, stays = _take_next_cell(connection)
        return code
    except FullDiskError as error:
        _logger.error("%s", error)
        return NO_ROOM
    except KeyboardInterrupt:
        _logger.warning("interrupted")
        return INTERRUPTED
    except Locked as error:
        _logger.error("%s", error)
        return LOCKED
    except (ConfigError, DataError, AgentError, ModelError) as error:
        _logger.error("%s: %s", type(error).__name__, error)
        return FAILED
    except PzError:
        _logger.exception("the cell broke")
        return 70
    finally:
        if gpus:
            _logger.info("ends on GPUs %s", gpus)
