"""Fine-tunes a language model on the planner's episodes, in a run without a warm start.

The loss is PriorZero's (``priors/training/loss.py``). SFT imitates the targets that the policy head
takes too: the best recent episodes, without loops and detours. The policy gradient takes the played
commands of all recent episodes. The model is asked as ``zeroshot`` asks it, so the result plays
alone.
"""

from collections.abc import Iterator, Sequence
from itertools import chain, islice
from pathlib import Path
from typing import Any

import numpy as np

from pz_agents.acting.root_prior import GameKind
from pz_agents.cluster.pooled_model import PooledModel
from pz_agents.errors import ModelError
from pz_agents.models import open_model, starting_model
from pz_agents.models.protocol import LanguageModel
from pz_agents.planner.distill.settings import TeachingSettings, list_states
from pz_agents.planner.graph import Node
from pz_agents.planner.guided.weights import discounted_returns
from pz_agents.planner.lessons import RECENT_EPISODES, SelfImitation
from pz_agents.planner.policy import Policy
from pz_agents.planner.replay import Episode
from pz_agents.priors.guide_settings import WithGuide
from pz_agents.priors.language import Decision, OwnPromptPrior, load_own_prior
from pz_agents.priors.model_files import FOLDER
from pz_agents.priors.own_prompt import OwnPrompt
from pz_agents.priors.training.loss import LanguageLearner
from pz_agents.priors.training.trainer import PriorTrainer


class FineTuner(PriorTrainer):
    """Holds `language.model` in this process, and trains it in place.

    Raises:
        ModelError: the model's weights are not here to be trained.
    """

    prior: OwnPromptPrior

    def __init__(self, settings: Any, source: str, engines: PooledModel | None) -> None:
        self._options: TeachingSettings = settings.language_learner
        super().__init__(settings, source, engines)
        self._learner = LanguageLearner(
            self.model, self._options, seed=settings.seed, reduction="sum"
        )

    @classmethod
    def find_source(cls, settings: WithGuide, folder: Path, *, is_resumed: bool) -> str:
        """Return `language.model`, whatever the run of `start_from` has trained."""
        return starting_model(settings.prior_settings.model)

    def _load(self) -> LanguageModel:
        return open_model(self.source)  # no memory plan counts it

    def _build_prior(self) -> OwnPromptPrior:
        spec = self.settings.prior_settings.model
        prior = load_own_prior(spec, self.model)
        prior.writer = OwnPrompt(self.model, spec, self._options.template)
        return prior

    def draw_decisions(
        self, replay: Sequence[Episode], policy: Policy, game: GameKind, rng: np.random.Generator
    ) -> list[Decision]:
        """Draw the turns of a training step's updates from recent episodes of ``game``."""
        recent = replay[-RECENT_EPISODES:]
        imitation = SelfImitation(recent, remembers=policy.profile.remembers)
        drawn = (recent[number] for number in rng.permutation(len(recent)))
        turns = chain.from_iterable(self._decisions(one, imitation, policy, game) for one in drawn)
        return list(islice(turns, self._options.updates * self._options.batch))

    def learn(self, examples: list[Any]) -> dict[str, float]:
        """Learn from what ``draw_decisions`` returned, and return the metrics."""
        return {f"train/{name}": value for name, value in self._learner.learn(examples).items()}

    def save(self, folder: Path) -> None:
        """Write the model and its optimizer into a checkpoint's folder."""
        (folder / FOLDER).mkdir()
        self._learner.save(folder / FOLDER)

    def load(self, folder: Path) -> None:
        """Go on from ``save``."""
        self._learner.load(folder / FOLDER)

    def _decisions(
        self, episode: Episode, imitation: SelfImitation, policy: Policy, game: GameKind
    ) -> Iterator[Decision]:
        """Yield the turns that have a lesson or an advantage, while a prompt fits."""
        settings, prior = self._options, self.prior
        lessons = imitation.select_targets(episode) if settings.sft_weight else {}
        advantages = episode.rewards
        if settings.critic == "world_model":
            advantages = _estimate_advantages(episode, policy)
        for turn, prior_input in enumerate(list_states(episode, game)):
            commands, played = prior_input.commands, episode.commands[turn]
            if len(commands) < 2 or not (turn in lessons or settings.rft_weight * advantages[turn]):
                continue
            try:
                prefix = prior.prefix(prior_input)
            except ModelError:
                return
            targets = np.array([command == lessons.get(turn) for command in commands], float)
            place = commands.index(played)
            yield prior.decision(
                prefix, prior.replies(prior_input), targets, place, advantages[turn]
            )


def _estimate_advantages(episode: Episode, policy: Policy) -> list[float]:
    """Return [L] each turn's discounted return minus the critic's value of its state."""
    shown = zip(episode.states(policy.view), episode.lists[:-1], strict=False)
    nodes = [Node(state, tuple(listed), is_real=True) for state, listed in shown]
    policy.evaluate(nodes)
    returns = discounted_returns(episode.rewards, policy.profile.discount)
    return [value - max(node.q.values()) for value, node in zip(returns, nodes, strict=True)]
