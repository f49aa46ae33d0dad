"""One TextWorld game in one interpreter: start, step, save, load, and the expert's next command.

``Engine`` runs the story file in jericho's Frotz and speaks only numbers, strings, bytes and lists
of them, so the same object serves in process and inside a worker. It asks the game itself for the
score (``tw-extra-infos``), and for its actions only when admissible commands are wanted. Every
command passes Jericho's input rules and may not use TextWorld's own framework commands. What
TextWorld adds for machines, the title picture, the prompt, the status line and the question after
the end are taken out of the text; runs of empty lines become one.
"""

import functools
import json
import re
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from pz_envs.errors import DataError, EnvError, require
from pz_envs.jericho.commands import refusal, refused_verbs, tidy
from pz_envs.jericho.engine import Report, hash_world, pack_state, set_state, unpack_state
from pz_envs.textworld.games import Story, read_story

_SEED = 1234  # of the interpreter; TextWorld's games draw no random numbers
_ANY_FILE = __file__.encode()
"""What Frotz is told to open: it wants a file, but reads the bytes that it is given; of a name that
begins with `tw-` it would think something of its own."""

_REFUSED = refused_verbs("", length=9)
_FRAMEWORK = re.compile(r"(?i)\btw-|\brestrict\b")
_LONGEST_READ = 10_000
_KEPT = 16
_BOOKKEEPING = (11, 21, 31, 35, 36)
"""Inform 7's attributes for its descriptions: handled, visited, mentioned, and two work flags."""

_SCORE = re.compile(r"<score>\n\s*(-?\d+)\s*</score>")
_INFOS = re.compile(r"<(score|moves)>\n[^<]*</\1>")
_FINAL = re.compile(r"You scored (-?\d+) out of")
_PICTURE = re.compile(r"\A(?:[ |\\/_$<>]*\n)+")
_PROMPT = re.compile(r"\n>[^\n]*\Z")
_QUESTION = re.compile(r"\s+Would you like to RESTART,[^\n]*\Z")
_CENTRED = re.compile(r"^ +(?=\*\*\* )", re.M)
_GAP = re.compile(r"\n{3,}")
_WON, _LOST = "*** The End ***", "*** You lost! ***"

_EVENT = re.compile(r"^\[([^\]\n]*)\]\n?", re.M)
"""A line that tracing adds to an answer."""
_SUCCEEDED = " - succeeded"
_EXTRA = "pz-envs[textworld]"


@dataclass(slots=True)
class _Game:
    story: Story
    walkthrough: tuple[str, ...]
    tracker: Tracker | None


class Engine:
    """The game that was started last.

    Args:
        commands: list the admissible commands in every report.
        verbatim: leave the texts as TextWorld returns them.

    Raises:
        ConfigError: jericho is not installed.
    """

    def __init__(self, *, commands: bool, verbatim: bool = False) -> None:
        jericho = require("jericho", _EXTRA)
        self._listing = commands
        self._verbatim = verbatim
        # The constructor would look the file up and warn that jericho cannot see its score.
        self._frotz = jericho.FrotzEnv.__new__(jericho.FrotzEnv)
        self._frotz.frotz_lib = self._lib = jericho.jericho._load_frotz_lib()
        self._frotz.is_fully_supported = False
        self._open = functools.lru_cache(_KEPT)(self._read)
        self._game = _Game(Story(b"", None), (), None)  # none yet
        self._score = 0
        self._over = self._won = False
        self._followed: int | None = None

    def start(self, path: str) -> tuple[Report, int, str]:
        """Begin the game of a file; returns the report, the game's maximum score and objective.

        Raises:
            DataError: the file is missing, damaged, not one of TextWorld's, or without the
                description that the list of commands needs.
        """
        text = self._load_game(path)
        if _SCORE.search(self._send("tw-extra-infos score")) is None:
            raise DataError(
                f"{path} is no game of TextWorld (it does not know `tw-extra-infos`). "
                "Games of other makers that pz plays: pz-envs list jericho"
            )
        max_score = self._send("tw-print max_score").strip().split("\n")[0]
        if not max_score.isdecimal() or int(max_score) == 0:
            raise DataError(
                f"{path} says that its maximum score is {max_score!r:.40}; needed is 1 or more"
            )
        if self._verbatim:  # TextWorld asks for them too, which adds a blank line to each turn
            self._send("tw-extra-infos moves")
        game = self._game
        if game.tracker is not None:
            self._send("tw-trace-actions")
            game.tracker.reset()
        self._score = 0
        self._over = self._won = False
        self._followed = 0
        description = game.story.description or {}
        objective = str(description.get("objective") or "")
        return self._report(self._show(text), accepted=True), int(max_score), objective

    def step(self, text: str) -> Report:
        """Apply one command; any text is survived.

        Raises:
            EnvError: the game is over.
        """
        game = self._game
        if self._over:
            raise EnvError("the game is over; call start() before step()")
        command = tidy(text[:_LONGEST_READ])
        problem = refusal(command, _REFUSED)
        if problem is None and _FRAMEWORK.search(command):
            problem = "Commands of TextWorld's own framework are not allowed here."
        if problem is not None:
            return self._report(problem, accepted=False)
        if self._followed is not None:
            follows = command.lower() == (self._expert() or "").lower()
            self._followed = self._followed + 1 if follows else None
        raw = self._send(command)
        self._won = _WON in raw
        self._over = self._won or _LOST in raw
        scores = _SCORE.findall(raw) or (_FINAL.findall(raw) if self._over else ())
        if scores:
            self._score = int(scores[-1])
        if game.tracker is not None:
            game.tracker.follow(raw)
            raw = _EVENT.sub("", raw)
        return self._report(self._show(raw), accepted=bool(scores) or self._over)

    def world(self) -> str:
        """Return a hash of the game's objects, and the score: no attribute shows a cut."""
        return f"{hash_world(self._frotz, ignored=_BOOKKEEPING)} {self._score}"

    def save(self) -> bytes:
        """Return the whole state: memory, stack, registers and bookkeeping."""
        game = self._game
        progress = [self._score, self._over, self._won, self._followed]
        facts = None if game.tracker is None else game.tracker.save()
        return pack_state(self._frotz, game.story.digest, progress, facts)

    def load(self, path: str, state: bytes) -> Report:
        """Go to a saved state of the game of a file; the report's text is empty.

        Raises:
            EnvError: the state is of another story file, or no state at all.
            DataError: see ``start``.
        """
        (digest, registers, progress, facts), memory = unpack_state(state, "TextWorld")
        game = self._open(path)
        if digest != game.story.digest:
            raise EnvError(
                f"this state is of a game with digest {digest}, not of {path} "
                f"({game.story.digest}); restore it in an environment made with the same options"
            )
        if game.tracker is not None and facts is None:
            raise EnvError(
                "this state was saved without admissible commands, which this environment "
                "lists; restore it in one with admissible_commands=False"
            )
        if self._game is not game:
            self._load_game(path)
        set_state(self._frotz, registers, memory)
        if game.tracker is not None:
            game.tracker.load(facts)
        self._score, self._over, self._won, self._followed = progress
        return self._report("", accepted=True)

    def _load_game(self, path: str) -> str:
        """Put a game into the interpreter; returns its opening text."""
        game = self._open(path)
        rom = game.story.rom
        if self._game.story.rom:
            self._lib.shutdown()
        self._game = game
        opening: bytes = self._lib.setup(_ANY_FILE, _SEED, rom, len(rom))
        return opening.decode("cp1252", "replace")

    def _read(self, path: str) -> _Game:
        story = read_story(Path(path))
        description = story.description
        recorded = (description or {}).get("metadata", {}).get("walkthrough") or []
        tracker = None
        if self._listing:
            if description is None:
                raise DataError(
                    f"{path} has no .json beside it, which admissible_commands=True needs; copy it "
                    "there, or make the environment without admissible commands"
                )
            try:
                tracker = Tracker(description)
            except (KeyError, ValueError, TypeError, AttributeError) as error:
                raise DataError(
                    f"{Path(path).with_suffix('.json')} does not describe a TextWorld game "
                    f"({type(error).__name__}: {error})"
                ) from error
        return _Game(story, tuple(tidy(str(command)) for command in recorded), tracker)

    def _show(self, raw: str) -> str:
        if self._verbatim:  # jericho cuts the first character and the prompt of TextWorld's games
            return _INFOS.sub("", _PROMPT.sub("", raw))[1:]
        return _clean(raw)

    def _send(self, command: str) -> str:
        answer: bytes = self._lib.step(command.encode("ascii") + b"\n")
        return answer.decode("cp1252", "replace")

    def _expert(self) -> str | None:
        """Return the walkthrough's next command while it has been followed."""
        walkthrough = self._game.walkthrough
        if self._followed is None or self._over or self._followed >= len(walkthrough):
            return None
        return walkthrough[self._followed]

    def _report(self, text: str, *, accepted: bool) -> Report:
        tracker = self._game.tracker
        commands = None
        if tracker is not None:
            commands = () if self._over else tracker.commands()
        return Report(text, self._score, self._over, self._won, accepted, self._expert(), commands)


class Tracker:
    """The admissible commands of a game, kept beside it from the actions that it reports.

    A game that traces its actions writes ``[taking the coin - succeeded]`` into its answers.
    TextWorld finds the action of its logic that such a line means, applies it to the facts, and
    lists what can be done then; this class calls TextWorld's own logic for each of these steps.
    Looking the action up among the valid ones takes most of the time, so nothing is done when no
    action succeeded.

    Args:
        description: the content of the game's ``.json``.

    Raises:
        ConfigError: TextWorld is not installed.
        KeyError, ValueError, TypeError: the description is not one of TextWorld's.
    """

    def __init__(self, description: Mapping[str, Any]) -> None:
        self._rules = require("textworld.generator.game", _EXTRA)
        self._game = self._rules.Game.deserialize(description)
        self._inform = require("textworld.generator.inform7", _EXTRA).Inform7Game(self._game)
        self.reset()

    def reset(self) -> None:
        """Go back to the game's beginning."""
        self._progression = self._rules.GameProgression(self._game, track_quests=False)
        self._commands: tuple[str, ...] | None = None

    def follow(self, answer: str) -> None:
        """Apply the actions that succeeded in an answer of the game."""
        for event in _EVENT.findall(answer):
            name, succeeded, _ = event.partition(_SUCCEEDED)
            # A number in brackets: part of an action.
            if not succeeded or "(" in name or ")" in name:
                continue
            action = self._inform.detect_action(name, self._progression.valid_actions)
            if action is not None:
                self._progression.update(action)
                self._commands = None

    def commands(self) -> tuple[str, ...]:
        """Return what can be done now, sorted, without repeats."""
        if self._commands is None:
            valid = self._progression.valid_actions
            self._commands = tuple(sorted(set(self._inform.gen_commands_from_actions(valid))))
        return self._commands

    def save(self) -> list[Any]:
        """Return the facts as JSON data; equal facts give equal data."""
        facts = [fact.serialize() for fact in self._progression.state.facts]
        return sorted(facts, key=lambda fact: json.dumps(fact, sort_keys=True))

    def load(self, facts: list[Any]) -> None:
        """Go to a state of this game that ``save`` returned."""
        logic = require("textworld.logic", _EXTRA)
        progression, knowledge = self._progression, self._game.kb
        propositions = [logic.Proposition.deserialize(fact) for fact in facts]
        progression.state = logic.State(knowledge.logic, propositions)
        progression._valid_actions = list(
            progression.state.all_applicable_actions(
                knowledge.rules.values(), knowledge.types.constants_mapping
            )
        )
        self._commands = None


def _clean(text: str) -> str:
    """Return a game's text as a player should read it."""
    text = _PICTURE.sub("", _INFOS.sub("", _PROMPT.sub("", text)))
    text = _CENTRED.sub("", _QUESTION.sub("", text))
    return _GAP.sub("\n\n", text).strip()
