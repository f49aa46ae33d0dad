"""Plays many episodes at once: reads each state, searches, and chooses a command.

    score(a) = logit(Q(a)) + w log(policy(a)) - penalties for repeats and refusals

Q is the value backed up in the episode's graph, as a share of the range of returns. The policy
does not count where a plan decides. Training is ε-greedy around a softmax of the scores. In a fixed
game the kept graph explores, and a held-out episode follows the best known route. Where states
recur it explores too, and a held-out episode follows it wherever it knows a win.
"""

import math
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

import numpy as np

from pz_agents.acting.actor import RANDOM_PLAY, Choice, Position, PriorActor, prior_metrics
from pz_agents.acting.returns import learned_reward
from pz_agents.acting.root_prior import ActionScores, RootPrior
from pz_agents.errors import AgentError
from pz_agents.planner.checks import check_searchable
from pz_agents.planner.graph import Edge, Graph, Node
from pz_agents.planner.kept_graph import KeptGraph, Key, Route, checksum, hash_key, make_key
from pz_agents.planner.mcts import BlindModel, search_tree
from pz_agents.planner.notes import describe_move, describe_root
from pz_agents.planner.partial_credit import is_paid_defeat
from pz_agents.planner.policy import Policy
from pz_agents.planner.reader.memory import History, State
from pz_agents.planner.replay import Episode
from pz_agents.planner.search import (
    Root,
    expand_in_environment,
    expand_in_model,
    look_ahead,
    search,
    search_breadth_first,
)
from pz_agents.planner.settings import PlannerSettings
from pz_agents.search.tree import Floats
from pz_agents.worldmodel.texts import Texts
from pz_envs.textenv import TextEnv

_UNIFORM_SHARE = 0.05
"""Mixed into the policy, so that no command is ruled out."""

_SPREADS = (0.2, 1.5)
"""The least and the greatest range of scores that the temperature is relative to."""

_TIE_BREAK = 1e-6
_GRAPH_SHARE = 2 / 3

_LOOK_SHARE = 0.5
"""Times the share of defeats, the episodes that begin with looks. Tried on Mechanic."""


@dataclass(slots=True)
class Exploration:
    """How a training episode explores. The defaults are those of a held-out episode.

    argument_epsilon: the chance of a random command with the verb of the chosen one.
    value_floor: lower values count as this one.
    uses_policy: half of the episodes do without, so that the policy does not only imitate itself.
    optimism: the level at which it follows the kept graph; None: it does not.
    looks: those that it is still to begin with; see ``looks.py``.
    is_greedy: whether it has so far played as a held-out episode would, but for the temperature.
    is_random: whether all its commands are drawn uniformly, without a search.
    is_by_scores: whether the scores decide it, so that its return measures them.
    """

    epsilon: float = 0.0
    argument_epsilon: float = 0.0
    value_floor: float = -math.inf
    uses_policy: bool = True
    optimism: int | None = None
    looks: list[str] = field(default_factory=list)
    is_greedy: bool = True
    is_random: bool = False
    is_by_scores: bool = True


@dataclass(slots=True, eq=False)
class Play:
    """An episode that is being played.

    states: [L + 1] as the networks read them. The last is in the graph once ``node`` is its node.
    route: the turns of the best known route that it is still to follow.
    repeats: how often each command was played without a gain, by observation.
    refused: the commands that were invalid since the last valid one.
    end: the last position of a finished training episode.
    """

    episode: Episode
    history: History
    graph: Graph
    node: Node
    score: float
    states: list[State]
    route: Route
    exploration: Exploration = field(default_factory=Exploration)
    repeats: Counter[tuple[str, str]] = field(default_factory=Counter)
    refused: set[str] = field(default_factory=set)
    has_moved: bool = False
    end: Position | None = None

    @property
    def key(self) -> Key:
        """Its node in the kept graph."""
        gains = sum(reward > 0 for reward in self.episode.rewards)
        return make_key(self.node.state, self.episode.lists[-1], gains)

    def follow_last_command(self, *, is_deterministic: bool) -> None:
        """Move to the last state's node. Only now is it known whether the episode has ended."""
        episode = self.episode
        if not self.has_moved:
            return
        listed = tuple(episode.lists[-1])
        child = None if episode.terminated else self.graph.visit(self.states[-1], listed)
        if is_deterministic:
            self.node.edges[episode.commands[-1]] = Edge(episode.rewards[-1], child, is_real=True)
        self.node, self.has_moved = child or self.node, False


class PlannerActor(PriorActor):
    """Chooses the commands of many episodes, each in a slot, with one search over all of them.

    Args:
        explore: sample commands, and keep the finished episodes.
        prior: scores the commands at the root; see ``score_commands``.

    Attributes:
        finished: the training episodes that have ended, with their graphs.
        kept_graph: what training episodes explore by, if the game has one.
        looks: the commands that they may begin with.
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
        self.kept_graph: KeptGraph | None = None
        self.looks: frozenset[str] = frozenset()

    def note_step(self, slot: int, env: TextEnv | None, reward: float) -> None:
        """Keep a slot's environment and last reward for ``position``."""
        self._steps[slot] = env, reward

    def position(
        self, slot: int, observation: str, info: Mapping[str, Any], before: int | None
    ) -> Position:
        """Add a turn to the slot's episode, and return where the slot is."""
        prior_input = self._build_prior_input(slot, observation, info, before)
        commands, score, settings = prior_input.commands, float(info["score"]), self._settings
        if before is None:
            if settings.search == "environment":
                check_searchable(self._steps[slot][0], settings)
            instruction = prior_input.instruction if settings.read_instruction else ""
            history, graph = self._policy.view.begin(instruction), Graph()
            node = graph.visit(history.observe(observation, commands), commands)
            episode = Episode(instruction, [observation], [commands])
            route = self._policy.route if settings.plans else []
            self._plays[slot] = Play(episode, history, graph, node, score, [node.state], route)
        else:
            play, command = self._plays[slot], self._texts.string(before)
            reward = learned_reward(self._steps[slot][1], score - play.score)
            play.score = score
            play.refused = set() if info.get("valid", True) else {*play.refused, command}
            if play.refused and self._policy.tuning.refusal_penalty:
                reward = min(reward, 0.0)  # or it learns to forfeit a game for its partial credit
            self._advance(play, command, reward, observation, commands)
        # The planner learns from texts, so its states get no numbers.
        return Position(slot, 0, tuple(map(self._texts.intern, commands)), before, prior_input)

    def begin(self, position: Position, turns: int, rng: np.random.Generator) -> None:
        """Draw how a training episode explores."""
        play, profile, tuning = (
            self._plays[position.slot],
            self._policy.profile,
            self._policy.tuning,
        )
        how = play.exploration
        how.epsilon = rng.uniform(0, 2) * min(tuning.epsilon, tuning.random_turns / profile.turns)
        if profile.is_sparse and profile.lacks_gains:
            # Where failed attempts are punished, the critic learns to make none before one wins.
            how.value_floor = -profile.low if tuning.ignore_losses else -math.inf
            if self._settings.seeks_wins and how.value_floor > 0 and rng.random() < 0.5:
                how.value_floor = 0.0  # high costs would lift the floor above the value of a win
        how.uses_policy = rng.random() < 0.5
        how.is_greedy = not profile.is_sparse
        # One lucky argument wins some tasks, and ε alone would hardly ever try the others.
        if tuning.vary_arguments and rng.random() < tuning.vary_arguments * (1 - profile.win_rate):
            how.argument_epsilon = rng.random()
        graph = self.kept_graph
        if graph is not None and graph.has_many_starts:
            # The networks get more episodes as they win, since they alone play new states.
            if rng.random() < _GRAPH_SHARE * (1 - profile.win_rate):
                how.optimism = int(rng.integers(2))
                how.is_greedy = how.is_by_scores = False
        elif graph is not None:
            # A third returns to some turn of the best route and explores there, as in Go-Explore.
            how.optimism = (0, 1, None)[rng.integers(3)]
            end = int(rng.integers(2 * len(play.route) + 1)) if how.optimism is None else 0
            play.route = play.route[:end]
        looks = [command for command in position.prior_input.commands if command in self.looks]
        if looks and how.optimism is None and rng.random() < _LOOK_SHARE * (1 - profile.win_rate):
            count = rng.integers(min(len(looks), max(2 * turns // 3, 1))) + 1
            how.looks = [looks[index] for index in rng.permutation(len(looks))[:count]]
            how.is_greedy = how.is_by_scores = False
        elif self.random_share and how.optimism is None and rng.random() < self.random_share:
            play.exploration = Exploration(epsilon=1.0, is_random=True, is_by_scores=False)

    def arrive(self, position: Position, *, terminated: bool, won: bool) -> bool:
        """Note whether the game has ended the episode."""
        episode = self._plays[position.slot].episode
        episode.terminated, episode.won = bool(terminated), won
        if self._policy.profile.drops_credit and is_paid_defeat(episode):
            episode.rewards[-1] = 0.0
        return True

    def finish(self, position: Position) -> None:
        """Keep a training episode that has ended."""
        play, policy = self._plays[position.slot], self._policy
        play.follow_last_command(is_deterministic=policy.profile.is_deterministic)
        play.episode.keep_states(policy.view, play.states)
        play.end = position
        self.finished.append(play)

    def choose(
        self, positions: Sequence[Position], rngs: Sequence[np.random.Generator]
    ) -> list[Choice]:
        """Search from all positions at once; each has a slot and a generator of its own."""
        policy, settings = self._policy, self._settings
        plays = [self._plays[position.slot] for position in positions]
        roots = []
        for play, position in zip(plays, positions, strict=True):
            play.follow_last_command(is_deterministic=policy.profile.is_deterministic)
            play.graph.imagined_steps = 0
            if play.route and play.route[0][0] != checksum(play.episode.observations[-1]):
                play.route = []
            if not (play.route or play.exploration.is_random):
                env = self._steps[position.slot][0]
                roots.append(Root(play.graph, play.node, play.history, env, self._explore))
        policy.evaluate(play.node for play in plays)
        if settings.search == "blind":
            prior_outputs = [ActionScores()] * len(positions)
            for play in plays:
                play.node.erase_estimates()
        else:
            prior_outputs = self.ask_prior(positions, rngs)
        if settings.search == "environment" and not policy.profile.remembers:
            search(policy, roots, expand_in_environment, settings.expansions)
        elif roots and policy.profile.can_imagine:
            self._search_model(roots)
        return list(map(self._choose, plays, positions, prior_outputs, rngs))

    def _search_model(self, roots: Sequence[Root]) -> None:
        policy, settings = self._policy, self._settings
        match settings.search:
            case "model":
                search(policy, roots, expand_in_model, settings.expansions)
            case "mcts" if settings.plans:
                search_tree(policy, roots, settings.simulations)
            case "blind" if policy.profile.is_deterministic:  # a chance node needs the critic
                search_tree(policy, roots, settings.simulations, BlindModel)
            case "one-step":
                look_ahead(policy, roots)
            case "breadth-first":
                search_breadth_first(policy, roots, settings.expansions)

    def score_commands(
        self, play: Play, commands: Sequence[str], prior_output: ActionScores
    ) -> Floats:
        """Return [A] the scores of the commands at the root. Training samples by them."""
        node, how = play.node, play.exploration
        profile, tuning = self._policy.profile, self._policy.tuning
        values = [max(node.backed_up(name, profile.discount), how.value_floor) for name in commands]
        shares = np.array([profile.normalize(value) for value in values])
        scores = np.log((shares + 0.01) / (1.01 - shares))
        if how.uses_policy and node.prior and not (node.is_searched and profile.is_deterministic):
            prior = np.array([node.prior[command] for command in commands])
            prior = (1 - _UNIFORM_SHARE) * prior + _UNIFORM_SHARE / len(prior)
            scores += tuning.policy_weight * np.log(prior)
        is_known = not profile.remembers or (profile.situation and tuning.count_tries)
        penalty = tuning.repeat_penalty if is_known else tuning.repeat_penalty_with_memory
        scores -= self._penalize(play, commands, penalty)
        total: Floats = scores + (0.0 if prior_output.scores is None else prior_output.scores)
        return total

    def _penalize(self, play: Play, commands: Sequence[str], per_repeat: float) -> Floats:
        """Return [A] the penalties. In a game of costs, a repeat needs no gain to be right."""
        profile, tuning = self._policy.profile, self._policy.tuning
        repeats = [play.repeats[play.episode.observations[-1], command] for command in commands]
        if profile.situation == "list" and tuning.count_tries:
            tries = {command: count for command, count, _ in play.node.state.tries}
            repeats = [tries.get(command, 0) for command in commands]
        is_refused = np.array([command in play.refused for command in commands])
        has_costs = profile.is_dense and profile.lacks_gains
        for_repeats = np.array(repeats) * (0.0 if has_costs else per_repeat)
        penalties: Floats = for_repeats + tuning.refusal_penalty * is_refused
        return penalties

    def _follow_kept_graph(self, play: Play, commands: Sequence[str]) -> list[bool] | None:
        """Return which commands the route or the kept graph allows; None if neither decides."""
        if play.route:
            (_, command), play.route = play.route[0], play.route[1:]
            return [name == command for name in commands] if command in commands else None
        if known_command := self._find_known_win(play):
            return [name == known_command for name in commands]
        if self.kept_graph is None or play.exploration.optimism is None:
            return None
        known = self.kept_graph.find_values(play.key, play.exploration.optimism)
        if known is None:
            return None
        # The graph does not change within a step, so a repeat is penalized by any value's range.
        values = np.array([known[command] for command in commands])
        values -= self._penalize(play, commands, 1.0) * (np.ptp(values) + _TIE_BREAK)
        return list(values >= values.max() - _TIE_BREAK / 2)

    def _find_known_win(self, play: Play) -> str | None:
        """Return the command with which a held-out episode follows the kept graph to a win."""
        if self._explore or not (self._policy.known_wins and self._settings.plans):
            return None
        command, last_turn = self._policy.known_wins.get(hash_key(play.key), (None, -1))
        # Its ways have no loops, so a state that comes again has proved it wrong.
        is_loop = play.node.state[:2] in (state[:2] for state in play.states[:-1])
        return command if len(play.episode.commands) <= last_turn and not is_loop else None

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
        play.states.append(play.history.observe(observation, commands))
        play.has_moved = True

    def _choose(
        self, play: Play, position: Position, prior_output: ActionScores, rng: np.random.Generator
    ) -> Choice:
        profile, node, how = self._policy.profile, play.node, play.exploration
        if not profile.remembers:
            play.graph.back_up(profile.discount, profile.low)
        commands, route = position.prior_input.commands, play.route
        scores = self.score_commands(play, commands, prior_output)
        allowed = self._follow_kept_graph(play, commands)
        temperature = _TIE_BREAK
        if self._explore:
            temperature = self._policy.tuning.temperature * float(
                np.clip(np.ptp(scores), *_SPREADS)
            )
        if self._explore and not route and rng.random() < how.epsilon:
            scores, temperature, how.is_greedy = np.zeros(len(commands)), 1.0, False
        elif allowed is not None:
            scores = np.where(allowed, scores, -np.inf)
        place = int(np.argmax(scores + temperature * rng.gumbel(size=len(scores))))
        if allowed is None and how.argument_epsilon and rng.random() < how.argument_epsilon:
            chosen, place = place, _vary_argument(commands, place, rng)
            how.is_greedy &= place == chosen
        if how.looks and (look := how.looks.pop()) in commands:
            place = commands.index(look)
        is_searched = node.is_searched or allowed is not None
        notes = {}
        if self._explore:
            play.episode.search.append(describe_root(node, commands, profile.discount))
        else:
            notes = describe_move(node, commands[place], route, profile)
            notes["imagined_steps"] = play.graph.imagined_steps
        statistics = {"searched": float(is_searched)} | prior_metrics(prior_output, None)
        if self.random_share:
            statistics[RANDOM_PLAY] = float(how.is_random)
        return Choice(
            command=position.commands[place],
            policy=np.zeros(0),
            value=node.backed_up(commands[place], profile.discount),
            statistics=statistics,
            thoughts=self._thoughts(prior_output),
            notes=notes,
        )


def _vary_argument(commands: Sequence[str], index: int, rng: np.random.Generator) -> int:
    """Return the index of a random command that begins with the same word as that at ``index``."""
    verbs = [command.split()[:1] for command in commands]
    return int(rng.choice([other for other, verb in enumerate(verbs) if verb == verbs[index]]))
