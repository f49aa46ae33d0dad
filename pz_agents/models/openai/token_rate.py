"""Asks for shorter replies once a server has limited the tokens per minute.

OpenAI and Azure count a request's reply limit against that rate, however short its reply is. So
after such a refusal, requests ask for a few times the longest reply so far. A reply that this cuts
is asked for again with its whole limit, so no agent sees the lower one.
"""

import re
from collections.abc import Mapping
from typing import Any

from pz_agents.models.openai.refusals import Refusal
from pz_agents.models.openai.replies import objects_in, read_finish
from pz_agents.models.openai.responses import TOKEN_LIMITS, read_response

_OF_TOKENS = re.compile(r"\btokens?\b|\btp[md]\b", re.IGNORECASE)
_FEWEST_TOKENS = 1024
_MARGIN = 4
"""A cut reply is billed, and its repetition favours short replies. So it must be rare."""


class TokenRate:
    """The reply limit that spares one server's rate of tokens. Several threads may use it."""

    def __init__(self) -> None:
        self._is_limited = False
        self._longest = 0

    def note_rate_limit(self, refusal: Refusal) -> None:
        """Learn from a refusal with status 429."""
        if _OF_TOKENS.search(refusal.text):
            self._is_limited = True

    def note_reply(self, tokens: int) -> None:
        """Learn of a reply of so many tokens, with its reasoning."""
        self._longest = max(self._longest, tokens)

    def lower_limit(self, fields: Mapping[str, Any]) -> dict[str, int]:
        """Return the reply limit among ``fields`` with a lower value; empty if it stays."""
        if not (self._is_limited and self._longest):
            return {}
        most = max(_MARGIN * self._longest, _FEWEST_TOKENS)
        return {name: most for name in TOKEN_LIMITS if fields.get(name, 0) > most}


def is_cut(answer: Any, limit: int | None) -> bool:
    """Return whether any reply in an answer has ended at the request's ``limit``."""
    completion = read_response(answer, limit=limit)
    choices = objects_in(completion.get("choices")) if isinstance(completion, Mapping) else []
    return any(read_finish(choice) == "length" for choice in choices)
