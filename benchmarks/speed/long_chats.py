"""Measure what one turn of a long conversation with an API model costs between messages and ids.

Every turn writes all messages as ids and reads them back, without a server. That is timed with the
caches of `PieceTokenizer` and without them, in CPU milliseconds, as the best of five turns.

    python benchmarks/speed/long_chats.py
"""

from __future__ import annotations

import time
from unittest import mock

from pz_agents.models.openai import pieces

ROOM = "You stand in a hall. Dust lies on the floor, and a door leads north. "


def measure(turns: int) -> float:
    """Return the milliseconds of a turn that follows `turns` others."""
    tokenizer, messages, seconds = pieces.PieceTokenizer(), [], []
    for turn in range(turns + 6):
        messages.append({"role": "user", "content": f"{ROOM}Moves: {turn} of {turns}"})
        if turn >= turns:
            began = time.process_time()
            restored = tokenizer.messages(tokenizer.render(messages))
            seconds.append(time.process_time() - began)
            assert restored == messages
        messages.append({"role": "assistant", "content": "go north"})
    return 1000 * min(seconds[1:])


def main() -> None:
    """Print one line for each length."""
    print(" turn  no caches ms  caches ms  ratio")
    for turns in (100, 400, 1000):
        with mock.patch.object(pieces, "CACHE_BYTES", 0):
            plain = measure(turns)
        cached = measure(turns)
        print(f"{turns:5} {plain:13.1f} {cached:10.1f} {plain / cached:6.1f}")


if __name__ == "__main__":
    main()
