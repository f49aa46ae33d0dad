"""Advantages of played commands, estimated by the world model."""

from typing import Any

import numpy as np
import torch
from numpy.typing import NDArray

from pz_agents.search.tree import Floats
from pz_agents.worldmodel.learner import WorldModelLearner, n_step_values
from pz_agents.worldmodel.network import expectation
from pz_agents.worldmodel.replay import Segment
from pz_agents.worldmodel.texts import Texts


@torch.no_grad()
def estimate_advantages(world: WorldModelLearner, segment: Segment, texts: Texts) -> Floats:
    """Return z_t - v(o_t) of each turn: [L].

    z is the n-step target with the target network's bootstrap, v the trained network's value, both
    with the context that they have in play.
    """
    settings = world.settings
    length, ahead = len(segment.actions), settings.td_steps
    numbers = list(dict.fromkeys(segment.observations))
    places = [numbers.index(number) for number in segment.observations]
    # Rows past the end repeat the last observation; the targets pass over them.
    at = torch.tensor([*places, *[places[-1]] * (ahead - 1)])[None]
    played = [*segment.actions, *[texts.intern("")] * ahead]
    states, bags = texts.states(numbers), texts.bags(played)

    def values(model: Any) -> torch.Tensor:
        was_training = model.training
        model.eval()
        latents = model.encode_observations(states)[at]
        known, _ = model(latents, model.encode_actions(bags)[None])
        model.train(was_training)
        return expectation(model.value_head(known)).cpu()

    rewards = torch.zeros(1, length + ahead)
    rewards[0, :length] = torch.tensor(segment.rewards)
    targets = n_step_values(
        rewards,
        values(world.target),
        torch.tensor([length]),
        torch.tensor([segment.terminated]),
        ahead,
        settings.discount,
    )
    return (targets - values(world.model)[:, :length])[0].double().numpy()


def normalised(advantages: NDArray[np.float64]) -> NDArray[np.float64]:
    """Return (advantages - mean) / standard deviation; zeros where all are equal."""
    centred = advantages - advantages.mean()
    spread = float(centred.std())
    return centred / spread if spread > 0.0 else np.zeros_like(centred)
