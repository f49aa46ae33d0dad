"""Plays a step of ``return_to_states``, around any algorithm's own program.

The step's first group starts at the game's start. The best route so far, shortened, joins it as an
episode of the kind ``replay``. Each other group starts in a state of the archive, and earns a bonus
for novelty. In a run's last steps those groups practise instead: they start at the game's start,
their episodes end where they leave the best route, and that route joins each of them.

The model samples every turn but those of a replay. Episodes keep the game's rewards. The bonus is
only a note, which ``add_bonuses`` pays out for the credit rule.
"""

import itertools
import math
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, fields, replace
from typing import Any, NamedTuple

from pz_agents.algorithms.archive import REACHED, START, Archive, Cell, list_cells, read_cell
from pz_agents.algorithms.routes import Position, Scout
from pz_agents.prompting.agents import ZeroShot
from pz_agents.protocols import Agent
from pz_agents.rollout.episode import EpisodeSpec, Resume
from pz_agents.rollout.programs import Program, RolloutContext, Task
from pz_agents.types import REPLAY, Action, Step, Trajectory, Truncation, Turn
from pz_envs._records.splits import warn_once
from pz_envs.replies import parse_reply
from pz_envs.seeding import generator
from pz_envs.textenv import Info, TextEnv

PATIENCE = 12
"""An episode ends so many turns after its last gain. Tuned on Zork I and Detective, as the next."""

PRACTICE_SHARE = 1 / 3
"""The share of a run's last steps in which no group explores."""

_BONUS, _SCOUT_TURNS = "bonus", "scout_turns"


@dataclass(frozen=True, slots=True)
class _Watch:
    """Notes the cell that each turn leads to, and ends episodes; see ``rollout.episode.Watch``.

    Attributes:
        score: at the episode's start.
        turns: what the route to that start has left of the turn limit.
        patience: turns after a gain.
        goal: the best route's score, for an episode that is to learn that route; else None.
            It is infinite where the route ends in a win.
        states: of each turn of a route that the episode must keep to; else empty.
        costs: the score that each turn of a route to a win loses; else empty.
    """

    score: float
    turns: int
    patience: int = PATIENCE
    goal: float | None = None
    states: Sequence[int | None] = ()
    costs: Sequence[float] = ()

    def note(
        self, env: TextEnv, reply: str, result: tuple[str, float, bool, bool, Info]
    ) -> Mapping[str, Any]:
        observation, _, terminated, truncated, info = result
        command = parse_reply(reply, env.reply_tag, env.reply_format).command
        live = None if terminated or truncated else env
        return {REACHED: list(read_cell(live, observation, info, [command] if command else []))}

    def find_ending(self, steps: Sequence[Step]) -> Truncation:
        if len(steps) >= self.turns:
            return "turns"
        scores = [self.score, *(step.score for step in steps)]
        is_stalled = len(steps) - scores.index(max(scores)) >= self.patience
        is_done = self.goal is not None and scores[-1] >= self.goal
        return "stopped" if is_stalled or is_done or self._has_left_route(steps) else ""

    def _has_left_route(self, steps: Sequence[Step]) -> bool:
        if not self.states:
            return False
        state = Cell(*steps[-1].notes[REACHED]).state
        return len(steps) >= len(self.states) or state != self.states[len(steps) - 1]


class _Start(NamedTuple):
    """Where a group begins. ``route`` is the best one, if it is to be replayed in the group."""

    position: Position
    watch: _Watch
    route: Sequence[str] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class _ReturningContext(RolloutContext):
    """Starts each group where ``starts`` says, and one that a program adds at the ``opening``."""

    archive: Archive
    opening: _Start
    starts: Mapping[str, _Start] = field(default_factory=dict)

    def play(
        self, specs: Iterable[EpisodeSpec], agent: Agent | None = None
    ) -> Iterator[Trajectory]:
        return map(self._add_notes, RolloutContext.play(self, map(self._move, specs), agent))

    def _move(self, spec: EpisodeSpec) -> EpisodeSpec:
        position, watch, _ = self.starts.get(spec.group_id, self.opening)
        resume = spec.resume or Resume((), position.observation, position.snapshot)
        return replace(spec, resume=replace(resume, watch=watch))

    def _add_notes(self, episode: Trajectory) -> Trajectory:
        position, watch, _ = self.starts.get(episode.group_id, self.opening)
        if not episode.steps or episode.steps[0].observation != position.observation:
            return episode
        episode = _add_note(episode, START, list(position.cell))
        if watch.goal is not None:
            # An episode that is cut must not beat the route by the costs that it was spared.
            spared = sum(watch.costs[len(episode.steps) - 1 :]) * (episode.truncated == "stopped")
            return _add_note(episode, _BONUS, -spared, turn=-1)
        bonuses = iter(self.archive.list_bonuses(list_cells(episode)))
        steps = [
            replace(step, notes={**step.notes, _BONUS: next(bonuses, 0.0)})
            for step in episode.steps
        ]
        return replace(episode, steps=tuple(steps))


class _Replayer:
    """Plays given commands as if ``agent`` had written them; ``routes`` has them by group."""

    _interleaves, _wraps = True, "_agent"

    def __init__(self, agent: ZeroShot, routes: Mapping[str, Sequence[str]]) -> None:
        self._agent, self._routes = agent, routes
        self.needs_admissible_commands = agent.needs_admissible_commands
        self.end = agent.end

    def act(self, turns: Sequence[Turn]) -> list[Action]:
        commands = (self._routes[turn.episode.group_id][turn.index] for turn in turns)
        return list(map(self._agent.quote, turns, commands))


def play_returning(
    program: Program,
    context: RolloutContext,
    tasks: Sequence[Task],
    *,
    archive: Archive,
    scout: Scout,
    first_group: str,
    is_practice: bool,
    keeps_group_size: bool = False,
) -> list[Trajectory]:
    """Play ``tasks`` by ``program``, from the states that the archive chooses.

    A group's episodes do not depend on which other tasks are played with it.

    Args:
        program: the algorithm's.
        context: its agent is a ``ZeroShot``.
        tasks: all of the step's, or a worker's share.
        archive: it is only read.
        scout: reaches the states.
        first_group: the id of the step's first group, which may be another worker's.
        is_practice: the other groups practise the best route, and do not explore.
        keeps_group_size: a replay takes the place of its group's last attempt.
    """
    assert isinstance(context.agent, ZeroShot)
    limit = context.limits.turns
    [first] = scout.follow(tasks[0], ())
    opening = _Start(first, _Watch(first.cell.score, limit))
    starts, scout_turns = {}, {}
    for task in tasks:
        before = scout.turns
        if task.group_id == first_group or (is_practice and archive.best):
            start = _start_on_route(archive, scout, task, limit, task.group_id == first_group)
        else:
            start = _start_in_cell(archive, scout, task, limit)
        starts[task.group_id] = start or opening
        scout_turns[task.group_id] = scout.turns - before

    values = {part.name: getattr(context, part.name) for part in fields(RolloutContext)}
    returning = _ReturningContext(**values, archive=archive, opening=opening, starts=starts)
    played = list(program(returning, tasks))

    routes = {group: start.route for group, start in starts.items() if start.route}
    attempt = 4 * context.group_size  # above those of R3L's further episodes
    if keeps_group_size and context.group_size > 1:
        attempt = context.group_size - 1
        for episode in [item for item in played if item.group_id in routes]:
            if episode.attempt == attempt:
                played.remove(episode)
                scout_turns[episode.group_id] += len(episode.steps)
    specs = [
        replace(task.spec(attempt), key=f"{task.group_id}/{REPLAY}", kind=REPLAY)
        for task in tasks
        if task.group_id in routes
    ]
    played += returning.play(specs, _Replayer(context.agent, routes))
    played.sort(key=lambda episode: (episode.group_id, episode.attempt))
    return [_add_note(item, _SCOUT_TURNS, scout_turns.pop(item.group_id, 0)) for item in played]


def _start_in_cell(archive: Archive, scout: Scout, task: Task, limit: int) -> _Start | None:
    cell = archive.draw(generator(task.env_seed, "return"), limit)
    if cell is None or not (path := _follow(scout, task, cell, len(cell.route))):
        return None
    position = path[-1]._replace(cell=path[-1].cell._replace(gain=cell.gain))
    return _Start(position, _Watch(cell.score, limit - len(cell.route)))


def _start_on_route(
    archive: Archive, scout: Scout, task: Task, limit: int, is_first: bool
) -> _Start | None:
    if archive.best is None or not (path := _follow(scout, task, archive.best)):
        return None
    if is_first and not archive.is_shortened:
        path = scout.shorten(path, PATIENCE, must_win=archive.ends_in_win)
    first, *later = (position.cell for position in path)
    scores = [cell.score for cell in (first, *later)]
    peaks = itertools.accumulate(scores, max)
    longest_wait = max(len(list(turns)) for _, turns in itertools.groupby(peaks))
    watch = _Watch(first.score, limit, max(PATIENCE, longest_wait), later[-1].score)
    if archive.ends_in_win:
        costs = [max(before - after, 0.0) for before, after in itertools.pairwise(scores)]
        watch = replace(watch, goal=math.inf, costs=costs)
    if not is_first:  # the turns after a mistake would only blur its blame
        watch = replace(watch, states=[cell.state for cell in later])
    return _Start(path[0], watch, later[-1].route)


def _follow(scout: Scout, task: Task, cell: Cell, skipped: int = 0) -> list[Position]:
    """Return the positions along a cell's route; none if the route leads elsewhere."""
    path = scout.follow(task, cell.route, skipped)
    reached = path[-1].cell
    if (reached.score, reached.state, reached.route) == (cell.score, cell.state, cell.route):
        return path
    warn_once(
        f"the same commands led to another state in {task.env_id}, so the game has chance. Groups "
        "that cannot return to their state start at the game's start"
    )
    return []


def _add_note(episode: Trajectory, name: str, value: Any, turn: int = 0) -> Trajectory:
    """Return an episode with one more note on a turn, unless ``value`` is empty."""
    if not (episode.steps and value):
        return episode
    steps = list(episode.steps)
    steps[turn] = replace(steps[turn], notes={**steps[turn].notes, name: value})
    return replace(episode, steps=tuple(steps))


def add_bonuses(episode: Trajectory) -> Trajectory:
    """Return an episode whose rewards include its bonuses for novelty, and its spared costs."""
    bonuses = [step.notes.get(_BONUS, 0.0) for step in episode.steps]
    if not any(bonuses):
        return episode
    steps = (
        replace(step, reward=step.reward + bonus)
        for step, bonus in zip(episode.steps, bonuses, strict=True)
    )
    return replace(episode, steps=tuple(steps), reward=episode.reward + sum(bonuses))


def has_returned(episode: Trajectory) -> bool:
    """Return whether an episode began later than at the game's start."""
    notes = episode.steps[0].notes if episode.steps else {}
    return START in notes and bool(Cell(*notes[START]).route)


def count_scout_turns(episode: Trajectory) -> int:
    """Return the turns of a group that are in none of its episodes; one of these has the count."""
    return int(episode.steps[0].notes.get(_SCOUT_TURNS, 0)) if episode.steps else 0
