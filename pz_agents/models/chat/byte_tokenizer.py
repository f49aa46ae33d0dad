"""A tokenizer that needs no files, for models whose own tokenizer is not at hand."""

import json
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import numpy as np

from pz_agents.errors import ModelError
from pz_agents.models.chat.message import Message, Tools
from pz_agents.types import Ids

END = 256

_ROLES = ("system", "user", "assistant")

_ROLE_IDS = {role: 257 + index for index, role in enumerate(_ROLES)}

SIZE = 257 + len(_ROLES)


class ByteTokenizer:
    """Text as UTF-8 bytes, each message between a role mark and an end mark."""

    end_of_turn_id = END
    closing_ids: tuple[int, ...] = (END,)
    vocabulary = SIZE

    def encode(self, text: str, *, marks: bool = False) -> Ids:
        """Return one id a byte; lone surrogates become question marks."""
        return np.frombuffer(text.encode("utf-8", "replace"), np.uint8).astype(np.int32)

    def decode(self, ids: Ids) -> str:
        """Return the text of the byte ids; marks are left out."""
        return bytes(int(i) for i in ids if 0 <= i < 256).decode("utf-8", "replace")

    def render(
        self, messages: Sequence[Message], *, continuation: bool = False, tools: Tools = None
    ) -> Ids:
        """Return the ids of ``messages`` with the generation prompt; see ``LanguageModel``."""
        ids = self._record({"tools": list(tools)}) if tools and not continuation else []
        for message in messages:
            role = message["role"]
            if self._needs_record(message):
                ids += self._record(message)
            elif role in _ROLE_IDS:
                ids += [_ROLE_IDS[role], *self.encode(message["content"]).tolist(), END]
            else:
                raise ModelError(f"No role `{role}`. Allowed: {', '.join(_ROLES)}, tool")
        return np.asarray([*ids, _ROLE_IDS["assistant"]], np.int32)

    def _needs_record(self, message: Message) -> bool:
        """Return whether a message has more to keep than its role and its text."""
        return message["role"] == "tool" or bool(message.get("tool_calls"))

    def _record(self, value: Mapping[str, Any]) -> list[int]:
        """Return the ids of JSON data. They begin with an end mark, which no message does."""
        return [END, *self.encode(json.dumps(dict(value), ensure_ascii=False)).tolist(), END]

    def messages(self, ids: Ids) -> list[Message]:
        """Return the messages that ``render`` and appended replies made ``ids`` of.

        Raises:
            ModelError: ``ids`` were not made by this tokenizer.
        """
        return [record for record in self._read(ids) if "role" in record]

    def tools(self, ids: Ids) -> Tools:
        """Return the tools that ``render`` was given for ``ids``; None if there were none."""
        tools: Tools = next(self._read(ids), {}).get("tools")
        return tools

    def _read(self, ids: Ids) -> Iterator[Mapping[str, Any]]:
        ids, start = np.asarray(ids), 0
        for end in [*np.flatnonzero(ids == END).tolist(), len(ids)]:
            if end <= start:  # the mark that begins a record, or the end of all
                continue
            first, text = int(ids[start]), self.decode(ids[start + 1 : end])
            if first == END and text.startswith("{"):
                yield json.loads(text)
            elif not 0 <= first - 257 < len(_ROLES):
                raise ModelError(
                    f"A prompt must be made by this model's own render(); it has the id {first} "
                    "where a role mark should be"
                )
            elif end < len(ids) or end > start + 1:
                yield {"role": _ROLES[first - 257], "content": text}
            start = end + 1
