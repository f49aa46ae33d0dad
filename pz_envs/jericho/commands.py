"""What may be typed into a game: the input rules, as pure functions.

The interpreter was written for a keyboard. A NUL crashes it, control characters are its hot keys,
a backslash begins its own escape language (one of them loops for ever), a newline is two commands,
and a few verbs write files or throw the story away. So a command is printable ASCII on one line of
at most 100 characters, and a command with a refused verb in any of its clauses never arrives.
Verbs that cheat or that show a game's solutions are refused too.
"""

import functools
import re
import unicodedata
from dataclasses import dataclass

MAX_LENGTH = 100

_TYPOGRAPHY = str.maketrans(
    {"\u2018": "'", "\u2019": "'", "\u201c": '"', "\u201d": '"', "\u2013": "-", "\u2014": "-"}
    | dict.fromkeys(map(chr, range(32)), " ")
    | {"\x7f": " ", "\\": " "}
)
_CLAUSES = re.compile(r"[.,;:!?\"'()]|\b(?:then|and|oops|o)\b")
_FILLERS = frozenset(
    ("the", "a", "an", "please", "now", "of", "game", "on", "off", "to", "my", "this")
)

_ALONE = ("save", "restore", "restart", "quit", "q", "script", "undo", "die", "resume")
_ALWAYS = ("restore", "restart", "quit", "unscript", "noscript", "transcript", "replay")
_DEBUGGING = (
    *("purloin", "abstract", "gonear", "goto", "showobj", "showverb", "tree", "scope", "trace"),
    *("random", "actions", "messages", "routines", "changes", "daemons", "timers"),
)
_CHEATS = ("tten", "debug", "zzmgck")
"""Verbs that testers left in published games. A parser may take them at any place of a command."""
_HINTS = ("hint", "hints", "walkthrough", "walkthru")
_MORE_HINTS = ("clue", "clues", "solution", "invisiclues", "allhints")
"""Refused where they are verbs; elsewhere they may be things."""
_HELP = ("help", "about", "info", "information", "instructions", "menu")
_WORD = re.compile(r"[^\s.,;:!?\"'()]+")
_INTERNAL = re.compile(r"(?:^|(?<=[\s.,;:!?\"'()]))[#$](?=[a-z])|^[#$]")
_SOLUTIONS = re.compile(r"(?i)hints?|clues?\b|walk-?thr|solution")

_REFUSAL = re.compile(
    r"(?i)don't know the word|not a verb i recogni[sz]e|can't see any|\bi beg your pardon"
    r"|was no verb in|^\[!: \w+ error|\bno command entered|which do you mean"
    r"|what do you want to (?!do\b)|(?:don't|didn't) understand|only understood you as far as"
    r"|sentence isn't one i recogni[sz]e|you used the word|doesn't (?:know|recogni[sz]e) the word"
    r"|(?:isn't|not) in the vocabulary|not used in this game|did(?:n't| not) make sense"
    r"|noun missing|not something you need to refer to|not clear what you're referring"
    r"|grunk not (?:see|know what that)|^what grunk |not a trick you know|^\"?huh\?"
    r"|use multiple (?:direct |indirect )?objects|can't begin with a comma|seem to have said too"
)


@dataclass(frozen=True, slots=True)
class RefusedVerbs:
    """The verbs that one game must not hear, cut to the length its dictionary keeps.

    ``alone`` are refused as a whole clause, fillers apart ("save the game", not "save the cat");
    ``always`` also before other words, ``anywhere`` at any place. ``help`` are not refused, but may
    open a menu with hints.
    """

    length: int
    alone: frozenset[str]
    always: frozenset[str]
    anywhere: frozenset[str] = frozenset()
    help: frozenset[str] = frozenset()


def refused_verbs(grammar: str, length: int) -> RefusedVerbs:
    """Work out a game's refused verbs.

    Its own synonyms are found in its grammar (``die/q/quit``, ``pause/save/suspen``). In games
    that were published with Inform's debugging verbs those are refused too: ``purloin`` is no way
    to win a benchmark.

    Args:
        grammar: jericho's templates, separated by ``;``, verbs by ``/``.
        length: how many letters of a word the game tells apart.
    """
    alone = {word[:length] for word in _ALONE}
    always = {word[:length] for word in (*_ALWAYS, *_HINTS)}
    if length >= 9:  # Infocom's games cut it to `record`, which one of them needs as a verb
        always.add("recording")
    templates = [template.strip().partition(" ") for template in grammar.split(";")]
    synonyms = [({word[:length] for word in head.split("/")}, rest) for head, _, rest in templates]
    verbs = {name for names, _ in synonyms for name in names}
    always |= verbs.intersection(word[:length] for word in _MORE_HINTS)
    helping = {word[:length] for word in _HELP}
    for names, rest in synonyms:
        if not rest and names & (alone | always):
            alone |= names
        if not rest and names & helping:
            helping |= names
    if "purloin" in verbs:
        always |= {word[:length] for word in _DEBUGGING}
    cheats = verbs.intersection(word[:length] for word in _CHEATS)
    return RefusedVerbs(
        length, frozenset(alone), frozenset(always), frozenset(cheats), frozenset(helping)
    )


def tidy(text: str) -> str:
    """Return ``text`` as one line of printable ASCII without backslashes, spaces collapsed.

    Typographic quotes and dashes become plain, accents fall off, everything else is dropped.
    """
    if not (text.isascii() and text.isprintable()) or "\\" in text:
        text = unicodedata.normalize("NFKD", text.translate(_TYPOGRAPHY))
        text = " ".join(text.split()).encode("ascii", "ignore").decode("ascii")
    return " ".join(text.split())


@functools.lru_cache(maxsize=16384)
def refusal(command: str, refused: RefusedVerbs) -> str | None:
    """Return why a tidy command is refused, as a sentence for the player, or None."""
    if not command:
        return "That is no command: it has no printable characters."
    if len(command) > MAX_LENGTH:
        return f"That is no command: it has more than {MAX_LENGTH} characters."
    lowered = command.lower()
    if (internal := _INTERNAL.search(lowered)) is not None:
        return f"Commands that begin with `{internal[0]}` are not allowed here."
    for word in _WORD.findall(lowered) if refused.anywhere else ():
        if word[: refused.length] in refused.anywhere:
            return f"`{word}` is not allowed here; keep playing."
    for clause in _CLAUSES.split(lowered):
        words = [word for word in clause.split() if word not in _FILLERS]
        if not words:
            continue
        verb = words[0][: refused.length]
        if verb in refused.always or (verb in refused.alone and len(set(words)) == 1):
            return f"`{words[0]}` is not allowed here; keep playing."
    return None


def asks_for_help(command: str, refused: RefusedVerbs) -> bool:
    """Return whether a tidy command has a word that may open a game's menu of help."""
    return any(word[: refused.length] in refused.help for word in _WORD.findall(command.lower()))


def offers_solutions(menu: str) -> bool:
    """Return whether the text of a menu leads to hints or a walkthrough."""
    return _SOLUTIONS.search(menu) is not None


@functools.lru_cache(maxsize=4096)
def was_refused(text: str) -> bool:
    """Return whether a game's answer says that its parser did not take the command."""
    return _REFUSAL.search(text) is not None
