"""Fine-tunes a language model on the planner's episodes, in a run without a warm start.

The loss is PriorZero's (``priors/training/loss.py``). SFT imitates the targets that the policy head
takes too: the best recent episodes, without loops and detours. The policy gradient takes the played
commands of all recent episodes. The model is asked as ``zeroshot`` asks it, so the result plays
alone.
"""

from collections.abc import Iterator, Sequence
from itertools import chain, islice
from pathlib import Path

import numpy as np

from pz_agents.acting.root_prior import GameKind
from pz_agents.errors import ModelError
from pz_agents.models import open_model, starting_model
from pz_agents.planner.distill.settings import TeachingSettings, list_states, load_own_prior
from pz_agents.planner.graph import Node
from pz_agents.planner.guided.weights import discounted_returns
from pz_agents.planner.lessons import RECENT_EPISODES, SelfImitation
from pz_agents.planner.policy import Policy
from pz_agents.planner.replay import Episode
from pz_agents.policy_records.play import write_play_record
from pz_agents.priors.language import Decision
from pz_agents.priors.model_files import FOLDER
from pz_agents.priors.own_prompt import OwnPrompt


class FineTuner:
    """Holds the language model ``spec``, and trains it in place.

    Attributes:
        prior: scores commands with the newest weights.
        first_step: the training step from which on it is to learn.

    Raises:
        ModelError: the model's weights are not here to be trained.
    """

    def __init__(self, spec: str, settings: TeachingSettings, seed: int) -> None:
        from pz_agents.priors.training.loss import LanguageLearner

        model = open_model(starting_model(spec))
        self.prior = load_own_prior(spec, model)
        self.prior.writer = OwnPrompt(model, spec, settings.template)
        self._settings, self.first_step = settings, settings.first_step
        self._learner = LanguageLearner(model, settings, seed=seed, reduction="sum")

    def learn(
        self,
        replay: Sequence[Episode],
        policy: Policy,
        game: GameKind,
        random: np.random.Generator,
    ) -> dict[str, float]:
        """Take a training step's updates on recent episodes of ``game``, and return the metrics."""
        settings, recent = self._settings, replay[-RECENT_EPISODES:]
        imitation = SelfImitation(recent, remembers=policy.profile.remembers)
        drawn = (recent[number] for number in random.permutation(len(recent)))
        turns = chain.from_iterable(self._decisions(one, imitation, policy, game) for one in drawn)
        decisions = [*islice(turns, settings.updates * settings.microbatch * settings.accumulate)]
        return {f"train/{name}": value for name, value in self._learner.learn(decisions).items()}

    def save(self, folder: Path) -> None:
        """Write the model, with how it plays, and its optimizer into a checkpoint's folder."""
        (folder / FOLDER).mkdir()
        self._learner.save(folder / FOLDER)
        write_play_record(folder / FOLDER / "model", self.prior.writer.record)

    def load(self, folder: Path) -> None:
        """Go on from ``save``."""
        self._learner.load(folder / FOLDER)

    def _decisions(
        self, episode: Episode, imitation: SelfImitation, policy: Policy, game: GameKind
    ) -> Iterator[Decision]:
        """Yield the turns that have a lesson or an advantage, while a prompt fits."""
        settings, prior = self._settings, self.prior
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
