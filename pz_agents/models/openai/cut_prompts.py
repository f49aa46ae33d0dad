"""Notices a server that drops a part of a long prompt, and answers as if it had read all.

Ollama does so beyond its context. pz can only estimate a prompt's tokens, so it looks for signs
that hold with every tokenizer:

- The server counts fewer tokens than the prompt has words.
- A prompt that extends an earlier one by many words is counted no higher.
- Several prompts have the highest count so far, and their lengths differ much, or that count is a
  power of two below their length.
"""

import threading
from collections import deque
from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

_TEXTS = ("content", "text", "output", "arguments", "tool_calls", "function")
_SHORTEST_CONTEXT = 256
_FEWEST_ADDED = 32
_REMEMBERED = 512
_TAIL = 64


class _Prompt(NamedTuple):
    """Enough of an answered prompt to find it at the beginning of a later one."""

    length: int
    tail: str
    digest: int
    fewest: int
    read: int


class CutWatch:
    """Compares what one model was sent with what its server says that it has read."""

    def __init__(self) -> None:
        self._prompts: deque[_Prompt] = deque(maxlen=_REMEMBERED)
        self._least = self._most = 0
        self._at_most: dict[int, int] = {}  # the prompts with that count: hash -> tokens
        self._lock = threading.Lock()

    def compare(self, body: Mapping[str, Any], read: int) -> tuple[int, int]:
        """Return the tokens of an answered ``body``, and the count at which it was cut, or 0.

        ``read`` is the server's count of the prompt, or 0 if it tells none.
        """
        if isinstance(ids := body.get("prompt"), list):
            return len(ids), read if _SHORTEST_CONTEXT <= read < 0.9 * len(ids) else 0
        messages = _messages_of(body)
        texts = ["\n".join(_texts_in(message)) for message in messages]
        whole = "\n".join(texts)
        sent = len(whole.encode("utf-8", "replace")) // 4
        self._least = min(self._least or read, read or self._least)
        if read < _SHORTEST_CONTEXT:
            return sent, 0
        # Chat templates take thoughts out of past replies, so only the other messages are sure.
        roles = [message.get("role") for message in messages]
        shown = "\n".join(t for t, role in zip(texts, roles, strict=True) if role != "assistant")
        # After tool calls, a message of the user takes their thoughts out of the prompt.
        may_shrink = roles[-1] == "user" and ("tool" in roles or None in roles)
        whole = f"{body.get('tools')}{body.get('response_format')}{body.get('text')}{whole}"
        fewest = _count_fewest(shown)
        with self._lock:
            before = None if may_shrink else self._find_beginning(whole, fewest)
            self._prompts.append(_Prompt(len(whole), whole[-_TAIL:], hash(whole), fewest, read))
            is_level, most = self._is_level(hash(whole), sent, read), self._most
        has_stalled = before and 2 * (read - before.read) < fewest - before.fewest
        # Some gateways give one made-up count for every prompt.
        is_real = self._least < most or 2 * sent >= read
        is_cut = read < 0.9 * fewest or (is_real and 2 * read >= most and (has_stalled or is_level))
        return sent, most if is_cut else 0

    def _find_beginning(self, whole: str, fewest: int) -> _Prompt | None:
        """Return the newest earlier prompt that ``whole`` extends by more than a few words."""
        for prompt in reversed(self._prompts):
            if (
                fewest - prompt.fewest >= _FEWEST_ADDED
                and whole.endswith(prompt.tail, 0, prompt.length)
                and hash(whole[: prompt.length]) == prompt.digest
            ):
                return prompt
        return None

    def _is_level(self, digest: int, sent: int, read: int) -> bool:
        """Note a prompt's count; return whether it is the highest, and seems to be a limit."""
        if read > self._most:
            self._most, self._at_most = read, {}
        if read < self._most:
            return False
        if len(self._at_most) < _REMEMBERED:
            self._at_most[digest] = sent
        is_round = read > 1000 and 1 in (read.bit_count(), (read + 1).bit_count())
        shortest = min(*self._at_most.values(), read if is_round else sent)
        return len(self._at_most) > 2 and sent > 1.15 * shortest


def _messages_of(body: Mapping[str, Any]) -> list[Mapping[str, Any]]:
    """Return the messages of Chat Completions, or the instructions and items of Responses."""
    said = body.get("messages") or body.get("input")
    items = [body.get("instructions"), *(said if isinstance(said, list) else [said])]
    return [
        item if isinstance(item, Mapping) else {"role": "user", "content": item}
        for item in items
        if item
    ]


def _texts_in(value: Any) -> Iterator[str]:
    """Yield the texts of a message, without images, files and reasoning."""
    if isinstance(value, str):
        yield value
    elif isinstance(value, list):
        for part in value:
            yield from _texts_in(part)
    elif isinstance(value, Mapping) and value.get("type") != "reasoning":
        for name in filter(value.__contains__, _TEXTS):
            yield from _texts_in(value[name])


def _count_fewest(text: str) -> int:
    """Return a lower bound of a text's tokens: its words, and more in scripts without spaces."""
    size = len(text.encode("utf-8", "replace"))
    return min(len(text.split()) + (size - len(text)) // 16, size // 4)
