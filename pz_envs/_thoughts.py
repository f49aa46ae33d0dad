"""How models mark their thoughts, and how to take thoughts out of a reply.

Most models write ``<think>`` and ``</think>``. Others have another pair of tags, or send each part
of a reply on a named channel (gpt-oss). ``unify_thoughts`` rewrites all of these as ``<think>``,
so that parsers need to know one form only. Every function takes linear time.
"""

import re
from typing import NamedTuple

THOUGHT_TAGS = {
    "<think>": "</think>",
    "[THINK]": "[/THINK]",
    "<|channel>thought": "<channel|>",
    "<seed:think>": "</seed:think>",
    "<|START_THINKING|>": "<|END_THINKING|>",
    "◁think▷": "◁/think▷",
}
"""What opens a thought, and what closes it."""

CHANNEL_MARKS = (
    *("<|start|>", "<|channel|>", "<|message|>", "<|constrain|>"),
    *("<|content_thinking|>", "<|content_text|>", "<|channel>"),
)
"""Special tokens that say which part of a reply follows."""

_OTHER_TAGS = {
    tag: usual
    for pair in list(THOUGHT_TAGS.items())[1:]
    for tag, usual in zip(pair, ("<think>", "</think>"), strict=True)
}
_OTHER_TAG = re.compile("|".join(map(re.escape, _OTHER_TAGS)))
_HEADER = re.compile(
    r"(?:<\|(?:end|eom|end_message)\|>)?(?:<\|start\|>assistant|<\|message_model\|>)?"
    r"(?:<\|content_(?P<content>thinking|text)\|>"
    r"|(?: ?to=(?P<recipient>[\w.-]{1,80}))?"
    r"(?:<\|channel\|>(?P<channel>[^<]{0,120})(?:<\|constrain\|>\w{0,20})?(?:<\|message\|>|\Z)"
    r"|<\|message\|>))"
)
_THINK = re.compile(r"<(/?)think\s{0,8}>", re.IGNORECASE)
_ANY_MARK = re.compile(rf"(?P<tag>(?i:{_THINK.pattern})|{_OTHER_TAG.pattern})|{_HEADER.pattern}")


class Visible(NamedTuple):
    """The text of a reply outside its thoughts, and whether its last thought is never closed."""

    text: str
    open_thought: bool


def unify_thoughts(text: str) -> str:
    """Return ``text`` with each thought between ``<think>`` and ``</think>``.

    Channel headers are removed, except for the name of a tool that is called. A thought that is
    never closed stays open.
    """
    text = _OTHER_TAG.sub(lambda tag: _OTHER_TAGS[tag[0]], text)
    if "<|" not in text:
        return text
    thinking = False

    def replace_header(header: re.Match[str]) -> str:
        nonlocal thinking
        was_thinking = thinking
        thinking, recipient = _read_header(header)
        tag = "" if thinking == was_thinking else "<think>" if thinking else "</think>"
        return tag if recipient in ("", "self", "user") else f"{tag}to={recipient} "

    return _HEADER.sub(replace_header, text)


def _read_header(header: re.Match[str]) -> tuple[bool, str]:
    """Return whether a channel's header begins a thought, and whom it addresses."""
    channel, _, target = (header["channel"] or "").partition(" to=")
    recipient = header["recipient"] or target.partition(" ")[0]
    is_named = header["content"] == "thinking" or channel.strip() == "analysis"
    return is_named or recipient == "self", recipient


def find_answer_spans(text: str) -> list[tuple[int, int]]:
    """Return the start and the end of each part of ``text`` that is no thought and no mark.

    If the first mark is a closing tag, the prompt has opened that thought.
    """
    spans: list[tuple[int, int]] = []
    start, thinking = 0, False
    for mark in _ANY_MARK.finditer(text):
        tag = _OTHER_TAGS.get(mark["tag"], mark["tag"])
        opens = "/" not in tag if tag else _read_header(mark)[0]
        if not thinking and (start or opens or not tag):
            spans.append((start, mark.start()))
        start, thinking = mark.end(), opens
    return spans if thinking else [*spans, (start, len(text))]


def drop_thoughts(text: str) -> Visible:
    """Return what ``text`` says outside its thoughts.

    Dropped are: each thought, everything before a closing tag that nothing opened (chat templates
    open a thought in the prompt), and everything after a thought that is never closed.
    """
    text = unify_thoughts(text)
    kept: list[str] = []
    start = 0
    thinking = False
    for match in _THINK.finditer(text):
        if match[1]:
            if not thinking:
                kept.clear()
            thinking = False
            start = match.end()
        elif not thinking:
            kept.append(text[start : match.start()])
            thinking = True
    if not thinking:
        kept.append(text[start:])
    return Visible("".join(kept), thinking)
