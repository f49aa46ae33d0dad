"""Settings of ``priorzero-ppo``. Open-Reasoner-Zero's names work too (``old_names.toml``)."""

from collections.abc import Mapping
from typing import Any, ClassVar, Self

import pydantic

from pz_agents.algorithms import load_algorithm
from pz_agents.algorithms.ppo import CriticSettings
from pz_agents.config import Settings
from pz_agents.learner.workload import Workload
from pz_agents.methods import list_preset_names
from pz_agents.models.protocol import LanguageModel
from pz_agents.priors.language import LanguagePrior
from pz_agents.priorzero.ppo.prompts import make_answer_prior
from pz_agents.priorzero.settings import GuidedSettings
from pz_agents.rollout.programs import single
from pz_agents.training.settings import (
    PolicySettings,
    algorithm_options,
)
from pz_envs.errors import ConfigError


class RewardSettings(Settings):
    """What a sampled reply is paid; 0 switches a term off."""

    score_gain: float = 1.0
    """Reward for a command that raises the score."""

    valid: float = 0.1
    """Reward for a listed command, or for another that the game accepts and that has an effect."""

    invalid: float = -0.5
    """Reward for any other command, and for a reply without one."""

    format: float = 0.1
    """Reward for a closed thought followed by exactly one answer."""

    search: float = 0.0
    """Reward for a command, times its probability under the search's policy in that state."""

    task_return: float = 0.0
    """Reward for a command, times the discounted return of the episode that the model then plays
    greedily to its end. The return counts in shares of the game's maximum, if that is known."""


class PpoSettings(CriticSettings, PolicySettings, GuidedSettings):
    """A world model's settings, and those of the language model beside it."""

    own_algorithm: ClassVar[str] = "priorzero-ppo"

    learner_names: ClassVar[dict[str, str]] = {"algorithm": "rl_algorithm"}

    rl_algorithm: str = "ppo"
    """The language model's algorithm: `ppo`, `grpo`, or any other that plays no attempts of its
    own."""

    prompt_max_len: int = pydantic.Field(default=2048, ge=16)
    """Most tokens of a prompt; what does not fit loses its oldest turns first."""

    llm_temperature: float = pydantic.Field(default=1.0, gt=0)
    """Temperature at which replies are sampled; the loss uses the same."""

    prompt_template: str = ""
    """A jinja file that makes the prompt of a state; empty: ORZ's form (`prompt.jinja`)."""

    rewards: RewardSettings = RewardSettings()
    """The terms of a reply's reward."""

    reward_model: str = ""
    """A sequence classifier with one label, whose score is added to a reply's reward."""

    sft_weight: float = pydantic.Field(default=0.0, ge=0, allow_inf_nan=False)
    """Weight of the cross-entropy between the policy's target and the prior, in the same update."""

    @property
    def turns_per_update(self) -> int:
        """The states of a rollout."""
        return self.groups_per_step

    @property
    def updates_per_rollout(self) -> int:
        """Optimizer steps of a rollout: the policy's, and with PPO the critic's."""
        critic = self.critic_update_steps if load_algorithm(self.rl_algorithm).critic else 0
        return self.policy_update_steps + critic

    @property
    def nodes(self) -> int:
        """Devices that the language model's half takes: GPUs where there are any, else cores."""
        return _nodes(self.engines, self.learner_ranks, self.colocate_all)

    def prior(self, model: LanguageModel) -> LanguagePrior:
        """Return the prior that asks ``model`` in the prompts that it is trained on."""
        if self.prior_settings.ranks:  # a chat API, which is frozen
            return super().prior(model)
        return make_answer_prior(model, self)

    def explain_refusal(self) -> str | None:
        """Also refuse a `prompt_template` that the prior would not read."""
        if self.prompt_template and self.prior_settings.kind != "score":
            return (
                f"language.kind is {self.prior_settings.kind}, which has its own prompt. Leave "
                "prompt_template out, or set language.kind=score"
            )
        return super().explain_refusal()

    def workload(self) -> Workload | None:
        """Return what the memory plan counts."""
        load = super().workload()
        return load and load._replace(prompt_tokens=min(load.prompt_tokens, self.prompt_max_len))

    def _learner_values(self) -> dict[str, Any]:
        usual = {
            "aggregation": "seq_mean_token_mean",
            "lam": 1.0,
            "bootstrap": False,
            "critic_learning_rate": self.critic_learning_rate,
            "critic_update_steps": self.critic_update_steps,
        }
        known = type(load_algorithm(self.rl_algorithm).defaults).model_fields
        options = {**{name: usual[name] for name in usual if name in known}, **self.options}
        return self.model_dump(include={*PolicySettings.model_fields, "reward_model"}) | {
            "algorithm": self.rl_algorithm,
            "temperature": self.llm_temperature,
            "env_reward": 1.0,
            "options": options,
        }

    @classmethod
    def _complete(cls, values: dict[str, Any]) -> dict[str, Any]:
        """Leave out the number of devices, which follows from the engines; refuse a wrong one."""
        values = super()._complete(values)
        engines, shares = int(values.get("engines") or 0), bool(values.get("colocate_all"))
        nodes = _nodes(engines, int(values.get("learner_ranks") or 1), shares)
        total = values.pop("total_num_nodes", None)
        if total not in (None, nodes):
            raise ConfigError(
                f"total_num_nodes is {total}, and {engines} engines "
                f"{'that share with' if shares else 'beside'} the learner take {nodes}; set that, "
                "change engines, or leave total_num_nodes out"
            )
        return values

    @classmethod
    def _read_given(cls, values: Mapping[str, Any]) -> dict[str, Any]:
        given = super()._read_given(values)
        _refuse_idle(given)
        return given

    @pydantic.model_validator(mode="after")
    def _check_language(self) -> Self:
        if self.language is None:
            raise ConfigError(
                "priorzero-ppo needs a language model: set `language`, or take unizero"
            )
        if self.language.kind not in ("score", "transcript", "own"):
            raise ConfigError(
                f"language.kind is {self.language.kind!r}; priorzero-ppo's prior scores commands "
                "behind the prompt that the model is trained on: take score or transcript or own, "
                "or take priorzero"
            )
        for name in CriticSettings.model_fields:
            if name in self.options:
                raise ConfigError(
                    f"`{name}` is a setting of its own and not one of `options`: set "
                    f"{name}={self.options[name]}"
                )
        if load_algorithm(self.rl_algorithm).program is not single:
            raise ConfigError(
                f"rl_algorithm {self.rl_algorithm} plays attempts of its own, and here a reply is "
                "sampled to each state; take ppo, grpo or another that only compares replies"
            )
        algorithm_options(self.training())
        return self


def _nodes(engines: int, ranks: int, shared: bool) -> int:
    """Return the devices that engines and learner ranks take, at the least."""
    return max(engines, 1) if shared else engines + max(ranks, 1)


def _refuse_idle(values: Mapping[str, Any]) -> None:
    """Raise ConfigError where something is given that would do nothing."""
    if {"rewards", "prompt_template", "llm_temperature", "network", "replay"} <= values.keys():
        return  # what a run has written names every setting
    presets = list_preset_names(values)
    algorithm = str(values.get("rl_algorithm", "grpo" if "grpo" in presets else "ppo"))
    for name in CriticSettings.model_fields:
        if name in values and load_algorithm(algorithm).critic is None:
            raise ConfigError(
                f"{name} is about the critic, and rl_algorithm {algorithm} has none; leave it "
                "out, or take ppo"
            )
    root = values.get("root", {})
    root = root.model_dump(exclude_unset=True) if isinstance(root, Settings) else root
    if root.get("mode") == "off" and "llm_prior_weight" in root:
        raise ConfigError(
            "llm_prior_weight is how much of the language model's prior the search takes, and "
            "root.mode is off; leave it out, or take another mode"
        )
