"""``Archive``: takes the explorer's steps, and keeps the states that are worth returning to."""

import random
import zlib
from collections import Counter, deque
from collections.abc import Callable, Generator, Hashable, Iterable
from typing import TYPE_CHECKING

from pz_agents.baselines.explore._offers import Offers
from pz_agents.baselines.explore._position import Commands, Position
from pz_agents.baselines.explore.knowledge import ANSWERS, Knowledge, State, bits
from pz_agents.errors import AgentError
from pz_envs.textenv import TextEnv

if TYPE_CHECKING:
    from pz_agents.baselines.explore.prior import Adviser

_UNIFORM = 0.25
"""Share of a uniform choice in these weights, so that the prior rules nothing out."""


class Archive:
    """The best position for each place and score, and the best one behind each event.

    Args:
        env: just reset; it must snapshot.
        prior: weighs commands, and is taught those that discover something.
        past: ``lists`` of a run that is made again; they need not be searched for.

    Attributes:
        steps: of the environment so far.
        checksum: of all observations so far.
        last_discovery: the step that last brought about something new, or the best score.
        best: the state with the greatest score, and of those the one with the shortest script.
        recent: positions behind a new event or answer, the newest last.
        offers: which of the listed commands were never given, and which only kill.
        lists: of commands, in the order that they were asked for.

    Raises:
        AgentError: the environment cannot snapshot, or lists no commands.
    """

    def __init__(self, env: TextEnv, prior: Adviser | None, past: Iterable[Commands]) -> None:
        if not env.can_snapshot:
            raise AgentError(f"explore cannot search {env.family}: it cannot snapshot")
        self._env, self._prior, self._past = env, prior, deque(past)
        saved, world = env.snapshot(), env.world()
        text, info = env.restore(saved)
        self.instruction = str(info["instruction"])
        self.knowledge = Knowledge(world)
        self.steps = self.last_discovery = 0
        self.checksum = zlib.crc32(text.encode())
        self.best = self.knowledge.first_state(text, float(info["score"]))
        self.recent: deque[Position] = deque(maxlen=200)
        self.lists: list[Commands] = []
        self.offers = Offers(self._merit)
        self._live = Position(self.best, world, saved)
        self._cells: dict[Hashable, Position] = {"start": self._live}
        self._chosen: Counter[Hashable] = Counter()
        self.commands(self._live)

    def step(self, at: Position, command: str) -> Generator[None, None, Position]:
        """Give a command at a position that is kept or the last, and learn from it; yields once."""
        env, knowledge, old = self._env, self.knowledge, at.state
        self._return_to(at)
        tag, bare = env.reply_tag, env.reply_format == "auto"
        text, _, over, cut, info = env.step(command if bare else f"<{tag}>{command}</{tag}>")
        over = over or cut
        self.steps += 1
        self.checksum = zlib.crc32(text.encode(), self.checksum)
        score, depth = float(info["score"]), old.depth + 1
        state = State(text, score, old.place, old.facts, old, command, depth, over)
        after = self._live = Position(state, env.world())
        self.offers.note_step(at, command, killed=over and score <= old.score)
        if knowledge.learn(state, at.world, after.world) or score > self.best.score:
            self.last_discovery = self.steps
            if self._prior is not None and at.commands and command in at.commands:
                self._prior.teach(old.text, [*at.commands], command)
        if (score, -depth) > (self.best.score, -self.best.depth):
            self.best = state
        if not over:
            if state.place == old.place and (state.new or (state.unheard and not state.lost)):
                self.recent.append(self.keep(after))
            for key in ((state.place, score), *bits(state.events & ~old.facts)):
                if key not in self._cells or self._merit(after) > self._merit(self._cells[key]):
                    self._cells[key] = self.keep(after)
        yield
        return after

    def keep(self, position: Position) -> Position:
        """Return the last position with its snapshot, or one that was kept before."""
        if not position.saved:
            assert position is self._live
            position.saved = self._env.snapshot()
        return position

    def commands(self, position: Position) -> Commands:
        """Return the admissible commands at a position, answers to a question, and ``wait``.

        Those that have only ever killed are left out.
        """
        if position.commands is None:
            listed = self._past.popleft() if self._past else self._list(position)
            self.lists.append(listed)
            if self.knowledge.revised:
                listed = {x: weight for x, weight in listed.items() if not self.offers.is_deadly(x)}
            position.commands = listed
            self.offers.note_list(position, listed)
        return position.commands

    def draw(self, dice: random.Random, weight: Callable[[Hashable, int], float]) -> Position:
        """Return a position by a weight of its key and rank; less often one drawn before."""
        keys = sorted(self._cells, key=lambda key: self._merit(self._cells[key]), reverse=True)
        traps = {number for number, place in self.knowledge.places.items() if place.is_trap()}
        # The points of a trap are no use while there is no way out.
        keys.sort(key=lambda key: (state := self._cells[key].state).caught or state.place in traps)
        weights = [weight(key, n) / (1 + self._chosen[key]) ** 2 for n, key in enumerate(keys)]
        (key,) = dice.choices(keys, weights)
        self._chosen[key] += 1
        return self._cells[key]

    def behind(self, events: int) -> list[Position]:
        """Return the best position behind each of some events."""
        return [self._cells[event] for event in bits(events) if event in self._cells]

    def earlier(self, state: State, depth: int) -> Position:
        """Return the last archived position among the first ``depth`` steps to a state."""
        kept = {position.state: position for position in self._cells.values()}
        return next(kept[each] for each in state.path()[depth::-1] if each in kept)

    def _merit(self, position: Position) -> tuple[float, float]:
        state = position.state
        facts = state.facts.bit_count() + 2 * self.knowledge.held(state)
        return state.score, facts - state.depth / 5

    def _return_to(self, position: Position) -> None:
        if self._live is not position:
            self._env.restore(position.saved)
            self._live = position

    def _list(self, position: Position) -> Commands:
        self._return_to(position)
        listed = self._env.list_commands()
        if listed is None and not self.steps:
            raise AgentError(
                f"{self._env.family} lists no commands; make it with admissible_commands=True "
                "if it has that argument, else choose another agent, such as mcts"
            )
        answers = ANSWERS if position.state.asks else ()
        commands = dict.fromkeys((*(listed or ()), *answers, "wait"), 1.0)
        if self._prior is not None:
            shares = self._prior.advise(position.state.text, [*commands])
            for command, share in zip(commands, shares, strict=True):
                commands[command] = _UNIFORM + (1 - _UNIFORM) * len(shares) * share
        return commands
