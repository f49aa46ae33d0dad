"""A stand-in tokenizer for served models whose own tokenizer is not on this machine."""

from __future__ import annotations

import functools
import re

import numpy as np

from pz_agents.models.chat.byte_tokenizer import ByteTokenizer
from pz_agents.models.chat.message import Message
from pz_agents.models.openai.replies import vendor_fields
from pz_agents.types import Ids

_PIECE = re.compile(r"[\x00-\x7f]{1,4}|[^\x00-\x7f]")
_BASE = 129
"""An ASCII character is a digit from 1 to 128; there is no digit 0, so lengths are kept."""
_FIRST = ByteTokenizer.vocabulary
_OTHERS = _FIRST + _BASE**4


class PieceTokenizer(ByteTokenizer):
    """Text in pieces about as long as a model's tokens, for models whose tokenizer is not here.

    An id is up to four ASCII characters, or one other character: about a token of English, and not
    much more of anything else. So a context that is counted in ids is about as long as the server's
    own. Ids hold their text themselves, so that any process can read them back. The marks of roles
    and ends are those of ``ByteTokenizer``.
    """

    vocabulary = _OTHERS + 0x110000

    def encode(self, text: str, *, marks: bool = False) -> Ids:
        """Return one id a piece; lone surrogates become question marks."""
        text = text.encode("utf-8", "replace").decode()
        return np.fromiter(map(_id, _PIECE.findall(text)), np.int32)

    def decode(self, ids: Ids) -> str:
        """Return the text of the ids; marks are left out."""
        return "".join(_text(int(number)) for number in ids if number >= _FIRST)

    def _needs_record(self, message: Message) -> bool:
        has_more = message["role"] == "assistant" and bool(vendor_fields(message))
        return has_more or super()._needs_record(message)


@functools.lru_cache(maxsize=2**16)
def _id(piece: str) -> int:
    if piece > "\x7f":
        return _OTHERS + ord(piece)
    return _FIRST + int(sum((ord(c) + 1) * _BASE**place for place, c in enumerate(piece)))


@functools.lru_cache(maxsize=2**16)
def _text(number: int) -> str:
    if number >= _OTHERS:
        return chr(number - _OTHERS)
    number -= _FIRST
    piece = ""
    while number:
        number, digit = divmod(number, _BASE)
        piece += chr(digit - 1)
    return piece
