"""An environment of four doors and a model that heeds guidance, for R3L's tests."""

from __future__ import annotations

import json
from dataclasses import dataclass, field

from pz_agents.algorithms import r3l
from pz_agents.models.scripted import ScriptedModel
from pz_agents.prompting import ZeroShot
from pz_agents.prompting.reflect_retry import reflect_retry
from pz_agents.rollout import Limits, RolloutContext, Task
from pz_envs.textenv import Outcome, TextEnv

TASKS = [Task("doors", 1, "step1/task1"), Task("doors", 2, "step1/task2")]


def options_of(**changes):
    """The paper's options with some changes."""
    return r3l.Options(**{**r3l.R3L.defaults.model_dump(), **changes})


@dataclass
class Seen:
    """What the environments of one test did; lists, for they work in several threads."""

    opened: list[int] = field(default_factory=list)
    restored: list[int] = field(default_factory=list)


class Doors(TextEnv):
    """Four doors, each saying which way; the way through all of them pays 1."""

    family = "doors"

    def __init__(self, seen=None, **behaviour):
        super().__init__()
        self.seen = seen or Seen()
        self.behaviour = behaviour
        self.nonces = behaviour.get("nonces")

    def _say(self):
        # Only the behaviour `nonces` makes what is seen differ from one episode to the next.
        nonce = f" ({self.nonce})" if self.nonces else ""
        return f"Door {self.door}{nonce}. It says {self._way()}."

    def _way(self):
        return ("left", "right")[(self.wanted >> self.door) % 2]

    def _start(self, seed, options):
        self._task_id, self._max_score, self._instruction = f"doors-{seed % 97}", 1.0, "Get out."
        self.nonce = next(self.nonces) if self.nonces else 0
        self.wanted, self.door, self.right = seed, 0, 0
        return Outcome(self._say(), 0.0)

    def _advance(self, command):
        self.seen.opened.append(self.door)
        if self.behaviour.get("breaks") and command == "break":
            raise RuntimeError("the hinge came off")
        self.right += command == self._way()
        self.door += 1
        over, won = self.door == 4, self.right == 4
        reward = float(over and won)
        return Outcome(
            "Out." if over else self._say(), reward, reward, terminated=over, success=over and won
        )

    def expert_action(self):
        return self._way()


class SavedDoors(Doors):
    can_snapshot = True

    def _save(self):
        return json.dumps([self.wanted, self.door, self.right, self.nonce]).encode()

    def _load(self, engine, header):
        self.seen.restored.append(1)
        self.wanted, self.door, self.right, self.nonce = json.loads(engine)


def report(step=2, outcome="failure") -> str:
    nothing = outcome == "success"
    return json.dumps(
        {
            "trajectory_summary": "Wrong way at the third door.",
            "root_cause_analysis": None if nothing else "It did not read.",
            "trajectory_outcome": outcome,
            "improvement_suggestion": None if nothing else "Read the door.",
            "retry_from_step": None if nothing else step,
        }
    )


def mind(*, reflection=None, wrong_at=2, guided="heed") -> ScriptedModel:
    """Goes wrong at one door unless guided; reflects with ``reflection``."""

    def reply(prompt: str, seed: int) -> str:
        if "You are a reflector." in prompt:
            return reflection if reflection is not None else report()
        said = prompt.rsplit("It says ", 1)[1].split(".", 1)[0]
        door = int(prompt.rsplit("Door ", 1)[1][0])
        told = "What an earlier attempt taught" in prompt
        if told and guided == "break" and door == wrong_at:
            return "<action>break</action>"
        if door == wrong_at and not (told and guided == "heed"):
            said = "nowhere"
        return f"<think>{seed % 7}</think><action>{said}</action>"

    return ScriptedModel(reply, template="chat")


def play(
    model=None,
    make_env=SavedDoors,
    *,
    reflector=None,
    agent=None,
    turns=8,
    group_size=4,
    options=None,
):
    model = model or mind()
    context = RolloutContext(
        agent=agent or ZeroShot(model, template=model.template, max_new_tokens=64),
        make_env=lambda env_id: make_env(),
        limits=Limits(turns=turns),
        seed=3,
        concurrency=4,
        group_size=group_size,
        options=options_of(**(options or {})),
    )
    return {item.key: item for item in reflect_retry(context, TASKS, reflector)}


def kinds(played) -> dict[str, int]:
    found = [item.kind for item in played.values()]
    return {kind: found.count(kind) for kind in sorted(set(found))}
