"""A DQN for NumberLine, as an agent that learns by itself.

    pz-agents train --algorithm learn --agent examples/dqn_agent.py --env pz/NumberLine-v0 --steps 4

Each step gets a new object, so the optimizer and the replay buffer are saved too. Only ``learn``
needs them, so they are read at their first use.
"""

import random
import re
from functools import cached_property

import torch
from torch import nn

from pz_envs.seeding import generator

ACTIONS = ["+", "-"]


def encode(observation):
    """Return the target and the position, centred."""
    return [int(number) - 2.5 for number in re.findall(r"\d+", observation)[-2:]]


class DQN:
    """Learns Q-values from a replay buffer."""

    def __init__(self):
        self.training, self.folder = False, None
        self.network = nn.Sequential(nn.Linear(2, 32), nn.ReLU(), nn.Linear(32, 2))

    @cached_property
    def buffer(self):
        """All transitions so far."""
        return torch.load(self.folder / "buffer.pt") if self.folder else []

    @cached_property
    def optimizer(self):
        """Adam, with its saved moments."""
        optimizer = torch.optim.Adam(self.network.parameters(), lr=0.01)
        if self.folder:
            optimizer.load_state_dict(torch.load(self.folder / "optimizer.pt"))
        return optimizer

    def act(self, turns):
        """Return a command for each turn."""
        return [self.choose(turn, generator(turn.seed)) for turn in turns]

    def choose(self, turn, rng):
        """Return the best command, or in training sometimes a random one."""
        if self.training and rng.random() < 0.3:
            return ACTIONS[rng.integers(2)]
        return ACTIONS[self.network(torch.tensor(encode(turn.observation))).argmax()]

    def learn(self, trajectories):
        """Store the transitions, and take 30 gradient steps."""
        for episode in trajectories:
            texts = [step.observation for step in episode.steps] + [episode.final_observation]
            for step, following in zip(episode.steps, texts[1:], strict=True):
                done = episode.terminated and step is episode.steps[-1]
                state, action = encode(step.observation), ACTIONS.index(step.action)
                self.buffer.append((state, action, step.reward, encode(following), done))
        for _ in range(30):
            batch = random.choices(self.buffer, k=64)
            columns = zip(*batch, strict=True)
            states, actions, rewards, next_states, done = map(torch.tensor, columns)
            targets = rewards + 0.5 * ~done * self.network(next_states).amax(1).detach()
            loss = nn.functional.mse_loss(self.network(states)[range(64), actions], targets)
            self.optimizer.zero_grad()
            loss.backward()
            self.optimizer.step()
        return {"loss": loss}

    def save(self, folder):
        """Write the network, the optimizer and the buffer."""
        torch.save(self.network.state_dict(), folder / "network.pt")
        torch.save(self.optimizer.state_dict(), folder / "optimizer.pt")
        torch.save(self.buffer, folder / "buffer.pt")

    def load(self, folder):
        """Read the network."""
        self.folder = folder  # it lasts as long as this object
        self.network.load_state_dict(torch.load(folder / "network.pt"))
