"""A game, questions and programs, as a user's file has them.

The first text of a task has a password, and its end asks for it.
"""

from __future__ import annotations

import json
import urllib.request
from typing import Any

from pz_envs.textenv import Outcome, TextEnv

_HALLS = 6


class Halls(TextEnv):
    """Long halls that lead to a door. The password is in the instruction and in the first text."""

    family = "halls"

    def _start(self, seed: int, options: Any) -> Outcome:
        self._word, self._hall = f"w{seed % 9973}", 0
        self._task_id, self._max_score = self._word, 1.0
        self._instruction = f"The password is {self._word}."
        return Outcome(f"{self._instruction} Say: walk", score=0.0)

    def _advance(self, command: str) -> Outcome:
        if self._hall == _HALLS:
            won = float(command == self._word)
            return Outcome("The end.", won, reward=won, terminated=True, success=bool(won))
        if command != "walk":
            return Outcome("A trap.", score=0.0, terminated=True, valid=False)
        self._hall += 1
        ending = "A door asks for the password." if self._hall == _HALLS else "Say: walk"
        return Outcome(f"Hall {self._hall} of {self._word[1:]}. {'dust ' * 300}{ending}", score=0.0)


def write_questions(count: int) -> list[dict[str, str]]:
    """Return rows whose answer is in the first words of a long question."""
    text = "The password is w{}. {}A door asks for the password."
    return [{"question": text.format(n, "dust " * 600), "answer": f"w{n}"} for n in range(count)]


def _ask(url: str, text: str, **fields: Any) -> str:
    body = json.dumps({"messages": [{"role": "user", "content": text}], **fields}).encode()
    with urllib.request.urlopen(f"{url}/chat/completions", body) as answer:
        return json.load(answer)["choices"][0]["message"]["content"] or ""


def solve(task: str, base_url: str) -> str:
    """A program that asks once, and takes the last line."""
    reply = _ask(base_url, task, temperature=0, max_tokens=200, stop=["\n"])
    return reply.strip().rpartition("\n")[2]


def solve_and_judge(task: str, base_url: str) -> dict[str, float]:
    """A program that pays its answer if the model `judge` gives the same."""
    answer = solve(task, base_url)
    return {"reward": float(answer in _ask(base_url, task, model="judge", temperature=0).split())}
