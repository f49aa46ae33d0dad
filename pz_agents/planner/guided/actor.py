"""The actors whose search in the world model of text is guided by a prior.

    score(a) = the planner's score(a) + w log((1 - e) prior(a) + e / A)

The state lists A commands, and e is small. The prior is of one of two sorts:

- One that reads the situation: softmax(s / prior_temperature) of the model's zero-shot scores, or
  of PriorZero's head (``situation_prior.py``). It is asked at the root only, and there it also
  decides which edges the search expands.
- The planner's learned prior (``learned_prior.py``); it counts unless a plan decides. The policy
  head adds to its logits what the state and the past tell, and decides which edges are expanded.

The run measures the weight w, so a prior that misleads is turned off: PriorZero in validation tasks
(``validated_search.py``), and the planner by discounted return (``weights.py``). A planner
that `is_plain` measures it by undiscounted return, and its prior leaves the edges alone.
"""

import statistics
from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

import numpy as np

from pz_agents.acting.actor import Choice, Position
from pz_agents.acting.choice_notes import WARM_START_NOTE, describe_parts
from pz_agents.acting.root_prior import ActionScores
from pz_agents.planner.actor import PlannerActor, Play
from pz_agents.planner.guided.settings import GuidedPlannerSettings
from pz_agents.planner.guided.weights import PriorWeights, discounted_returns
from pz_agents.planner.policy import Policy
from pz_agents.planner.policy_head import TextPrior
from pz_agents.planner.profile import Profile
from pz_agents.planner.replay import Episode
from pz_agents.planner.warm_start.actor import WarmPrior
from pz_agents.planner.warm_start.policy import WarmPolicy
from pz_agents.search.mcts import softmax
from pz_agents.search.tree import Floats
from pz_agents.worldmodel.texts import Texts

_UNIFORM_SHARE, _LEARNED_UNIFORM_SHARE = 0.05, 0.001
"""Mixed into the prior, so that no command is ruled out. A learned one ranks unlikely ones too."""

_FAILURE_PENALTY = 10.0
"""Nats that a learned prior takes from a command for each time it has failed in this episode."""


class GuidedPlannerActor(PlannerActor):
    """Adds weighted zero-shot scores to the planner's. The other arguments are the planner's.

    Attributes:
        returns: the weight and the return of each training episode that has ended.
    """

    def __init__(
        self,
        policy: Policy,
        texts: Texts,
        settings: GuidedPlannerSettings,
        weights: PriorWeights,
        **kwargs: Any,
    ) -> None:
        super().__init__(policy, texts, settings, **kwargs)
        self._weights, self._temperature = weights, settings.prior_temperature
        self._drawn: dict[int, float] = {}
        self.returns: list[tuple[float, float]] = []

    def begin(self, position: Position, turns: int, rng: np.random.Generator) -> None:
        """Also draw the prior's weight in a training episode."""
        super().begin(position, turns, rng)
        self._drawn[position.slot] = self._weights.draw(rng)

    def finish(self, position: Position) -> None:
        """Also note the episode's return."""
        super().finish(position)
        discount = 1.0 if self._policy.is_plain else self._policy.profile.discount
        value = discounted_returns(self.finished[-1].episode.rewards, discount)[0]
        if self.finished[-1].exploration.is_by_scores:
            self.returns.append((self._drawn[position.slot], value))

    def ask_prior(
        self, positions: Sequence[Position], rngs: Sequence[np.random.Generator]
    ) -> list[ActionScores]:
        """Return the prior's weighted log-probs. It is not asked where it could change nothing."""
        weights = self._weigh(positions)
        asked = [n for n, weight in enumerate(weights) if weight and len(positions[n].commands) > 1]
        answers = super().ask_prior([positions[n] for n in asked], [rngs[n] for n in asked])
        prior_outputs = [ActionScores()] * len(positions)
        for number, answer in zip(asked, answers, strict=True):
            prior_outputs[number] = answer
            if answer.scores is not None:
                scores = weights[number] * _smoothed_log(softmax(answer.scores / self._temperature))
                prior_outputs[number] = replace(answer, scores=scores)
                if not self._policy.is_plain:
                    self._guide_search(positions[number], scores)
        return prior_outputs

    def _guide_search(self, position: Position, scores: Floats) -> None:
        """Let the search expand a root's edges by the product of the policy and the prior."""
        node, commands = self._plays[position.slot].node, position.prior_input.commands
        policy = _smoothed_log(np.array([node.prior.get(command, 0.0) for command in commands]))
        node.root_prior = dict(zip(commands, softmax(policy + scores).tolist(), strict=True))

    def _weigh(self, positions: Sequence[Position]) -> list[float]:
        best = self._weights.best
        return [self._drawn.get(position.slot, best) for position in positions]


class LearnedPriorActor(GuidedPlannerActor):
    """Adds the weighted log-probs of a ``learned`` prior; ``alone``: it plays by them alone."""

    def __init__(self, *args: Any, learned: TextPrior, alone: bool = False, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self._learned, self._is_alone = learned, alone

    def ask_prior(
        self, positions: Sequence[Position], rngs: Sequence[np.random.Generator]
    ) -> list[ActionScores]:
        """Return the prior's weighted log-probs, less the penalties for failures."""
        if not positions:
            return []
        plays = [self._plays[position.slot] for position in positions]
        lists = [position.prior_input.commands for position in positions]
        log_probs = self._learned([play.node.state for play in plays], lists).double().numpy()
        rows = np.split(log_probs, np.cumsum([*map(len, lists)])[:-1])
        weights = [1.0] * len(plays) if self._is_alone else self._weigh(positions)
        prior_outputs = []
        for play, commands, row, weight in zip(plays, lists, rows, weights, strict=True):
            scores = _smoothed_log(softmax(row), _LEARNED_UNIFORM_SHARE)
            failures = _count_failures(play.episode, commands, self._policy.profile)
            prior_outputs.append(ActionScores(weight * (scores - _FAILURE_PENALTY * failures)))
        return prior_outputs

    def score_commands(
        self, play: Play, commands: Sequence[str], prior_output: ActionScores
    ) -> Floats:
        """Return [A] the scores of the commands at the root. Training samples by them."""
        if self._is_alone and prior_output.scores is not None:
            return prior_output.scores
        has_plan = play.node.is_searched and self._policy.profile.is_deterministic
        return super().score_commands(play, commands, ActionScores() if has_plan else prior_output)


class NotingActor(GuidedPlannerActor):
    """Also notes the warm start's probabilities for a replay, even where its weight is 0."""

    def __init__(self, *args: Any, warm_policy: WarmPolicy, slots: int) -> None:
        super().__init__(*args, slots=slots, explore=False, prior=WarmPrior(warm_policy))
        self._noted_prior = WarmPrior(warm_policy)

    def choose(
        self, positions: Sequence[Position], rngs: Sequence[np.random.Generator]
    ) -> list[Choice]:
        """Search from all positions at once."""
        return list(map(self._add_note, positions, super().choose(positions, rngs)))

    def _add_note(self, position: Position, choice: Choice) -> Choice:
        state = position.prior_input
        probs = {WARM_START_NOTE: self._noted_prior.predict(state)}
        shown = [n for n, name in enumerate(state.commands) if name in choice.notes["values"]]
        note = describe_parts(state, ActionScores(), probs, shown)
        return replace(choice, notes={**choice.notes, **note})


def _smoothed_log(prior: Floats, share: float = _UNIFORM_SHARE) -> Floats:
    return np.log((1 - share) * prior + share / len(prior))


def _count_failures(episode: Episode, commands: Sequence[str], profile: Profile) -> Floats:
    """Return [A] how often each command gained nothing in this situation, or lost in any.

    Where every turn has a cost, only a higher one than usual is a loss.
    """
    situations: Sequence[object] = episode.observations
    if profile.situation == "list":
        situations = [*map(frozenset, episode.lists)]
    usual = min(statistics.median(episode.rewards or [0]), 0)
    failures = Counter(
        command
        for situation, command, reward in zip(
            situations, episode.commands, episode.rewards, strict=False
        )
        if reward < usual or (reward <= 0 and situation == situations[-1])
    )
    return np.array([failures[command] for command in commands], float)
