"""GRPO after a prefix of the expert's episode, after the idea of Agent-G2 (arXiv 2608.23318).

The expert plays a share of each task's solution, the same for the whole group. The share is drawn
around a centre, which falls while the success rate is above `target`. The model imitates the
expert's turns, and its own turns get GRPO's advantage. Evaluation has no prefix.
"""

import json

import numpy as np

from pz_agents.algorithms import Algorithm, Credit, grpo
from pz_agents.algorithms.credit import group_advantages
from pz_agents.algorithms.losses import Loss, imitation_loss
from pz_agents.algorithms.rows import rewards_of, rows_of
from pz_agents.algorithms.turns import split_turns
from pz_envs.seeding import generator


class Options(grpo.Options):
    spread: float = 0.15  # standard deviation of the expert's share
    target: float = 0.5  # success rate at which the centre stays
    rate: float = 0.2  # step size of the centre
    imitation: float = 0.5  # weight of the expert's turns in the loss


class Depth:  # the state: the mean share of a solution that the expert plays
    def __init__(self, options):
        self.options, self.centre = options, 0.8

    def learn(self, trajectories):
        played = self.centre
        error = self.options.target - np.mean([item.success for item in trajectories])
        self.centre = float(np.clip(played + self.options.rate * error, 0, 1))
        return {"centre": played}

    def save(self, folder):
        (folder / "centre.json").write_text(json.dumps(self.centre))

    def load(self, folder):
        self.centre = json.loads((folder / "centre.json").read_text())


class Guided:  # lets the expert play an episode's first turns, and `agent` the others
    def __init__(self, agent, centre, spread):
        self.agent, self.end = agent, agent.end
        self.centre, self.spread, self.prefixes = centre, spread, {}

    def act(self, turns):
        own = [turn for turn in turns if turn.index >= len(self.prefix(turn.episode))]
        actions = dict(zip(own, self.agent.act(own), strict=True))
        for turn in (turn for turn in turns if turn not in actions):
            actions[turn] = self.agent.quote(turn, self.prefix(turn.episode)[turn.index])
        return [actions[turn] for turn in turns]

    def prefix(self, episode):
        if episode.group_id not in self.prefixes:
            env, start, solution, done = episode.env, episode.env.snapshot(), [], False
            while not done and (command := env.expert_action()):
                solution.append(command)
                done = any(env.step(command)[2:4])
            env.restore(start)
            share = np.clip(generator(episode.env_seed).normal(self.centre, self.spread), 0, 1)
            self.prefixes[episode.group_id] = solution[: round(share * len(solution))]
        return self.prefixes[episode.group_id]


def program(context, tasks):
    specs = [task.spec(attempt) for task in tasks for attempt in range(context.group_size)]
    return context.play(specs, Guided(context.agent, context.state.centre, context.options.spread))


def credit(trajectories, options):
    finished = [item for item in split_turns(trajectories) if item.status == "ok"]
    groups = [item.group_id for item in finished]
    advantages = group_advantages(rewards_of(finished), groups, scale=options.scale)
    rows = []
    for item, advantage in zip(finished, advantages.values, strict=True):
        rows += rows_of(item, advantage, imitate="quotes")
    return Credit(rows, {"usable_groups": advantages.usable})


def loss(tokens, options):
    value, stats = grpo.loss(tokens, options)
    imitation = imitation_loss(tokens)
    return Loss(value + options.imitation * imitation, {**stats, "imitation": imitation})


PREFIX = Algorithm(program, credit, loss, Options(), state=Depth)
