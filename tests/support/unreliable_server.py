"""A perfect player of ``passwords.py`` behind a server that misbehaves.

Whether a request meets a fault depends on the seed, the prompt and its repetitions alone, so the
order of requests does not matter.
"""

from __future__ import annotations

import random
import re
import threading
from collections import Counter
from collections.abc import Collection
from typing import Any

from tests.support.strict_server import Refused, StrictServer, error

HARMLESS = (
    *("short_outage", "long_outage", "other_models", "own_temperature", "thought", "commentary"),
    *("cancelled", "filter", "refused_context", "unnamed_context", "stray_refusal"),
)
"""After these faults every episode that is scored is won."""
HARMFUL = ("cut_prompt", "spent_tokens")

CONTEXT, READ_AT_MOST = 2000, 500
_OUTAGES = (
    (504, "upstream request failed: context deadline exceeded"),
    (502, "context canceled"),
    (500, "input timed out after the maximum of 30000 ms, exceeded while reading messages"),
    (503, "temperature of the system is too high; max_tokens 64 and seed were not applied"),
    (408, "the prompt took too long"),
)


class UnreliableServer(StrictServer):
    """Has these ``faults``; those that come and go meet a request with the chance ``rate``."""

    def __init__(self, faults: Collection[str], seed: int = 0, rate: float = 0.15) -> None:
        cards = [{"id": "a/small", "context_length": 256}, {"id": "a/m2", "context_length": 512}]
        super().__init__(self._answer, cards=cards if "other_models" in faults else None)
        self._faults, self._seed, self._rate = faults, seed, rate
        self._repeats: Counter[str] = Counter()
        self._lock = threading.Lock()

    @property
    def spec(self) -> str:
        """What to give ``load_model``."""
        is_responses = {"commentary", "cancelled"} & set(self._faults)
        return f"{super().spec}?retries=1&api={'responses' if is_responses else 'chat'}"

    def _answer(self, body: dict[str, Any]) -> Refused:
        prompt = "\n".join(message["content"] for message in body.get("messages") or body["input"])
        with self._lock:
            self._repeats[prompt] += 1
            is_first = self._repeats[prompt] == 1
        rng = random.Random(f"{self._seed} {prompt}")
        met = {fault for fault in (*HARMLESS, *HARMFUL) if rng.random() < self._rate}
        met &= set(self._faults)
        if "long_outage" in met or ("short_outage" in met and is_first):
            status, text = rng.choice(_OUTAGES)
            return Refused(error(text), status)
        if "stray_refusal" in met and is_first:
            return Refused(error("the input is too long"))
        if "cancelled" in met and is_first:
            return Refused({"status": "cancelled", "output": []}, 200)
        if refusal := self._refuse(body, len(prompt) // 4):
            return Refused(error(refusal))
        if "cut_prompt" in self._faults:
            prompt = prompt[-4 * READ_AT_MOST :]
        move = "walk"
        if "A door asks" in prompt:
            move = (re.findall(r"password is (w\d+)", prompt) or ["unknown"])[0]
        has_limit = {"refused_context", "unnamed_context"} & set(self._faults)
        if "Hall 6" in prompt and "Hall 1" not in prompt and not has_limit:
            move = "lost"  # turns were dropped for no reason
        text, finish = move, "stop"
        if "thought" in self._faults:
            text = f"<think>\nIt is clear.\n</think>\n\n{move}"
        if "spent_tokens" in met or "filter" in met:
            text, finish = "", "content_filter" if "filter" in met else "length"
        for stop in body.get("stop", ()):
            text = text.partition(stop)[0]
        write = self._write_response if "input" in body else _write_chat
        return Refused(write(text, finish) | {"usage": {"input_tokens": len(prompt) // 4}}, 200)

    def _refuse(self, body: dict[str, Any], tokens: int) -> str:
        if "own_temperature" in self._faults and body.get("temperature", 1) != 1:
            return "'temperature' supports only its default (1) with this model"
        if tokens + body.get("max_tokens", body.get("max_output_tokens", 0)) <= CONTEXT:
            return ""
        if "refused_context" in self._faults:
            return f"The maximum context length is {CONTEXT} tokens"
        return "Please reduce the length of the input" * ("unnamed_context" in self._faults)

    def _write_response(self, text: str, finish: str) -> dict[str, Any]:
        parts = [("commentary", "I will answer.")] * ("commentary" in self._faults)
        output = [
            {"type": "message", "phase": phase, "content": [{"type": "output_text", "text": said}]}
            for phase, said in (*parts, ("final_answer", text))
        ]
        if finish == "stop":
            return {"status": "completed", "output": output}
        reason = "max_output_tokens" if finish == "length" else finish
        return {"status": "incomplete", "incomplete_details": {"reason": reason}, "output": output}


def _write_chat(text: str, finish: str) -> dict[str, Any]:
    message = {"role": "assistant", "content": text}
    return {"choices": [{"message": message, "finish_reason": finish}]}
