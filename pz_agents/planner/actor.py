"""Plays many episodes at once: reads each state, searches, and chooses a command.

A command's score is the logit of its backed-up value, less a penalty for each fruitless repeat.
An optional prior adds its log-probabilities. While exploring, the command is drawn from a softmax
of the scores, or now and then uniformly. Where wins are rare, half of the episodes also seek
commands that lead to rare sentences. Where gains are rare too, the others do not shun losses.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

import numpy as np

from pz_agents.acting.actor import Choice, Position, PriorActor, prior_metrics
from pz_agents.acting.root_prior import ActionScores, RootPrior
from pz_agents.errors import AgentError
from pz_agents.planner.checks import check_searchable
from pz_agents.planner.graph import Edge, Graph, Node
from pz_agents.planner.policy import Policy
from pz_agents.planner.replay import Episode
from pz_agents.planner.search import (
    Root,
    expand_in_environment,
    expand_in_model,
    learned_reward,
    search,
)
from pz_agents.planner.settings import PlannerSettings
from pz_agents.reader.memory import History, State
from pz_agents.search.tree import Floats
from pz_agents.worldmodel.texts import Texts
from pz_envs.textenv import TextEnv

_TEMPERATURE = 0.1
_REPEAT_PENALTY = 0.5
_REPEAT_PENALTY_WITH_MEMORY = 0.03
"""With memory the same observation is another state, in which the same command may be right."""


@dataclass(slots=True, eq=False)
class Play:
    """An episode that is being played.

    arrival: the state after the last command, until it is added to the graph.
    repeats: how often each command was played without a reward, by observation.
    turns, epsilon, seeks_novelty: the turn limit and the exploration of a training episode.
    value_floor: lower values count as this one.
    """

    episode: Episode
    history: History
    graph: Graph
    node: Node
    score: float
    arrival: State | None = None
    repeats: Counter[tuple[str, str]] = field(default_factory=Counter)
    turns: int = 0
    epsilon: float = 0.0
    seeks_novelty: bool = False
    value_floor: float = -math.inf

    def follow_last_command(self) -> None:
        """Add the last step to the graph. Only now is it known whether the episode has ended."""
        episode, state = self.episode, self.arrival
        if state is None:
            return
        child = None if episode.terminated else self.graph.visit(state, tuple(episode.lists[-1]))
        self.node.edges[episode.commands[-1]] = Edge(episode.rewards[-1], child, is_real=True)
        self.node, self.arrival = child or self.node, None


class PlannerActor(PriorActor):
    """Chooses the commands of many episodes, each in a slot, with one search over all of them.

    Args:
        explore: sample commands, and keep the finished episodes.
        prior: scores the commands at the root; see ``score_commands``.

    Attributes:
        finished: the training episodes that have ended, with their graphs.
    """

    def __init__(
        self,
        policy: Policy,
        texts: Texts,
        settings: PlannerSettings,
        *,
        slots: int,
        explore: bool,
        prior: RootPrior | None = None,
    ) -> None:
        super().__init__(texts, settings, slots, prior)
        self._policy, self._settings, self._explore = policy, settings, explore
        self._plays: dict[int, Play] = {}
        self._steps: dict[int, tuple[TextEnv | None, float]] = {}
        self.finished: list[Play] = []

    def note_step(self, slot: int, env: TextEnv | None, reward: float) -> None:
        """Keep a slot's environment and last reward for ``position``."""
        self._steps[slot] = env, reward

    def position(
        self, slot: int, observation: str, info: Mapping[str, Any], before: int | None
    ) -> Position:
        """Add a turn to the slot's episode, and return where the slot is."""
        moment = self._moment(slot, observation, info, before)
        commands, score = moment.commands, float(info["score"])
        if before is None:
            if self._settings.search == "environment":
                check_searchable(self._steps[slot][0], self._settings)
            profile = self._policy.profile
            instruction = moment.instruction if self._settings.read_instruction else ""
            history, graph = (
                History(instruction, profile.common, remembers=profile.remembers),
                Graph(),
            )
            node = graph.visit(history.observe(observation, commands), commands)
            episode = Episode(instruction, [observation], [commands])
            self._plays[slot] = Play(episode, history, graph, node, score)
        else:
            play = self._plays[slot]
            reward = learned_reward(self._steps[slot][1], score - play.score)
            play.score = score
            self._advance(play, self._texts.string(before), reward, observation, commands)
        # The collector's segments are not learned from, so states get no numbers.
        return Position(slot, 0, tuple(map(self._texts.intern, commands)), before, moment)

    def begin(self, position: Position, turns: int, stream: np.random.Generator) -> None:
        """Draw how a training episode explores."""
        play, profile = self._plays[position.slot], self._policy.profile
        play.turns = turns
        play.epsilon = stream.uniform(0, 2) * min(0.15, 0.7 / profile.turns)
        play.seeks_novelty = profile.is_sparse and stream.random() < 0.5
        if profile.is_sparse and profile.lacks_gains and not play.seeks_novelty:
            # Where failed attempts are punished, the critic learns to make none before one wins.
            play.value_floor = -profile.low

    def arrive(self, position: Position, *, terminated: bool, won: bool) -> bool:
        """Keep a training episode that has ended."""
        play = self._plays[position.slot]
        play.episode.terminated, play.episode.won = terminated, won
        if terminated or len(play.episode.commands) >= play.turns:
            play.follow_last_command()
            self.finished.append(play)
        return True

    def choose(
        self, positions: Sequence[Position], streams: Sequence[np.random.Generator]
    ) -> list[Choice]:
        """Search from all positions at once; each has a slot and a random stream of its own."""
        policy, settings = self._policy, self._settings
        plays = [self._plays[position.slot] for position in positions]
        for play in plays:
            play.follow_last_command()
        roots = [
            Root(
                play.graph,
                play.node,
                play.history,
                self._steps[position.slot][0],
                is_training=self._explore,
            )
            for play, position in zip(plays, positions, strict=True)
        ]
        policy.judge(play.node for play in plays)
        if settings.search == "environment" and not policy.profile.remembers:
            search(policy, roots, expand_in_environment, settings.expansions)
        elif settings.search == "model" and policy.can_imagine:
            search(policy, roots, expand_in_model, settings.expansions)
        opinions = self.ask_prior(positions, streams)
        return list(map(self._choose, plays, positions, opinions, streams))

    def score_commands(self, play: Play, commands: Sequence[str], opinion: ActionScores) -> Floats:
        """Return [A] the scores of the commands at the root; the highest is played."""
        node, profile = play.node, self._policy.profile
        penalty = _REPEAT_PENALTY_WITH_MEMORY if profile.remembers else _REPEAT_PENALTY
        scores = []
        for command in commands:
            value = max(node.backed_up(command, profile.discount), play.value_floor)
            share = profile.normalize(value)
            score = math.log((share + 0.01) / (1.01 - share))
            if play.seeks_novelty:
                score += math.log(node.novelty[command] + 0.01)
            scores.append(score - penalty * play.repeats[play.episode.observations[-1], command])
        return np.array(scores) + (0.0 if opinion.scores is None else opinion.scores)

    def _advance(
        self, play: Play, command: str, reward: float, observation: str, commands: tuple[str, ...]
    ) -> None:
        if not math.isfinite(reward):
            raise AgentError(f"the reward for `{command}` is {reward}; a reward must be finite")
        episode = play.episode
        play.repeats[episode.observations[-1], command] += reward <= 0
        episode.commands.append(command)
        episode.rewards.append(reward)
        episode.losses.append(1.0)
        episode.observations.append(observation)
        episode.lists.append(commands)
        play.history.add_command(command, reward)
        play.arrival = play.history.observe(observation, commands)

    def _choose(
        self, play: Play, position: Position, opinion: ActionScores, stream: np.random.Generator
    ) -> Choice:
        profile = self._policy.profile
        if not profile.remembers:
            play.graph.back_up(profile.discount, profile.low)
        commands = position.moment.commands
        scores = self.score_commands(play, commands, opinion)
        noise = 1e-6  # breaks ties
        if self._explore:
            spread = min(max(float(np.ptp(scores)), 0.2), 1.5)
            noise = 1e6 if stream.random() < play.epsilon else _TEMPERATURE * spread
        place = int(np.argmax(scores + noise * stream.gumbel(size=len(scores))))
        statistics = {"searched": float(commands[place] in play.node.edges)}
        return Choice(
            command=position.commands[place],
            policy=np.zeros(0),
            value=play.node.backed_up(commands[place], profile.discount),
            statistics=statistics | prior_metrics(opinion, None),
            thoughts=self._thoughts(opinion),
        )
