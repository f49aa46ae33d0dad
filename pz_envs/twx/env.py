"""The TextWorldExpress environment: the package's games, folds, seeds and words."""

import json
from collections.abc import Mapping
from dataclasses import replace
from typing import Any, ClassVar, Literal

from pz_envs._arguments import check_choice
from pz_envs.errors import ConfigError, EnvError
from pz_envs.textenv import Outcome, ReplyFormat, TextEnv, task_index
from pz_envs.twx.engine import PROBLEMS, Session, Task, gold_path

_GAMES = (
    "twc",
    "mapreader",
    "arithmetic",
    "sorting",
    "simonsays",
    "peckingorder",
    "coin",
    "cookingworld",
)
_FIRST_SEEDS = {"train": 0, "dev": 10_000, "test": 20_000}
_FOLD_GAMES = 1000
_PUBLISHED_GAMES = 100


class ExpressEnv(TextEnv):
    """A game of TextWorldExpress.

    An observation is what the published agents read: the answer, the inventory and the room.

    Args:
        game: the package's name of the game, such as ``"twc"``.
        preset: the parameters that an id stands for.
        params: the package's parameters, over those of the id, e.g. ``"numLocations=3"``.
        split: the fold: ``"train"``, ``"dev"`` or ``"test"``.
        use_dev: play the dev split in place of the test split, for tuning; training is unchanged.
        games: how many of the fold's games are played, up to 1000; None is 100 for dev and test.
            In training it is all, or the 100 problems of Arithmetic and Sorting.
        verbatim: play as the package does: an observation is the answer alone, commands reach the
            engine unchanged, and ``help`` repeats the task.
        reply_format: see ``TextEnv``.
        render_mode: see ``TextEnv``.

    Raises:
        ConfigError: an argument is out of range; in ``reset``, the engine refuses ``params``, or
            Java or a package is missing.
    """

    family: ClassVar[str] = "twx"
    can_snapshot: ClassVar[bool] = True
    can_copy = False

    def __init__(
        self,
        game: str,
        *,
        preset: str = "",
        params: str = "",
        split: Literal["train", "dev", "test"] = "train",
        use_dev: bool = False,
        games: int | None = None,
        verbatim: bool = False,
        reply_format: ReplyFormat = "auto",
        render_mode: str | None = None,
    ) -> None:
        super().__init__(reply_format=reply_format, render_mode=render_mode)
        check_choice("game", game, _GAMES)
        check_choice("split", split, _FIRST_SEEDS)
        split = "dev" if use_dev and split == "test" else split
        if games is None:
            in_training = PROBLEMS if game in ("arithmetic", "sorting") else _FOLD_GAMES
            games = in_training if split == "train" else _PUBLISHED_GAMES
        if not isinstance(games, int) or not 1 <= games <= _FOLD_GAMES:
            raise ConfigError(f"games={games!r}: allowed are 1 to {_FOLD_GAMES}")
        merged = _read_params(preset) | _read_params(params)
        text = ",".join(f"{name}={value}" for name, value in sorted(merged.items()))
        self._first = self._task = Task(game, text, split, _FIRST_SEEDS[split])
        self.task_range = range(games)
        self._games = games
        self._verbatim = verbatim
        self._session: Session | None = None
        self._history: list[str] = []

    def expert_action(self) -> str | None:
        """Return the next command of the gold path; None once the episode has left it."""
        if self._outcome is None or self._outcome.terminated:
            return None
        gold, done = gold_path(self._task), len(self._history)
        return gold[done] if done < len(gold) and gold[:done] == tuple(self._history) else None

    def close(self) -> None:
        """Give the game up; Java ends soon after its last environment."""
        self._outcome = None
        if self._session is not None:
            self._session.close()
            self._session = None
        super().close()

    def _start(self, seed: int, options: Mapping[str, Any]) -> Outcome:
        task = self._first._replace(seed=self._first.seed + task_index(options, self._games))
        self._instruction, answer = self._begin(task)
        self._task_id = "/".join(filter(None, ("twx", task.game, task.params, str(task.seed))))
        return _outcome_of(answer, 0.0, self._verbatim)

    def _begin(self, task: Task) -> tuple[str, dict[str, Any]]:
        if self._session is not None and self._session.jvm.ended:
            self._session.close()
            self._session = None
        if self._session is None:
            self._session = Session()
        self._task, self._history = task, []
        return self._session.start(task)

    def _advance(self, command: str) -> Outcome:
        last = self._outcome
        assert last is not None
        listed = last.admissible_commands or ()
        if self._verbatim and command == "help":
            return replace(last, observation=self._instruction, reward=0.0, valid=True)
        if self._verbatim:
            outcome = _outcome_of(self._send(command), last.score, verbatim=True)
            return replace(outcome, valid=command in listed)
        if command not in listed:
            typed = " ".join(command.lower().split())
            command = next((known for known in listed if known.lower() == typed), "")
        if not command:
            return self._unreadable(last, "Unknown action: I'm not sure what you mean.")
        return _outcome_of(self._send(command), last.score)

    def _send(self, command: str) -> dict[str, Any]:
        assert self._session is not None
        answer = self._session.step(self._task, self._history, command)
        self._history.append(command)
        return answer

    def _save(self) -> bytes:
        return json.dumps([self._task, self._history]).encode()

    def _load(self, engine: bytes, header: Mapping[str, Any]) -> None:
        fields, history = json.loads(engine)
        task = Task(*fields)
        if task.game != self._first.game:
            raise EnvError(f"this snapshot is of {task.game}, the environment {self._first.game}")
        self._begin(task)
        for command in history:
            self._send(command)


def _read_params(text: object) -> dict[str, int]:
    try:
        pairs = [pair.split("=") for pair in str(text).split(",") if pair.strip()]
        return {name.strip(): int(value) for name, value in pairs}
    except ValueError:
        raise ConfigError(
            f"params={text!r}: write names and whole numbers, as in 'numLocations=3,includeDoors=0'"
        ) from None


def _outcome_of(answer: Mapping[str, Any], last_score: float, verbatim: bool = False) -> Outcome:
    parts = (answer[part].strip() for part in ("observation", "inventory", "look"))
    score = float(answer["score"])
    won = bool(answer["tasksuccess"]) or score >= 1
    return Outcome(
        answer["observation"] if verbatim else "\n".join(filter(None, dict.fromkeys(parts))),
        score=max(score, 0.0),
        reward=score - last_score,
        terminated=won or bool(answer["taskfailure"]),
        success=won,
        admissible_commands=tuple(sorted(set(answer["validActions"]))),
    )
