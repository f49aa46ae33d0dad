"""The bytes of sampled tokens, for log-probs. A token may hold only a part of a character."""

import codecs
import re
from typing import NamedTuple

from pz_agents.models.chat.byte_tokenizer import ByteTokenizer
from pz_agents.models.protocol import LanguageModel
from pz_agents.types import Ids

# Byte-level BPE writes a visible byte as itself, and the others as the characters from U+0100 on.
_VISIBLE = (*range(0x21, 0x7F), *range(0xA1, 0xAD), *range(0xAE, 0x100))
_BYTE_OF = {chr(byte): byte for byte in _VISIBLE} | {
    chr(0x100 + index): byte for index, byte in enumerate(sorted({*range(256)} - {*_VISIBLE}))
}
_BYTE_FALLBACK = re.compile("<0x([0-9A-F]{2})>")  # SentencePiece's token for one byte


class Token(NamedTuple):
    r"""A token as OpenAI's API shows it.

    text: its text, or ``bytes:\xe4\xb8`` if that is no whole character.
    data: its bytes; None if the model does not tell them.
    offset: how many whole characters the tokens before it hold.
    """

    text: str
    data: bytes | None
    offset: int


def describe_tokens(model: LanguageModel, ids: Ids) -> list[Token]:
    """Return text, bytes and offset of each token."""
    decoder = codecs.getincrementaldecoder("utf-8")("replace")
    tokens, offset = [], 0
    for index, token_id in enumerate(ids.tolist()):
        text = model.decode(ids[index : index + 1])
        data = _find_bytes(model, token_id) if "\ufffd" in text else text.encode()
        if data is not None and data != text.encode():
            text = "bytes:" + "".join(f"\\x{byte:02x}" for byte in data)
        tokens.append(Token(text, data, offset))
        offset += len(text if data is None else decoder.decode(data))
    return tokens


def _find_bytes(model: LanguageModel, token_id: int) -> bytes | None:
    chat = getattr(model, "chat_tokenizer", model)
    if isinstance(chat, ByteTokenizer):
        return bytes([token_id])
    if (tokenizer := getattr(chat, "tokenizer", None)) is None:
        return None
    piece = tokenizer.convert_ids_to_tokens(token_id)
    if fallback := _BYTE_FALLBACK.fullmatch(piece):
        return bytes.fromhex(fallback[1])
    return bytes(map(_BYTE_OF.__getitem__, piece)) if set(piece) <= _BYTE_OF.keys() else None
