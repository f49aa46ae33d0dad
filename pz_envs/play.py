"""Playing an environment by hand in a terminal: ``pz-envs play ID``.

What is typed goes to the environment as it is, but for the words of ``HELP``, which start with a
slash. In a terminal there are colours, a history that is kept, and Tab completes an admissible
command; from a pipe or a file the same lines give the same play. A transcript is appended to and
flushed line by line, so that nothing is lost when the terminal closes.
"""

import contextlib
import re
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, TextIO

from rich.console import Console

from pz_envs._terminal import printable
from pz_envs.datasets import cache_dir
from pz_envs.errors import ConfigError, EnvError, InfraError
from pz_envs.files import check_output
from pz_envs.textenv import Info, TextEnv

if TYPE_CHECKING:
    from types import ModuleType

HELP = {
    "/commands": "list the admissible commands (in a terminal, Tab completes them)",
    "/hint": "show what the expert would do",
    "/undo": "go one step back",
    "/restart": "begin the episode again",
    "/help": "show this",
    "/quit": "leave",
}
"""The words that are not sent to the environment."""

_HISTORY_LINES = 2000
_HEADING = re.compile(r"# .+, seed -?[0-9]+\n")


def play(env: TextEnv, *, seed: int, title: str, transcript: Path | None = None) -> None:
    """Play one episode with whoever is at standard input.

    Args:
        env: is played, not closed.
        seed: which episode.
        title: heads the transcript.
        transcript: a file to append to.

    Raises:
        ConfigError: the transcript cannot be written, or its file holds something else.
    """
    with _open(transcript) as file, _readline() as readline:
        play = _Play(env, seed, file)
        if readline is not None:
            readline.set_completer_delims("")  # a command has spaces
            readline.set_completer(play.complete)
            libedit = "libedit" in (readline.__doc__ or "")
            readline.parse_and_bind("bind ^I rl_complete" if libedit else "tab: complete")
        play.note(f"# {title}, seed {seed}\n")
        play.run()


class _Play:
    """One episode, shown in the terminal and, if there is one, in the transcript."""

    def __init__(self, env: TextEnv, seed: int, transcript: TextIO | None) -> None:
        self._env = env
        self._seed = seed
        self._transcript = transcript
        self._console = Console(highlight=False, markup=False, emoji=False, soft_wrap=True)
        self._terminal = sys.stdin.isatty()
        self._past: list[bytes] = []
        self._over = False
        self._info: Info = {}

    def run(self) -> None:
        self._restart()
        while (line := self._ask()) != "/quit" and line is not None:
            try:
                self._answer(line)
            except (EnvError, InfraError) as error:
                self._over = True
                self._show(f"{error}\n/undo, /restart or /quit", "red")
        info = self._info
        self._show(
            f"score {info['score']:g} of {info['max_score']:g} after {info['steps']} steps", "bold"
        )

    def note(self, text: str) -> None:
        """Write a line to the transcript alone."""
        if self._transcript is not None:
            self._transcript.write(f"{_printable(text)}\n")
            self._transcript.flush()

    def complete(self, text: str, state: int) -> str | None:
        """Return what Tab makes of a text, the first time (``state`` 0), the second, ..."""
        words = (*(self._info["admissible_commands"] or ()), *HELP)
        fitting = [word for word in words if word.lower().startswith(text.lower())]
        return fitting[state] if state < len(fitting) else None

    def _show(self, text: str, style: str = "") -> None:
        """Print a text and note it; ``style`` is for the terminal only."""
        self._console.print(_printable(text), style=style or None)
        self.note(text)

    def _ask(self) -> str | None:
        """Return the next line without blanks around it, or None at the end of the input."""
        try:
            line = input("> " if self._terminal else "").strip()
        except EOFError, KeyboardInterrupt:
            self._show("")
            return None
        if self._terminal:
            self.note(f"> {line}")
        else:
            self._show(f"> {line}")
        return line

    def _answer(self, line: str) -> None:
        if line == "/commands":
            commands = self._info["admissible_commands"]
            none = "No list of commands is known here."
            self._show(none if commands is None else "\n".join(commands), "cyan")
        elif line == "/hint":
            hint = None if self._over else self._env.expert_action()
            self._show("No hint." if hint is None else hint, "cyan")
        elif line == "/undo":
            self._undo()
        elif line == "/restart":
            self._restart()
        elif line == "/help":
            self._show("\n".join(f"{word:<10} {purpose}" for word, purpose in HELP.items()))
        elif self._over:
            self._show("The episode is over: /undo, /restart or /quit", "yellow")
        elif line:
            self._step(line)

    def _restart(self) -> None:
        observation, self._info = self._env.reset(seed=self._seed)
        self._past.clear()
        self._over = False
        self._show(self._info["instruction"], "dim")
        self._show(f"\n{observation}")

    def _undo(self) -> None:
        if not self._env.can_snapshot:
            self._show("This environment cannot go back; /restart begins again.", "yellow")
        elif not self._past:
            self._show("There is nothing to undo.", "yellow")
        else:
            observation, self._info = self._env.restore(self._past.pop())
            self._over = False
            self._show(observation)

    def _step(self, line: str) -> None:
        before = self._env.snapshot() if self._env.can_snapshot else None
        observation, reward, terminated, truncated, self._info = self._env.step(line)
        self._over = terminated or truncated
        if before is not None:
            self._past.append(before)
        info = self._info
        self._show(observation, "" if info["valid"] else "yellow")
        if reward:
            score = f"[reward {reward:+g}; score {info['score']:g} of {info['max_score']:g}]"
            self._show(score, "green" if reward > 0 else "red")
        if self._over:
            won = info["success"]
            self._show("You won." if won else "It is over.", "bold green" if won else "bold")


def _printable(text: str) -> str:
    # Bytes that are no text may have been typed.
    return printable(text.encode("utf-8", "replace").decode())


def _open(transcript: Path | None) -> contextlib.AbstractContextManager[TextIO | None]:
    if transcript is None:
        return contextlib.nullcontext()
    check_output(transcript, lambda file: bool(_HEADING.match(file.read_text("utf-8"))))
    try:
        return open(transcript, "a", encoding="utf-8")
    except OSError as error:
        raise ConfigError(
            f"cannot write the transcript {transcript} ({error.strerror}); name a file in a "
            "folder that exists and can be written"
        ) from error


@contextlib.contextmanager
def _readline() -> Iterator[ModuleType | None]:
    """Yield ``readline`` with its history loaded where a person types, else None."""
    if not (sys.stdin.isatty() and sys.stdout.isatty()):
        yield None
        return
    try:
        import readline
    except ModuleNotFoundError:  # some builds of Python have none
        yield None
        return
    history = cache_dir() / "play_history"
    with contextlib.suppress(OSError):
        readline.read_history_file(history)
    readline.set_history_length(_HISTORY_LINES)
    try:
        yield readline
    finally:
        with contextlib.suppress(OSError):
            readline.write_history_file(history)
