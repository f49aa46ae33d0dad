r"""From a model's reply to a command: one parser for every family.

Understands ``<think>`` (dropped), ``<action>``, ``<answer>`` and ``\boxed{}``. Never raises on any
text, however long or broken, and reads it in linear time; a reply that cannot be read has
``command`` None and a ``problem``.

What is thought is dropped first: from ``<think>`` to the next ``</think>``, everything before a
``</think>`` that no ``<think>`` opened (chat templates open it in the prompt), and everything
after a ``<think>`` that is never closed. ``[THINK]`` and the analysis channel of gpt-oss are
thoughts too. In what is left the last complete tag is the command, of nested tags the innermost.
Tags are matched in any case and take no attributes.

A mention of the format is passed over: an empty tag or box, one around an ellipsis or "your
answer", "between <answer> and </answer>", and "in <answer> tags". A tag that is an example of the
format counts only if there is no other.

Without a tag or a box, a question's answer is the line that states it ("Answer: 18"), or else the
last line. The last line of a ``CutReply`` is unfinished working, and no answer.
"""

import re
from collections.abc import Container
from typing import Literal, NamedTuple

from pz_envs._stated_answers import find_stated_answer, is_bare_answer
from pz_envs._thoughts import drop_thoughts

_MARKUP = re.compile(r"[<\[◁\\]|```")
_TAGS = {tag: re.compile(rf"<(/?){tag}\s{{0,8}}>", re.IGNORECASE) for tag in ("action", "answer")}
_PLACEHOLDER = re.compile(
    r"|\.\.\.|\u2026|\\[lc]?dots|\\cdot"
    r"|(?:your|the|final)(?: final| next)?[ _](?:answer|action|command|expression)(?:[ _]here)?"
    r"|(?:answer|action|command|expression)(?: goes)?[ _]here"
    r"|[\[{<](?:your )?(?:final )?(?:answer|action|command|expression)[\]}>]",
    re.IGNORECASE,
)
_WRAPPED = re.compile(r"\\(?:boxed|text)\{(.*)\}")
_JOINER = re.compile(
    r"[`'\"*]*(?:[ ,][a-z ,]*)?(?:\b(?:and|with|by) (?:the |a )?| ?[和与&] ?| / |, )[`'\"*]*"
)
"""What stands between the two tags in a sentence about them."""
_LONGEST_MENTION = 60
_NAMED_TAG = re.compile(r"[`'\"*]* tags?\b|[`'\".,;:)]+(?:\s|$)")
"""What follows an opening tag that is only spoken of."""
_NAMED_THOUGHT = re.compile(r"(?<=`)<think>(?=`)|(?<=\w )<think>(?= tags?\b)")
_EXAMPLE = re.compile(r"(?i)(?:for example|for instance|e\.g\.|such as|like this)[,:]? [`'\"]?$")
_OF_FORMAT = re.compile(r"(?i)(?:\b(?:format|tags?)\b[^.!?\n]*|>,? \(?)$")
"""What stands before "for example" if that is an example of the format."""
_PHRASE = re.compile(r" (?!and\b)[a-z]+ [a-z]")
_SENTENCE_END = re.compile(r"(?<=[.!?]) ")
_CLOSERS = ("\\]", "$$")
_DOTS_AS_ANSWER = "<answer>...</answer>"  # as a whole reply it may be meant, as in Morse code
_ECHO = "it repeats the format in place of a command"
_BRACES = re.compile(r"\\\\|\\boxed\s{0,8}\{|\\[{}]|[{}]")
_LONGEST_GAP = 60
_BOX_LAYOUT = re.compile(r"\\(?:text|q?quad)|\\[][(), ;]|[\s${}*]")
_BOX_JOINER = re.compile(r"(?:[,;，、]|,?(?P<word>and|or|和|或))(?:(?P<name>[A-Za-z])(?:_\w)?=)?")
"""Matches what stands between two boxes of a list, without its layout."""


class CutReply(str):
    """A reply that ended at the model's token limit; ``step`` takes it in place of the text."""

    is_cut = True


def was_cut(reply: str) -> bool:
    """Return whether ``reply`` is a ``CutReply``, or a wrapper's copy of one."""
    return getattr(reply, "is_cut", False)


class Reply(NamedTuple):
    """A parsed reply.

    ``command`` is None when nothing usable was found. ``problem`` is None when the reply obeyed
    the format; a reply can have a problem and still a usable command.
    """

    command: str | None
    problem: str | None = None


def parse_reply(text: str, tag: str, reply_format: Literal["auto", "tags"] = "auto") -> Reply:
    r"""Read the command out of ``text``.

    A repeated or nested tag is a problem, and its command is still used. A mention of the format
    alone, a tag that is never closed and has no complete one beside it, and a reply of thought
    alone have no command. For ``"answer"``, ``\boxed{...}`` stands for the tag when the tag is
    absent, and is taken off inside it; its braces must balance.

    Args:
        text: the whole reply.
        tag: the family's tag, ``"action"`` or ``"answer"``.
        reply_format: ``"tags"`` demands the tag; ``"auto"`` also takes untagged text as a command:
            the line that states an answer, or its last that is neither blank nor a code fence.
    """
    # A limit of a few tokens cuts every reply, also one that is a whole answer.
    is_unfinished = tag == "answer" and was_cut(text) and not is_bare_answer(text)
    is_plain = text.isprintable() and not _MARKUP.search(text)
    if reply_format == "auto" and is_plain and not is_unfinished:
        command = text.strip()  # a bare command on one line, without the searches below
        return Reply(command) if command else Reply(None, "it is empty")
    visible, open_thought = drop_thoughts(text)
    if open_thought:
        visible, open_thought = drop_thoughts(_NAMED_THOUGHT.sub("think", text))
    marked = _find_marked(visible, tag)
    if marked.contents is not None:
        return Reply(marked.contents.strip(), marked.problem)
    if marked.is_cut or (marked.problem is not None and reply_format == "tags"):
        return Reply(None, marked.problem)
    unclosed = "<think> is never closed" if open_thought else None
    if unclosed and not visible.strip():
        return Reply(None, unclosed)
    if reply_format == "tags":
        return Reply(None, f"it has no <{tag}>...</{tag}> tag")
    visible = _drop_mentions(visible, marked.mentions, keeps_start=tag == "answer")
    command = _find_last_line(visible)
    stated = find_stated_answer(visible, is_cut=is_unfinished) if tag == "answer" else None
    if is_unfinished and not stated:
        return Reply(None, "it was cut at the token limit, before its answer")
    if stated and (is_unfinished or not find_stated_answer(command)):
        command = stated
    if not command:
        return Reply(None, marked.problem or "it is empty")
    return Reply(command, marked.problem or unclosed)


def match_listed(text: str, tag: str, reply_format: str, listed: Container[str]) -> Reply | None:
    """Return the admissible command that ``text`` is exactly, bare or in its tag; else None.

    ``parse_reply`` would change a command that has outer spaces, or tags of its own.
    """
    if reply_format == "auto" and text in listed:
        return Reply(text)
    inner = text.removeprefix(f"<{tag}>").removesuffix(f"</{tag}>")
    return Reply(inner) if text == f"<{tag}>{inner}</{tag}>" and inner in listed else None


class _Marked(NamedTuple):
    """What the tags or boxes of a reply hold.

    Attributes:
        contents: of the one that counts, never blank; None if none does.
        problem: what is wrong with them.
        mentions: the start and end of each mention of the format.
        is_cut: an answer was begun and never closed.
        is_example: the contents are only those of an example.
    """

    contents: str | None
    problem: str | None
    mentions: list[tuple[int, int]]
    is_cut: bool = False
    is_example: bool = False


class _Box(NamedTuple):
    """Where a box begins and ends in a reply, and what it holds."""

    start: int
    end: int
    contents: str


def _find_marked(text: str, tag: str) -> _Marked:
    """Return the tags' contents; for ``"answer"``, those of the boxes if the tags have none."""
    tagged = _tagged(text, tag)
    if tag != "answer":
        return tagged
    if tagged.contents is not None and not tagged.is_example:
        return tagged._replace(contents=_boxed(tagged.contents).contents or tagged.contents)
    boxed = _boxed(text)
    return _Marked(
        contents=boxed.contents or tagged.contents,
        problem=tagged.problem or boxed.problem,
        mentions=sorted([*tagged.mentions, *boxed.mentions]),
        is_cut=tagged.is_cut or boxed.is_cut,
    )


def _tagged(text: str, tag: str) -> _Marked:
    """Return the contents of the last complete tag that is no mention."""
    pattern = _TAGS.get(tag) or re.compile(rf"<(/?){re.escape(tag)}\s{{0,8}}>", re.IGNORECASE)
    whole, end = text.strip(), len(text.rstrip())
    answers: list[str] = []
    examples: list[str] = []
    mentions: list[tuple[int, int]] = []
    opened: re.Match[str] | None = None
    nested = False
    echo: str | None = None
    for match in pattern.finditer(text):
        if not match[1]:
            nested = nested or opened is not None
            if opened is not None:
                mentions.append(opened.span())
            opened = match
        elif opened is not None:
            start, inner, opened = opened.start(), text[opened.end() : match.start()], None
            is_last = match.end() == end
            is_meant = is_last and (match.end() - start == len(whole) or _PHRASE.match(inner))
            if (_is_placeholder(inner) and whole != _DOTS_AS_ANSWER) or (
                len(inner) <= _LONGEST_MENTION and _JOINER.fullmatch(inner) and not is_meant
            ):
                mentions.append((start, match.end()))
                echo = _ECHO if inner.strip() else f"the <{tag}> tag is empty"
            elif _is_example(text, start) or inner in (f"my {tag}", tag.upper(), "NUMBER"):
                examples.append(inner)
            else:
                answers.append(inner)
    complete = len(answers) + len(examples)
    problem, is_cut = echo, False
    if opened is not None:
        mentions.append(opened.span())
        problem = f"<{tag}> is never closed"
        is_cut = not _NAMED_TAG.match(text, opened.end())
    elif nested:
        problem = f"<{tag}> tags are nested; the innermost was used" if complete else echo
    elif complete > 1:
        used = "the last that is no example" if answers and examples else "the last"
        problem = f"it has {complete} <{tag}> tags; {used} was used"
    contents = (answers or examples)[-1] if complete else None
    return _Marked(contents, problem, mentions, is_cut, is_example=not answers)


def _is_example(text: str, start: int) -> bool:
    """Return whether the tag at ``start`` is brought in as an example of the format."""
    lead = _EXAMPLE.search(text, max(0, start - 20), start)
    return bool(lead and _OF_FORMAT.search(text, max(0, start - 120), lead.start()))


def _boxed(text: str) -> _Marked:
    r"""Return the contents of the last ``\boxed{}`` that is no mention; the innermost if nested.

    Boxes with only a comma, "and" or "or" between them are one list.
    """
    opened: list[re.Match[str]] = []
    mentions: list[tuple[int, int]] = []
    boxes: list[_Box] = []
    for match in _BRACES.finditer(text):
        token = match[0]
        if token.endswith("{") and token != "\\{":
            opened.append(match)
        elif token == "}" and opened and (box := opened.pop())[0] != "{":
            start, end = box.end(), match.start()
            inner = text[start : min(end, start + _LONGEST_MENTION + 1)]
            if len(inner) == end - start and (_is_placeholder(inner) or inner == "answer"):
                mentions.append((box.start(), match.end()))
            elif not boxes or box.start() > boxes[-1].start:
                boxes.append(_Box(box.start(), match.end(), text[start:end]))
    if boxes and boxes[-1].contents.strip():
        return _Marked(_join_last_boxes(text, boxes), None, mentions)
    if any(brace[0] != "{" for brace in opened):
        return _Marked(None, "\\boxed{ is never closed", mentions, is_cut=True)
    return _Marked(None, "\\boxed{} is empty" if mentions or boxes else None, mentions, bool(boxes))


def _join_last_boxes(text: str, boxes: list[_Box]) -> str:
    """Return the contents of the last box, behind those of the boxes that it is listed with."""
    first = len(boxes) - 1
    while first and _are_listed(text, boxes[first - 1], boxes[first]):
        first -= 1
    return ", ".join(dict.fromkeys(box.contents for box in boxes[first:]))


def _are_listed(text: str, first: _Box, second: _Box) -> bool:
    """Return whether two boxes are items of one list: not two unknowns, nor one value twice."""
    gap = text[first.end : second.start]
    joiner = _BOX_JOINER.fullmatch(_BOX_LAYOUT.sub("", gap)) if len(gap) <= _LONGEST_GAP else None
    if joiner is None:
        return False
    before = _BOX_LAYOUT.sub("", text[max(first.start - _LONGEST_GAP, 0) : first.start])
    if joiner["name"]:
        return re.search(rf"{joiner['name']}(?:_\w)?=$", before) is not None
    return joiner["word"] not in ("or", "或") or not _may_restate(first.contents, second.contents)


def _may_restate(first: str, second: str) -> bool:
    """Return whether two boxes may be one value in two forms, as ``1/2`` and ``0.5`` are."""
    if "=" in first or first.strip().startswith("-") != second.strip().startswith("-"):
        return False
    forms = {re.sub(r"[-+\s{}]", "", re.sub("[0-9]+", "0", text)) for text in (first, second)}
    return len(forms) > 1


def _is_placeholder(contents: str) -> bool:
    """Return whether a tag or a box holds nothing, or only stands for what it is to hold."""
    contents = contents.strip().strip("`")
    if len(contents) > _LONGEST_MENTION:
        return False
    if wrapped := _WRAPPED.fullmatch(contents):
        return _is_placeholder(wrapped[1])
    return _PLACEHOLDER.fullmatch(contents) is not None


def _drop_mentions(text: str, mentions: list[tuple[int, int]], *, keeps_start: bool) -> str:
    """Return ``text`` without the sentences that mention the format.

    Without ``keeps_start``, only the text behind the last of them is returned: in a game, what
    comes before an echo of the prompt is seldom a command.
    """
    if not mentions:
        return text
    parts: list[str] = []
    position = 0
    for start, end in mentions:
        parts.append(text[position:start])
        position = max(position, end)
    kept: list[str] = []
    for line in "\0".join([*parts, text[position:]]).splitlines():
        sentences = []
        for sentence in _SENTENCE_END.split(line):
            if "\0" not in sentence:
                sentences.append(sentence)
            elif not keeps_start:
                kept, sentences = [], []
        kept.append(" ".join(sentences))
    return "\n".join(kept)


def _find_last_line(text: str) -> str:
    """Return the last line that is neither blank nor the end of a block of code or mathematics."""
    lines = (line.strip() for line in reversed(text.splitlines()))
    return next((x for x in lines if x and not x.startswith("```") and x not in _CLOSERS), "")
