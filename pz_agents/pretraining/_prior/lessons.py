"""Lessons for a prior: states of Jericho games, each with its listed commands and the right ones.

A lesson comes from a game's walkthrough or from the best script that ``explore`` finds. A listed
command is right if it has the same effect as the script's, so `n` matches `north`. A state is left
out if no listed command is right, or if all are.
"""

import json
import math
import time
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from contextlib import closing
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Literal, NamedTuple

from pz_agents.acting.root_prior import PriorInput
from pz_agents.methods import EXPLORER
from pz_envs._formats import FORMAT_KEY, FORMAT_VERSION, check_format
from pz_envs.catalog import load_object
from pz_envs.errors import DataError
from pz_envs.files import write_atomic
from pz_envs.jericho.env import JerichoEnv

_EXPLORE_CHUNK = 20
"""Steps of ``explore`` between two looks at the clock."""


class Turn(NamedTuple):
    """One turn of a script.

    observation: what the game said before it. commands: the listed ones.
    right: indices of the listed commands that have the effect of the script's command.
    played: the first of these, or else the script's own wording.
    """

    observation: str
    commands: Sequence[str]
    right: Sequence[int]
    played: str
    reward: float


class Lesson(NamedTuple):
    """A state as a prior sees it, and the indices of its right commands."""

    state: PriorInput
    right: tuple[int, ...]

    @property
    def chance(self) -> float:
        """How often a command drawn at random is a right one."""
        return len(self.right) / len(self.state.commands)


def play_walkthrough(
    game: str, turns: int, seconds: float = math.inf, mode: Literal["quick", "exact"] = "quick"
) -> list[Turn]:
    """Return the first ``turns`` of a game's walkthrough, or as many as fit into CPU ``seconds``.

    ``mode`` is how commands are listed; see ``JerichoEnv``.
    """
    deadline = time.process_time() + seconds
    with closing(JerichoEnv(game, isolated=False)) as env:
        env.reset(seed=0, options={"expert": True})
        script = islice(iter(env.expert_action, None), turns)
        if mode == "quick":
            return list(_play_script(env, script, env.list_commands, deadline))
        with closing(_list_exactly(game)) as lists:
            return list(_play_script(env, script, partial(next, lists), deadline))


def play_explored(game: str, steps: int, seconds: float) -> list[Turn]:
    """Return the turns of the best script that ``explore`` finds; none if it scores no point.

    It explores for ``steps`` steps or CPU ``seconds``, whichever ends first. Playing the script
    again may take as long.
    """
    deadline = time.process_time() + seconds
    with closing(JerichoEnv(game, isolated=False)) as env:
        env.reset(seed=0)
        start, explorer = env.snapshot(), load_object(EXPLORER)(env)
        while explorer.steps < steps and time.process_time() < deadline:
            explorer.run(min(explorer.steps + _EXPLORE_CHUNK, steps))
        env.restore(start)
        return list(
            _play_script(env, explorer.best.script(), env.list_commands, deadline + seconds)
        )


def make_lessons(turns: Sequence[Turn], history: int) -> list[Lesson]:
    """Return the lessons of one script, each with up to ``history`` past turns."""
    past = [(turn.observation, turn.played, turn.reward) for turn in turns]
    lessons = []
    for index, turn in enumerate(turns):
        if 0 < len(turn.right) < len(turn.commands):
            shown = tuple(past[max(index - history, 0) : index])
            state = PriorInput(turn.observation, "", tuple(turn.commands), shown)
            lessons.append(Lesson(state, tuple(turn.right)))
    return lessons


def write_turns(path: Path, turns: Sequence[Turn]) -> None:
    """Write the turns of a script to a JSON file."""
    path.parent.mkdir(parents=True, exist_ok=True)
    write_atomic(path, json.dumps({FORMAT_KEY: FORMAT_VERSION, "turns": turns}))


def read_turns(path: Path) -> list[Turn]:
    """Return what ``write_turns`` wrote.

    Raises:
        DataError: the file is damaged, or a later release wrote it.
    """
    try:
        written = json.loads(path.read_text("utf-8"))
        check_format(written[FORMAT_KEY], path)
        return [Turn(*turn) for turn in written["turns"]]
    except (ValueError, KeyError, TypeError) as error:
        raise DataError(f"{path} holds no lessons ({error!r}). Delete it to play again") from None


def _list_exactly(game: str) -> Generator[Sequence[str] | None]:
    """Yield the exact list of commands at each turn of a game's walkthrough.

    It has its own environment, so that no list is made for a command that is only tried.
    """
    with closing(JerichoEnv(game, isolated=False, admissible_commands=True)) as env:
        _, info = env.reset(seed=0, options={"expert": True})
        for command in iter(env.expert_action, None):
            yield info["admissible_commands"]
            info = env.step(command)[-1]


def _play_script(
    env: JerichoEnv,
    script: Iterable[str],
    list_commands: Callable[[], Sequence[str] | None],
    deadline: float,
) -> Iterator[Turn]:
    """Yield the turns of ``script`` until the CPU time ``deadline``."""
    for command in script:
        if time.process_time() > deadline:
            return
        before = env.snapshot()
        commands = tuple(dict.fromkeys(list_commands() or ()))
        effects = []
        for candidate in commands:
            env.restore(before)
            effects.append(_take_step(env, candidate))
        observation, _ = env.restore(before)
        nothing = _Effect(env.state_key(), 0.0, False)
        effect = _take_step(env, command)
        right = [index for index, other in enumerate(effects) if other == effect != nothing]
        played = commands[right[0]] if right else command.lower()
        yield Turn(observation, commands, right, played, effect.reward)
        if effect.is_over:
            return


class _Effect(NamedTuple):
    world: str
    reward: float
    is_over: bool


def _take_step(env: JerichoEnv, command: str) -> _Effect:
    _, reward, is_over, _, _ = env.step(command)
    return _Effect(env.state_key(), float(reward), is_over)
