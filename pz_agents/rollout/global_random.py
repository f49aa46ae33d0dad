"""Refuses environments that use the global generator of ``random`` or NumPy.

Episodes run in threads of one process, so such environments draw each other's numbers. The
generators' states are compared between the calls of all other foreign code, such as the agent.
"""

import contextlib
from collections.abc import Iterator

from pz_envs._global_generators import OWN_GENERATOR, describe_use, read_states
from pz_envs.errors import ConfigError

_MOST_CHECKS = 500
"""A check takes about 30 microseconds, so a long rollout is watched only at its start."""


class GlobalRandomWatch:
    """Raises if a global generator changes while only a user's environments are at work."""

    def __init__(self) -> None:
        self._env_id = ""
        self._checks = 0
        self._states: dict[str, object] = {}
        self._is_paused = False

    def add(self, env_id: str, *, is_alone: bool) -> None:
        """Take note of an episode that begins. pz's own environments need no watching."""
        if not (self._env_id or is_alone or env_id.startswith(("pz/", "pz_agents.", "textarena:"))):
            self._env_id, self._states = env_id, read_states()

    def stop(self) -> None:
        """Watch no longer, because other code may now draw at any time."""
        self._checks = _MOST_CHECKS

    def check(self) -> None:
        """Raise a ``ConfigError`` if an environment has used a global generator."""
        if self._is_watching and (use := describe_use(self._states)):
            raise ConfigError(
                f"{self._env_id} {use}. {OWN_GENERATOR}, or play one episode at a time: "
                "--concurrency 1 in `eval`, else concurrency=1 or, with a world model, slots=1"
            )

    @property
    def _is_watching(self) -> bool:
        return bool(self._env_id) and not self._is_paused and self._checks < _MOST_CHECKS

    @contextlib.contextmanager
    def paused(self) -> Iterator[None]:
        """Check the generators, then ignore what the code in this block does to them."""
        if not self._is_watching:
            yield
            return
        self.check()
        self._checks += 1
        self._is_paused = True
        try:
            yield
        finally:
            self._states, self._is_paused = read_states(), False
