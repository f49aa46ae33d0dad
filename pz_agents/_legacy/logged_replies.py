"""Answers a program from the replies that a stopped cell of 0.5.0 has paid for.

That release turned a request into token ids, and logged its reply under those.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from pz_agents.errors import ModelError
from pz_agents.models.openai.responses import read_token_limit
from pz_agents.models.protocol import Completion
from pz_agents.serving import api
from pz_agents.serving.sessions import Session


def recall_replies(
    model: Any, session: Session, body: Mapping[str, Any], seed: int
) -> tuple[api.Asked, list[Completion]] | None:
    """Return a chat request as 0.5.0 read it, with its logged completions; None without them."""
    try:
        asked = api.parse("chat", body, model, session.memory, seed)
    except (api.ApiError, ModelError):
        return None
    asked = replace(asked, requests=tuple(map(session.adjust_request, asked.requests)))
    # A request without a limit got the rest of the context, whose estimate shrank during the run.
    most = asked.requests[0].max_new_tokens
    limits = [most] if read_token_limit(body) else range(most, 0, -1)
    completions = [model.meter.recall(request, limits) for request in asked.requests]
    return (asked, completions) if all(completions) else None
