"""Tells on standard error how far an evaluation is, and early that replies never end."""

import sys
import time

import typer

from pz_agents.types import Action

_TERMINAL_SECONDS = 0.2
_PIPED_SECONDS = 10.0
_REPLIES_TO_JUDGE = 16


class Progress:
    """One line that is rewritten on a terminal; in a pipe, a new line every ten seconds."""

    def __init__(self, episodes: int) -> None:
        self._total = episodes
        self._episodes = self._replies = self._cut = 0
        self._rewrites = sys.stderr.isatty()
        self._shown = time.monotonic()

    def add_episode(self) -> None:
        """Count an episode that has ended."""
        self._episodes += 1
        self._show()

    def add_action(self, action: Action) -> None:
        """Count a model's reply, and warn once if most of the first ones were cut."""
        if action.sample is None:
            return
        self._replies += 1
        self._cut += action.sample.finish == "length"
        if self._replies == _REPLIES_TO_JUDGE and 2 * self._cut > self._replies:
            self.clear()
            typer.echo(
                f"warning: {self._cut} of the first {self._replies} replies were cut at "
                "max_new_tokens. Raise it with --set if the model needs more; a model that never "
                "ends its replies needs more training, or --set choose=whole",
                err=True,
            )
        self._show()

    def clear(self) -> None:
        """Erase the line from a terminal."""
        if self._rewrites:
            typer.echo("\r\x1b[K", err=True, nl=False)

    def _show(self) -> None:
        now = time.monotonic()
        if now - self._shown < (_TERMINAL_SECONDS if self._rewrites else _PIPED_SECONDS):
            return
        self._shown = now
        self.clear()
        replies = f", {self._replies:,} replies" if self._replies else ""
        line = f"{self._episodes:,} of {self._total:,} episodes{replies}"
        typer.echo(line, err=True, nl=not self._rewrites)
