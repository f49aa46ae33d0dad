"""A chat API that writes ranked lists, and a game whose commands must be guessed."""

from __future__ import annotations

from pz_envs.textenv import Outcome, TextEnv
from tests.support.strict_server import Refused, StrictServer

SOLUTION = ("open safe", "take key", "unlock door")
SCENES = ("A safe is shut.", "A key lies in the safe.", "The door is locked.", "You are free.")
ESCAPE = f"{__name__}:Escape"


class Escape(TextEnv):
    """Three commands in a row lead out; any other does nothing. It lists none."""

    family = "toy"

    def _start(self, seed, options):
        self._task_id, self._max_score, self._stage = "escape", 3.0, 0
        return Outcome(SCENES[0], 0.0)

    def _advance(self, command):
        if command != SOLUTION[self._stage]:
            return Outcome("Nothing happens.", float(self._stage))
        self._stage += 1
        is_free = self._stage == len(SOLUTION)
        return Outcome(SCENES[self._stage], float(self._stage), 1.0, is_free, is_free)

    def state_key(self):
        return str(self._stage)


class ChatPrior(StrictServer):
    """Replies with ``write(body)``."""

    def __init__(self, write):
        def answer(body):
            text = write(body)
            if isinstance(text, Refused):
                return text
            choice = {"finish_reason": "stop", "message": {"role": "assistant", "content": text}}
            usage = {"prompt_tokens": len(str(body)) // 4, "completion_tokens": 1}
            return Refused({"choices": [choice], "usage": usage}, 200)

        super().__init__(answer)


def small_run(model, **changes):
    """Return the settings of a short run of `exploring` with a frozen prior."""
    return {
        "algorithm": "priorzero",
        "preset": "exploring",
        "env": "pz/NumberLine-v0",
        "steps": 2,
        "turns_per_step": 24,
        "max_turns": 6,
        "save_every": 1,
        "eval_episodes": 0,
        "verdict_episodes": 0,
        "network": {"embed": 32, "heads": 2, "buckets": 256},
        "learner": {"batch_windows": 8},
        "exploring": {"fit_updates": 0, "new_best_updates": 0},
        "language": {"model": model, **changes.pop("language", {})},
    } | changes
