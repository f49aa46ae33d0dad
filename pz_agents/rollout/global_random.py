"""Notices environments that use the global generator of ``random`` or NumPy.

Episodes run in threads of one process, so such environments draw each other's numbers. The
generators' states are compared between the calls of all other foreign code, such as the agent.
"""

from __future__ import annotations

import contextlib
import random
from collections.abc import Iterator

import numpy as np

from pz_envs._records.splits import warn_once

_MOST_CHECKS = 500
"""A check takes about 30 microseconds, so a long rollout is watched only at its start."""


class GlobalRandomWatch:
    """Warns if a global generator changes while only a user's environments are at work."""

    def __init__(self) -> None:
        self._env_id = ""
        self._checks = 0
        self._states: dict[str, object] = {}
        self._is_paused = False

    def add(self, env_id: str, *, is_alone: bool) -> None:
        """Take note of an episode that begins. pz's own environments need no watching."""
        if not (self._env_id or is_alone or env_id.startswith(("pz/", "pz_agents.", "textarena:"))):
            self._env_id, self._states = env_id, _read_states()

    @contextlib.contextmanager
    def paused(self) -> Iterator[None]:
        """Check the generators, then ignore what the code in this block does to them."""
        if self._is_paused or not self._env_id or self._checks >= _MOST_CHECKS:
            yield
            return
        self._checks += 1
        for name, state in _read_states().items():
            if state != self._states[name]:
                self._checks = _MOST_CHECKS
                warn_once(
                    f"{self._env_id} uses the global generator of `{name}`. Episodes that run at "
                    "once share it, so a seed no longer decides its episode. Give the environment "
                    "its own generator, e.g. random.Random(seed), or set concurrency to 1"
                )
        self._is_paused = True
        try:
            yield
        finally:
            self._states, self._is_paused = _read_states(), False


def _read_states() -> dict[str, object]:
    _, keys, *position = np.random.get_state()  # noqa: NPY002
    return {"random": random.getstate(), "numpy.random": (np.asarray(keys).tobytes(), position)}
