"""``Explorer``: returns to a state of its archive and plays on from there, again and again.

That is Go-Explore (Ecoffet et al., 2021) with something better than random commands behind the
return: lines of play by rules that it has learned (``line.py``), and, the more the longer these
discover nothing, small tree searches and the listed commands that were never given. No game is
known beforehand, and no setting is of one game.
"""

import heapq
import itertools
import json
import math
import random
import time
from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any, Self

from pz_agents.baselines.explore._position import Commands, Position
from pz_agents.baselines.explore.archive import Archive
from pz_agents.baselines.explore.knowledge import State, share_a_name
from pz_agents.baselines.explore.line import Line
from pz_agents.errors import AgentError
from pz_envs._formats import FORMAT_KEY, FORMAT_VERSION, check_format
from pz_envs.files import write_atomic
from pz_envs.seeding import derive_seed
from pz_envs.textenv import TextEnv

if TYPE_CHECKING:
    from pz_agents.baselines.explore.prior import Adviser

_TREE_STEPS, _BRANCHES = 48, 4
"""Steps of one tree search, and commands that it tries in a state."""
_UNTRIED = 24
"""Most commands that it gives in a row for the first time at their place."""


class Explorer:
    """Explores the episode that ``env`` is at the beginning of.

    Args:
        env: just reset; it must snapshot. Others may play it between two calls of ``run``.
        seed: of the explorer's own choices.
        prior: weighs what to try, and so where to go on.
        past: for ``load``, the lists of commands of the run that is made again.

    Raises:
        AgentError: the environment cannot snapshot, or lists no commands.
    """

    def __init__(
        self,
        env: TextEnv,
        seed: int = 0,
        prior: Adviser | None = None,
        *,
        past: Iterable[Commands] = (),
    ) -> None:
        self._env, self._seed = env, seed
        self._dice = random.Random(derive_seed(seed, "explore"))
        self._archive = Archive(env, prior, past)
        self._course = self._explore()
        self._left_at, self._memory = env.snapshot(), env.commands_memory()

    @property
    def steps(self) -> int:
        """Steps of the environment so far, also those that were taken back."""
        return self._archive.steps

    @property
    def best(self) -> State:
        """The state with the greatest score, and of those the one with the shortest script."""
        return self._archive.best

    def run(self, steps: int, seconds: float | None = None) -> State:
        """Explore until ``steps`` steps were taken in all, or for some seconds; return ``best``.

        It makes no difference whether steps are taken in one call or in several.
        """
        deadline = math.inf if seconds is None else time.monotonic() + seconds
        self._env.restore(self._left_at)
        self._env.commands_memory(self._memory)
        while self.steps < steps and time.monotonic() < deadline:
            next(self._course)
        self._left_at, self._memory = self._env.snapshot(), self._env.commands_memory()
        return self.best

    def chat(self) -> list[dict[str, str]]:
        """Return the way to ``best`` as the ``messages`` of a demonstration (``pz_envs.demos``)."""
        said = [("system", self._archive.instruction)] if self._archive.instruction else []
        for before, state in itertools.pairwise(self.best.path()):
            said += [("user", before.text), ("assistant", state.command)]
        return [{"role": role, "content": content} for role, content in said]

    def save(self, path: Path | str, **about: Any) -> None:
        """Write the best script, and all that ``load`` needs, to a JSON file.

        Args:
            path: of the file; it is replaced as a whole or not at all.
            **about: what else to write of the episode.
        """
        found = {"score": self.best.score, "steps": self.steps, "commands": self.best.script()}
        resume = {
            "seed": self._seed,
            "lists": self._archive.lists,
            "memory": self._memory.decode(),
            "revised": self._archive.knowledge.revised,
            "checksum": self._archive.checksum,
        }
        write_atomic(
            path, json.dumps({**about, FORMAT_KEY: FORMAT_VERSION, **found, "resume": resume})
        )

    @classmethod
    def load(
        cls,
        env: TextEnv,
        path: Path | str,
        prior: Adviser | None = None,
        *,
        check: Callable[[dict[str, Any]], None] = lambda _: None,
    ) -> Self:
        """Return the explorer that ``save`` wrote, by taking its steps again.

        Args:
            env: just reset with the seed that it had then.
            path: of the file.
            prior: as it was at the start; it is taught the same again.
            check: is given the file's content before any step, and may raise.

        Raises:
            AgentError: the episode is another one, or ``save`` did not write the file.
            DataError: a later release wrote it.
        """
        try:
            written = json.loads(Path(path).read_text())
            check_format(written.get(FORMAT_KEY), path)
            resume = written["resume"]
            check(written)
            expected, checksum = (written["commands"], written["score"]), resume["checksum"]
            past = [dict(commands) for commands in resume["lists"]]
        except (ValueError, KeyError, TypeError, AttributeError) as error:
            raise AgentError(f"{path} is no explorer's file ({error!r}); move it away") from None
        explorer = cls(env, resume["seed"], prior, past=past)
        explorer._archive.knowledge.revised = resume.get("revised", False)
        explorer.run(written["steps"])
        # Earlier formats summed texts that had status lines in them; their best script decides.
        by_script = FORMAT_KEY not in written and explorer.best.depth > 0
        same_texts = by_script or explorer._archive.checksum == checksum
        if (explorer.best.script(), explorer.best.score) != expected or not same_texts:
            raise AgentError(
                f"{path} is of another episode or another version of pz; reset the environment "
                "with its seed, or move the file away"
            )
        explorer._memory = resume["memory"].encode()
        return explorer

    def _explore(self) -> Iterator[None]:
        """Share the steps among the ways to go on; yields after each."""
        ways = (
            self._from_best,
            self._from_rare,
            self._from_earlier,
            self._combine,
            self._search_tree,
            *[self._try_untried] * self._archive.knowledge.revised,
        )
        spent = [0.0] * len(ways)
        while True:
            way, before = spent.index(min(spent)), self.steps
            yield from ways[way]()
            stale = (self.steps - self._archive.last_discovery) / 150
            shares = (3, 3, 4, 1, min(0.5 + stale, 10), min(1 + 2 * stale, 10))
            spent[way] += (1 + self.steps - before) / shares[way]

    def _draw_good(self, sharpness: float = 2) -> Position:
        return self._archive.draw(self._dice, lambda _, rank: (rank + 3) ** -sharpness)

    def _from_best(self) -> Iterator[None]:
        return Line(self._archive, self._dice, self._draw_good()).play()

    def _from_rare(self) -> Iterator[None]:
        """Go on behind an event that few lines have had."""

        def rarity(key: Hashable, _: int) -> float:
            lines_with = self._archive.knowledge.lines_with
            return (1 + lines_with[key]) ** -3 if isinstance(key, int) else 1e-6

        start = self._archive.draw(self._dice, rarity)
        return Line(self._archive, self._dice, start).play(brief=self._dice.random() < 0.8)

    def _from_earlier(self) -> Iterator[None]:
        """Do better with what is known now: the best line may have burnt its lamp down."""
        state = self._draw_good().state
        depth = max(0, int(state.depth * self._dice.uniform(-0.5, 1)))
        return Line(self._archive, self._dice, self._archive.earlier(state, depth)).play()

    def _combine(self) -> Iterator[None]:
        """Let one line win the points of two: of a good one, and of one that has others."""
        archive = self._archive
        others = archive.behind(archive.knowledge.all["scored"] & ~archive.best.facts)
        if others:
            first, second = self._dice.sample([self._draw_good(4), self._dice.choice(others)], 2)
            yield from Line(archive, self._dice, first).catch_up(second.state)

    def _try_untried(self) -> Iterator[None]:
        """Give commands that were never given at their place, each from a state that lists it.

        Lines pass over commands of a verb that seldom helps, and may never meet that state again.
        """
        archive, knowledge, dice = self._archive, self._archive.knowledge, self._dice
        untried = archive.offers.untried
        draws = {key: knowledge.promise(*key) * dice.uniform(0.3, 1) for key in untried}
        for place, command in heapq.nlargest(_UNTRIED, draws, key=draws.__getitem__):
            at = untried[place, command]
            after = yield from archive.step(at, command)
            state = after.state
            knowledge.count_trial(place, command, state.new)
            is_worth_it = state.unheard or state.score > at.state.score or not state.lost
            if state.new and is_worth_it and not state.over:
                yield from Line(archive, dice, archive.keep(after)).look_around()
                return

    def _search_tree(self) -> Iterator[None]:
        """Search below a good or a new state, also through steps that a line would take back."""
        archive, dice = self._archive, self._dice
        root = (
            archive.recent.pop() if archive.recent and dice.random() < 0.6 else self._draw_good(1)
        )
        leaves, seen, end = [root], {_key(root)}, self.steps + _TREE_STEPS
        tried: Counter[tuple[int, str]] = Counter()
        while leaves and self.steps < end:
            node, children = leaves.pop(), []
            for command in self._branches(node, tried):
                tried[node.state.place, command] += 1
                after = yield from archive.step(node, command)
                archive.knowledge.count_trial(node.state.place, command, after.state.new)
                # What looks the same may differ in a counter that nobody sees.
                if not after.state.over and (_key(after) not in seen or dice.random() < 0.2):
                    seen.add(_key(after))
                    children.append(archive.keep(after))
            leaves += sorted(reversed(children), key=lambda child: _interest(child.state))

    def _branches(self, node: Position, tried: Counter[tuple[int, str]]) -> list[str]:
        """Draw commands: every verb alike, rather promising ones and those about the last thing."""
        commands, place = self._archive.commands(node), node.state.place
        verbs = Counter(command.split()[0] for command in commands)

        def draw(command: str) -> float:
            weight = commands[command] / verbs[command.split()[0]] / (1 + tried[place, command])
            weight *= 1 + 10 * self._archive.knowledge.promise(place, command)
            return self._dice.expovariate(weight * 3 ** share_a_name(command, node.state.command))

        return heapq.nsmallest(_BRANCHES, commands, key=draw)


def _key(position: Position) -> tuple[str, bytes, bytes]:
    _, holders, attributes = position.world
    return position.state.text, holders.tobytes(), attributes.tobytes()


def _interest(state: State) -> tuple[float, bool, bool, bool]:
    return state.score, state.new, bool(state.events) or not state.lost, state.unheard
