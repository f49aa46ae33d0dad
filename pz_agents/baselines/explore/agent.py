"""``ExploreAgent``: explores an episode, then plays the best that it found."""

import json
import math
import time
from collections import deque
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Any

from pz_agents.baselines.explore.explorer import Explorer
from pz_agents.errors import AgentError
from pz_agents.sdk.calling import CallableAgent
from pz_agents.types import Action, Trajectory, Turn
from pz_envs.errors import ConfigError
from pz_envs.files import write_atomic
from pz_envs.textenv import TextEnv

_SAVE_SECONDS = 60.0


class ExploreAgent(CallableAgent):
    """Explores an episode before its first command, then plays the best script that was found.

    A script may be longer than an episode's limit of turns: allow a few hundred.

    Args:
        steps: of the environment, all that are taken while exploring.
        seconds: wall clock after which it stops exploring; the same seed then finds the same only
            as far as it gets.
        folder: keeps what was found, once a minute, in a ``.json`` an episode and seed; one that is
            there is gone on from. The ``.jsonl`` beside it has the best script, for ``sft``.
        prior: a language model that says what to try (``prior.Adviser``).
    """

    def __init__(
        self,
        *,
        steps: int = 10_000,
        seconds: float | None = None,
        folder: str | None = None,
        prior: str | None = None,
    ) -> None:
        for name, value in (("steps", steps), ("seconds", 1 if seconds is None else seconds)):
            if not isinstance(value, int | float) or value <= 0:
                raise ConfigError(f"explore: {name} is {value!r}; give a number above 0, like 1000")
        self._steps, self._seconds, self._prior = steps, seconds, prior
        self._folder = None if folder is None else Path(folder)
        self._scripts: dict[str, deque[str]] = {}

    def act(self, turns: Sequence[Turn]) -> list[Action]:
        """Return the script's next command a turn, and ``look`` when it is over.

        Raises:
            AgentError: a turn has no environment, or one that cannot snapshot.
        """
        return [self._answer(turn) for turn in turns]

    def end(self, trajectory: Trajectory) -> None:
        """Forget the episode."""
        self._scripts.pop(trajectory.key, None)

    def _answer(self, turn: Turn) -> Action:
        notes: dict[str, Any] = {}
        key = turn.episode.key
        if key not in self._scripts:
            env = turn.episode.env
            if env is None or not env.can_snapshot:
                raise AgentError(
                    f"explore needs a live environment that can snapshot; {key!r} has none"
                )
            saved = env.snapshot()
            try:
                explorer = self._explore(env, turn)
            finally:
                env.restore(saved)
            self._scripts[key] = deque(explorer.best.script())
            notes = {"simulations": explorer.steps, "expected_score": explorer.best.score}
        script = self._scripts[key]
        return Action(script.popleft() if script else "look", notes=notes)

    def _explore(self, env: TextEnv, turn: Turn) -> Explorer:
        episode, prior = turn.episode, None
        if self._prior is not None:
            from pz_agents.baselines.explore.prior import Adviser

            prior = Adviser(self._prior)
        if self._folder is None or turn.index:
            explorer = Explorer(env, turn.seed, prior)
            explorer.run(self._steps, self._seconds)
            return explorer
        name = episode.env_id.replace("/", "-")
        path = self._folder / f"{name}-{episode.env_seed}-{turn.seed}.json"
        if path.exists():
            explorer = Explorer.load(env, path, prior, check=partial(self._check, path))
        else:
            explorer = Explorer(env, turn.seed, prior)
        self._folder.mkdir(parents=True, exist_ok=True)
        until = time.monotonic() + (self._seconds or math.inf)
        while explorer.steps < self._steps and (left := until - time.monotonic()) > 0:
            explorer.run(self._steps, min(left, _SAVE_SECONDS))
            explorer.save(path, env=episode.env_id, env_seed=episode.env_seed, prior=self._prior)
        if explorer.best.depth:
            demo = {"env": episode.env_id, "seed": episode.env_seed, "messages": explorer.chat()}
            write_atomic(path.with_suffix(".jsonl"), json.dumps(demo) + "\n")
        return explorer

    def _check(self, path: Path, written: dict[str, Any]) -> None:
        steps, prior = written["steps"], written.get("prior")
        if steps > self._steps or prior != self._prior:
            raise AgentError(
                f"{path} holds {steps} steps with prior={prior}, which is not on "
                f"the way to {self._steps} with prior={self._prior}; give another folder"
            )
