"""What a user's agent really asked of its model, for the table's protocol and its warnings.

Programs keep a record of their requests. The calls of any other agent are watched while it plays.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Sequence
from typing import Any

from pz_agents.models.openai.responses import read_token_limit
from pz_agents.models.protocol import GenerateRequest
from pz_agents.prompting.agents import ZeroShot
from pz_agents.rollout.request_log import EpisodeLog, list_findings, policy_requests
from pz_bench.store import CellResult, EpisodeRecord

Samplings = set[tuple[float | None, int | None]]
"""The temperature and the token limit of requests; None where one left it to the server."""


@contextlib.contextmanager
def watch_sampling(agent: Any, model: Any, *, is_users: bool) -> Iterator[Samplings]:
    """Yield a set that gets the sampling with which a user's class calls ``model.generate``."""
    seen: Samplings = set()
    if model is None or not is_users or isinstance(agent, ZeroShot) or hasattr(agent, "proxy"):
        yield seen
        return
    generate = model.generate

    def watched(requests: Sequence[GenerateRequest]) -> Any:
        seen.update((request.temperature, request.max_new_tokens) for request in requests)
        return generate(requests)

    model.generate = watched
    try:
        yield seen
    finally:
        del model.generate


def read_observed(cell: CellResult, watched: Samplings) -> tuple[dict[str, Any], list[str]]:
    """Return the cell's ``play`` with the sampling that its requests had, and their warnings."""
    logs = list(map(_as_log, cell.episodes))
    sent = [request["fields"] for log in logs for request in policy_requests(log.notes)]
    seen = watched | {(fields.get("temperature"), read_token_limit(fields)) for fields in sent}
    play, warnings = dict(cell.play), list(list_findings(logs).values())
    if not seen:
        return play, warnings
    temperatures, limits = map(set, zip(*seen, strict=True))
    play["temperature"] = next(iter(temperatures)) if len(temperatures) == 1 else None
    play["max_new_tokens"] = None if None in limits else max(limits)
    if len(temperatures) > 1:
        names = sorted("the server's" if value is None else str(value) for value in temperatures)
        warnings.append(f"the agent sampled at several temperatures: {', '.join(names[:5])}")
    return play, warnings


def _as_log(episode: EpisodeRecord) -> EpisodeLog:
    answer = episode.steps[-1].get("action", "") if episode.steps else ""
    notes = [step.get("notes", {}) for step in episode.steps]
    return EpisodeLog(notes, answer, episode.success, episode.error)
