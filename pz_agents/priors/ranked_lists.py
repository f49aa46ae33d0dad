"""Reads the ranked list of commands that a model writes for ``RankingPrior``."""

import re
from collections.abc import Sequence
from typing import NamedTuple

import numpy as np

from pz_agents.priors.remarks import drop_marks, drop_remark
from pz_agents.search.tree import Floats
from pz_envs._thoughts import drop_thoughts

_FLOOR = 1e-9
"""The share of a command that a ranked list leaves out."""

_DOUBT = 0.3
"""The share of the uniform distribution in a steep ranking."""

_RANKED = re.compile(
    r"^([ \t]*)[# \t]*(\*\*)?(\d+)\s*(?:[.:](?!\d)|\))(\*\*(?=\s))?\s*(\S.*?)[^\S\n]*$",
    re.MULTILINE,
)
"""A numbered line, and not 3.5. Its number may be bold, alone or with the text behind it."""

_PROSE_HEADING = re.compile(
    r"\W*(?:(?:here is|here's|my|the|our) )*"
    r"(?:plan|reason(?:s|ing)?|rationale|explanations?|analysis|thoughts?|notes?|why)\b"
    r"(?: (?:is|are|these|this|for)\b[\w ]*)?\W*",
    re.IGNORECASE,
)
_SENTENCE = re.compile(r"(?:I|It|We|You|The|This|That|There|First|Then|Next|Because)\b\S* \S+ ")

_BULLETED = re.compile(r"^\s*[-*\u2022] +(\S.*?)\s*$", re.MULTILINE)

_TAGGED = re.compile(r"<(?:action|answer)>(.+?)</")

_BARE = re.compile(r"(?:Action: |> )?((?:\S+ ){0,4}\S*[^\s.:!?])")
"""A line that may be a command as it stands: it is short, and no sentence."""

_REMARK = re.compile(r" [-\u2013\u2014] |[:(]")

_DASH = re.compile(r" [\u2013\u2014] | - (?=[A-Za-z]{2,} [A-Za-z]{2})")
"""Begins a remark behind a proposal. A minus, a colon or a bracket may be part of an answer."""

_MARKED = re.compile(r'(?:\*\*)?`(.+?)`|\*\*(.+?)\*\*(?!\*)|"(.+?)"|<(?:action|answer)>(.+?)</')

_FILLERS = frozenset({"the", "a", "an", "go", "walk"})

_WORD = re.compile(r"\w+")


class _List(NamedTuple):
    """The items of a list in a reply, and the last line of text above it."""

    heading: str
    lines: list[str]

    @property
    def is_prose(self) -> bool:
        """Whether it is a plan or reasons, by its heading or by most of its items."""
        sentences = sum(bool(_SENTENCE.match(line)) for line in self.lines)
        return bool(_PROSE_HEADING.fullmatch(self.heading)) or 2 * sentences > len(self.lines)


def read_ranking(text: str, commands: Sequence[str], *, steep: bool = False) -> Floats | None:
    """Return log weights [A] of a ranked list such as ``1. north``; None where nothing is read.

    The k-th of n recognised commands (from 0) weighs n - k, all weights together 1; what is not
    named weighs next to nothing. Thoughts may be numbered too, so the last list that names a
    command counts, and a plan or reasons only if no other does.

    ``steep`` trusts the first place more and rules out nothing: the k-th weighs 1 / (k + 1)^2, and
    all commands share ``_DOUBT`` evenly.
    """
    for _, lines in _find_lists(text):
        places = dict.fromkeys(_match_command(line, commands) for line in lines)
        if ranked := [place for place in places if place is not None]:
            weights = np.zeros(len(commands))
            ranks = np.arange(1, len(ranked) + 1)
            weights[ranked] = 1 / ranks**2 if steep else ranks[::-1]
            shares = weights / weights.sum()
            if steep:
                return np.asarray(np.log((1 - _DOUBT) * shares + _DOUBT / len(commands)))
            return np.asarray(np.log(shares + _FLOOR))
    return None


def read_listed_commands(text: str) -> list[str]:
    """Return the commands in the last list of a reply, without marks and remarks.

    A reply without a list may have its commands in tags, or consist of nothing else. A plan or
    reasons count only where there is neither another list nor a tag.
    """
    text = drop_thoughts(text)[0]
    lists, tagged = _find_lists(text), _TAGGED.findall(text)
    if lists and not (lists[0].is_prose and tagged):
        return list(map(_bare_command, lists[0].lines))
    lines = [line for part in text.splitlines() if (line := part.strip().strip("`"))]
    bare = [match[1] for match in map(_BARE.fullmatch, lines) if match]
    return tagged or (bare if len(bare) == len(lines) else [])


def _bare_command(line: str) -> str:
    if marked := _MARKED.match(line):
        return "".join(marked.groups(""))
    if drop_marks(line) != line:  # a cut at a dash could lose the closing mark
        return line.removesuffix(".")
    return _DASH.split(line)[0].removesuffix(".")


def _find_lists(text: str) -> list[_List]:
    """Return a text's lists, the likeliest first: numbered ones from the last, then bullets.

    Plans and reasons come after all others.
    """
    lists = _find_numbered(text)[::-1]
    if all(numbered.is_prose for numbered in lists):
        lists += _find_bulleted(text, skips_indented=bool(lists))
    return sorted(lists, key=lambda candidate: candidate.is_prose)


def _find_numbered(text: str) -> list[_List]:
    """Return the numbered lists in their order. Markdown lets all items have the same number."""
    lists: list[_List] = []
    previous, depth, end = 0.0, 0, 0
    is_nested = False
    for match in _RANKED.finditer(text):
        indent, opening, number, closing, line = match.groups("")
        heading, end = _last_heading(text[end : match.start()]), match.end()
        is_indented = bool(lists) and not heading and len(indent) > depth + 1
        is_nested = is_indented and (is_nested or number == "1")
        if is_nested and not lists[-1].lines[-1].rstrip("*").endswith(":"):
            continue  # remarks on the item above
        is_repeat = float(number) == previous and not (heading or is_nested)
        if not (lists and (float(number) > previous or is_repeat)):
            lists.append(_List(heading, []))
        previous, depth = float(number), len(indent)
        lists[-1].lines.append(line if closing else opening + line)
    return lists


def _find_bulleted(text: str, *, skips_indented: bool) -> list[_List]:
    """Return the bullets under a heading of prose, and all others, as one list each."""
    by_heading: dict[str, list[str]] = {}
    heading = ""
    for line in text.splitlines():
        if (match := _BULLETED.match(line)) is None:
            heading = line.strip() or heading
        elif not (skips_indented and line[0].isspace()):
            key = heading if _PROSE_HEADING.fullmatch(heading) else ""
            by_heading.setdefault(key, []).append(match[1])
    return [_List(*pair) for pair in by_heading.items()]


def _last_heading(text: str) -> str:
    """Return the last line that is not indented, as a remark under an item would be."""
    return next((line for line in reversed(text.splitlines()) if line[:1].strip()), "")


def _match_command(line: str, commands: Sequence[str]) -> int | None:
    """Return the index of the command that a line is, or shares over half of their words with."""
    names = [command.casefold() for command in commands]
    parts = [part.strip("\"'`*. ").casefold() for part in (line, *_REMARK.split(line)[:2])]
    for text in (*parts, drop_remark(line).casefold()):
        if text in names:
            return names.index(text)
        words = _words(text)
        overlaps = [len(words & other) / max(len(words | other), 1) for other in map(_words, names)]
        if max(overlaps, default=0.0) > 0.5:
            return int(np.argmax(overlaps))
    return None


def _words(text: str) -> set[str]:
    return set(_WORD.findall(text)) - _FILLERS
