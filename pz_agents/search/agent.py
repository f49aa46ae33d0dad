"""``MctsAgent``: plays by searching the true simulator, the ceiling for searches that must predict.

It searches the episode's own environment, from a snapshot that is restored before it answers.
What was found below the command that it played is kept until the episode ends, if the game is where
that was found, to the byte; so a plan, once found, is followed unless a better one turns up. Random
generators are named by the turn's seed: an answer depends on its own episode's turns only.

``SimulatorModel`` is what it searches over: snapshots of a live environment in place of
predictions. No step is ever taken twice. A state that reads like one on a path as short (the same
text and score) is closed: circles and idle commands take up no steps. The reward is the gain in
score, which every family reports, whatever its own reward is.
"""

import operator
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any, ClassVar, Self

import numpy as np

from pz_agents.config import parse_settings
from pz_agents.errors import AgentError
from pz_agents.sdk.calling import CallableAgent
from pz_agents.search.mcts import (
    Expansion,
    Leaves,
    Mcts,
    PriorSettings,
    Roots,
    SearchSettings,
    add_noise,
    root_notes,
    root_statistics,
)
from pz_agents.types import Action, Trajectory, Turn
from pz_envs.errors import ConfigError
from pz_envs.seeding import generator
from pz_envs.textenv import Info, TextEnv, known_commands

NOVELTY = 0.01
"""The worth of a state that is not closed, far below any gain in score: it leads on where nothing
that is known scores, and away from endings and circles, which are worth 0."""

_NO_COMMANDS = "look"
_MOST_DESCENTS = 100_000
_BREADTH = 8.0
"""Weight of the uniform prior (``SearchSettings.c_init``): what gains is known once it was found,
so most steps look for what else there is."""


class MctsAgent(CallableAgent):
    """Monte Carlo tree search over environment snapshots, for scores.

    It plays the first command of the path with the greatest discounted gain in score, and among
    equals, such as all that neither gain nor lose, the most visited.

    Args:
        simulations: steps of the simulator a turn; descents through what is remembered are free.
        depth: longest path that is looked ahead.
        seconds: wall clock a turn, after which it answers with what it has.
        discount: of a step, below 1 so that an early gain is worth more than a late one.
        noise_weight: share of Dirichlet noise in the root's uniform prior; it decides, in place of
            the list's order, what is played while nothing within reach scores.
        candidates: random actions a state in families that list no commands.
    """

    needs_admissible_commands: ClassVar[bool] = True

    def __init__(
        self,
        *,
        simulations: int = 50,
        depth: int = 60,
        seconds: float | None = 60.0,
        discount: float = 0.95,
        noise_weight: float = 0.25,
        candidates: int = 32,
    ) -> None:
        for name, value in (("depth", depth), ("candidates", candidates)):
            if value < 1:
                raise ConfigError(f"mcts: {name} must be at least 1; got {value}")
        if not 0.0 < discount <= 1.0:
            raise ConfigError(f"mcts: discount must be above 0 and at most 1; got {discount}")
        if seconds is not None and seconds <= 0.0:
            raise ConfigError(f"mcts: seconds must be above 0, or None; got {seconds}")
        self._settings = parse_settings(
            SearchSettings, {"simulations": simulations, "c_init": _BREADTH}, "mcts"
        )
        self._seconds = seconds
        self._noise = parse_settings(PriorSettings, {"noise_weight": noise_weight}, "mcts")
        self._depth = depth
        self._discount = discount
        self._candidates = candidates
        self._roots: dict[str, State] = {}

    def act(self, turns: Sequence[Turn]) -> list[Action]:
        """Return the searched command a turn; ``look`` where there is nothing to choose from.

        Raises:
            AgentError: a turn has no environment, or one that cannot snapshot.
        """
        return [self._answer(turn) for turn in turns]

    def end(self, trajectory: Trajectory) -> None:
        """Forget the episode."""
        self._roots.pop(trajectory.key, None)

    def _answer(self, turn: Turn) -> Action:
        env = turn.episode.env
        if env is None:
            raise AgentError(
                f"mcts searches the live environment, and episode {turn.episode.key!r} has none; "
                "play it with run_episodes"
            )
        if not env.can_snapshot:
            raise AgentError(
                f"mcts cannot search {turn.episode.env_id}: it cannot snapshot; choose another "
                "agent, or another environment"
            )
        saved = env.snapshot()
        try:
            return self._search(env, turn, saved)
        finally:
            env.restore(saved)

    def _search(self, env: TextEnv, turn: Turn, saved: bytes) -> Action:
        before = self._roots.pop(turn.episode.key, None)
        following = () if before is None else before.following.values()
        model = SimulatorModel(
            env,
            generator(turn.seed, "simulator"),
            steps=self._settings.simulations,
            discount=self._discount,
            depth=self._depth,
            candidates=self._candidates,
            root=next((state for state in following if state.saved == saved), None),
        )
        root = self._roots[turn.episode.key] = model.root
        if not root.commands:
            return Action(_NO_COMMANDS, notes={"commands": 0})
        roots = model.roots()
        prior = add_noise(roots.prior, generator(turn.seed, "noise"), self._noise)
        # What is remembered was found by as many simulations a turn, and each descent adds a state.
        descents = min(self._settings.simulations * (turn.index + 1), _MOST_DESCENTS)
        settings = self._settings.model_copy(update={"simulations": descents})
        mcts = Mcts(settings, self._seconds)
        result = mcts.search(Roots(prior, roots.counts, roots.values), model)
        ranks = zip(root.gains(self._discount), result.visits, result.q, prior, strict=True)
        chosen = max(enumerate(ranks), key=operator.itemgetter(1))[0]
        notes: dict[str, Any] = {
            "commands": len(root.commands),
            "simulations": model.taken,
            "gain": root.worth,
            "value": float(result.values[0]),
            "q": float(result.q[chosen]),
            **root_notes(root.commands, result.visits, prior),
            **root_statistics(prior, result.visits),
        }
        return Action(root.commands[chosen], notes=notes)


@dataclass(slots=True, eq=False)
class State:
    """A state that the simulator was in, and what its commands are known to lead to.

    saved: the snapshot; empty where the episode ended.
    reading: what it reads like, its text and score.
    commands: none where the episode ended.
    reward: of the step that led to it.
    worth: the greatest of ``gains``; what happened comes again, since an environment that
        snapshots repeats itself exactly.
    following: what was found by playing a command, by its place in ``commands``.
    """

    saved: bytes
    reading: tuple[str, float]
    commands: tuple[str, ...]
    ended: bool = False
    reward: float = 0.0
    worth: float = 0.0
    following: dict[int, Self] = field(default_factory=dict)

    def gains(self, discount: float) -> list[float]:
        """Return, a command, the best discounted gain in score known behind it; 0 if unknown."""
        known = (self.following.get(action) for action in range(len(self.commands)))
        return [0.0 if state is None else state.reward + discount * state.worth for state in known]


class SimulatorModel:
    """An environment that can snapshot, as a ``SearchModel`` of one tree.

    The environment is left wherever the last step took it: whoever lends it restores it.

    Args:
        env: at the state where the tree begins, unless ``root`` is given; it must snapshot.
        generator: for random candidates, of which equal ones count once.
        steps: of the simulator, after which the search is over; None for as many as it takes.
        discount: as for ``MctsAgent``.
        depth: as for ``MctsAgent``; deeper states are closed.
        candidates: as for ``MctsAgent``.
        root: where to begin, with what is known of it.
    """

    def __init__(
        self,
        env: TextEnv,
        generator: np.random.Generator,
        *,
        steps: int | None = None,
        discount: float = 0.99,
        depth: int = 20,
        candidates: int = 32,
        root: State | None = None,
    ) -> None:
        if not env.can_snapshot:
            raise AgentError(
                f"{env.family} cannot snapshot, so its true simulator cannot be searched; "
                "choose an environment that can, or a search over a world model"
            )
        self._env = env
        self._generator = generator
        self._steps = steps
        self._discount = discount
        self._depth = depth
        self._candidates = candidates
        if root is None:
            saved = env.snapshot()
            text, info = env.restore(saved)
            root = State(saved, (text, float(info["score"])), self._commands(info))
        self.root = root
        self.taken = 0
        """Steps of the simulator so far."""
        self._states = {0: root}
        self._above = {0: 0}
        self._depths = {0: 0}
        self._read = {root.reading: 0}

    def roots(self) -> Roots:
        """Return the root, with a uniform prior and what it is known to be worth."""
        count = len(self.root.commands)
        return Roots.join([np.full(count, 1.0 / max(count, 1))], [self.root.worth])

    def step(self, leaves: Leaves) -> Expansion | None:
        """Say where a command leads, by playing it if that is not known; None when steps are up."""
        _, parent, action, node = (int(column[0]) for column in leaves)
        before = self._states[parent]
        after = before.following.get(action)
        if after is None:
            if self.taken == self._steps:
                return None
            after = before.following[action] = self._play(before, action)
        self._states[node], self._above[node] = after, parent
        self._depths[node] = self._depths[parent] + 1
        self._appraise(node)
        count, value = -1, 0.0
        if self._leads_on(node):
            count, value = len(after.commands), NOVELTY + after.worth
        return Expansion(
            np.array([after.reward]),
            np.array([0.0 if after.ended else self._discount]),
            np.array([value]),
            np.zeros(max(count, 0)),
            np.array([count]),
        )

    def _play(self, before: State, action: int) -> State:
        env = self._env
        env.restore(before.saved)
        command, tag = before.commands[action], env.reply_tag
        reply = command if env.reply_format == "auto" else f"<{tag}>{command}</{tag}>"
        text, _, terminated, truncated, info = env.step(reply)
        ended = terminated or truncated
        self.taken += 1
        score = float(info["score"])
        gain = score - before.reading[1]
        if ended:
            return State(b"", (text, score), (), ended, gain)
        return State(env.snapshot(), (text, score), self._commands(info), ended, gain)

    def _appraise(self, node: int) -> None:
        """Let the states above a new one know what it changes in their worth."""
        while node:
            node = self._above[node]
            state = self._states[node]
            worth = max(state.gains(self._discount))
            if worth == state.worth:
                break
            state.worth = worth

    def _leads_on(self, node: int) -> bool:
        """Whether to search below a state: one with commands, read on no path as short."""
        state, depth = self._states[node], self._depths[node]
        if not state.commands or depth >= self._depth:
            return False
        if self._read.get(state.reading, depth + 1) <= depth:
            return False
        self._read[state.reading] = depth
        return True

    def _commands(self, info: Info) -> tuple[str, ...]:
        listed = known_commands(info)
        if listed is not None:
            return tuple(listed)
        drawn = [self._env.random_action(self._generator) for _ in range(self._candidates)]
        return tuple(dict.fromkeys(command for command in drawn if command is not None))
