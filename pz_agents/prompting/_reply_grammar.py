"""The grammar of ``choose=think``: a free thought, then an admissible command in its tag."""

import re
from collections.abc import Sequence

from pz_agents.models.grammar import Free, Grammar, OneOf, Part, Regex
from pz_agents.prompting.conversation import reply_tag
from pz_agents.types import Turn

MIN_REPLY_TOKENS = 48
"""The shortest reply limit that holds four tags, a command and a few words of thought."""

_QUERY = "<query>"
"""In a listed command such as WebShop's ``search[<query>]``, the player's own words."""

_QUERY_CHARS = 80
_FREE_COMMAND_TOKENS = 64
_SPECIAL = re.compile(r"[\\.+*?()|\[\]{}^$]")


def reply_grammar(turn: Turn, max_new_tokens: int) -> Grammar:
    """Return the grammar of a reply to ``turn``; without a list, the command is any line.

    The thought ends early enough to leave a token for each byte of the tags and the longest
    command. It may always take a quarter of ``max_new_tokens``.
    """
    tag, env = reply_tag(turn), turn.episode.env
    commands = turn.info.get("admissible_commands")
    if commands is None and env is not None:
        commands = env.list_commands()  # a list that is too long to show
    command: Part
    if commands:
        command = _one_of(commands)
        longest = max(len(text.encode()) + _QUERY_CHARS * (_QUERY in text) for text in commands)
    else:
        longest = min(_FREE_COMMAND_TOKENS, max_new_tokens // 4)
        command = Free(longest, one_line=True)
    start, middle, end = "<think>", f"</think>\n<{tag}>", f"</{tag}>"
    left = max_new_tokens - len(start + middle + end) - longest - 1
    return Grammar.sequence(start, Free(max(left, max_new_tokens // 4)), middle, command, end)


def _one_of(commands: Sequence[str]) -> Part:
    if not any(_QUERY in command for command in commands):
        return OneOf(commands)
    words = rf"[^\s<>\[\]][^\n<>\[\]]{{0,{_QUERY_CHARS - 1}}}"
    escaped = (_SPECIAL.sub(r"\\\g<0>", command) for command in commands)
    return Regex("|".join(command.replace(_QUERY, words) for command in escaped))
