"""A game that never ends, and in which no two episodes see the same."""

from pz_envs.textenv import Outcome, TextEnv


class Road(TextEnv):
    family = "toy"

    def _start(self, seed, options):
        self._task_id, self._max_score = str(seed), 1.0
        self._name, self._mile = seed % 10**6, 0
        return self._look()

    def _advance(self, command):
        self._mile += 1
        return self._look()

    def _look(self):
        place = f"{self._name:06}-{self._mile}"
        return Outcome(f"At {place}.", 0.0, admissible_commands=("walk", f"run {place}"))
