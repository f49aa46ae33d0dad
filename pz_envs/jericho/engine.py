"""One game in one interpreter: start, step, save, load, and the expert's next command.

``Engine`` wraps a raw ``jericho.FrotzEnv`` and speaks only numbers, strings and bytes, so the same
object serves in process and inside a worker. Every command passes the input rules here; what they
refuse never reaches the interpreter. The reports' scores are the engine's own bookkeeping: after a
restored state the interpreter's own answer would still be the old one until the next command.
"""

import ctypes
import functools
import hashlib
import json
import re
import struct
from collections.abc import Collection, Sequence
from pathlib import Path
from typing import Any, Literal, NamedTuple

from pz_envs.errors import DataError, EnvError, require
from pz_envs.jericho._guards import reset_output
from pz_envs.jericho.commands import (
    RefusedVerbs,
    asks_for_help,
    offers_solutions,
    refusal,
    refused_verbs,
    tidy,
    was_refused,
)
from pz_envs.jericho.console import READ_CHAR, Console, interruptible
from pz_envs.jericho.games import GAMES, MIT_ZORK1_MD5
from pz_envs.jericho.objects import ObjectTable

_KEYS = {"enter": "", "return": "", "space": " "}
_KEY_COMMANDS = ("enter", "q")
_IDLE_COMMANDS = ("wait", "yes", "no")
"""Listed where nothing has an effect: the game then waits for time to pass, or for an answer."""
_UNSEARCHED = ("north", "south", "east", "west", "up", "down", "wait")
"""Stands for the commands found so far where a search has found none."""
_LONGEST_READ = 10_000
_LONGEST_TEXT = 8192  # the interpreter's buffer for a game's answer
_FIRST_SEED = 1000
_SEEDS = 2**31 - 1 - _FIRST_SEED
_SNAPSHOT = struct.Struct("<IIII")

_ZORK1_MD5 = next(game.md5 for game in GAMES if game.name == "zork1")

_ZORK1_STATUS = re.compile(r"\A[^\n]*Moves: *-?\d+ *\n")
_ZORK1_WON = "Inside the Barrow"
_ZORK1_OVER = "****  You have died  ****"
_ZORK1_THIEF, _ZORK1_TOUCHED = 164, 3
"""The object and the attribute of release 119 that jericho leaves out of release 88's hash."""
_WON = re.compile(r"\*{3}\s*(?:You|I) have won\b")
"""What games say of a victory that jericho does not know."""
_PAUSE = re.compile(r"(?i)\b(?:hit|press|type) (?:the |a )?\W?(?:return|enter)\b[^\n]{0,40}\s*\Z")
"""How a story that cannot read a single key asks the player to go on."""
_NO_HINTS = "That opens the game's hints, which are not allowed here; keep playing."

HALTED = "[The game stopped because of an error in its story file. This is no ending of the story.]"
"""The last line of a turn in which the interpreter halted."""


class Listing(NamedTuple):
    """The admissible commands; or, if their search took too long, None and those that it found."""

    commands: tuple[str, ...] | None = None
    partial: tuple[str, ...] | None = None


class Report(NamedTuple):
    """What a start, a command or a load led to.

    ``accepted`` is False when the input rules or the game's parser refused the command. ``expert``
    is the walkthrough's next command while the episode follows it. ``commands`` is None unless the
    engine was asked to list them and had the time. If it had not, ``partial`` has those that it
    found. An engine that defers its lists gives the state's ``list_key`` in place of both.
    """

    text: str
    score: int
    over: bool
    won: bool
    accepted: bool
    expert: str | None
    commands: tuple[str, ...] | None
    partial: tuple[str, ...] | None = None
    list_key: bytes | None = None


class Engine:
    """A loaded game.

    Args:
        story: path of a checked story file (``games.find_story``).
        md5: the md5 that was checked; the bytes that are loaded must still have it.
        commands: list the admissible commands in every report, in this mode; None does not.
        timeout_s: seconds after which listing the commands gives up.
        fixed_seed: every episode has jericho's default seed for the game.
        defers_lists: leave a list that depends on the state alone to a call of ``search_list``.

    Raises:
        ConfigError: jericho is not installed.
        DataError: the story file changed since it was checked.
    """

    def __init__(
        self,
        story: str,
        md5: str,
        *,
        commands: Literal["fast", "exact", "quick", "survey", "wide"] | None = None,
        timeout_s: float = 30.0,
        fixed_seed: bool = False,
        defers_lists: bool = False,
    ) -> None:
        rom = Path(story).read_bytes()
        if hashlib.md5(rom).hexdigest() != md5:
            raise DataError(f"{story} changed while it was in use; make the environment again")
        self._mit = md5 == MIT_ZORK1_MD5
        self._md5 = md5
        known_md5 = _ZORK1_MD5 if self._mit else md5
        bindings = _bindings(known_md5)
        self._default_seed, self._fixed_seed = int(bindings["seed"]), fixed_seed
        self._walkthrough, refused = _read_bindings(known_md5)
        self._read = functools.lru_cache(4096)(functools.partial(_read, refused))
        self._victory = next((game.won for game in GAMES if game.md5 == md5), None)
        self._frotz = _load(story, rom, bindings)
        self._lib = self._frotz.frotz_lib
        self._console = Console(self._frotz)
        self._get_score, self._get_moves, self._has_won, self._is_over = (
            ctypes.CFUNCTYPE(kind)((name, self._lib))
            for name, kind in (
                ("get_score", ctypes.c_short),
                ("get_moves", ctypes.c_int),
                ("victory", ctypes.c_int),
                ("game_over", ctypes.c_int),
            )
        )
        self._memory = ctypes.create_string_buffer(self._lib.getRAMSize())
        self._known_md5 = known_md5
        self._timeout_s = timeout_s
        self._lister: Any = None
        self._surveys = commands == "survey"
        if commands is not None and commands != "quick":
            from pz_envs.jericho._survey import SurveyCommands
            from pz_envs.jericho.admissible import AdmissibleCommands
            from pz_envs.jericho.cache import CommandCache
            from pz_envs.jericho.wide import WideCommands

            self._frotz.act_gen = _templates(known_md5)
            options: dict[str, Any] = {
                "story_md5": md5,
                "cache": CommandCache(),
                "timeout_s": timeout_s,
            }
            if commands == "survey":
                self._lister = SurveyCommands(self._frotz, **options)
            elif commands == "wide":
                self._lister = WideCommands(self._frotz, **options)
            else:
                self._lister = AdmissibleCommands(self._frotz, mode=commands, **options)
            if commands in ("fast", "wide"):
                self._guard_turns()
        elif commands == "quick":
            self._lister = self._quick
        self._score = 0
        self._moves = 0
        self._over = self._won = False
        self._followed: int | None = None
        self._defers_lists = defers_lists and commands in ("fast", "wide")
        self._listing = Listing()
        self._list_key: bytes | None = None

    @functools.cached_property
    def _quick(self) -> Any:
        from pz_envs.jericho.quick import QuickCommands

        self._frotz.act_gen = _templates(self._known_md5)
        quick = QuickCommands(self._frotz, story_md5=self._md5, timeout_s=self._timeout_s)
        self._guard_turns()
        return quick

    @functools.cached_property
    def _exact(self) -> Any:
        from pz_envs.jericho.admissible import AdmissibleCommands

        # No cache: its key ignores hidden counters, so a resumed run could find other commands.
        return AdmissibleCommands(self._frotz, story_md5=self._md5, timeout_s=self._timeout_s)

    def _guard_turns(self) -> None:
        """Play in the probe's loop, where a turn that never ends stops the game instead."""
        from pz_envs.jericho.probe import Probe

        self._console.give = Probe(self._frotz).run

    @property
    def awaits_key(self) -> bool:
        """Whether the game waits for a single key (a menu, "press any key"), not for a line."""
        return self._console.opcode.value == READ_CHAR

    def start(self, seed: int, expert: bool) -> Report:
        """Begin an episode.

        Args:
            seed: any non-negative integer; it is mapped past the interpreter's special seeds (0,
                −1, and those below 1000, which count instead of being random).
            expert: use jericho's default seed instead; the walkthrough was recorded with it.
        """
        is_fixed = expert or self._fixed_seed
        self._frotz.seed(self._default_seed if is_fixed else _FIRST_SEED + seed % _SEEDS)
        text = self._console.reset()
        self._over = self._won = False
        self._score, self._moves = self._counters()
        self._followed = 0
        if "_quick" in vars(self):
            self._quick.forget()
        self._survey()
        self._list_commands()
        return self._report(text.strip(), accepted=True)

    def step(self, text: str) -> Report:
        """Apply one command; any text is survived.

        While the game waits for a single key (a menu, "press any key"), the command's first
        character is that key; ``enter`` and ``space`` stand for themselves.

        Raises:
            EnvError: the game is over.
        """
        if self._over:
            raise EnvError("the game is over; call start() before step()")
        if len(text) > _LONGEST_READ:
            text = text[:_LONGEST_READ]
        command, problem, wants_help = self._read(text)
        line = command
        if command and self._console.opcode.value == READ_CHAR:
            line = _KEYS.get(command.lower(), command[0])
        elif problem is not None:
            return self._report(problem, accepted=False)
        follows = self._followed is not None and command == self._expert()
        go_back = self._console.mark() if wants_help else None
        text = self._console.step(line)
        if go_back is not None and self.awaits_key and offers_solutions(text):
            go_back()
            return self._report(_NO_HINTS, accepted=False)
        if self._mit:
            text = _ZORK1_STATUS.sub("", text)
        if self._console.has_failed:
            text = f"{text.rstrip()}\n\n{HALTED}"
        self._over = self._ends_game(text)
        if not self._over and _PAUSE.search(text[-100:]) and not self.awaits_key:
            text += self._read_to_the_end()
        self._won = self._tells_victory(text)
        score, moves = self._counters()
        unmoved = moves == self._moves and score == self._score and not self._over
        self._score = score
        self._moves = moves
        if self._followed is not None:
            self._followed = self._followed + 1 if follows else None
        if self._lister is not None:
            self._list_commands()
        answer = text.strip()
        return self._report(answer, accepted=not (unmoved and was_refused(answer)))

    def replay(self, origin: bytes | Sequence[Any], commands: Sequence[str]) -> Report:
        """Play an episode again, in a new process, without listing commands on the way.

        Args:
            origin: a saved state, or the arguments of ``start``.
            commands: all that ``step`` was given since.
        """
        lister, self._lister, self._list_key = self._lister, None, None
        self._listing = Listing(partial=None if lister is None else _UNSEARCHED)
        try:
            report = self.load(origin) if isinstance(origin, bytes) else self.start(*origin)
            for command in commands:
                report = self.step(command)
        finally:
            self._lister = lister
        return report

    def world(self) -> str:
        """Return a hash of the story's objects, see ``hash_world``."""
        if self._mit:
            return hash_world(self._frotz, wanderers=[_ZORK1_THIEF], ignored=[_ZORK1_TOUCHED])
        return hash_world(self._frotz)

    def save(self) -> bytes:
        """Return the whole state: memory, stack, registers, random generator and bookkeeping."""
        status = [counter.value for counter in self._console.status]
        hidden = [self._console.window.value, *status]
        progress = [self._score, self._moves, self._over, self._won, self._followed]
        return pack_state(self._frotz, self._md5, hidden, progress)

    def load(self, state: bytes) -> Report:
        """Go back to a saved state, of this process or another, also after another start.

        The report's text is empty: what was last read is not part of the state.

        Raises:
            EnvError: the state is of another story file, or no state at all.
        """
        (md5, registers, hidden, progress), memory = unpack_state(state, "Jericho")
        if md5 != self._md5:
            raise EnvError(f"this state is of a story file with md5 {md5}, not of {self._md5}")
        if self._console.halted.value > 0:
            reset_output(self._frotz)
            self._frotz.reset()
        set_state(self._frotz, registers, memory)
        window, *status = hidden
        for counter, value in zip(self._console.status, status, strict=True):
            counter.value = value
        self._console.select_window(window)
        self._score, self._moves, self._over, self._won, self._followed = progress
        self._survey()
        self._list_commands()
        return self._report("", accepted=True)

    def objects(self) -> tuple[int, bytes]:
        """Return the player's number, and the bytes of ``Probe.objects``."""
        return self._frotz.player_obj_num, self._quick.objects().tobytes()

    def list_commands(self) -> tuple[str, ...] | None:
        """Return the admissible commands now, by the quick mode; None when time ran out."""
        return self._search_commands(self._quick)

    def search_list(self) -> Listing:
        """Return the present state's list, in the engine's own mode."""
        commands = self._search_commands(self._lister)
        if commands is None:
            return Listing(partial=self._lister.partial or _UNSEARCHED)
        return Listing(commands if commands or self._over else _IDLE_COMMANDS)

    def find_unlisted(
        self, listed: Sequence[str], candidates: Sequence[str] | None
    ) -> tuple[str, ...]:
        """Return the ``candidates``, or the exact list's commands, that add to ``listed``."""
        if self._over or self.awaits_key:
            return ()
        with self._console.plain():
            search = functools.partial(self._exact.find_unlisted, listed, candidates)
            return tuple(interruptible(search))

    def commands_memory(self, memory: bytes | None = None) -> bytes:
        """Return what ``list_commands`` found in this episode, after it was given a ``memory``."""
        if memory is not None:
            self._quick.recall(memory)
        return bytes(self._quick.memory())

    def _ends_game(self, text: str) -> bool:
        """Return whether the turn that printed ``text`` was the last one."""
        told = self._tells_victory(text) or self._tells_death(text)
        return told or (not self._mit and self._has_won() > 0) or self._console.is_over()

    def _read_to_the_end(self) -> str:
        """Pass a pause if only the end of the game lies behind it; return what is printed there."""
        go_back = self._console.mark()
        text = self._console.step("")
        self._over = not self._console.has_failed and self._ends_game(text)
        if self._over:
            return f"\n\n{text.strip()}"
        go_back()
        return ""

    def _tells_victory(self, text: str) -> bool:
        """Return whether the game says that it is won."""
        if self._mit:
            return _ZORK1_WON in text
        if self._victory is not None:
            return self._victory in text
        return self._has_won() > 0 or _WON.search(text) is not None

    def _tells_death(self, text: str) -> bool:
        """Return whether jericho takes the text for a death that ends the game.

        Zork and a few others would bring the player back; published scores end here.
        """
        return _ZORK1_OVER in text if self._mit else self._is_over() > 0

    def _counters(self) -> tuple[int, int]:
        """Return the game's own score and move counters."""
        if not self._mit:
            return self._get_score(), self._get_moves()
        self._lib.getRAM(self._memory)
        (globals_at,) = struct.unpack_from(">H", self._memory, 0x0C)
        score, moves = struct.unpack_from(">hH", self._memory, globals_at + 2)
        return score, moves

    def _expert(self) -> str | None:
        """Return the walkthrough's next command.

        Its empty lines are key presses where a key is awaited; elsewhere they mean nothing.
        """
        if self._followed is None or self._over:
            return None
        while self._followed < len(self._walkthrough):
            command = self._walkthrough[self._followed]
            if command:
                return command
            if self.awaits_key:
                return "enter"
            self._followed += 1
        return None

    def _survey(self) -> None:
        """Have the story surveyed now, even if a key is awaited: a step has no time for it."""
        if self._surveys and self._lister is not None:
            interruptible(self._lister.survey)

    def _list_commands(self) -> None:
        if self._lister is None:
            return
        if self._defers_lists and not (self._over or self.awaits_key):
            self._listing, self._list_key = Listing(), self._lister.state_key()
        else:
            self._listing, self._list_key = self.search_list(), None

    def _search_commands(self, lister: Any) -> tuple[str, ...] | None:
        if self._over:
            return ()
        if self.awaits_key:
            return _KEY_COMMANDS
        with self._console.plain():
            commands: tuple[str, ...] | None = interruptible(lister.commands)
        return commands

    def _report(self, text: str, *, accepted: bool) -> Report:
        lists = *self._listing, self._list_key
        return Report(text, self._score, self._over, self._won, accepted, self._expert(), *lists)


def _read(refused: RefusedVerbs, text: str) -> tuple[str, str | None, bool]:
    """Return a text as a tidy command, why it is refused as a line, and if it asks for help."""
    command = tidy(text)
    return command, refusal(command, refused), asks_for_help(command, refused)


def _load(story: str, rom: bytes, bindings: dict[str, Any]) -> Any:
    """Return a ``FrotzEnv``, without the parts of its constructor that are slow or warn.

    The constructor works out action templates (up to 70 ms) that only the listing of commands
    needs, and warns about Zork I release 119, whose score is read elsewhere. Its private copy of
    the interpreter is loaded from a temporary folder; the current folder is not changed.
    """
    jericho = require("jericho", "pz-envs[jericho]")
    env = jericho.FrotzEnv.__new__(jericho.FrotzEnv)
    env.frotz_lib = jericho.jericho._load_frotz_lib()
    env.is_fully_supported = hashlib.md5(rom).hexdigest() != MIT_ZORK1_MD5
    env._cache = {story: (rom, bindings, None)}
    env.load(story, _FIRST_SEED)
    return env


@functools.lru_cache(maxsize=64)
def _templates(md5: str) -> Any:
    """Return jericho's action templates of a game; they depend on its grammar alone."""
    jericho = require("jericho", "pz-envs[jericho]")
    return jericho.template_action_generator.TemplateActionGenerator(_bindings(md5))


def _bindings(md5: str) -> dict[str, Any]:
    found: dict[str, Any] = require("jericho.defines", "pz-envs[jericho]").BINDINGS_DICT[md5]
    return found


@functools.lru_cache(maxsize=64)
def _read_bindings(md5: str) -> tuple[tuple[str, ...], RefusedVerbs]:
    """Return a game's walkthrough and the verbs that it must not hear."""
    bindings = _bindings(md5)
    walkthrough = tuple(map(tidy, bindings.get("walkthrough", "").split("/")))
    return walkthrough, refused_verbs(bindings["grammar"], bindings["max_word_length"])


def hash_world(
    frotz: Any, *, wanderers: Collection[int] = (), ignored: Collection[int] = ()
) -> str:
    """Return a hash of where all objects are and of their attributes.

    Turn counters do not count, nor those who wander about by chance. In a story that jericho knows,
    it is what ``FrotzEnv.get_world_state_hash`` hashes, without writing every object as text.
    In any other story jericho sees no objects, so they are read from the story's own table.

    Args:
        frotz: a ``jericho.FrotzEnv``.
        wanderers: in an unknown story, the objects whose place does not count.
        ignored: in an unknown story, the attributes that only record what was seen.
    """
    lib = frotz.frotz_lib
    if lib.get_num_world_objs() <= 0:
        memory = ctypes.create_string_buffer(lib.getRAMSize())
        lib.getRAM(memory)
        return hashlib.md5(ObjectTable(memory.raw).describe_world(wanderers, ignored)).hexdigest()
    objects = bytes(frotz.get_world_objects(clean=True))
    return hashlib.md5(objects + frotz._get_special_ram().tobytes()).hexdigest()


def pack_state(frotz: Any, story: str, *notes: Any) -> bytes:
    """Return an interpreter's whole state as bytes.

    Args:
        frotz: a ``jericho.FrotzEnv``.
        story: a hash of the story file.
        *notes: JSON data to be kept with the state.
    """
    lib = frotz.frotz_lib  # what ``get_state`` reads, without its detour through numpy
    ram, stack = map(ctypes.create_string_buffer, (lib.getRAMSize(), lib.getStackSize()))
    lib.getRAM(ram)
    lib.getStack(stack)
    registers = [lib.getPC(), lib.getSP(), lib.getFP(), lib.getFrameCount(), lib.get_opcode()]
    registers += [int(lib.getRngA()), lib.getRngInterval(), lib.getRngCounter()]
    header = json.dumps([story, registers, *notes]).encode()
    parts = (header, ram, stack, lib.get_narrative_text() or b"")
    return b"".join((_SNAPSHOT.pack(*map(len, parts)), *parts))


def unpack_state(state: bytes, maker: str) -> tuple[list[Any], list[bytes]]:
    """Return what ``pack_state`` packed: story, registers and notes; and the parts of the memory.

    Raises:
        EnvError: ``pack_state`` did not make these bytes; ``maker`` names the engine in the error.
    """
    sizes = _SNAPSHOT.unpack_from(state) if len(state) >= _SNAPSHOT.size else (0, 0, 0, 0)
    if not sizes[0] or sum(sizes) + _SNAPSHOT.size != len(state):
        raise EnvError(f"{len(state)} bytes that no {maker} engine saved cannot be loaded")
    header, *memory = struct.unpack_from("{}s{}s{}s{}s".format(*sizes), state, _SNAPSHOT.size)
    return json.loads(header.decode()), memory


def set_state(frotz: Any, registers: Sequence[int], memory: Sequence[bytes]) -> None:
    """Put an interpreter into an unpacked state.

    Raises:
        EnvError: its memory has another size.
    """
    sizes = [len(part) for part in memory]
    lib = frotz.frotz_lib
    if sizes[:2] != [lib.getRAMSize(), lib.getStackSize()] or sizes[2] >= _LONGEST_TEXT:
        raise EnvError(f"this state is damaged: its parts have {sizes} bytes; take a new one")
    pc, sp, fp, frames, opcode, *rng = registers
    lib.setRng(*rng)
    lib.setRAM(memory[0])
    lib.setStack(memory[1])
    lib.setPC(pc)
    lib.setSP(sp)
    lib.setFP(fp)
    lib.set_opcode(opcode)
    lib.setFrameCount(frames)
    lib.set_narrative_text(memory[2])
