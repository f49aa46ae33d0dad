"""``Console``: what a story prints in a turn, whole, and whether it is over.

jericho keeps a turn's text up to its first ``>`` alone, runs on past a story's ``quit``, and knows
one sentence of farewell a game. So a few entries of the interpreter's own tables of functions are
replaced: the turn's text is read before it is cut, and ``quit`` stops. Status lines, which jericho
leaves in the text of some games, are taken out.
"""

import ctypes
import re
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

from pz_envs.jericho._guards import guard_printing, reset_output

READ_CHAR = 246
"""The Z-machine's opcode number while a game waits for a single key."""

_RESTART, _QUIT, _SET_WINDOW, _SET_CURSOR = 7, 10, 43, 47
"""Places of these instructions in the interpreter's tables."""

_PROMPT = re.compile(rb"(?:\n>\s*|>+ *)\Z")
_PROMPT_CHARS = 4
_STATUS_ROWS = 3
"""What is written below this row of the upper window is a quotation, a map or a menu."""
_COUNTERS = re.compile(rb"(?:Score|Moves|Turns): *-?\d")
_DRAWN_STATUS = re.compile(
    rb"(?m)(?:^>)? (?:[^\n>]{0,80}?\S {8,}"
    rb"(?:Score: -?\d+ +Moves: -?\d+|Time: +\d+:\d\d [ap]m) *)+\n?"
)
"""Status lines of a story of version 3, which the interpreter draws itself; while the player waits,
several in a row."""

_Instruction = ctypes.CFUNCTYPE(None)
_Clean = ctypes.CFUNCTYPE(ctypes.c_void_p, ctypes.c_void_p)


@dataclass(slots=True)
class _Upper:
    """A part of a turn's text that went to the upper window, by its addresses."""

    start: int
    end: int | None = None
    is_tall: bool = False


class Console:
    """The screen and keyboard of a loaded ``jericho.FrotzEnv``."""

    def __init__(self, frotz: Any) -> None:
        lib = frotz.frotz_lib
        guard_printing(frotz)
        self._frotz = frotz
        self._lib = lib
        self.give: Callable[[str], bytes] = lambda line: lib.step(line.encode("ascii") + b"\n")
        self.opcode = ctypes.c_ubyte.in_dll(lib, "next_opcode")
        self.halted = ctypes.c_int.in_dll(lib, "emulator_halted")
        # jericho's states leave out which window is written to and counters read from the screen.
        self.window = ctypes.c_int.in_dll(lib, "cwin")
        self.status = [ctypes.c_int.in_dll(lib, name) for name in ("score", "move_count")]
        self._operands = (ctypes.c_uint16 * 8).in_dll(lib, "zargs")
        self._end = ctypes.c_void_p.in_dll(lib, "screen_buffer_ptr")
        self._pointers = [ctypes.c_void_p.in_dll(lib, name) for name in ("zmp", "pcp", "fp")]
        self._frames = ctypes.c_ushort.in_dll(lib, "frame_count")
        stack = (ctypes.c_uint16 * (lib.getStackSize() // 2)).in_dll(lib, "stack")
        self._stack, self._stack_at = memoryview(stack).cast("B").cast("H"), ctypes.addressof(stack)
        self._text: str | None = None
        self.opening = ""
        self._quit = False
        self._upper: list[_Upper] = []
        self._draws_status = ctypes.c_ubyte.in_dll(lib, "h_version").value <= 3
        self._final: dict[tuple[int, ...], bool] = {}
        cleaners = (ctypes.c_void_p * 256).in_dll(lib, "clean_observation_fns")
        game = ctypes.c_int.in_dll(lib, "ROM_IDX").value
        self._clean = _Clean(cleaners[game] or 0)
        instructions = (ctypes.c_void_p * 16).in_dll(lib, "op0_opcodes")
        more = (ctypes.c_void_p * 64).in_dll(lib, "var_opcodes")
        stop = _Instruction(self._stop)
        self._replaced = [
            (table, index, table[index], ctypes.cast(function, ctypes.c_void_p).value, function)
            for table, index, function in (
                (cleaners, game, _Clean(self._read)),
                (instructions, _QUIT, stop),
                (instructions, _RESTART, stop),
                (more, _SET_WINDOW, _Instruction(self._set_window)),
                (more, _SET_CURSOR, _Instruction(self._set_cursor)),
            )
        ]
        self._replace()

    def reset(self) -> str:
        """Start the game and return its opening text."""
        self._final.clear()
        reset_output(self._frotz)
        self._begin_turn()
        text: str = interruptible(self._frotz.reset)[0]
        text = self.opening = self._text or text
        # Where a game begins it is not over.
        self._final[self._position()] = False
        return text

    def step(self, line: str) -> str:
        """Give a line (or a key) to the game and return all that it prints until it reads again."""
        self._begin_turn()
        text: bytes = interruptible(self.give, line)
        return text.decode("cp1252", "replace") if self._text is None else self._text

    @property
    def has_failed(self) -> bool:
        """Whether the last turn stopped the interpreter: by an error, or because it never ended."""
        return self.halted.value > 0 and not self._quit

    def is_over(self) -> bool:
        """Return whether the story stopped, or can only be left or begun again."""
        if self.halted.value > 0:
            return True
        if self.opcode.value == READ_CHAR:
            return False
        position = self._position()
        if position not in self._final:
            self._final[position] = self._can_be_left()
        return self._final[position]

    def select_window(self, window: int) -> None:
        """Write to this window, as the game's own instruction would have it."""
        if window != self.window.value:
            self._operands[0] = window
            self._lib.z_set_window()

    def mark(self) -> Callable[[], None]:
        """Return a function that goes back to the present state, of a story that has not halted."""
        state = self._frotz.get_state()
        window, status = self.window.value, [counter.value for counter in self.status]

        def go_back() -> None:
            if self.halted.value > 0:
                reset_output(self._frotz)
            self.halted.value = 0
            self._frotz.set_state(state)
            self.select_window(window)
            for counter, value in zip(self.status, status, strict=True):
                counter.value = value

        return go_back

    def _begin_turn(self) -> None:
        self._text, self._quit = None, False
        self._upper.clear()

    def _can_be_left(self) -> bool:
        """Try to quit, and take it back."""
        go_back = self.mark()
        self.step("quit")
        go_back()
        return self._quit

    def _position(self) -> tuple[int, ...]:
        """Return where in its code the story is: this instruction and those it will return to."""
        memory, counter, frame = (pointer.value or 0 for pointer in self._pointers)
        position = [counter - memory]
        at = (frame - self._stack_at) // 2
        for _ in range(self._frames.value):
            position.append(self._stack[at + 3] << 9 | self._stack[at + 2])
            at = self._stack[at + 1] + 1
        return tuple(position)

    @contextmanager
    def plain(self) -> Iterator[None]:
        """Let others use the interpreter as jericho made it, quicker and deaf."""
        window = self.window.value
        for table, index, original, _, _ in self._replaced:
            table[index] = original
        try:
            yield
        finally:
            self.select_window(window)
            # What they had the story print may still wait to be shown.
            self._lib.flush_buffer()
            self._lib.dumb_clear_screen()
            self._replace()

    def detach(self) -> None:
        """Give the interpreter its own functions back, so that all further texts are jericho's."""
        for table, index, original, _, _ in self._replaced:
            table[index] = original
        self._replaced = []

    def _replace(self) -> None:
        for table, index, _, replacement, _ in self._replaced:
            table[index] = replacement

    # In place of the interpreter's functions.

    def _stop(self) -> None:
        self._quit = True
        self.halted.value = 1

    def _set_window(self) -> None:
        before = self.window.value
        self._lib.z_set_window()
        written = self._end.value or 0
        if before == 0 and self.window.value:
            self._upper.append(_Upper(written))
        elif before and self.window.value == 0 and self._upper:
            self._upper[-1].end = written

    def _set_cursor(self) -> None:
        if self.window.value and self._upper and self._operands[0] > _STATUS_ROWS:
            self._upper[-1].is_tall = True
        self._lib.z_set_cursor()

    def _read(self, screen: int) -> int:
        """Keep the turn's text, then let jericho cut what it sees of it."""
        text = ctypes.string_at(screen)
        shown = screen + len(text)
        # The last word is shown when more is printed, which jericho does not wait for.
        self._lib.flush_buffer()
        last = ctypes.string_at(shown, (self._end.value or shown) - shown)
        self._end.value = shown
        self._lib.dumb_get_screen()
        begin: int = self._clean(screen)
        reads_line = self.opcode.value != READ_CHAR
        # jericho cuts a text's beginning where it expects a status line there.
        text = self._without_status(text, screen, begin - screen, reads_line) + last
        self._text = (without_prompt(text) if reads_line else text).decode("cp1252", "replace")
        return begin

    def _without_status(self, text: bytes, screen: int, first: int, reads_line: bool) -> bytes:
        """Return a turn's text, which lies at ``screen``, from ``first`` on without status lines.

        All that is written to the upper window behind the prompt is one. While a key is awaited,
        that window may hold a menu's title, so only what shows a counter is.
        """
        # jericho also cuts a fixed number of characters, where it expects the last turn's prompt.
        while 0 < first <= _PROMPT_CHARS and text[first - 1 : first] not in b"> \n":
            first -= 1
        is_last = True
        for part in reversed(self._upper):
            start, end = part.start - screen, len(text) if part.end is None else part.end - screen
            is_last = is_last and end >= len(text)
            if reads_line:
                is_status = is_last or not (part.is_tall or self._draws_status)
            else:
                is_status = not part.is_tall and _COUNTERS.search(text, start, end) is not None
            if is_status and end > first:
                text = text[: max(start, first)] + text[end:]
        text = text[first:]
        if self._draws_status and (b"Moves: " in text or b"Time: " in text):
            return _DRAWN_STATUS.sub(b"", text)
        return text


def interruptible(call: Callable[..., Any], *arguments: Any) -> Any:
    """Call the interpreter, and raise what a signal's handler raised in our functions under it.

    ctypes would print such an exception, a KeyboardInterrupt too, and go on with half a text.
    """
    if threading.current_thread() is not threading.main_thread():
        return call(*arguments)  # handlers run in the main thread alone
    raised: list[BaseException | None] = []
    hook = sys.unraisablehook

    def keep(unraisable: Any) -> None:
        if "ctypes callback" in (unraisable.err_msg or ""):
            raised.append(unraisable.exc_value)
        else:
            hook(unraisable)

    sys.unraisablehook = keep
    try:
        result = call(*arguments)
    finally:
        sys.unraisablehook = hook
    if raised and raised[0] is not None:
        raise raised[0]
    return result


def without_prompt(text: bytes) -> bytes:
    """Return ``text`` without the prompt, the ``>`` behind its last line.

    A line that only begins with ``>`` (of a letter that is quoted, say) belongs to the text.
    """
    prompt = _PROMPT.search(text, len(text.rstrip(b"> \t\n\r\f\v")))
    return text if prompt is None else text[: prompt.start()]
