"""Reads from the words of earlier releases what episodes have recorded since format 7.

0.6.0 left out of a score the errors of requests that lacked the word "context", and scored all
others 0. That stands, unless the word came from a passing failure, or the context was a second
model's.
"""

from __future__ import annotations

import re
import traceback
from collections.abc import Iterable
from typing import Any

from pz_agents._user_code import is_pz_module
from pz_agents.errors import Failure, ModelError, RequestFailedError

_OF_REQUESTS = ("RequestFailedError", "ModelError", "RefusedError", "TooLongError")
_REFUSED = re.compile(r"refused a request for `.*?` with status (\d{3}): (.*)", re.DOTALL)
_HINT = re.compile(r"\. See what it serves: .*", re.DOTALL)
_SILENCE = re.compile(r"No connection to \S+, tried|\S+ did not answer within")


def add_failure(episode: dict[str, Any]) -> dict[str, Any]:
    """Return the fields of a stored episode, with ``failure`` if it has failed."""
    if episode.get("status") != "failed" or episode.get("failure"):
        return episode
    failure = _read_error(str(episode.get("error")))
    requests = (episode.get("error_notes") or {}).get("request_log", {}).get("requests", ())
    refused = [request for request in requests if "error" in request]
    if failure == "context" and refused and all("other_model" in item for item in refused):
        failure = "second_model"
    return {**episode, "failure": failure}


def read_failure(error: ModelError | RequestFailedError) -> Failure:
    """Return an error's failure. One that a user's code raised without it counts as in 0.6.0."""
    frames = [frame for frame, _ in traceback.walk_tb(error.__traceback__)]
    is_users = frames and not is_pz_module(frames[-1].f_globals.get("__name__", ""))
    owner = next(item for item in (error, *type(error).__mro__) if "failure" in vars(item))
    if is_users and owner is ModelError:
        return _read_error(f"{type(error).__name__}: {error}")
    return error.failure


def warned_of_no_call(warnings: Iterable[str]) -> bool:
    """Return whether a cell has the warning of 0.6.0 that its program never asked the model."""
    return any("made no call to the model" in text for text in warnings)


def warned_of_temperature(warnings: Iterable[str]) -> bool:
    """Return whether a cell has a warning of 0.6.0 that its server refused the temperature."""
    return any(": `temperature` is " in text for text in warnings)


def was_taken_for_context(episode: Any) -> bool:
    """Return whether a stored episode's passing failure made its model lower the context."""
    return episode.failure == "no_reply" and str(episode.error).startswith("TooLongError")


def _read_error(error: str) -> Failure:
    from pz_agents.models.openai.refusals import Refusal, classify

    name, _, text = error.partition(": ")
    if name not in _OF_REQUESTS:
        if name == "EnvError":
            return "environment"
        return "reward" if error.startswith("the reward function") else "agent"
    if name != "TooLongError" and "context" not in text:
        return "filtered" if "content filter withheld" in text else "no_reply"
    if refused := _REFUSED.search(text):
        words = _HINT.sub("", refused[2])
        kind = classify(int(refused[1]), Refusal(None, words))
        is_about_context = name == "TooLongError" or kind == "too_long" or "context" in words
        return "context" if is_about_context and kind != "passing" else "no_reply"
    return "no_reply" if _SILENCE.search(text) else "context"
