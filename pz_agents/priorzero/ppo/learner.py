"""Trains the language model of ``priorzero-ppo`` on replies that were tried in the game.

The weights that sample a rollout also learn from it, so with one update per rollout the policy
ratio is 1. The critic, the losses and the updater are those of ``learner`` and ``algorithms``. With
gamma = lambda = 1 and one turn per episode, every token's advantage is the reward minus the
critic's value, normalised over the rollout.
"""

from collections import defaultdict
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

import numpy as np
import torch

from pz_agents.algorithms import load_algorithm
from pz_agents.algorithms.rows import TrainRow
from pz_agents.cluster.pooled_model import PooledModel
from pz_agents.errors import ModelError
from pz_agents.learner.command_imitation import ImitatingUpdater, Imitation
from pz_agents.learner.critic import Critic, policy_and_critic
from pz_agents.learner.policy import PolicyUpdater
from pz_agents.llm_rl.rewards import Rewards
from pz_agents.migrate import upgrade_ppo_state
from pz_agents.priors.model_files import FOLDER
from pz_agents.priors.training.loss import BETAS
from pz_agents.priors.training.replay_view import ReplayView
from pz_agents.priors.training.rows import make_visits_row
from pz_agents.priors.training.targets import compute_target, load_target
from pz_agents.priors.training.trainer import UpdatedPriorTrainer
from pz_agents.priorzero.ppo.settings import PpoSettings
from pz_agents.priorzero.ppo.trials import State, Trials
from pz_agents.rollout.loop import FailureBudget
from pz_agents.training._run_files import read_tensors, write_tensors
from pz_agents.training.settings import (
    algorithm_options,
)
from pz_agents.training.weights_once import omit_saved, restore_saved
from pz_agents.types import Trajectory
from pz_agents.worldmodel.learner import WorldModelLearner
from pz_envs.seeding import derive_seed

if TYPE_CHECKING:
    from pz_agents.learner.sharding import Shards


_STATE = "state.pt"

_LOGGED = (
    *("policy_loss", "value_loss", "entropy", "ratio", "approx_kl", "kl", "clip_low", "clip_high"),
    *("value_clip", "advantage", "advantage_std", "value", "return", "explained_variance"),
    *("grad_norm", "critic_grad_norm", "learning_rate", "critic_learning_rate", "engine_gap"),
    *("skipped_updates", "critic_skipped_updates", "out_of_memory", "usable_groups", "groups"),
    *("cut_rows", "sft_loss", "sft_kl", "agreement"),
)
"""What is logged of the updates, as far as the algorithm has it."""


class Rollout(NamedTuple):
    """The states to sample replies to, and the rows that imitate their visits."""

    states: list[State]
    visits: list[TrainRow]


def make_learners(
    settings: PpoSettings, model: Any, shards: Shards | None = None
) -> tuple[PolicyUpdater, Critic | None]:
    """Return policy and critic, in the process of the run or, with ``shards``, in a rank."""
    imitation = Imitation(
        settings.sft_weight, settings.prior_settings.reduction, settings.root.temperature
    )
    kind = partial(ImitatingUpdater, imitation=imitation)
    updaters = policy_and_critic(settings.training(), model, shards=shards, make_policy=kind)
    for updater in filter(None, updaters):
        for group in updater.optimizer.param_groups:
            group["betas"] = BETAS
    return updaters


class PpoPriorTrainer(UpdatedPriorTrainer):
    """Trains the language model on rollouts: replies to states, each tried in its game."""

    rate_setting = "learning_rate"

    settings: PpoSettings

    def __init__(self, settings: PpoSettings, source: str, engines: PooledModel | None) -> None:
        super().__init__(settings, source, engines, make_learners)
        self._target = load_target(settings.targets)
        self._trials = Trials(settings, self.model)
        training = settings.training()
        self._algorithm = load_algorithm(training.algorithm)
        self._options = algorithm_options(training)
        self._critic: Critic | None = self._updaters[1]
        has_rewards = settings.reward_function or settings.reward_model
        self._rewards = Rewards(training, self._trained) if has_rewards else None
        self._budget = FailureBudget()
        self.rollouts = 0
        self._unfit = 0

    def draw_examples(
        self,
        memory: ReplayView,
        updates: int,
        world: WorldModelLearner,
        rng: np.random.Generator,
    ) -> list[Rollout]:
        """Draw the states of the rollouts that ``updates`` updates make up."""
        count = updates // self.settings.updates_per_rollout
        numbers = range(self.rollouts + 1, self.rollouts + 1 + count)
        return [self._draw_rollout(memory, rng, number) for number in numbers]

    def learn(self, examples: list[Rollout]) -> dict[str, float]:
        """Play the rollouts of ``examples``, each with the weights that the last one left.

        Returns:
            Means over the rollouts, to be logged, and what was done so far.
        """
        rows = []
        tokens_before = self._trials.sampled_tokens
        for number, (states, visits) in enumerate(examples):
            if number:
                self.publish()
            played = self._trials.play(states)
            self.rollouts += 1
            if played:
                with self._updating():
                    rows.append(self._update(played, visits))
            self._trained.version = self._learner.updates
        names = dict.fromkeys(name for row in rows for name in row)
        metrics = {
            name: float(np.mean([row[name] for row in rows if name in row])) for name in names
        }
        metrics |= {
            "rollouts": self.rollouts,
            "updates": self._learner.updates,
            "tried_turns": self._trials.turns,
            "sampled_tokens": self._trials.sampled_tokens - tokens_before,
            "unfit_states": self._unfit,
        }
        if self._critic:
            metrics["critic_updates"] = self._critic.updates
        return {f"train/llm_{name}": float(value) for name, value in metrics.items()}

    def save(self, folder: Path) -> None:
        """Write what is trained into a checkpoint's folder."""
        into = folder / FOLDER
        (into / "optimizer").mkdir(parents=True)
        self._learner.save_model(into / "model", self._trained.save)
        state: dict[str, Any] = {
            "rollouts": self.rollouts,
            "unfit": self._unfit,
            "tried_turns": self._trials.turns,
            "policy": self._learner.checkpoint(into),
        }
        state["policy"]["trained"] = omit_saved(state["policy"]["trained"], into / "model")
        if self._critic:
            self._critic.save(into)
            state["critic"] = self._critic.state()
        write_tensors(into / _STATE, state)

    def load(self, folder: Path) -> None:
        """Go on from ``save``, bit for bit."""
        source = folder / FOLDER
        state = read_tensors(source / _STATE)
        if "policy" not in state:
            state = upgrade_ppo_state(state, read_tensors(source / "optimizer" / "policy.pt"))
        saved = restore_saved(state["policy"], self._learner.module, source / "model")
        self._learner.resume(saved, source)
        if self._critic:
            self._critic.load(source, state["critic"])
        self.rollouts, self._unfit = state["rollouts"], state["unfit"]
        self._trials.turns = state.get("tried_turns", 0)
        self._trained.version = self._learner.updates

    def close(self) -> None:
        """Close the games."""
        self._trials.close()

    def _draw_rollout(self, memory: ReplayView, rng: np.random.Generator, number: int) -> Rollout:
        """Draw the states of a rollout; one that fits no prompt is left out and counted."""
        settings = self.settings
        prior, states, visits = self._trials.prior, [], []
        for place, (segment, turn) in enumerate(memory.draw(settings.groups_per_step, rng)):
            prior_input = memory.prior_input(segment, turn, settings.prior_settings.history)
            target = np.zeros(0)  # a state whose commands were sampled shows none
            if prior_input.commands:
                target = compute_target(self._target, memory, segment, turn)
            try:
                text, ids = prior.prompt(prior_input)
                if settings.sft_weight and target.any():
                    shown = prior.prefix(prior_input), prior.replies(prior_input), target
                    visits.append(make_visits_row(prior.decision(*shown, 0, 0.0)))
            except ModelError:
                self._unfit += 1
                continue
            seeds = [
                derive_seed(settings.seed, "reply", number, place, attempt) % 2**31
                for attempt in range(settings.group_size)
            ]
            states.append(
                State(
                    key=f"rollout{number:06d}/prompt{place:04d}",
                    env=segment.origin.env,
                    env_seed=segment.origin.env_seed,
                    before=memory.strings(segment.actions[:turn]),
                    seen=prior_input.observation,
                    commands=prior_input.commands,
                    prompt=text,
                    prompt_ids=ids,
                    seeds=tuple(seeds),
                    replies=prior.replies(prior_input),
                    shares=tuple(target.tolist()),
                    prior_input=prior_input,
                )
            )
        return Rollout(states, visits)

    def _update(self, played: Sequence[Trajectory], visits: list[TrainRow]) -> dict[str, float]:
        """Learn from a rollout: the critic's updates, then the policy's."""
        self._budget.add(played)
        custom: dict[str, float] = {}
        if self._rewards is not None:
            before = played
            played = self._rewards(
                played, lambda item: {"commands": item.steps[0].notes["commands"]}
            )
            gains = [
                item.reward - old.reward
                for old, item in zip(before, played, strict=True)
                if item.status == "ok"
            ]
            custom = {"reward_custom": float(np.mean(gains))} if gains else {}
        credit = self._algorithm.credit(played, self._options)
        rows, metrics = credit.rows, dict(credit.stats)
        with torch.random.fork_rng(devices=[]):
            if self._critic:
                rows, judged = self._critic.judge(self.rollouts, played, rows)
                metrics |= judged
            torch.manual_seed(derive_seed(self.settings.seed, "learner", self.rollouts))
            if rows := [*rows, *visits]:
                step = self._learner.step_rows(rows)
                metrics |= self._learner.step_metrics(self._learner.take(step))
                metrics["policy_loss"] = metrics["loss"]
        logged = {name: metrics[name] for name in _LOGGED if name in metrics}
        return reply_metrics(played) | custom | logged


def reply_metrics(played: Sequence[Trajectory]) -> dict[str, float]:
    """Return means over a rollout's replies; a failed one counts under ``failed`` alone."""
    columns: defaultdict[str, list[float]] = defaultdict(list)
    for item in played:
        columns["failed"].append(float(not item.steps))
        if item.status != "ok":
            continue
        step = item.steps[0]
        columns["reward_mean"].append(item.reward)
        columns["score_gain"].append(float(step.notes["gain"] > 0))
        columns["valid"].append(float(step.valid))
        columns["format"].append(float(not step.format_error))
        columns["response_length"].append(float(step.sampled_tokens))
        columns["cut"].append(float(item.truncated != ""))
    return {name: sum(values) / len(values) for name, values in columns.items()}
