"""Loads the models that a language-model run samples from and trains."""

from typing import NamedTuple

from pz_agents.data.env import env_row
from pz_agents.learner.critic import Critic, policy_and_critic
from pz_agents.learner.policy import PolicyUpdater
from pz_agents.llm_rl.collector import Player
from pz_agents.prompting.conversation import Template, for_family, user_text
from pz_agents.training.settings import TrainSettings


class Models(NamedTuple):
    """The player with the policy, the policy's updater, and the critic if the algorithm has one."""

    player: Player
    updater: PolicyUpdater
    critic: Critic | None


def load_models(settings: TrainSettings) -> Models:
    """Load the model that the settings name, and build what samples from it and trains it."""
    player = Player(settings, idle=settings.sharded and settings.engines > 0)
    own = getattr(player.agent, "template", None)
    template = own if isinstance(own, Template) else Template("observation")
    template = for_family(template, env_row(settings.env).family)
    updater, critic = policy_and_critic(
        settings, player.policy, lambda observation: user_text(template, observation, None)
    )
    return Models(player, updater, critic)
