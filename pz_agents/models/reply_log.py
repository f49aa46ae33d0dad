"""A log of the replies of an API model, so that work that was cut short is not paid for twice."""

import contextlib
import hashlib
import json
from collections import defaultdict
from collections.abc import Iterable
from dataclasses import fields
from pathlib import Path
from typing import Any

import numpy as np

from pz_agents.models.chat.message import ToolCall
from pz_agents.models.metering import Answered
from pz_agents.models.protocol import Completion, GenerateRequest, Usage
from pz_agents.models.transport import NEUTRAL_OPTIONS

Replies = dict[str, list[Any]]

TRANSPORT_OPTIONS = {*NEUTRAL_OPTIONS, "context"}
"""Options of an API model that need not name a file of its replies."""


def append_reply(log: Path, key: str, values: object) -> None:
    """Add a line that ``read_replies`` reads."""
    line = json.dumps([key, values], default=np.ndarray.tolist)
    with contextlib.suppress(FileNotFoundError):  # a run may delete the folder
        log.parent.mkdir(parents=True, exist_ok=True)
        with open(log, "ab", buffering=0) as file:
            file.write(f"\n{line}".encode())  # it must not join a line that a crash tore


def hash_request(request: GenerateRequest) -> str:
    """Return the hash of a request's fields as a JSON list."""
    later = ("grammar", "stops_anywhere")  # the logs of earlier releases have keys without them
    values = [getattr(request, item.name) for item in fields(request) if item.name not in later]
    return hashlib.sha256(json.dumps(values, default=lambda v: v.tolist()).encode()).hexdigest()


def read_replies(paths: Iterable[Path]) -> Replies:
    """Return the logged replies by the key of their request. A broken line is asked for again."""
    replies: Replies = defaultdict(list)
    for line in b"\n".join(path.read_bytes() for path in paths if path.is_file()).splitlines():
        with contextlib.suppress(ValueError, TypeError, KeyError, RecursionError):
            key, values = json.loads(line)
            replies[key].append(parse_reply(values))
    return replies


def parse_reply(values: Any) -> Answered | Completion:
    """Return the reply whose ``values`` were logged."""
    if "answer" in values:
        return Answered(**values)
    parts = {
        "token_ids": np.asarray(values["token_ids"], np.int32),
        "log_probs": np.asarray(values["log_probs"], np.float32),
        "usage": Usage(*values["usage"]),
        "tool_calls": tuple(ToolCall(*call) for call in values["tool_calls"]),
    }
    return Completion(**(values | parts))
