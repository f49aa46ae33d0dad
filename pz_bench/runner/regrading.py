"""Grades the stored replies of a cell again, in today's game; no model is asked.

That is possible where every episode ended with its first reply. The cell keeps its id, and its
earlier files stay in a folder inside it. An episode that failed, or that its agent graded itself,
stays as it is.
"""

from __future__ import annotations

import itertools
import shutil
from contextlib import closing
from dataclasses import dataclass, replace
from pathlib import Path

from pz_agents.rollout.request_log import is_cut_reply, log_of, requests_in
from pz_agents.types import Finish
from pz_bench import store
from pz_bench.cell import CellSpec, identity
from pz_bench.cell.data import normalize_data
from pz_bench.cell.revisions import GRADING, list_revisions
from pz_bench.runner.evaluation import env_kwargs_of
from pz_bench.runner.protocol_env import make_cell_env
from pz_bench.store.sharing import claim_cell
from pz_envs import catalog
from pz_envs._version import VERSION
from pz_envs.errors import ConfigError
from pz_envs.files import write_atomic
from pz_envs.replies import CutReply
from pz_envs.textenv import TextEnv, text_env


@dataclass(frozen=True, slots=True)
class Regraded:
    """What regrading did to a cell.

    Attributes:
        before: its mean score, in the game's own units; ``after`` is the mean now.
        gained: the numbers of the episodes whose score rose; ``lost`` are those whose score fell.
        kept: the folder with its earlier files; None if no episode changed.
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
        spec = cell.spec
        with closing(make_cell_env(spec, env_kwargs_of(spec), False, spec.env)) as env:
            if spec.agent_kwargs.get("bare_commands"):
                text_env(env)._takes_bare_commands = True
            episodes = tuple(_regrade_episode(env, episode) for episode in cell.episodes)
        revisions = {**cell.revisions, GRADING: list_revisions(spec)[GRADING]}
        graded = replace(cell, regraded=VERSION, revisions=revisions)
        kept = None
        if episodes == cell.episodes:
            store.write_cell(folder, graded)
        else:
            kept = str(_keep_files(folder))
            # After a crash in between, `run` seals the cell; it has all its episodes.
            store.write_cell(folder, replace(cell, status="partial", sha256=None))
            write_atomic(folder / store.EPISODES, "".join(map(store.to_line, episodes)))
            store.write_cell(folder, replace(graded, status="partial", sha256=None))
            store.finish_cell(folder, "done")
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
    game = CellSpec(algorithm="random", env=spec.env, env_kwargs=spec.env_kwargs)
    today, stored = (normalize_data(spec, data) for data in (identity(game)["data"], cell.data))
    if changed := [name for name in today if today[name] != stored.get(name)]:
        raise ConfigError(f"`{changed[0]}` has changed since it was measured")


def _regrade_episode(env: TextEnv, episode: store.EpisodeRecord) -> store.EpisodeRecord:
    if episode.status != "ok" or not episode.terminated:
        return episode
    (step,) = episode.steps
    notes = step.get("notes", {})
    if "own_reward" in notes or "own_reward" in log_of(notes):
        return episode
    observation, _ = env.reset(seed=episode.env_seed)
    if observation != step["observation"]:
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
