"""A stand-in tokenizer for served models whose own tokenizer is not on this machine."""

import functools
import re
import sys
import threading
from collections.abc import Callable

import numpy as np

from pz_agents.models.chat.byte_tokenizer import ByteTokenizer
from pz_agents.models.chat.message import Message
from pz_agents.models.openai.replies import vendor_fields
from pz_agents.types import Ids

CACHE_BYTES = 32 << 20
"""Memory for encoded texts, and as much for decoded ones: every turn reads all earlier messages."""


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
        return np.frombuffer(_encode(text), np.int32).copy()

    def decode(self, ids: Ids) -> str:
        """Return the text of the ids; marks are left out."""
        return _decode(np.asarray(ids, np.int32).tobytes())

    def _needs_record(self, message: Message) -> bool:
        has_more = message["role"] == "assistant" and bool(vendor_fields(message))
        return has_more or super()._needs_record(message)


def _cache_by_size[Key: (str, bytes), Value: (str, bytes)](
    function: Callable[[Key], Value],
) -> Callable[[Key], Value]:
    """Keep the results of ``function``; all are dropped when they pass ``CACHE_BYTES``."""
    kept: dict[Key, Value] = {}
    lock, total = threading.Lock(), 0

    def call(key: Key) -> Value:
        nonlocal total
        if (value := kept.get(key)) is None:
            value = function(key)
            size = sys.getsizeof(key) + sys.getsizeof(value)
            with lock:
                if total + size > CACHE_BYTES:
                    kept.clear()
                    total = 0
                if size <= CACHE_BYTES:
                    kept[key], total = value, total + size
        return value

    return call


@_cache_by_size
def _encode(text: str) -> bytes:
    text = text.encode("utf-8", "replace").decode()
    return np.fromiter(map(_id, _PIECE.findall(text)), np.int32).tobytes()


@_cache_by_size
def _decode(ids: bytes) -> str:
    numbers = np.frombuffer(ids, np.int32)
    return "".join(map(_text, numbers[numbers >= _FIRST].tolist()))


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
