"""What a cell really asked of its model, for the table's protocol and its warnings.

Programs and API models keep a record of every request. A user's class with a local model is
watched while it plays; pz's own agents sample such a model as their settings say.
"""

import contextlib
import json
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from pz_agents.models.openai.responses import read_token_limit
from pz_agents.models.protocol import GenerateRequest
from pz_agents.prompting.agents import ZeroShot
from pz_agents.rollout.request_log import EpisodeLog, list_findings, policy_requests
from pz_bench.store import CellResult, EpisodeRecord

Samplings = set[tuple[float | None, int | None]]
"""The temperature and the token limit of requests; None where one left it to the server."""

_LONGEST_VALUE = 40


@contextlib.contextmanager
def watch_sampling(agent: Any, model: Any, *, is_users: bool) -> Iterator[Samplings]:
    """Yield a set that gets the sampling with which a user's class calls ``model.generate``."""
    seen: Samplings = set()
    has_records = hasattr(agent, "proxy") or hasattr(model, "relay")
    if model is None or not is_users or isinstance(agent, ZeroShot) or has_records:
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
    requests = [request for log in logs for request in policy_requests(log.notes)]
    sent = [request.get("fields", {}) for request in requests]
    seen = watched | {(fields.get("temperature"), read_token_limit(fields)) for fields in sent}
    play, warnings = dict(cell.play), list(list_findings(logs).values())
    if changes := _describe_changes(requests):
        play["changes"] = changes
    if not seen:
        return play, warnings
    temperatures, limits = map(set, zip(*seen, strict=True))
    play["temperature"] = next(iter(temperatures)) if len(temperatures) == 1 else None
    play["max_new_tokens"] = None if None in limits else max(limits)
    if len(temperatures) > 1:
        names = sorted("the server's" if value is None else str(value) for value in temperatures)
        warnings.append(f"the agent sampled at several temperatures: {', '.join(names[:5])}")
    return play, warnings


def _describe_changes(requests: Sequence[Mapping[str, Any]]) -> list[str]:
    """Return each way in which requests were sent otherwise than the agent asked."""
    changes = {
        _describe_change(name, value)
        for request in requests
        for name, value in request.get("changed", {}).items()
    }
    return sorted(changes)


def _describe_change(name: str, value: object) -> str:
    if name == "messages":
        return "the system message inside the first user message"
    if value is None:
        return f"{name} left out"
    text = value if isinstance(value, str) else json.dumps(value, ensure_ascii=False)
    return f"{name}={text}" if len(text) <= _LONGEST_VALUE else f"another {name}"


def _as_log(episode: EpisodeRecord) -> EpisodeLog:
    answer = episode.steps[-1].get("action", "") if episode.steps else ""
    notes = [step.get("notes", {}) for step in episode.steps]
    return EpisodeLog(notes, answer, episode.success, episode.error, episode.failure)
