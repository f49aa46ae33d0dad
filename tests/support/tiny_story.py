"""Z-machine stories of a few instructions, for tests that have no published story file.

A story ignores what is typed: it runs its instructions in order and then reads lines for ever.
"""

from __future__ import annotations

import struct

_OBJECTS, _NAME, _GLOBALS, _TYPED, _PARSED = 0x40, 0x100, 0x120, 0x300, 0x380
_DICTIONARY, _CODE = 0x400, 0x410
_MARKS = " \n0123456789.,!?_#'\"/\\-:()"

QUIT = b"\xba"
SHOW_STATUS = b"\xbc"
ILLEGAL = b"\x00\x00\x00"
DIVIDE_BY_ZERO = b"\x17\x01\x00\x11"
PRINT_HEADER = b"\x9d\x00"
"""Prints the story's header as if it were text."""
READ_KEY = b"\xf6\x7f\x01\x11"
READ_3 = b"\xe4\x0f" + struct.pack(">HH", _TYPED, _PARSED)
READ_5 = b"\xe2\x17" + struct.pack(">HBB", _TYPED, 1, 0) + READ_3 + b"\x11"


def encode(text: str) -> bytes:
    """Return a text in the Z-machine's five-bit codes."""
    codes: list[int] = []
    for sign in text:
        if sign == " ":
            codes.append(0)
        elif sign.isalpha():
            codes += [4] * sign.isupper() + [ord(sign.lower()) - ord("a") + 6]
        elif sign in _MARKS:
            codes += [5, _MARKS.index(sign) + 6]
        else:
            codes += [5, 6, ord(sign) >> 5, ord(sign) & 31]
    codes += [5] * (-len(codes) % 3)
    words = [a << 10 | b << 5 | c for a, b, c in zip(*[iter(codes)] * 3, strict=True)]
    words[-1] |= 0x8000
    return struct.pack(f">{len(words)}H", *words)


def say(text: str) -> bytes:
    """Return the instruction that prints a text."""
    return b"\xb2" + encode(text)


def say_above(text: str, row: int) -> bytes:
    """Return the instructions that print a text in a row of the upper window."""
    begin = bytes([0xEA, 0x7F, row, 0xEB, 0x7F, 1, 0xEF, 0x5F, row, 1])
    return begin + say(text) + b"\xeb\x7f\x00"


def build(version: int, *instructions: bytes) -> bytes:
    """Return a story file of version 3 or 5, without abbreviations, whose one room is `Hall`."""
    read = READ_3 if version == 3 else READ_5
    code = b"".join(instructions) + read + b"\x8c" + struct.pack(">h", -len(read) - 1)
    story = bytearray(_CODE) + code + bytes(-len(code) % 8)
    story[0] = version
    header = (37, _CODE, _CODE, _DICTIONARY, _OBJECTS, _GLOBALS, _DICTIONARY)
    struct.pack_into(">7H", story, 2, *header)
    struct.pack_into(">H", story, 0x1A, len(story) // (2 if version == 3 else 4))
    struct.pack_into(">H", story, _OBJECTS + (62 + 7 if version == 3 else 126 + 12), _NAME)
    story[_NAME : _NAME + 5] = b"\x02" + encode("Hall")
    story[_GLOBALS + 1] = 1
    story[_TYPED], story[_PARSED], story[_DICTIONARY + 1] = 100, 20, 9
    return bytes(story)
