"""One fixed game whose rewards are too far apart for plain RL, and an algorithm with a state."""

import json
from collections import Counter

from pz_agents.algorithms.grpo import GRPO
from pz_agents.rollout.programs import single
from pz_envs.textenv import Outcome, TextEnv

ROOMS = ("gate", "hall", "well", "mill", "barn", "pond", "cliff", "tower", "vault")
WAYS = ("north", "south", "east", "west")
ROUTE = ("east", "north", "north", "west", "south", "east", "west", "north")


class Cave(TextEnv):
    """A wrong way leads back to the last room that paid; every second room pays 10."""

    can_snapshot = True

    def __init__(self, chance=False):
        super().__init__()
        self.chance = chance

    def _start(self, seed, options):
        self._task_id, self._max_score, self._instruction = "cave", 40.0, "Find the vault."
        self.room, self.weather = 0, seed % 1000 if self.chance else 0
        return self._show()

    def _advance(self, command):
        paid = self.room // 2
        self.room = self.room + 1 if command == ROUTE[self.room] else 2 * paid
        return self._show(10.0 * (self.room // 2 - paid))

    def _show(self, reward=0.0):
        won = self.room == len(ROUTE)
        text = ROOMS[self.room] + (f" {self.weather}" if self.weather else "")
        return Outcome(text, 10.0 * (self.room // 2), reward, won, won, True, WAYS)

    def _save(self):
        return json.dumps([self.room, self.weather]).encode()

    def _load(self, engine, header):
        self.room, self.weather = json.loads(engine)


class UnsavedCave(Cave):
    can_snapshot = False


class StepCounter:
    def __init__(self):
        self.steps = 0

    def learn(self, trajectories):
        self.steps += 1
        return {"steps": self.steps}

    def save(self, folder):
        (folder / "steps").write_text(str(self.steps))

    def load(self, folder):
        self.steps = int((folder / "steps").read_text())


def counting_program(context, tasks):
    assert context.state.steps == context.step - 1
    return single(context, tasks)


COUNTING = GRPO._replace(program=counting_program, state=StepCounter)


class Toll(Cave):
    """Each move costs 1, and a wrong one leads nowhere. The second room has a coin."""

    def __init__(self, coin=5.0, prize=0.0, cost=1.0):
        super().__init__()
        self.coin, self.prize, self.cost = coin, prize, cost

    def _start(self, seed, options):
        self._task_id, self._instruction = "toll", "Find the barn."
        self.room, self.total = 0, 0.0
        return self._show()

    def _advance(self, command):
        moves = command == ROUTE[self.room]
        self.room += moves
        reward = self.coin * (moves and self.room == 1) + self.prize * (self.room == 4) - self.cost
        self.total += reward
        return self._show(reward)

    def _show(self, reward=0.0):
        return Outcome(ROOMS[self.room], self.total, reward, *[self.room == 4] * 2, True, WAYS)

    def _save(self):
        return json.dumps([self.room, self.total]).encode()

    def _load(self, engine, header):
        self.room, self.total = json.loads(engine)


def credit_pairs(trajectories, options):
    assert set(Counter(item.group_id for item in trajectories).values()) == {2}
    return GRPO.credit(trajectories, options)


PAIRS = GRPO._replace(credit=credit_pairs)
