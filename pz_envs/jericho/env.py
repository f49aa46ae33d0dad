"""``JerichoEnv``: a Z-machine game as a text environment.

By default the interpreter runs in a child process, because native code that hangs or crashes on a
language model's input is a matter of time; ``isolated=False`` runs it in this process, several
times faster on quick games, for commands that can be trusted. An input rule or the game's own
parser refusing a command gives ``valid`` False: the turn and score counters stood still and the
answer is one of the parsers' known refusals. A question back ("Which do you mean") counts as one.
"""

import logging
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, ClassVar, Literal

import numpy as np

from pz_envs._arguments import check_choice
from pz_envs.errors import InfraError
from pz_envs.jericho._shared_lists import find_or_search
from pz_envs.jericho._stories import find_story_and_engine
from pz_envs.jericho._verbatim import VerbatimEngine
from pz_envs.jericho.engine import HALTED, Engine, Listing, Report
from pz_envs.jericho.games import MIT_ZORK1_MD5, find_game
from pz_envs.process import Worker
from pz_envs.textenv import PARTIAL_COMMANDS, Outcome, ReplyFormat, TextEnv, World

_LOG = logging.getLogger(__name__)

_SURVEY_S = 1800.0
"""Seconds that an isolated engine may take for the survey of a story."""
_INSTRUCTION = """\
You are playing {title}, a text adventure. Each turn you read what happens and reply with one \
command for the game.
Commands are short and imperative: go north (or n), look, inventory, examine lamp, take lamp, \
open door, put lamp in box, ask man about key, wait.
Your score grows as you progress; the most you can reach is {max_score}. Saving, restoring, \
restarting and quitting are not possible.
Put the command into <action> tags, for example <action>open mailbox</action>."""


class InterpreterEnv(TextEnv):
    """A game of the Z-machine: what the environments of Jericho and TextWorld have in common.

    Args:
        engine: a class whose ``start``, ``step`` and ``load`` return a ``Report``.
        arguments: of the engine.
        isolated: run it in a child process.
        timeout_s: seconds for one call of an isolated engine.
        **options: see ``TextEnv``.
    """

    can_snapshot: ClassVar[bool] = True
    can_copy = False
    loading_s: ClassVar[float] = 0.0
    """Seconds that a call may take beyond ``timeout_s`` when it can load a game."""

    def __init__(
        self,
        engine: type[Any],
        arguments: Mapping[str, Any],
        *,
        isolated: bool,
        timeout_s: float,
        **options: Any,
    ) -> None:
        super().__init__(**options)
        self._expert: str | None = None
        self._loading_s = self.loading_s
        self._extra: dict[str, Any] = {"engine_restarts": 0}
        self._engine = None if isolated else engine(**arguments)
        self._worker: Worker | None = None
        if isolated:
            name = f"{engine.__module__}:{engine.__name__}"
            self._worker = Worker(name, arguments, timeout_s=timeout_s)

    def expert_action(self) -> str | None:
        """Return the walkthrough's next command while the episode has followed it.

        None once the episode has left it, and for a game without a walkthrough.
        """
        return None if self._outcome is None else self._expert

    def state_key(self) -> str:
        """Return a hash of the story's objects: where they are, and their attributes."""
        key: str = self._call("world")
        return key

    def close(self) -> None:
        """End the engine; ``reset`` starts another."""
        self._outcome = None
        if self._worker is not None:
            self._worker.close()
        super().close()

    def _advance(self, command: str) -> Outcome:
        assert self._outcome is not None
        if self._engine is not None:
            report = self._engine.step(command)
        else:
            report = Report(*self._call("step", command))
        return self._outcome_of(report, self._outcome.score)

    def _save(self) -> bytes:
        state: bytes = self._call("save")
        return state

    def _call(self, method: str, *arguments: Any) -> Any:
        """Call a method of the engine; named tuples arrive from a child process as lists."""
        if self._worker is None:
            return getattr(self._engine, method)(*arguments)
        resumes = method not in ("start", "load")
        limit = self._worker.timeout_s + (0 if resumes else self._loading_s)
        try:
            return self._worker.call(method, *arguments, timeout_s=limit, resumes=resumes)
        finally:
            self._extra["engine_restarts"] = self._worker.restarts

    def _outcome_of(self, report: Report, before: float) -> Outcome:
        """Return the outcome of a report after a score of ``before``."""
        text, score, over, won, accepted, self._expert, commands, partial, _ = report
        listed = None if commands is None else tuple(commands)
        extra = self._extra if partial is None else {**self._extra, PARTIAL_COMMANDS: [*partial]}
        return Outcome(text, float(score), score - before, over, won, accepted, listed, extra)


class JerichoEnv(InterpreterEnv):
    """One of the games that jericho supports.

    ``score`` is the game's own counter (it need not start at 0), ``reward`` its change in this
    step, ``success`` that the game says it is won. The episode ends when the game does, or at a
    death that it announces. ``info["extra"]["engine_restarts"]`` counts the engines that were lost.
    An error in the story file ends the episode too: then the text says so, and
    ``info["extra"]["halted"]`` is True. An isolated engine that is lost while it lists commands
    costs that list alone. Such a list is None, as is one that takes too long, and
    ``info["extra"]["partial_commands"]`` has the commands that were found so far.

    The expert is certified for ``reset(options={"expert": True})``, which plays with the seed that
    the walkthrough was recorded with; luck may break it elsewhere.

    Args:
        game: its short name, such as ``"zork1"`` (``games.GAMES``).
        story: path of the story file; None searches the data folders.
        release: 88 or 119, for Zork I only. None plays release 88 if it is here, else 119.
            A ``story`` wins over it.
        admissible_commands: list in info the commands that would change something; costs from
            milliseconds to seconds a step.
        admissible_mode: ``"exact"``, ``"fast"``, ``"wide"``, ``"quick"`` or ``"survey"``. Exact
            lists every effect. Fast lists nearly all of them in milliseconds, from the state alone.
            Wide does so with fewer trials, and adds effects that no object shows. Quick
            searches only what is new in the episode, so a list depends on those before it. Survey
            tries only what worked in one cached search along the game's walkthrough.
        fixed_seed: give the game the same random seed in every episode, as published scores do;
            otherwise the episode's seed decides it.
        isolated: run the engine in a child process, so a crash or hang costs one episode.
        timeout_s: seconds allowed for a step, and again for listing commands. A hung engine can be
            stopped only when isolated.
        verbatim: texts and endings are exactly jericho's, and hints and ``undo`` are allowed.
        reply_format: see ``TextEnv``.
        render_mode: None or ``"ansi"``.

    Raises:
        ConfigError: no such game, or jericho is not installed.
        DataError: the story file is missing, damaged, or of another release.
    """

    family: ClassVar[str] = "jericho"
    _reset_options = ("expert",)

    def __init__(
        self,
        game: str,
        *,
        story: Path | str | None = None,
        release: int | None = None,
        admissible_commands: bool = False,
        admissible_mode: Literal["fast", "exact", "quick", "survey", "wide"] = "exact",
        fixed_seed: bool = False,
        isolated: bool = True,
        timeout_s: float = 30.0,
        verbatim: bool = False,
        reply_format: ReplyFormat = "auto",
        render_mode: str | None = None,
    ) -> None:
        check_choice(
            "admissible_mode", admissible_mode, ("fast", "exact", "quick", "survey", "wide")
        )
        self.game = find_game(game)
        path, md5 = find_story_and_engine(self.game, story, release)
        super().__init__(
            VerbatimEngine if verbatim else Engine,
            {
                "story": str(path),
                "md5": md5,
                "commands": admissible_mode if admissible_commands else None,
                "timeout_s": timeout_s,
                "fixed_seed": fixed_seed,
                "defers_lists": isolated,
            },
            isolated=isolated,
            timeout_s=timeout_s * 2 + 5 if admissible_commands else timeout_s,
            reply_format=reply_format,
            render_mode=render_mode,
        )
        self._lists_commands = admissible_commands
        if admissible_commands and admissible_mode == "survey":
            self._loading_s = _SURVEY_S
        self._origin: bytes | tuple[int, bool] | None = None
        self._played: list[str] = []
        self._max_score = float(self.game.max_score)
        self._task_id = f"{game}-r119" if md5 == MIT_ZORK1_MD5 else game
        self._instruction = _INSTRUCTION.format(
            title=self.game.title, max_score=self.game.max_score
        )

    def world(self) -> World:
        """Return the game's own objects; what is read where jericho does not know the player."""
        player, objects = self._call("objects")
        if not objects:
            return super().world()
        rows = np.frombuffer(objects, "<i8").reshape(2, -1)
        return World(player, rows[0], rows[1])

    def list_commands(self) -> tuple[str, ...] | None:
        """Return the admissible commands now, by the quick mode, whatever ``info`` lists."""
        commands = self._call("list_commands")
        return None if commands is None else tuple(commands)

    def find_unlisted_commands(self, candidates: Sequence[str] | None = None) -> tuple[str, ...]:
        """Return the ``candidates``, or the exact list's commands, with an unlisted effect."""
        listed = self._outcome and self._outcome.admissible_commands
        if not listed:
            return ()
        return tuple(self._call("find_unlisted", listed, candidates) or ())

    def commands_memory(self, memory: bytes | None = None) -> bytes:
        """Return what ``list_commands`` reuses of its earlier lists, after taking ``memory``."""
        found: bytes = self._call("commands_memory", memory)
        return found

    def _call(self, method: str, *arguments: Any) -> Any:
        """Call the engine. If a list of commands may have killed it, play the episode again."""
        if self._worker is None:
            return super()._call(method, *arguments)
        moves_on = method in ("start", "load", "step")
        try:
            result = super()._call(method, *arguments)
        except InfraError as error:
            only_lists = method in ("list_commands", "search_list", "find_unlisted")
            if not (only_lists or (moves_on and self._lists_commands)):
                raise
            self._record(method, arguments)
            if self._origin is None:
                raise
            report = self._worker.call("replay", self._origin, self._played)
            self._extra["engine_restarts"] = self._worker.restarts
            _LOG.warning("%s: this turn's list of commands is lost: %s", self._task_id, error)
            if method == "search_list":
                return Listing(partial=Report(*report).partial)
            return report if moves_on else None
        self._record(method, arguments)
        return result

    def _record(self, method: str, arguments: tuple[Any, ...]) -> None:
        """Keep what a new engine needs to reach the present state."""
        if method == "step":
            self._played.append(arguments[0])
        elif method in ("start", "load"):
            self._origin, self._played = arguments if method == "start" else arguments[0], []

    def _outcome_of(self, report: Report, before: float) -> Outcome:
        if report.list_key is not None:
            listing = find_or_search(report.list_key, lambda: Listing(*self._call("search_list")))
            report = report._replace(commands=listing.commands, partial=listing.partial)
        outcome = super()._outcome_of(report, before)
        if report.over and report.text.endswith(HALTED):
            return replace(outcome, extra={**self._extra, "halted": True})
        return outcome

    def _start(self, seed: int, options: Mapping[str, Any]) -> Outcome:
        report = Report(*self._call("start", seed, bool(options.get("expert", False))))
        return self._outcome_of(report, report.score)

    def _load(self, engine: bytes, header: Mapping[str, Any]) -> None:
        self._expert = Report(*self._call("load", engine)).expert
