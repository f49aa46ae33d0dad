"""A cell as an evaluation log of Inspect AI (format version 2), for its viewer and its tools."""

import json
import re
from collections import Counter
from datetime import UTC, datetime, timedelta
from typing import Any

from pz_bench.store import CellResult, EpisodeRecord
from pz_bench.store.draws import counts_tasks
from pz_bench.store.episodes import mean_of_scored


def name_log(cell: CellResult) -> str:
    """Return a file name under which Inspect's viewer lists the cell's log."""
    return f"{datetime.now(UTC):%Y-%m-%dT%H-%M-%S}_pz_{cell.id}.json"


def is_listed(name: str) -> bool:
    """Return whether Inspect's viewer takes a JSON file of this name for a log."""
    return re.fullmatch(r"\d{4}-\d\d-\d\dT\d\d[:-]\d\d[:-]\d\d.*\.json", name) is not None


def to_inspect(cell: CellResult) -> str:
    """Return the log as JSON: a sample an episode, with its turns as messages.

    If all tasks were played equally often, their repeats are epochs. Otherwise each repeat is a
    sample of its own. Tokens are not in it. Where the environment tells no maximum, the plain
    score stands in place of success and share.
    """
    has_maximum = any(episode.max_score for episode in cell.episodes)
    scores = ("success", "score_norm") if has_maximum else ("score",)
    repeats: Counter[str] = Counter()
    samples: list[dict[str, Any]] = []
    for episode in cell.episodes:
        repeats[task := episode.task_id or str(episode.env_seed)] += 1
        samples.append({"id": task, "epoch": repeats[task], **_sample(episode, scores)})
    if len(set(repeats.values())) > 1:
        for sample in samples:
            if sample["epoch"] > 1:
                sample |= {"id": f"{sample['id']} #{sample['epoch']}", "epoch": 1}
    ids = list(dict.fromkeys(sample["id"] for sample in samples))
    spec, now = cell.spec, datetime.now(UTC)
    began, ended = (
        time.isoformat(timespec="seconds") for time in (now - timedelta(seconds=cell.seconds), now)
    )
    played = [episode for episode in cell.episodes if episode.status == "ok"]
    log = {
        "version": 2,
        "status": "success" if cell.status == "done" else "error",
        "eval": {
            "run_id": cell.id,
            "created": began,
            "task": spec.env,
            "task_args": dict(spec.env_kwargs),
            "solver": spec.player,
            "dataset": {"name": spec.env, "samples": len(ids), "sample_ids": ids},
            "model": spec.model or "none/none",
            "config": {"epochs": max((sample["epoch"] for sample in samples), default=1)},
            "packages": dict(cell.versions),
        },
        "plan": {"name": spec.player, "steps": [], "config": {}},
        "results": {
            "total_samples": spec.episodes,
            "completed_samples": len(played),
            "scores": [_mean(cell, name) for name in scores],
        },
        # A store keeps the duration and no date, so the log ends when it is exported.
        "stats": {"started_at": began, "completed_at": ended, "model_usage": {}},
        "samples": samples,
    }
    return json.dumps(log, ensure_ascii=False)


def _mean(cell: CellResult, name: str) -> dict[str, Any]:
    mean = {
        "name": "mean",
        "value": mean_of_scored(cell.episodes, name, counts_tasks(cell.evaluation)),
    }
    return {"name": name, "scorer": name, "metrics": {"mean": mean}}


def _sample(episode: EpisodeRecord, scores: tuple[str, ...]) -> dict[str, Any]:
    messages = [{"role": "system", "content": episode.instruction}] if episode.instruction else []
    for turn in () if episode.scores_only else episode.steps:
        messages.append({"role": "user", "content": turn["observation"]})
        messages.append({"role": "assistant", "content": turn["action"]})
    if episode.final_observation:
        messages.append({"role": "user", "content": episode.final_observation})
    sample: dict[str, Any] = {
        "input": next((item["content"] for item in messages if item["role"] == "user"), ""),
        "target": "",
        "messages": messages,
        "scores": {name: {"value": float(getattr(episode, name))} for name in scores},
        "metadata": {
            "score": episode.score,
            "max_score": episode.max_score,
            "env_seed": episode.env_seed,
            "truncated": episode.truncated,
        },
    }
    if episode.scores_only:
        sample["metadata"]["scores_only"] = True
    if episode.error is not None:
        sample["error"] = {"message": episode.error, "traceback": "", "traceback_ansi": ""}
    return sample
