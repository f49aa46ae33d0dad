"""An engine that prints, scores and ends a game exactly as ``jericho.FrotzEnv`` does.

Published scores were measured that way: with status lines in the text, and with hints, ``undo`` and
``restart`` allowed. Only commands that would read or write a file are still refused.
"""

import re
from typing import Any

from pz_envs.jericho.commands import tidy, was_refused
from pz_envs.jericho.engine import HALTED, Engine, Report

_INPUT_CHARS = 198
"""jericho cuts a command to this length."""
_FILE_VERBS = ("save", "restore", "script", "transcript", "recording", "replay")
_CLAUSE_START = r"(?:^|[.,;:!?\"'()]|\b(?:then|and|oops|o)\b)\s*"


class InputFilter:
    """Passes any line on to the interpreter, unless it could make the story open a file.

    Args:
        grammar: jericho's templates, which name a game's synonyms of such verbs.
        length: how many letters of a word the game tells apart.
    """

    def __init__(self, grammar: str = "", length: int = 9) -> None:
        verbs = {verb[:length] for verb in _FILE_VERBS}
        for template in grammar.split(";"):
            synonyms = {word[:length] for word in template.strip().split("/")}
            if " " not in template.strip() and synonyms & verbs:
                verbs |= synonyms
        words = "|".join(re.escape(verb) + r"\w*" * (len(verb) == length) for verb in verbs)
        self._refused = re.compile(rf"(?i){_CLAUSE_START}({words})\b|([#$][a-z]+)")

    def read(self, text: str) -> tuple[str, str | None]:
        """Return the line for the interpreter, and why it is refused, if it is."""
        line = tidy(text.strip()[:_INPUT_CHARS])[:_INPUT_CHARS]
        match = self._refused.search(line)
        return line, f"`{match[1] or match[2]}` is not allowed here." if match else None


class VerbatimEngine(Engine):
    """A loaded game; the arguments are those of ``Engine``."""

    def __init__(self, story: str, md5: str, **options: Any) -> None:
        super().__init__(story, md5, **options)
        self._console.detach()
        bindings = self._frotz.bindings
        self._filter = InputFilter(bindings["grammar"], bindings["max_word_length"])

    def start(self, seed: int, expert: bool) -> Report:
        """Begin an episode; see ``Engine.start``."""
        report = super().start(seed, expert)
        return report._replace(text=self._console.opening)

    def step(self, text: str) -> Report:
        """Send one line to the game."""
        line, problem = self._filter.read(text)
        if problem is not None:
            return self._report(problem, accepted=False)
        follows = line == self._expert()
        self._followed = self._followed + 1 if follows and self._followed is not None else None
        answer = self._console.step(line)
        self._won = self._tells_victory(answer) if self._mit else self._has_won() > 0
        self._over = self._won or self._tells_death(answer) or self._console.has_failed
        self._score, self._moves = self._counters()
        self._list_commands()
        if self._console.has_failed:
            answer = f"{answer.rstrip()}\n\n{HALTED}"
        return self._report(answer, accepted=not was_refused(answer.strip()))
