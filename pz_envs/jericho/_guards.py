"""Keep a story's own mistakes from killing the interpreter, and with it the process.

A story with a mistake may print as text what is none. That is harmless, unless the story has no
table of abbreviations: the interpreter then expands abbreviations that are not there, each in
terms of others, until its stack overflows. In such a story every text is checked before it is
printed, and left out if it is none.
"""

import ctypes
import functools
import weakref
from typing import Any

_PRINT_ADDRESS, _PRINT_PACKED = 7, 13
"""Places of these instructions in the interpreter's table."""
_ABBREVIATIONS = 0x18
_Instruction = ctypes.CFUNCTYPE(None)

# Each engine has a copy of the interpreter of its own, which points to these functions.
_guards: weakref.WeakKeyDictionary[Any, list[Any]] = weakref.WeakKeyDictionary()


def guard_printing(frotz: Any) -> None:
    """Make a ``jericho.FrotzEnv`` safe from texts that are none. Calling it twice is fine."""
    lib = frotz.frotz_lib
    memory = ctypes.c_void_p.in_dll(lib, "zmp").value or 0
    if frotz in _guards or any(ctypes.string_at(memory + _ABBREVIATIONS, 2)):
        return
    story = ctypes.string_at(memory, ctypes.c_long.in_dll(lib, "story_size").value)
    operand = ctypes.c_uint16.in_dll(lib, "zargs")
    table = (ctypes.c_void_p * 16).in_dll(lib, "op1_opcodes")
    printable = functools.cache(functools.partial(is_plain_text, story))

    def guarded(original: Any, scale: int) -> None:
        if printable(operand.value * scale):
            original()

    packed = 2 if story[0] <= 3 else 4 if story[0] <= 5 else 8
    _guards[frotz] = []
    for index, scale in ((_PRINT_ADDRESS, 1), (_PRINT_PACKED, packed)):
        function = _Instruction(functools.partial(guarded, _Instruction(table[index] or 0), scale))
        _guards[frotz].append(function)
        table[index] = ctypes.cast(function, ctypes.c_void_p).value


def reset_output(frotz: Any) -> None:
    """Send a story's output to the screen again, after a turn that was halted.

    Neither a restart nor a restored state does. A story that was printing into its own memory would
    go on doing so, and after 16 such turns the interpreter would never start again.
    """
    lib = frotz.frotz_lib
    while ctypes.c_int.in_dll(lib, "ostream_memory").value:
        lib.memory_close()
    ctypes.c_int.in_dll(lib, "ostream_screen").value = 1


def is_plain_text(story: bytes, address: int) -> bool:
    """Return whether a text begins at ``address`` that ends and uses no abbreviation."""
    shifted, spelled = False, 0  # a rare character is spelled out in two codes of any value
    for at in range(address, len(story) - 1, 2):
        word = story[at] << 8 | story[at + 1]
        for code in (word >> 10 & 31, word >> 5 & 31, word & 31):
            if spelled:
                spelled -= 1
            elif 1 <= code <= 3:
                return False
            else:
                spelled, shifted = 2 if shifted and code == 6 else 0, code == 5
        if word & 0x8000:
            return True
    return False
