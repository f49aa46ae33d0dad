"""What a user brings: a game with costs, an agent with a memory, an algorithm and a reward."""

import json
import zlib
from dataclasses import replace

from pz_agents.algorithms import grpo
from pz_agents.prompting import ZeroShot
from pz_agents.rollout import single
from pz_envs.seeding import generator
from pz_envs.textenv import Outcome, TextEnv

TOLLS = {"go north": 0.013, "go south": 0.037, "go east": 0.071}


class Tolls(TextEnv):
    """Cross two bridges. Each command has its own cost, so a return tells what was played."""

    family, can_snapshot = "tolls", True

    def __init__(self, fixed=False, **options):
        super().__init__(**options)
        self.fixed = fixed

    def _start(self, seed, options):
        self.river = 0 if self.fixed else int(generator(seed).integers(1000))
        self.bridge = 0
        self._task_id, self._max_score, self._instruction = str(self.river), 2.0, "Cross over."
        return Outcome(self._describe(), score=0.0, admissible_commands=tuple(TOLLS))

    def _advance(self, command):
        is_right = command == self.expert_action()
        self.bridge += is_right
        return Outcome(
            self._describe(),
            score=float(self.bridge),
            reward=is_right - TOLLS.get(command, 0.001 * len(command)),
            terminated=self.bridge == 2,
            success=self.bridge == 2,
            valid=command in TOLLS,
            admissible_commands=tuple(TOLLS),
        )

    def _describe(self):
        return f"River {self.river}, bridge {self.bridge}."

    def expert_action(self):
        return list(TOLLS)[(self.river + self.bridge) % len(TOLLS)]

    def _save(self):
        return json.dumps([self.river, self.bridge]).encode()

    def _load(self, engine, header):
        self.river, self.bridge = json.loads(engine)


class StepCount:
    steps = 0

    def learn(self, trajectories):
        self.steps += 1
        return {"steps": self.steps}

    def save(self, folder):
        (folder / "steps").write_text(str(self.steps))

    def load(self, folder):
        self.steps = int((folder / "steps").read_text())


class Diarist(StepCount, ZeroShot):
    def act(self, turns):
        day = f"Day {self.steps}. "
        return super().act([replace(turn, observation=day + turn.observation) for turn in turns])


def play_longer_each_step(context, tasks):
    turns = min(context.state.steps + 1, context.limits.turns)
    return single(replace(context, limits=replace(context.limits, turns=turns)), tasks)


CURRICULUM = grpo.GRPO._replace(program=play_longer_each_step, state=StepCount)


def reward(completion_ids):
    """Pay different replies differently, so that every algorithm has a gradient."""
    return [zlib.crc32(str(list(ids)).encode()) % 31 / 16 for ids in completion_ids]
