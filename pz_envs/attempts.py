"""Several attempts at one task, as one episode. Whatever trains on it is a meta-learner.

The first attempt is the bare game's episode. After a loss the same task begins again, until it is
won or no attempt is left. Score and success are those of the attempt under way.

The return is a weighted mean of the attempts' returns, in which a win stands for all later
attempts. So a win in attempt n earns ``DISCOUNT ** (n - 1)``, and losses with partial rewards
never add up to more than the best of them.

A control plays its earlier attempts at other tasks, and only its last one at its own. Its player
has lost as often as in a real episode, and has seen nothing of the task but its instruction.
"""

from collections.abc import Mapping
from dataclasses import replace
from typing import Any, NamedTuple

from pz_envs._wrapped import WrappedEnv
from pz_envs.errors import EnvError
from pz_envs.seeding import derive_seed
from pz_envs.textenv import ATTEMPT_LOG, Info, Outcome, Snapshot, TextEnv, pay_at_cut

DISCOUNT = 0.6
"""Between attempts, as in LaMer (arXiv 2512.16848)."""

AT_OTHER_TASKS = "at_other_tasks"
"""The option of ``reset`` that makes a control: so many attempts at other tasks come first."""

_COMMANDS_CHARS, _ENDING_CHARS = 200, 1000

_DRAWS = 16
"""So many successive seeds are tried to find another task."""

_AT_LIMIT = "The attempt has reached its limit."


class _Control(NamedTuple):
    """The task of a control, and how many attempts at other tasks come before it."""

    at_other_tasks: int
    seed: int
    options: Mapping[str, Any]
    task_id: str
    instruction: str


class Attempts(WrappedEnv):
    """A game that begins again after each loss.

    ``info["extra"]["attempt_log"]`` has the number of ``attempts``, and the ``lost`` ones so far,
    each with its ``turns``, ``score_norm``, ``commands`` and ``ending``.

    Attributes:
        attempts: the most in an episode.
        attempt_turns: the turn limit of each.
    """

    attempts: int
    _lost: list[Mapping[str, Any]]
    _commands: list[str]
    _control: _Control | None = None

    def __init__(self, game: TextEnv, attempts: int, attempt_turns: int) -> None:
        super().__init__(game)
        vars(self).update(_inner=game, fully_observed=False, _lost=[], _commands=[], _earned=0.0)
        vars(self).update(attempts=attempts, attempt_turns=attempt_turns, _allowed=attempts)

    @property
    def unwrapped(self) -> TextEnv:
        """This environment: its attempts are a rule of the game."""
        return self

    def state_key(self) -> str:
        """Return the game's key, behind what the earlier attempts have shown."""
        return _describe(self._lost) + super().state_key()

    def end_attempt(self) -> tuple[str, float, bool, bool, Info]:
        """End the attempt at a limit of the caller's; returns as ``step`` does."""
        last = self._inner._outcome
        assert last is not None
        info = self._inner._info(last, format_error=False)
        outcome = self._outcome = self._settle(replace(last, reward=0.0), info, is_cut=True)
        info = self._info(outcome, format_error=False)
        return outcome.observation, outcome.reward, False, outcome.truncated, info

    def has_other_tasks(self, seed: int) -> bool:
        """Return whether any task differs from that of ``seed``. It resets the game."""
        task_id = self.reset(seed=seed)[1]["task_id"]
        others = (self.reset(seed=seed + n)[1]["task_id"] for n in range(1, _DRAWS))
        return not task_id or any(other != task_id for other in others)

    def _start(self, seed: int, options: Mapping[str, Any]) -> Outcome:
        options = dict(options)
        others = options.pop(AT_OTHER_TASKS, 0)
        self._allowed, self._lost, self._control = self.attempts, [], None
        start = self._begin(self._given_seed, options)
        if others:
            task = self._task_id, self._instruction
            self._control = _Control(others, self._given_seed, options, *task)
            start = self._begin_next()
        return self._add_log(start)

    @property
    def _is_at_other_task(self) -> bool:
        return self._control is not None and len(self._lost) < self._control.at_other_tasks

    def _begin_next(self) -> Outcome:
        """Begin the attempt that follows the lost ones."""
        if (control := self._control) is None:
            return self._begin(*self._begun)
        if not self._is_at_other_task:
            return self._begin(control.seed, control.options)
        options = {name: value for name, value in control.options.items() if name != "index"}
        # Near its own seed, since a game may keep ranges of seeds for its splits.
        first = control.seed + 1 + derive_seed("control", control.seed, len(self._lost)) % 10_000
        for seed in range(first, first + _DRAWS):
            start = self._begin(seed, options | self.task_options(seed))
            if not control.task_id or self._inner._task_id != control.task_id:
                break
        return start

    def _outcome_of(
        self, observation: Any, reward: Any, terminated: bool, truncated: bool, info: Info
    ) -> Outcome:
        if control := self._control:  # a player may read these only once in an episode
            info = {**info, "task_id": control.task_id, "instruction": control.instruction}
        return super()._outcome_of(observation, reward, terminated, truncated, info)

    def _begin(self, seed: int, options: Mapping[str, Any]) -> Outcome:
        self._commands, self._earned = [], 0.0
        return super()._begin(seed, options)

    def _read_and_advance(self, reply: str, last: Outcome) -> tuple[Outcome, bool]:
        game: Any = self._inner
        game.unwrapped._takes_bare_commands = self._takes_bare_commands
        self._commands.append(self._read_reply(reply, last).command or "(unreadable)")
        result = game.step(reply)
        outcome, info = self._outcome_of(*result), result[4]
        is_over = outcome.terminated or outcome.truncated
        is_cut = not is_over and info["steps"] >= self.attempt_turns
        return self._settle(outcome, info, is_cut=is_cut), info["format_error"]

    def _settle(self, outcome: Outcome, info: Info, *, is_cut: bool) -> Outcome:
        """Return a step's outcome with its weighted reward; after a loss, the next attempt's."""
        reward = outcome.reward
        if is_cut:
            credit, info = pay_at_cut(self._inner, info)
            outcome, reward = replace(outcome, score=info["score"], truncated=True), reward + credit
        is_over = outcome.terminated or outcome.truncated
        if is_over and outcome.success and self._is_at_other_task:  # a control is told of no win
            outcome, reward = Outcome(_AT_LIMIT, 0.0, terminated=True), 0.0
            info = {**info, "score_norm": 0.0}
        stake, is_last = DISCOUNT ** len(self._lost), len(self._lost) + 1 == self._allowed
        if self._control is not None:
            is_last = not self._is_at_other_task
        weight = stake if is_last else stake * (1 - DISCOUNT)
        self._earned += reward
        if not is_over:
            return self._add_log(replace(outcome, reward=weight * reward))
        if outcome.success or is_last:
            reward = weight * reward + (stake - weight) * self._earned
            return self._add_log(replace(outcome, reward=reward))
        ending = outcome.observation + f"\n{_AT_LIMIT}" * outcome.truncated
        lost = {
            "turns": info["steps"],
            "score_norm": info["score_norm"],
            "commands": _shorten("; ".join(self._commands), _COMMANDS_CHARS),
            "ending": _shorten(ending, _ENDING_CHARS),
        }
        self._lost = [*self._lost, lost]
        start = self._begin_next()
        header = f"The task begins again: attempt {len(self._lost) + 1} of {self._allowed}."
        text = f"{ending}\n{header}\n{start.observation}"
        start = replace(start, observation=text, reward=weight * reward, valid=outcome.valid)
        return self._add_log(start)

    def _add_log(self, outcome: Outcome) -> Outcome:
        log = {"attempts": self._allowed, "lost": self._lost}
        if self._is_at_other_task:
            log[AT_OTHER_TASKS] = True
        return replace(outcome, extra={**outcome.extra, ATTEMPT_LOG: log})

    def _save(self) -> bytes:
        state = {"begun": self._begun, "commands": self._commands, "earned": self._earned}
        if self._control is not None:
            state["control"] = self._control
        return Snapshot(state, self._inner.snapshot()).to_bytes()

    def _load(self, engine: bytes, header: Mapping[str, Any]) -> None:
        if (log := header["outcome"]["extra"].get(ATTEMPT_LOG)) is None:
            raise EnvError("this snapshot is of a game without `attempts`")
        state, inner = Snapshot.from_bytes(engine)
        self._inner.restore(inner)
        self._allowed, self._lost = log["attempts"], log["lost"]
        self._begun, self._commands = tuple(state["begun"]), state["commands"]
        self._earned = state["earned"]
        self._control = _Control(*state["control"]) if "control" in state else None


def limit_attempts(env: TextEnv, turns: int) -> int:
    """Give each attempt in ``env`` so many turns, and return the most turns of an episode."""
    if not isinstance(game := env.unwrapped, Attempts):
        return turns
    game.attempt_turns = turns
    return turns * game.attempts


def list_lost(info: Mapping[str, Any]) -> list[Mapping[str, Any]]:
    """Return the entries of the episode's earlier attempts; none in a game without attempts."""
    log = (info.get("extra") or {}).get(ATTEMPT_LOG)
    return log["lost"] if log else []


def describe_lost(info: Mapping[str, Any]) -> str:
    """Return the commands and the outcome of each earlier attempt, for a prompt that lacks them."""
    return _describe(list_lost(info))


def _describe(lost: list[Mapping[str, Any]]) -> str:
    return "".join(
        f"Attempt {number}: {attempt['commands']}\n{attempt['ending']}\n"
        for number, attempt in enumerate(lost, start=1)
    )


def _shorten(text: str, most: int) -> str:
    return text if len(text) <= most else f"{text[: most // 2]} ... {text[-most // 2 :]}"
