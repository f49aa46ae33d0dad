"""One episode under way: what happened so far, whose turn it is, and the environment it lives in.

``LiveEpisode`` is pure bookkeeping. An ``EnvSlot`` is one live environment and the one thread that
makes, resets, steps and closes it. The rollout loop talks to slots through queues, so that a slow
environment holds up nobody. A slot keeps its environment for the next episode of the same id; one
that raised is closed and made anew. A thread cannot be killed: an abandoned slot closes its
environment and ends when the operation it hangs in returns; engines that can hang belong in child
processes with timeouts. An agent may use the environment while its turn is open; the two never run
at the same time.
"""

import logging
import math
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from queue import SimpleQueue
from typing import Any, Protocol

from pz_agents.errors import Failure
from pz_agents.models.records import Noted, collect_records
from pz_agents.rollout.attempts import score_attempts
from pz_agents.rollout.request_log import mark_cut
from pz_agents.types import Action, Episode, Step, Trajectory, Truncation, Turn
from pz_envs.attempts import Attempts, limit_attempts, list_lost
from pz_envs.errors import ConfigError, EnvError
from pz_envs.pickles import unpickle_with_defaults
from pz_envs.seeding import derive_seed
from pz_envs.textenv import Info, TextEnv, pay_at_cut

MakeEnv = Callable[[str], TextEnv]
"""From an environment id to a fresh environment; called from several threads."""

_THREAD_NAME = "pz-env"

CLOSE_SECONDS = 5.0

_ENDS_ATTEMPT = "ends_attempt"
"""The note of a step after which a limit of the loop has ended the attempt."""

_logger = logging.getLogger(__name__)

NO_LIMIT = 1_000_000
"""A limit on repeats or on invalid commands that no episode reaches."""


@dataclass(frozen=True, slots=True)
class Limits:
    """When an episode is cut short; ``Trajectory.truncated`` names the limit that did it.

    In a game with several attempts, they hold for each.

    turns: actions sent.
    tokens: sampled tokens; the reply that passes the limit is still sent.
    seconds: wall clock from the moment the episode is started, the agent's time included; None is
        no limit, so that a slow machine plays what a quick one does.
    invalid_streak: invalid or unreadable actions in a row.
    repeats: the same action in a row, while nothing changes: no new observation, no gain.
    """

    turns: int = 100
    tokens: int = 100_000
    seconds: float | None = None
    invalid_streak: int = NO_LIMIT
    repeats: int = NO_LIMIT

    def __post_init__(self) -> None:
        for name in ("turns", "tokens", "seconds", "invalid_streak", "repeats"):
            value = getattr(self, name)
            if name == "seconds" and value is None:
                continue
            if not 0 < value < float("inf"):
                raise ConfigError(f"Limits.{name} must be positive and finite; got {value!r}")


class Watch(Protocol):
    """Looks at the game after each turn of an episode, and may end the episode."""

    def note(
        self, env: TextEnv, reply: str, result: tuple[str, float, bool, bool, Info]
    ) -> Mapping[str, Any]:
        """Return notes for the step that ``reply`` has led to; it runs in the game's thread."""

    def find_ending(self, steps: Sequence[Step]) -> Truncation:
        """Return why the episode ends after ``steps``, or an empty string."""


@unpickle_with_defaults
@dataclass(frozen=True, slots=True, eq=False)
class Resume:
    """Where an episode begins that goes on from the middle of an earlier one.

    steps: of the earlier episode of the same environment and seed, up to that place.
    observation: what was seen there.
    snapshot: the environment's state there; None: the steps' actions are sent again and every
        observation is compared.
    watch: follows the episode from there on.
    Where what is seen differs, the episode begins at its start instead, without ``steps``. Prompted
    agents show the ``steps`` as if they had played them.
    """

    steps: tuple[Step, ...]
    observation: str
    snapshot: bytes | None = None
    watch: Watch | None = None


@dataclass(frozen=True, slots=True)
class EpisodeSpec:
    """One episode to play; ``key`` is unique within a run and names its random streams."""

    key: str
    env_id: str
    env_seed: int
    group_id: str = ""
    attempt: int = 0
    kind: str = "base"
    resume: Resume | None = None


@dataclass(slots=True, eq=False)
class LiveEpisode:
    """An episode under way; ``turn`` is set while the agent must act, else the env is at work.

    ``began`` and ``asked`` are the loop's clock when the episode began and when the environment
    was last asked for something; ``told`` says whether the agent's ``start`` was called for it.
    ``attempt_began`` is that clock for the present attempt. ``ending`` is the limit for which the
    environment is ending it.
    """

    order: int
    spec: EpisodeSpec
    slot: EnvSlot
    began: float
    asked: float
    episode: Episode | None = None
    turn: Turn | None = None
    action: Action | None = None
    told: bool = False
    steps: list[Step] = field(default_factory=list)
    observation: str = ""
    info: Mapping[str, Any] = field(default_factory=dict)
    tokens: int = 0
    invalid_streak: int = 0
    repeats: int = 0
    cut_by_game: bool = False
    ending: Truncation = ""
    attempt_began: float = field(init=False)

    def __post_init__(self) -> None:
        self.attempt_began = self.began

    @property
    def _watch(self) -> Watch | None:
        return None if self.spec.resume is None else self.spec.resume.watch

    def begin(self, observation: str, info: Mapping[str, Any], resumed: bool) -> None:
        """Take the first thing seen; if ``resumed``, after the steps that the spec resumes."""
        if resumed and self.spec.resume is not None:
            steps = self.spec.resume.steps
            seen = [*(step.observation for step in steps), observation]
            for step, result in zip(steps, seen[1:], strict=True):
                self._add(step, result)
        self.observation, self.info = observation, info

    def record(self, observation: str, reward: float, info: Mapping[str, Any]) -> None:
        """Add the step that ``action`` led to."""
        action = self.action
        assert action is not None
        if self._watch is not None:
            action = replace(action, notes={**action.notes, **self.slot.take_notes()})
        self._add(
            Step(
                observation=self.observation,
                action=action.text,
                reward=float(reward),
                score=float(info["score"]),
                valid=bool(info["valid"]),
                format_error=bool(info["format_error"]),
                sample=action.sample,
                notes=action.notes,
                admissible_commands=self.info.get("admissible_commands"),
                other_samples=action.other_samples,
            ),
            observation,
        )
        self.observation, self.info = observation, info

    def add_credit_at_cut(self) -> None:
        """Add to the last step what the game pays when one of the rollout's limits ends it."""
        credit, self.info = pay_at_cut(self.slot.env, self.info)
        if credit:
            last = self.steps[-1]
            self.steps[-1] = replace(last, reward=last.reward + credit, score=last.score + credit)

    def add_end_of_attempt(self, observation: str, reward: float, info: Mapping[str, Any]) -> None:
        """Add to the last step what ``EnvSlot.end_attempt`` has led to."""
        last = self.steps[-1]
        notes = {**last.notes, _ENDS_ATTEMPT: self.ending}
        self.steps[-1] = replace(
            last, reward=last.reward + reward, score=info["score"], notes=notes
        )
        self.observation, self.info, self.ending = observation, info, ""

    @property
    def _attempt_turns(self) -> int:
        return len(self.steps) - sum(int(lost["turns"]) for lost in list_lost(self.info))

    def _add(self, step: Step, result: str) -> None:
        again = bool(self.steps) and _is_repeat(self.steps[-1], step, result)
        self.repeats = self.repeats + 1 if again else 1
        self.invalid_streak = 0 if step.valid else self.invalid_streak + 1
        self.tokens += step.sampled_tokens
        self.steps.append(step)

    def open_turn(self, run_seed: int) -> None:
        """Hand the turn to the agent."""
        spec = self.spec
        if self.episode is None:
            self.episode = Episode(
                spec.key,
                spec.env_id,
                spec.env_seed,
                spec.group_id,
                spec.attempt,
                env=self.slot.env,
                resumed_steps=tuple(self.steps),
            )
        if self.steps and not self._attempt_turns:
            self.tokens = self.invalid_streak = self.repeats = 0
            self.attempt_began = self.asked
        index = len(self.steps)
        reward = self.steps[-1].reward if self.steps else 0.0
        seed = derive_seed(run_seed, "turn", spec.key, index)
        self.turn = Turn(self.episode, index, self.observation, self.info, reward, seed)

    def limit_reached(self, limits: Limits, now: float) -> Truncation:
        """Return the first limit that is reached, or an empty string."""
        if not self._attempt_turns:
            return ""
        if self._attempt_turns >= limits.turns:
            return "turns"
        if self.tokens >= limits.tokens:
            return "tokens"
        if limits.seconds is not None and now - self.attempt_began >= limits.seconds:
            return "time"
        if self.invalid_streak >= limits.invalid_streak:
            return "invalid"
        if self.repeats >= limits.repeats:
            return "repeats"
        return "" if self._watch is None else self._watch.find_ending(self.steps)

    def trajectory(
        self,
        now: float,
        *,
        terminated: bool = False,
        truncated: Truncation = "",
        error: str | None = None,
        failure: Failure = "agent",
    ) -> Trajectory:
        """Return the finished episode; with an ``error``, one that has this ``failure``."""
        spec, info = self.spec, self.info
        return Trajectory(
            key=spec.key,
            env_id=spec.env_id,
            env_seed=spec.env_seed,
            task_id=str(info.get("task_id", "")),
            group_id=spec.group_id,
            attempt=spec.attempt,
            steps=tuple(self.steps),
            final_observation=self.observation,
            reward=float(sum(step.reward for step in self.steps)),
            score=float(info.get("score", 0.0)),
            max_score=float(info.get("max_score", 0.0)),
            score_norm=0.0 if error else float(info["score_norm"]),
            success=not error and bool(info["success"]),
            terminated=terminated,
            truncated=truncated,
            status="failed" if error else "ok",
            error=error,
            kind=spec.kind,
            seconds=now - self.began,
            instruction=str(info.get("instruction", "")),
            failure=failure if error else "",
            cut_by_game=self.cut_by_game,
            by_attempt=score_attempts(info, has_failed=bool(error)),
        )


def _is_repeat(before: Step, step: Step, result: str) -> bool:
    """Return whether ``step`` repeats an action, gains nothing, and its ``result`` is not new."""
    is_same = before.action == step.action and step.observation == result
    return is_same and step.reward <= 0 and step.score <= before.score


@dataclass(frozen=True, slots=True, eq=False)
class Finished:
    """What came of one operation: ``value`` as ``reset`` or ``step`` returned it, or ``error``.

    ``made`` is False where there is no environment, because it could not be made. ``noted`` are the
    requests that the environment has sent to a model of its own, such as a judge.
    """

    slot: EnvSlot
    seconds: float
    value: Any = None
    error: Exception | None = None
    made: bool = True
    noted: Sequence[Noted] = ()


class EnvSlot:
    """A place for one live episode; results arrive in the ``outbox`` it was given."""

    def __init__(self, make_env: MakeEnv, outbox: SimpleQueue[Finished]) -> None:
        self.env: TextEnv | None = None
        self.env_id = ""
        self._make_env = make_env
        self._outbox = outbox
        self._watch: Watch | None = None
        self._notes: Mapping[str, Any] = {}
        self._start()

    def _start(self) -> None:
        self._inbox: SimpleQueue[Callable[[], Any] | None] = SimpleQueue()
        self._thread = threading.Thread(target=self._work, name=_THREAD_NAME, daemon=True)
        self._thread.start()

    def begin(
        self,
        env_id: str,
        env_seed: int,
        options: dict[str, Any] | None,
        resume: Resume | None = None,
        *,
        turns: int,
    ) -> None:
        """Ask for a new episode, in the environment that is there if its id fits.

        If the game has several attempts, each gets so many ``turns``.
        The value that comes of it is (observation, info, whether it began at ``resume``).
        """
        self._submit(partial(self._begin, env_id, env_seed, options, resume, turns))

    def step(self, text: str) -> None:
        """Ask for one step."""
        self._submit(partial(self._step, text))

    @property
    def has_attempts(self) -> bool:
        """Whether its game begins again after a loss."""
        return self.env is not None and isinstance(self.env.unwrapped, Attempts)

    def end_attempt(self) -> None:
        """Ask such a game to end the present attempt; the value is like that of a step."""
        game: Any = self.env
        self._submit(game.unwrapped.end_attempt)

    def take_notes(self) -> Mapping[str, Any]:
        """Return, once, what the episode's watch has noted of the last step."""
        notes, self._notes = self._notes, {}
        return notes

    def retire(self) -> None:
        """Ask the thread to close the environment and end, after what it is doing now."""
        self._inbox.put(None)

    def join(self, timeout: float) -> bool:
        """Wait for a retired slot's thread; returns whether it has ended."""
        self._thread.join(max(timeout, 0.0))
        return not self._thread.is_alive()

    def _submit(self, operation: Callable[[], Any]) -> None:
        self._inbox.put(operation)

    def _work(self) -> None:
        while (operation := self._inbox.get()) is not None:
            self._run(operation)
        self._close_env()

    def _run(self, operation: Callable[[], Any]) -> None:
        started = time.perf_counter()
        try:
            with collect_records(from_threads=False) as noted:
                value = operation()
        except Exception as error:  # an environment's fault is its episode's alone
            seconds, made = time.perf_counter() - started, self.env is not None
            self._close_env()
            self._outbox.put(Finished(self, seconds, error=error, made=made))
        else:
            self._outbox.put(Finished(self, time.perf_counter() - started, value, noted=noted))

    def _open(self, env_id: str) -> None:
        if self.env is None or self.env_id != env_id:
            self._close_env()
            self.env = self._make_env(env_id)
            self.env_id = env_id

    def _begin(
        self,
        env_id: str,
        env_seed: int,
        options: dict[str, Any] | None,
        resume: Resume | None,
        turns: int,
    ) -> Any:
        self._open(env_id)
        assert self.env is not None
        limit_attempts(self.env, turns)
        self._watch = None if resume is None else resume.watch
        observation, info = self.env.reset(seed=env_seed, options=options)
        if resume is None:
            return observation, info, False
        found = _replay(self.env, observation, info, resume)
        if found is not None:
            return *found, True
        _logger.warning("%s (seed %d): replay diverged; begins afresh", env_id, env_seed)
        return *self.env.reset(seed=env_seed, options=options), False

    def _step(self, text: str) -> Any:
        assert self.env is not None
        result = self.env.step(text)
        for name, value in (("reward", result[1]), ("score", result[4]["score"])):
            if not math.isfinite(value):
                raise EnvError(f"{self.env_id} gave the {name} {value}; it must be a finite number")
        if self._watch is not None:
            self._notes = self._watch.note(self.env, text, result)
        return result

    def _close_env(self) -> None:
        env, self.env, self.env_id = self.env, None, ""
        if env is None:
            return
        try:
            env.close()
        except Exception:  # closing is the last thing we ask of it
            _logger.warning("%s: close() raised", type(env).__name__, exc_info=True)


class InlineSlot(EnvSlot):
    """A slot that works in its caller's thread, for a player that is faster than a thread switch.

    Nothing ends an operation that hangs, except a signal.
    """

    def retire(self) -> None:
        """Close the environment."""
        self._close_env()

    def join(self, timeout: float) -> bool:
        """Return True, since there is no thread to wait for."""
        return True

    def _start(self) -> None:
        """Start no thread."""

    def _submit(self, operation: Callable[[], Any]) -> None:
        self._run(operation)


class KeptSlots:
    """Idle slots that one rollout leaves to the next, so that environments are made only once."""

    def __init__(self) -> None:
        self.outbox: SimpleQueue[Finished] = SimpleQueue()
        self.idle: list[EnvSlot] = []

    def open(self, make_env: MakeEnv, env_id: str) -> None:
        """Make an environment now, in the thread that will play it; an episode reports a fault."""
        self.idle.append(slot := EnvSlot(make_env, self.outbox))
        slot._inbox.put(partial(slot._open, env_id))
        self.outbox.get()

    def close(self) -> None:
        """Close the environments."""
        close_slots(self.idle)
        self.idle.clear()


def has_open_slots() -> bool:
    """Return whether an environment of this process is still open, or hangs."""
    return any(thread.name == _THREAD_NAME for thread in threading.enumerate())


def close_slots(slots: Sequence[EnvSlot]) -> int:
    """Close the slots' environments; return how many are still busy and will close later."""
    for slot in slots:
        slot.retire()
    deadline = time.monotonic() + CLOSE_SECONDS
    return sum(not slot.join(deadline - time.monotonic()) for slot in slots)


def _replay(env: TextEnv, observation: str, info: Info, resume: Resume) -> tuple[str, Info] | None:
    """Take ``env`` from its start to ``resume``; None when something else is seen on the way."""
    if resume.snapshot is not None:
        observation, info = env.restore(resume.snapshot)
        return (observation, info) if observation == resume.observation else None
    for step in resume.steps:
        if observation != step.observation:
            return None
        reply = mark_cut(env, step.action, step.sample, step.notes)
        observation, _, terminated, truncated, info = env.step(reply)
        if _ENDS_ATTEMPT in step.notes and isinstance(env.unwrapped, Attempts):
            observation, _, terminated, truncated, info = env.unwrapped.end_attempt()
        if terminated or truncated:
            return None
    return (observation, info) if observation == resume.observation else None
