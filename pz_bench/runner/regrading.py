"""Grades the stored replies of a cell again, in today's game; no model is asked.

That is possible where every episode ended with its first reply. The cell keeps its id, and its
earlier files stay in a folder inside it. If the user has corrected the file of questions, a copy
with the id for that file takes the cell's place in its suites. An episode that failed, or that its
agent graded itself, stays as it is.
"""

import itertools
import json
import shutil
from contextlib import closing
from dataclasses import dataclass, replace
from pathlib import Path

from pz_agents.rollout.request_log import is_cut_reply, log_of, requests_in
from pz_agents.sdk.loading import BUILT_IN
from pz_agents.types import Finish
from pz_bench import store
from pz_bench.cell import CellSpec, canonical, cell_id, identity
from pz_bench.cell.contents import find_own_file
from pz_bench.cell.data import normalize_data
from pz_bench.cell.revisions import GRADING, list_revisions
from pz_bench.runner.evaluation import env_kwargs_of
from pz_bench.runner.protocol_env import make_cell_env
from pz_bench.store.file_record import FILES
from pz_bench.store.sharing import claim_cell, hold_suite
from pz_envs import catalog
from pz_envs._version import VERSION
from pz_envs.errors import ConfigError
from pz_envs.files import write_atomic
from pz_envs.replies import CutReply
from pz_envs.textenv import TextEnv, text_env

_BLIND_AGENTS = {"random", "zeroshot", "react", "templated", "self-consistency", "tools"}
"""pz's agents whose replies depend on no gold answer, as those of `expert` and `few-shot` do."""


@dataclass(frozen=True, slots=True)
class Regraded:
    """What regrading did to a cell.

    Attributes:
        before: its mean score, in the game's own units; ``after`` is the mean now.
        gained: the numbers of the episodes whose score rose; ``lost`` are those whose score fell.
        kept: the folder with its earlier files; None if no episode and no file changed.
    """

    before: float
    after: float
    gained: tuple[int, ...]
    lost: tuple[int, ...]
    kept: str | None


def has_one_turn(cell: store.CellResult) -> bool:
    """Return whether the game ended each played episode of a finished cell at its first reply."""
    played = [episode for episode in cell.episodes if episode.status == "ok"]
    is_short = all(episode.turns == 1 for episode in played)
    return cell.status == "done" and is_short and any(episode.terminated for episode in played)


def regrade_cell(folder: Path) -> Regraded:
    """Grade a cell that ``has_one_turn`` again, and store the result.

    Raises:
        ConfigError: the cell cannot be graded again; it stays as it is.
        DataError: its files are damaged, or its game's data is missing.
        Locked: another command is measuring it.
    """
    with claim_cell(folder):
        cell = store.verify_cell(folder)
        _check_cell(cell)
        spec, new_hashes = cell.spec, _find_corrected_file(cell)
        with closing(make_cell_env(spec, env_kwargs_of(spec), False, spec.env)) as env:
            if spec.agent_kwargs.get("bare_commands"):
                text_env(env)._takes_bare_commands = True
            episodes = tuple(
                _regrade_episode(env, episode, is_file_changed=bool(new_hashes))
                for episode in cell.episodes
            )
        revisions = {**cell.revisions, GRADING: list_revisions(spec)[GRADING]}
        graded = replace(cell, regraded=VERSION, revisions=revisions)
        kept = None
        if new_hashes:
            kept = str(folder)
            _copy_cell(folder, replace(graded, episodes=episodes), new_hashes)
        elif episodes == cell.episodes:
            store.write_cell(folder, graded)
        else:
            kept = str(_keep_files(folder))
            # After a crash in between, `run` seals the cell; it has all its episodes.
            store.write_cell(folder, replace(cell, status="partial", sha256=None))
            _write_result(folder, replace(graded, episodes=episodes))
    pairs = list(zip(cell.episodes, episodes, strict=True))
    return Regraded(
        before=sum(old.score for old, _ in pairs) / len(pairs),
        after=sum(new.score for _, new in pairs) / len(pairs),
        gained=tuple(old.episode for old, new in pairs if new.score > old.score),
        lost=tuple(old.episode for old, new in pairs if new.score < old.score),
        kept=kept,
    )


def _check_cell(cell: store.CellResult) -> None:
    spec = cell.spec
    if any(episode.scores_only for episode in cell.episodes):
        raise ConfigError("it was packed without its replies; `pack --all` keeps them")
    requests = requests_in(step.get("notes", {}) for e in cell.episodes for step in e.steps)
    is_users = catalog.find(spec.env).family not in catalog.families()
    if is_users and any("other_model" in request for request in requests):
        raise ConfigError("its game may ask a model, such as a judge")


def _find_corrected_file(cell: store.CellResult) -> dict[str, str]:
    """Return today's hash of a changed file of questions, by the hash that the cell has of it."""
    spec = cell.spec
    game = CellSpec(algorithm="random", env=spec.env, env_kwargs=spec.env_kwargs)
    today, stored = (normalize_data(spec, data) for data in (identity(game)["data"], cell.data))
    changed = [name for name in today if today[name] != stored.get(name)]
    is_own_file = find_own_file(spec.env, spec.env_kwargs) and stored.keys() >= set(changed)
    may_see_answers = spec.is_trained or spec.algorithm in BUILT_IN.keys() - _BLIND_AGENTS
    if changed and (may_see_answers or not is_own_file):
        raise ConfigError(f"`{changed[0]}` has changed since it was measured")
    return {stored[name]: today[name] for name in changed}


def _copy_cell(folder: Path, cell: store.CellResult, new_hashes: dict[str, str]) -> None:
    """Store a result under the id that ``new_hashes`` give it, and list that in its suites."""

    def rehash(text: str) -> str:
        for old, new in new_hashes.items():
            text = text.replace(old, new)
        return text

    runs = folder.parent
    parts, inputs = json.loads(rehash(canonical([cell.identity, cell.inputs])))
    copy = replace(cell, id=cell_id(parts), identity=parts, inputs=inputs)
    target, unfinished = runs / copy.id, runs / f".regrade-{copy.id}"
    with claim_cell(target):
        if not target.exists():  # else the file has had these answers before
            shutil.copytree(folder, unfinished, dirs_exist_ok=True)
            if (folder / FILES).exists():
                record = json.loads((folder / FILES).read_bytes())
                record["outline"] = json.loads(rehash(canonical(record["outline"])))
                write_atomic(unfinished / FILES, json.dumps(record))
            _write_result(unfinished, copy)
            unfinished.rename(target)
    for name in store.suite_names(runs):
        with hold_suite(runs, name):
            suite = store.read_suite(runs, name)
            cells = tuple(
                replace(listed, id=copy.id, superseded=False) if listed.id == cell.id else listed
                for listed in suite.cells
            )
            if cells != suite.cells:
                store.write_suite(runs, replace(suite, cells=cells))


def _write_result(folder: Path, cell: store.CellResult) -> None:
    write_atomic(folder / store.EPISODES, "".join(map(store.to_line, cell.episodes)))
    store.write_cell(folder, replace(cell, status="partial", sha256=None))
    store.finish_cell(folder, "done")


def _regrade_episode(
    env: TextEnv, episode: store.EpisodeRecord, *, is_file_changed: bool
) -> store.EpisodeRecord:
    if episode.status != "ok" or not episode.terminated:
        return episode
    (step,) = episode.steps
    notes = step.get("notes", {})
    if "own_reward" in notes or "own_reward" in log_of(notes):
        return episode
    observation, info = env.reset(seed=episode.env_seed)
    is_told_the_same = not is_file_changed or info["instruction"] == episode.instruction
    if observation != step["observation"] or not is_told_the_same:
        raise ConfigError(f"episode {episode.episode} has another question today")
    finish: Finish | None = None
    if step.get("tokens"):
        finish = "length" if episode.cut_replies > notes.get("other_cut", 0) else "stop"
    reply = step["action"]
    observation, reward, terminated, _, info = env.step(
        CutReply(reply) if is_cut_reply(reply, notes, finish) else reply
    )
    if not terminated:
        raise ConfigError(f"episode {episode.episode} would get another try today")
    result = {"reward": float(reward), "score": float(info["score"])}
    flags = {"valid": bool(info["valid"]), "format_error": bool(info["format_error"])}
    return replace(
        episode,
        success=bool(info["success"]),
        score=result["score"],
        score_norm=float(info["score_norm"]),
        reward=result["reward"],
        invalid=int(not flags["valid"]),
        format_errors=int(flags["format_error"]),
        steps=(step | result | flags,),
        final_observation=observation,
    )


def _keep_files(folder: Path) -> Path:
    """Copy a cell's result into a new folder inside it, and return that."""
    names = (folder / f"before-regrade-{number}" for number in itertools.count(1))
    kept = next(path for path in names if not path.exists())
    kept.mkdir()
    for name in (store.CELL, store.EPISODES):
        shutil.copy2(folder / name, kept / name)
    return kept
