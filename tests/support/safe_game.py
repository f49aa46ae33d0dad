"""A game and a reward function that tests pass as objects.

They stand apart, since pz hashes the whole package of such an object.
"""

from pz_envs.textenv import Outcome, TextEnv


class Safes(TextEnv):
    """Three safes that look alike, without task ids. Success is reported and never rewarded."""

    task_range = range(3)

    def _start(self, seed, options):
        return Outcome("A safe.", 0.0, admissible_commands=("open", "kick"))

    def _advance(self, command):
        return Outcome("Open.", 1.0, terminated=True, success=True)

    def _unreadable(self, last, complaint):
        return self._advance("")


def by_turns(completions):
    return [float(number % 2) for number in range(len(completions))]
