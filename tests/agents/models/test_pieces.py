"""The stand-in tokenizer of API models, and its caches."""

import pytest

from pz_agents.models.openai import pieces


@pytest.mark.parametrize("limit", [0, 500, pieces.CACHE_BYTES])
def test_messages_come_back_whatever_the_caches_hold(limit, monkeypatch):
    monkeypatch.setattr(pieces, "CACHE_BYTES", limit)
    tokenizer, tools = pieces.PieceTokenizer(), [{"function": {"name": "go"}}]
    messages = [{"role": "user", "content": f"北京 {limit} " * count} for count in range(20)]
    messages.append({"role": "tool", "content": "", "tool_call_id": "1"})
    tokenizer.encode(messages[1]["content"])[:] = 0
    for _ in range(2):
        ids = tokenizer.render(messages, tools=tools)
        assert (tokenizer.messages(ids), tokenizer.tools(ids)) == (messages, tools)


def test_a_cache_is_bounded_by_bytes(monkeypatch):
    monkeypatch.setattr(pieces, "CACHE_BYTES", 1000)
    computed = []
    upper = pieces._cache_by_size(lambda text: computed.append(text[0]) or text.upper())
    for text in ("a" * 300, "a" * 300, "b" * 300, "a" * 300, "c" * 999, "c" * 999):
        assert upper(text) == text.upper()
    assert computed == ["a", "b", "a", "c", "c"]
