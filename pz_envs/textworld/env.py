"""``TextWorldEnv``: TextWorld's cooking, treasure and coin games, or a story file by path.

A seed decides the game and nothing else: it picks one of ``games`` games of the split, which is
made on first use (seconds, in a process of its own) and kept in the cache. By default the
interpreter runs in a child process, since it is native code; ``isolated=False`` runs it in this
process. The score is the game's own counter, success that the game declares the end as won.
"""

import struct
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, ClassVar

from pz_envs._arguments import read_pair
from pz_envs.errors import ConfigError
from pz_envs.jericho.engine import Report
from pz_envs.jericho.env import InterpreterEnv
from pz_envs.textenv import Outcome, ReplyFormat, task_index
from pz_envs.textworld.engine import Engine
from pz_envs.textworld.games import (
    SKILLS,
    Challenge,
    Options,
    Split,
    prepare,
    read_story,
    textworld_version,
)

_MOST_GAMES = 1_000_000
_INDEX = struct.Struct("<Q")

_INSTRUCTION = """\
You are playing a text adventure made by TextWorld. Each turn you read what happens and reply with \
one command for the game.
Commands are short and imperative: look, inventory, go north, examine cookbook, open fridge, take \
coin, take apple from counter, unlock door with key, put plate on table, insert apple into fridge\
{more}.
{objective}The most you can score is {max_score}.
Put the command into <action> tags, for example <action>go north</action>."""
_COOKING = (
    ", drop knife, cook potato with oven, slice potato with knife (or chop, dice), prepare meal, "
    "eat meal"
)


class TextWorldEnv(InterpreterEnv):
    """A game of TextWorld.

    ``reward`` is the change of the score in this step. The episode ends when the game is won or
    lost. ``valid`` is False when the input rules refused the command or the game took no turn for
    it (not understood, a question back, or a command about the game such as ``score``).
    ``info["extra"]["engine_restarts"]`` counts the engines that were lost.

    Args:
        challenge: ``"cooking"``, ``"treasure"``, ``"coin"``, or ``"mixed"``: each in turn.
        game: a ``.z8`` file made by TextWorld, played instead of generated games. Its ``.json``
            beside it gives admissible commands and the expert.
        split: ``"train"``, ``"valid"`` or ``"test"``. They share no game.
        games: number of games in the split. ``reset(options={"index": i})`` picks one.
        level: level or range of levels; None is 11–20 for treasure, 105–115 for coin. See
            ``games.Options``.
        recipe: ingredients in cooking: a number or a range.
        rooms: rooms in cooking: 1, 6, 9 or 12.
        skills: skills that cooking needs; ``"drop"`` is also allowed.
        route: tell the whole route at the start of treasure and coin games.
        admissible_commands: list in info what can be done; a step takes up to 1.6 times as long.
        isolated: run the engine in a child process, so a crash or hang costs one episode.
        timeout_s: seconds allowed for a step. A hung engine can be stopped only when isolated.
        verbatim: texts are exactly TextWorld's, with its banner and blank lines.
        reply_format: see ``TextEnv``.
        render_mode: see ``TextEnv``.

    Raises:
        ConfigError: an argument is out of range, or TextWorld is not installed.
        DataError: the file of ``game`` is missing, damaged, or of another kind.
        EnvError: it is a Glulx file.
    """

    family: ClassVar[str] = "textworld"
    loading_s = 60.0  # the first game that lists commands brings TextWorld with it

    def __init__(
        self,
        challenge: Challenge = "mixed",
        *,
        game: Path | str | None = None,
        split: Split = "train",
        games: int = 100,
        level: int | Sequence[int] | None = None,
        recipe: int | Sequence[int] = (1, 3),
        rooms: int = 6,
        skills: Sequence[str] = SKILLS[:4],
        route: bool = False,
        admissible_commands: bool = False,
        isolated: bool = True,
        timeout_s: float = 30.0,
        verbatim: bool = False,
        reply_format: ReplyFormat = "auto",
        render_mode: str | None = None,
    ) -> None:
        textworld_version()
        levels = None if level is None else read_pair("level", level)
        ingredients = read_pair("recipe", recipe)
        self._set = Options(challenge, split, levels, ingredients, rooms, tuple(skills), route)
        if not 1 <= games <= _MOST_GAMES:
            raise ConfigError(f"games={games}: allowed are 1 to {_MOST_GAMES}")
        self._games = games
        self._story = None if game is None else Path(game).expanduser().absolute()
        if self._story is not None:
            read_story(self._story)
        self.task_range = range(games if self._story is None else 1)
        self._index = 0
        super().__init__(
            Engine,
            {"commands": admissible_commands, "verbatim": verbatim},
            isolated=isolated,
            timeout_s=timeout_s,
            reply_format=reply_format,
            render_mode=render_mode,
        )

    def _start(self, seed: int, options: Mapping[str, Any]) -> Outcome:
        index = task_index(options, self._games)
        self._index = index
        report, max_score, objective = self._call("start", str(self._path(index)))
        self._max_score = float(max_score)
        objective = " ".join(objective.split())
        self._instruction = _INSTRUCTION.format(
            more=_COOKING if "meal" in objective else "",
            objective=f"{objective}\n" if objective else "",
            max_score=max_score,
        )
        return self._outcome_of(Report(*report), 0.0)

    def _path(self, index: int) -> Path:
        """Return the file of a game, made now if need be, and name the task after it."""
        if self._story is not None:
            self._task_id = f"textworld/{self._story.stem}"
            return self._story
        path = prepare(self._set.spec(index))
        self._task_id = f"textworld/{path.stem}"
        return path

    def _save(self) -> bytes:
        return _INDEX.pack(self._index) + super()._save()

    def _load(self, engine: bytes, header: Mapping[str, Any]) -> None:
        (index,) = _INDEX.unpack_from(engine)
        path = self._path(index)
        self._expert = Report(*self._call("load", str(path), engine[_INDEX.size :])).expert
        self._index = index
