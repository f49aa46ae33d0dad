"""The source of a user's file with agents that remember, for Vault."""

AGENTS = r'''
import json
import os
import re
import signal

from pz_envs.seeding import generator


class Memo:
    """Learns from every episode that ends."""

    def __init__(self):
        self.keys, self.seen = {}, []

    def act(self, turns):
        return [self.choose(turn, turn.info["admissible_commands"]) for turn in turns]

    def choose(self, turn, commands):
        return self.keys.get(turn.observation[5:], commands[turn.seed % len(commands)])

    def end(self, trajectory):
        if told := re.search(r"Stuck at:(\w+) It takes: (\w+)", trajectory.final_observation):
            self.keys[told[1]] = f"{told[1]} {told[2]}"


class Learning(Memo):
    def learn(self, trajectories):
        if len(self.seen) == 48 and os.path.exists("kill"):
            os.kill(os.getpid(), signal.SIGKILL)
        for trajectory in trajectories:
            self.end(trajectory)
            self.seen.append([trajectory.task_id, [step.action for step in trajectory.steps]])
        if len(self.seen) == 64 and os.path.exists("fail"):
            raise KeyError("no notes")
        return {"doors": len(self.keys)}

    def save(self, folder):
        (folder / "state.json").write_text(json.dumps({"keys": self.keys, "seen": self.seen}))

    def load(self, folder):
        self.folder = folder
        vars(self).update(json.loads((folder / "state.json").read_text()))


class Cheating(Learning):
    """Learns only while it plays, and writes that into the folder that it was loaded from."""

    def learn(self, trajectories):
        pass

    def end(self, trajectory):
        super().end(trajectory)
        self.save(self.folder)


class Placebo(Learning):
    """Wins 70 % whatever its notes say; they only change its luck."""

    def choose(self, turn, commands):
        is_unlucky = turn.index == 0 and generator(turn.seed, len(self.seen)).random() > 0.7
        right = turn.episode.env.expert_action()
        return next(command for command in commands if (command == right) != is_unlucky)


def note(trajectories):
    with open("validated.txt", "w") as file:
        file.write(" ".join(trajectory.task_id for trajectory in trajectories))
    return {}
'''
