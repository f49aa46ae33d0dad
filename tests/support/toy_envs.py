"""Small environments for a model of random weights, which learns some of them in seconds."""

from __future__ import annotations

from pz_envs.textenv import Outcome, TextEnv


class Bandit(TextEnv):
    """One pull: characters fall into four classes by their code, and class 2 pays."""

    family = "toy"

    def _start(self, seed, options):
        self._task_id, self._max_score = "bandit", 1.0
        return Outcome("Pull.", 0.0)

    def _advance(self, command):
        won = ord(command[0]) % 4 == 2
        return Outcome("Done.", float(won), float(won), terminated=True, success=won)


class Echo(TextEnv):
    """Three turns, each asking for a character whose code is even (A) or odd (B)."""

    family = "toy"

    def _start(self, seed, options):
        self._task_id, self._max_score = "echo", 3.0
        self._wanted = [(seed >> turn) % 2 for turn in range(3)]
        self._turn, self._right = 0, 0
        return Outcome("AB"[self._wanted[0]], 0.0)

    def state_key(self):
        return str(self._turn)

    def _advance(self, command):
        right = ord(command[0]) % 2 == self._wanted[self._turn]
        self._right += right
        self._turn += 1
        over = self._turn == 3
        return Outcome(
            "." if over else "AB"[self._wanted[self._turn]],
            float(self._right),
            float(right),
            terminated=over,
            success=self._right == 3,
        )


class ParityEnv(TextEnv):
    """Two turns; pays 1 for a reply of an even number of characters, other than none."""

    family = "toy"
    turns, tasks, terminates = 2, 7, True

    @staticmethod
    def on_step():
        """Do nothing; tests put in its place what happens while episodes are played."""

    def _start(self, seed, options):
        self._turn, self._total, self._max_score = 0, 0.0, float(self.turns)
        self._task_id = f"parity-{seed % self.tasks}"
        return Outcome(f"Go {seed % 7}.", 0.0)

    def _advance(self, command):
        self.on_step()
        reward = float(len(command) % 2 == 0)
        self._turn += 1
        self._total += reward
        over = self.terminates and self._turn == self.turns
        return Outcome("Again.", self._total, reward, over, success=self._total >= self.turns)


class ShortParity(ParityEnv):
    turns = 1


class EndlessParity(ParityEnv):
    """Ends at a limit and never by itself."""

    terminates = False


class Long(TextEnv):
    """Never ends by itself. Each observation has the episode's seed behind ``#``, and filler."""

    family = "toy"

    def reset(self, *, seed=None, options=None):
        self._text = f"#{seed} " + "filler " * 10
        return super().reset(seed=seed, options=options)

    def _start(self, seed, options):
        self._task_id, self._max_score = "long", 1.0
        return Outcome(self._text, 0.0)

    def _advance(self, command):
        return Outcome(self._text, 0.0)
