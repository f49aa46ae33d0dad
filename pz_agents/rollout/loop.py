"""The rollout loop: many live episodes, one agent, no barrier between episodes.

Every environment steps on its own thread; the agent is called, in the caller's thread, on whichever
turns are ready. Turns wait a moment for environments that are usually quick, so that with quick
environments the batches, and not only the random streams, are the same in every run; an agent that
answers at once gains nothing from batches and is asked without waiting. Where there is no room for
so many environments, fewer are played at once. An episode that breaks is yielded as ``failed`` and
counted; it never stops the others, until failures are so many that the run itself is broken. An
environment that hangs is given up.

An engine or a server joins requests into batches itself. An agent that allows it is then asked
about each turn alone, so that no episode waits for another's reply (``overlap.py``). The live
episodes are kept within the engine's prefix cache (``_cache_budget``).
"""

import itertools
import logging
import math
import time
from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import nullcontext, suppress
from dataclasses import dataclass, replace
from functools import partial
from queue import Empty, SimpleQueue
from typing import Any

from pz_agents._interleave import Interleaver, let_others_run
from pz_agents._user_code import describe_error
from pz_agents.errors import AgentError, Failure, FailureBudgetError, RequestFailedError
from pz_agents.models.throttle import FIRST_LIMIT, MAX_LIMIT, Throttle
from pz_agents.protocols import Agent, EndsEpisodes, PlaysEpisodes, StartsEpisodes
from pz_agents.rollout._cache_budget import CacheBudget
from pz_agents.rollout.activity import count_episode, count_turn, note_reward
from pz_agents.rollout.attempts import CONTROL
from pz_agents.rollout.capacity import has_spare_memory
from pz_agents.rollout.episode import (
    EnvSlot,
    EpisodeSpec,
    Finished,
    KeptSlots,
    Limits,
    LiveEpisode,
    MakeEnv,
    close_slots,
)
from pz_agents.rollout.failures import find_request_error
from pz_agents.rollout.global_random import GlobalRandomWatch
from pz_agents.rollout.overlap import WaitWatch, call_throttled, find_overlap
from pz_agents.rollout.overlap import plays_one_at_a_time as plays_one_at_a_time
from pz_agents.rollout.request_log import add_requests, log_of, mark_cut, stop_of
from pz_agents.rollout.turn_requests import TurnRequests
from pz_agents.types import Action, Episode, Trajectory, Truncation, Turn
from pz_envs.attempts import AT_OTHER_TASKS
from pz_envs.errors import ConfigError, DataError, EnvError, InfraError, PzError
from pz_envs.foreign import FullError
from pz_envs.platforms import raise_open_file_limit

__all__ = ["EpisodeSpec", "Limits", "MakeEnv", "run_episodes"]

MAX_REPLY_CHARS = 2_000_000
"""The longest reply of an agent; a longer one fails its episode and is not stored."""

_IN_A_ROW = 20
"""So many failed episodes in a row mean that the run is broken."""

_WINDOW = 256
_SHOWN_FAILURES = 5
_QUICK_SECONDS = 0.05
_PATIENCE_SECONDS = 0.25
_LONGEST_LINGER = 0.05
_SLOW_AGENT_SECONDS = 1.0
"""An agent that takes longer for a batch waits up to half that time for a full one."""
_AT_ONCE_SECONDS = 0.002
_HUNG_SECONDS = 600.0

_logger = logging.getLogger(__name__)


def run_episodes(
    agent: Agent,
    specs: Iterable[EpisodeSpec],
    *,
    make_env: MakeEnv,
    limits: Limits,
    seed: int,
    concurrency: int | None = 16,
    kept: KeptSlots | None = None,
    together: bool = False,
) -> Iterator[Trajectory]:
    """Play ``specs`` and yield each trajectory as its episode ends, failed ones too.

    ``specs`` is read lazily, at most ``concurrency`` ahead of what has been yielded. A turn's seed
    is ``derive_seed(seed, "turn", key, index)``, so neither concurrency nor scheduling changes
    what an agent draws. Closing the iterator closes every environment. An operation of an
    environment that has run for ten minutes is abandoned and its episode fails; where there is a
    limit of ``seconds``, one that still runs when its episode's time is over and has run for at
    least a tenth of it. When ``act`` raises on a batch, each turn is asked again alone, so that
    only the culprit fails.

    Args:
        agent: plays; ``start`` and ``end`` are called where it has them. One that has
            ``play_episodes`` plays them that way.
        specs: the episodes.
        make_env: makes an environment; it is called from several threads, and asks for
            admissible commands if ``agent.needs_admissible_commands``.
        limits: when an episode is cut short.
        seed: of the run; only the agent's randomness depends on it.
        concurrency: most episodes alive at once; fewer where an engine's cache holds fewer, and
            one if ``agent.one_episode_at_a_time``. None: as many as keep the agent's API busy,
            or 16 if it has none or its turns cannot overlap.
        kept: environments of earlier calls with the same ``make_env``; they stay open for the next.
        together: ask the agent only when every live episode waits for it; then batches do not
            depend on the clock.

    Raises:
        ConfigError: two specs share a key, or ``make_env`` raised it.
        DataError: ``make_env`` raised it.
        AgentError: ``act`` returned another number of actions than it was given turns.
        FailureBudgetError: 20 episodes more than ``concurrency`` failed in a row, or more than
            half of the last 256 did.
    """
    if concurrency is not None and concurrency < 1:
        raise ConfigError(f"concurrency must be at least 1; got {concurrency}")
    if plays_one_at_a_time(agent):
        concurrency = 1
    # With a limit of seconds, the wait for a crowded server would move the score.
    if concurrency is None and (together or limits.seconds or not find_overlap(agent).adapts):
        concurrency = FIRST_LIMIT
    if isinstance(agent, PlaysEpisodes):
        player: Any = agent  # one that adapts takes None too
        yield from player.play_episodes(
            specs, make_env=make_env, limits=limits, seed=seed, concurrency=concurrency
        )
        return
    rollout = _Rollout(agent, iter(specs), make_env, limits, seed, concurrency, kept, together)
    try:
        yield from rollout.run()
    finally:
        rollout.close()


@dataclass(slots=True)
class _Pace:
    """How an environment id's steps have taken so far: steady until too many were slow."""

    steps: int = 0
    slow: int = 0

    def add(self, seconds: float) -> None:
        self.steps += 1
        self.slow += seconds > _QUICK_SECONDS

    @property
    def steady(self) -> bool:
        # One step in twenty may be slow; the allowance is for the first, when caches are cold.
        return self.slow * 20 <= self.steps + 40


@dataclass(frozen=True, slots=True, eq=False)
class _Answered:
    """The agent's answer to a turn that it was asked alone; a ``fatal`` error ends the rollout."""

    slot: EnvSlot
    answer: object = None
    fatal: BaseException | None = None


@dataclass(eq=False)
class _Rollout:
    """The state of one ``run_episodes``, whose arguments it has."""

    agent: Agent
    specs: Iterator[EpisodeSpec]
    make_env: MakeEnv
    limits: Limits
    seed: int
    concurrency: int | None
    kept: KeptSlots | None
    together: bool

    def __post_init__(self) -> None:
        self._options = getattr(self.agent, "reset_options", None)
        # Asked once: checking a protocol takes longer than many an environment's step.
        self._tell_end = self.agent.end if isinstance(self.agent, EndsEpisodes) else None
        slots = self.kept or KeptSlots()
        self._outbox: SimpleQueue[Any] = slots.outbox  # of Finished, _Answered and None
        self._idle = slots.idle
        self._overlap = overlap = find_overlap(self.agent)
        self._requests = TurnRequests(self.agent, overlap.model, fits_context=overlap.fits_context)
        self._cache = CacheBudget(None if self.together else overlap.model)
        self._threads: Interleaver | None = None
        if overlap.in_threads and not self.together:
            self._threads = Interleaver(lambda: self._outbox.put(None))
            raise_open_file_limit()  # an agent's own client opens a connection for each call
        most_asked = getattr(overlap.model, "concurrent_requests", self.concurrency)
        self._throttle = overlap.throttle or Throttle(most_asked)
        self._waits = WaitWatch() if overlap.gets_hint and not self.together else None
        self._asked: set[LiveEpisode] = set()  # whose turns are in those threads
        self._live: dict[EnvSlot, LiveEpisode] = {}
        self._keys: set[str] = set()
        self._order = itertools.count()
        self._paces: defaultdict[str, _Pace] = defaultdict(_Pace)
        self._first_ready = 0.0
        self._agent_seconds: float | None = None
        self._suspended = 0.0
        # Quick failures may outrun the successes that are still under way.
        self._budget = FailureBudget(_IN_A_ROW + self._room)
        self._first_room = self._room
        self._random = GlobalRandomWatch()
        # A user's code in other threads may draw from the global generators at any time.
        self._watches_random = self._threads is None or overlap.fits_context

    @property
    def _room(self) -> int:
        """How many episodes may be alive. Spare ones are ready when the throttle allows more."""
        return self.concurrency or min(2 * max(self._throttle.limit, FIRST_LIMIT), MAX_LIMIT)

    def run(self) -> Iterator[Trajectory]:
        while self._fill():
            for finished in self._collect():
                if isinstance(finished, _Answered):
                    yield from self._hand_over(self._receive_answer(finished))
                else:
                    yield from self._hand_over(self._receive(finished))
            if self._threads is not None:
                self._threads.run_jobs()
            yield from self._hand_over(self._abandon_overdue())
            self._fill()  # an episode that takes a free place belongs in the coming batch
            if self._ready() and self._wait_until() <= self._now():
                yield from self._hand_over(self._ask())

    def close(self) -> None:
        if self._threads is not None:
            self._threads.close()
        for live in self._live.values():
            if live.told and self._tell_end:
                with suppress(Exception):  # the caller has left; nobody is there to be told
                    self._tell_end(live.trajectory(self._now(), error="interrupted"))
        stuck = close_slots([*self._live] if self.kept else [*self._idle, *self._live])
        if stuck:
            _logger.warning("%d environments are still busy and close when they return", stuck)
        self._live.clear()

    # Time: the consumer's own work between two trajectories is nobody's wall clock.

    def _now(self) -> float:
        return time.monotonic() - self._suspended

    def _hand_over(self, trajectories: Iterable[Trajectory]) -> Iterator[Trajectory]:
        for trajectory in trajectories:
            paused = time.monotonic()
            with self._random.paused():
                yield trajectory
            self._suspended += time.monotonic() - paused
            self._budget.count(trajectory)
            if trajectory.status == "failed":
                self._budget.check()

    # Starting episodes.

    def _fill(self) -> bool:
        """Start episodes while there is room; returns whether any is alive."""
        self._cache.update(self._live.values(), self._now())
        while self._has_room() and self._cache.has_room(self._live.values()):
            with self._random.paused():
                spec = next(self.specs, None)
            if spec is None:
                break
            if spec.key in self._keys:
                raise ConfigError(f"two episodes have the key {spec.key!r}; keys must be unique")
            self._keys.add(spec.key)
            self._random.add(spec.env_id, is_alone=not self._live)
            slot = self._take_slot(spec.env_id)
            now = self._now()
            self._live[slot] = LiveEpisode(next(self._order), spec, slot, began=now, asked=now)
            options = self._options
            if spec.kind == CONTROL:
                options = {**(options or {}), AT_OTHER_TASKS: spec.attempt}
            slot.begin(spec.env_id, spec.env_seed, options, spec.resume, turns=self.limits.turns)
        self._budget.allow_more(len(self._live) - self._first_room)
        return bool(self._live)

    def _has_room(self) -> bool:
        """Return whether another episode may start. Growth also needs memory for its game."""
        if len(self._live) >= self._room:
            return False
        if len(self._live) < self._first_room or self._idle:
            return True
        # A game takes its memory only once it has begun.
        beginning = sum(live.episode is None for live in self._live.values())
        return beginning < FIRST_LIMIT and has_spare_memory()

    def _take_slot(self, env_id: str) -> EnvSlot:
        for number, slot in enumerate(self._idle):
            if slot.env_id == env_id:
                return self._idle.pop(number)
        return self._idle.pop() if self._idle else EnvSlot(self.make_env, self._outbox)

    def _has_other(self, live: LiveEpisode) -> bool:
        """Return whether another environment is open that can play the episode when it is free."""
        idle = (slot.env_id == live.spec.env_id for slot in self._idle)
        return len(self._live) > 1 or any(idle)

    def _postpone(self, live: LiveEpisode) -> None:
        """Play an episode later, and from now on no more at once than there is room for."""
        del self._live[live.slot]
        self._cache.record_end(live)
        live.slot.retire()
        self.concurrency = max(len(self._live), 1)
        self._keys.discard(live.spec.key)
        self.specs = itertools.chain([live.spec], self.specs)
        _logger.info("%s has room for fewer episodes at once", live.spec.env_id)

    # Waiting for environments.

    def _ready(self) -> list[LiveEpisode]:
        """Return the episodes that the agent may be asked about now, oldest first."""
        waiting = [live for live in self._live.values() if live.turn is not None]
        ready = [
            live for live in waiting if not (live in self._asked or live in self._cache.paused)
        ]
        # Tools and programs do other work between their requests, which the model throttles itself.
        does_more = self._overlap.throttle is not None and not self._overlap.fits_context
        if self._threads is None or does_more:
            return ready
        return ready[: max(self._throttle.limit - len(self._asked), 0)]

    def _overdue_at(self, live: LiveEpisode) -> float:
        seconds = self.limits.seconds
        if seconds is None:
            return live.asked + _HUNG_SECONDS
        return max(live.attempt_began + seconds, live.asked + seconds / 10)

    def _wait_until(self) -> float:
        """Return the moment until which it is right to wait for environments at work."""
        busy = [live for live in self._live.values() if live.turn is None]
        ready = self._ready()
        if ready and (not busy or self._threads is not None):
            return -math.inf
        if self.together or not ready:
            return min(map(self._overdue_at, busy), default=self._now() + _HUNG_SECONDS)
        if self._agent_seconds is not None and self._agent_seconds < _AT_ONCE_SECONDS:
            return self._first_ready
        if self._agent_seconds is not None and self._agent_seconds > _SLOW_AGENT_SECONDS:
            # From the start of each step, so that a hanging environment is waited for only once.
            patience = self._agent_seconds / 2
            return max(min(live.asked + patience, self._overdue_at(live)) for live in busy)
        linger = self._first_ready + min((self._agent_seconds or 0.0) / 4, _LONGEST_LINGER)
        steady = [live for live in busy if self._paces[live.spec.env_id].steady]
        return max([linger, *(live.asked + _PATIENCE_SECONDS for live in steady)])

    def _collect(self) -> list[Finished | _Answered]:
        """Return what has finished, in the order of the specs, after at most one wait."""
        until = self._wait_until()
        if self._threads is None:
            finished = self._drain(until)
        else:
            with self._threads.owner_waits():
                self._threads.run_tasks(lambda: not self._outbox.empty(), until - self._now())
                finished = self._drain(until)
        known = [item for item in finished if item is not None and item.slot in self._live]
        return sorted(known, key=lambda item: self._live[item.slot].order)

    def _drain(self, until: float) -> list[Finished | _Answered | None]:
        """Return all that is in the outbox; the first item is waited for ``until`` then."""
        items, wait = [], until - self._now()
        with suppress(Empty):
            items.append(self._outbox.get(block=wait > 0, timeout=max(wait, 0.0)))
            while True:
                items.append(self._outbox.get_nowait())
        return items

    def _abandon_overdue(self) -> list[Trajectory]:
        now = self._now()
        ended = []
        for live in list(self._live.values()):
            if live.turn is None and now >= self._overdue_at(live):
                what = "step" if live.action is not None else "reset"
                error = EnvError(
                    f"{live.spec.env_id}: {what} did not return within {now - live.asked:.1f} s "
                    "and was abandoned"
                )
                live.slot.retire()
                ended.append(self._end(live, error=error, failure="environment", retired=True))
        return ended

    # From an environment's answer to the next turn or the end.

    def _receive(self, finished: Finished) -> list[Trajectory]:
        live = self._live[finished.slot]
        if isinstance(finished.error, FullError) and self._has_other(live):
            self._postpone(live)
            return []
        if finished.error is not None:
            if not finished.made and isinstance(finished.error, ConfigError | DataError):
                raise finished.error
            # An environment may ask a model of its own, such as a judge.
            failure: Failure = (
                "second_model" if find_request_error(finished.error) else "environment"
            )
            return [self._end(live, error=finished.error, failure=failure)]
        if live.action is None:
            live.begin(*finished.value)
            self._open_turn(live)
            return []
        observation, reward, terminated, cut, info = finished.value
        if limit := live.ending:
            live.add_end_of_attempt(observation, reward, info)
            if cut:
                return [self._end(live, truncated=limit)]
            self._open_turn(live)
            return []
        self._paces[live.spec.env_id].add(finished.seconds)
        if asked := [{**item.record, "other_model": item.model} for item in finished.noted]:
            live.action = replace(live.action, notes=add_requests(live.action.notes, asked))
        live.record(observation, reward, info)
        step = live.steps[-1]
        note_reward(step.reward)
        count_turn(valid=step.valid, replies=step.replies, cut_replies=step.cut_replies)
        truncated: Truncation = ""
        if not terminated:
            truncated = live.limit_reached(self.limits, self._now())
        # A game with attempts applies the loop's turn limit itself.
        live.cut_by_game = bool(cut) and not (truncated and live.slot.has_attempts)
        if cut and not (terminated or truncated):
            truncated = "turns"
        if (stopped := stop_of(step.notes)) and (terminated or stopped == "context"):
            truncated = stopped
        if truncated and not (cut or terminated):
            if truncated != "context" and live.slot.has_attempts:
                live.ending, live.asked = truncated, self._now()
                live.slot.end_attempt()
                return []
            live.add_credit_at_cut()
        if terminated or truncated:
            return [self._end(live, terminated, truncated)]
        self._open_turn(live)
        return []

    def _open_turn(self, live: LiveEpisode) -> None:
        if not self._ready():
            self._first_ready = self._now()
        live.open_turn(self.seed)

    # The agent.

    def _ask(self) -> list[Trajectory]:
        """Ask the agent about every ready turn; returns the episodes that this ends."""
        ready = sorted(self._ready(), key=lambda live: live.order)
        began = time.monotonic()
        with self._random.paused():
            ended = self._tell_starts([live for live in ready if not live.told])
        ready = [live for live in ready if live.slot in self._live]
        turns = [live.turn for live in ready if live.turn is not None]
        if self._threads is not None:
            if not self._watches_random:
                self._random.stop()
            self._asked.update(ready)
            for live, turn in zip(ready, turns, strict=True):
                self._threads.start(partial(self._ask_alone, live.slot, turn))
            return ended
        with self._random.paused(), self._waits.measure() if self._waits else nullcontext():
            answers = _batched(self._requests.act, turns)
        self._agent_seconds = time.monotonic() - began
        for live, answer in zip(ready, answers, strict=True):
            ended += self._play(live, answer)
        return ended

    def _ask_alone(self, slot: EnvSlot, turn: Turn) -> None:
        """Ask the agent about one turn, in a thread of the interleaver."""
        try:
            answered = _Answered(slot, _batched(self._act_in_thread, [turn])[0])
        except BaseException as error:  # the loop's thread raises it
            answered = _Answered(slot, fatal=error)
        self._outbox.put(answered)

    def _act_in_thread(self, turns: Sequence[Turn]) -> Sequence[Any]:
        act = partial(self._requests.act, turns)
        if not self._overlap.in_parallel:
            return act()
        if self._overlap.model is None:
            return call_throttled(act, self._throttle)
        with let_others_run():
            return act()

    def _receive_answer(self, answered: _Answered) -> list[Trajectory]:
        live = self._live[answered.slot]
        self._asked.remove(live)
        if answered.fatal is not None:
            raise answered.fatal
        return self._play(live, answered.answer)

    def _play(self, live: LiveEpisode, answer: object) -> list[Trajectory]:
        """Send the agent's answer to the environment; returns the episode if that fails it."""
        action = _as_action(answer)
        if isinstance(action, Exception):
            return [self._end(live, error=self._blame_missing_commands(live, action))]
        live.turn, live.action = None, self._requests.add_to_action(live.spec.key, action)
        if action.reward is not None:
            return [self._end_with_reward(live, action.reward)]
        if action.stop:
            return [self._stop(live)]
        live.asked = self._now()
        live.slot.step(mark_cut(live.slot.env, action.text, action.sample, live.action.notes))
        return []

    def _stop(self, live: LiveEpisode) -> Trajectory:
        """End an episode at the agent's wish; its last step keeps the turn's samples and notes."""
        live.record(live.observation, 0.0, {**live.info, "valid": True, "format_error": False})
        step = live.steps[-1]
        count_turn(valid=True, replies=step.replies, cut_replies=step.cut_replies)
        live.add_credit_at_cut()
        return self._end(live, truncated="stopped")

    def _end_with_reward(self, live: LiveEpisode, reward: float) -> Trajectory:
        """End a question that the agent has graded itself; a reward of 1 or more is a success."""
        problem = ""
        if getattr(live.slot.env, "family", "") != "data":
            problem = f"{live.spec.env_id} pays its own. Only the rows of a file (--data) take one"
        elif not math.isfinite(reward):
            problem = "it must be a finite number"
        if problem:
            error = AgentError(f"the agent returned the reward {reward}, but {problem}")
            return self._end(live, error=error)
        assert live.action is not None
        if "own_reward" not in log_of(live.action.notes):
            live.action = replace(live.action, notes={**live.action.notes, "own_reward": True})
        scores = {"score": reward, "max_score": 1.0, "score_norm": min(max(reward, 0.0), 1.0)}
        live.record("", reward, {**live.info, **scores, "success": reward >= 1})
        step = live.steps[-1]
        note_reward(step.reward)
        count_turn(valid=step.valid, replies=step.replies, cut_replies=step.cut_replies)
        return self._end(live, terminated=True, truncated=stop_of(step.notes))

    def _blame_missing_commands(self, live: LiveEpisode, error: Exception) -> Exception:
        """Return the agent's error, with its likely cause if that is a missing list of commands."""
        asked = getattr(self.agent, "needs_admissible_commands", False)
        is_missing = asked and live.info.get("admissible_commands") is None
        about_none = isinstance(error, TypeError) or "NoneType" in str(error)
        if not (is_missing and about_none) or isinstance(error, PzError):
            return error
        return AgentError(
            f"the agent needs admissible commands, and {live.spec.env_id} lists none. Choose an "
            "environment that does, such as pz/NumberLine-v0, or let the agent handle "
            f'info["admissible_commands"] being None. It raised {describe_error(error)}'
        )

    def _tell_starts(self, lives: list[LiveEpisode]) -> list[Trajectory]:
        for live in lives:
            live.told = True
        agent = self.agent
        if not isinstance(agent, StartsEpisodes):
            return []

        def start(episodes: Sequence[Episode]) -> list[None]:
            agent.start(episodes)
            return [None] * len(episodes)

        answers = _batched(start, [live.episode for live in lives if live.episode is not None])
        return [
            self._end(live, error=answer)
            for live, answer in zip(lives, answers, strict=True)
            if answer is not None
        ]

    def _end(
        self,
        live: LiveEpisode,
        terminated: bool = False,
        truncated: Truncation = "",
        error: Exception | None = None,
        failure: Failure = "",
        retired: bool = False,
    ) -> Trajectory:
        """End an episode; its slot is free for another one unless it was retired.

        An ``error`` without a ``failure`` comes from the agent.
        """
        del self._live[live.slot]
        self._cache.record_end(live)
        count_episode(len(live.steps))
        if not retired:
            self._idle.append(live.slot)
        text, notes = None, None
        if error is not None:
            if not failure:
                failure, notes = self._requests.explain(live.spec.key, error)
            text = describe_error(error)
            told = None if isinstance(error, PzError) else error  # ours say what is needed
            # Failed requests are counted, and each cause is shown once (`list_findings`).
            level = logging.DEBUG if isinstance(error, RequestFailedError) else logging.WARNING
            _logger.log(level, "episode %s failed: %s", live.spec.key, text, exc_info=told)
        now = self._now()
        trajectory = live.trajectory(
            now, terminated=terminated, truncated=truncated, error=text, failure=failure
        )
        if notes:
            trajectory = replace(trajectory, error_notes=notes)
        if live.told and self._tell_end:
            self._random.check()  # its refusal is no fault of the agent
            try:
                with self._random.paused():
                    self._tell_end(trajectory)
            except InfraError:
                raise
            except Exception as problem:  # the agent's fault is this episode's alone
                _logger.warning("end() raised for %s", live.spec.key, exc_info=True)
                if error is None:
                    text = f"end() raised {describe_error(problem)}"
                    trajectory = live.trajectory(
                        now, terminated=terminated, truncated=truncated, error=text
                    )
        return trajectory


def _as_action(answer: object) -> Action | Exception:
    """Return what the agent answered as an action, or why its episode fails."""
    if isinstance(answer, Exception):
        return answer
    action = Action(answer) if isinstance(answer, str) else answer
    if not (isinstance(action, Action) and isinstance(action.text, str)):
        return AgentError(f"act() must return Action or str; got {answer!r:.200}")
    if len(action.text) > MAX_REPLY_CHARS:
        return AgentError(
            f"the agent's reply has {len(action.text):,} characters; the limit is "
            f"{MAX_REPLY_CHARS:,}. It begins with {action.text[:40]!r}"
        )
    return action


def _batched[Item, Answer](
    call: Callable[[Sequence[Item]], Sequence[Answer]], items: Sequence[Item]
) -> list[Answer | Exception]:
    """Call with the whole batch or, when that raises, with each item alone; errors are answers."""
    if not items:
        return []
    try:
        answers = list(call(items))
    except InfraError:
        raise
    except Exception as error:  # an agent is foreign code: its fault is one episode's alone
        if len(items) == 1:
            return [error]
        answers = None
    if answers is None:  # outside the handler, so that each traceback shows its own error alone
        return [answer for item in items for answer in _batched(call, [item])]
    if len(answers) != len(items):
        raise AgentError(
            f"act() was given {len(items)} turns and returned {len(answers)} actions; "
            "it must return one action a turn, in the turns' order"
        )
    return list(answers)


class FailureBudget:
    """Fails when too many episodes in a row did, or more than half of the last 256.

    Args:
        in_a_row: how many are too many.
    """

    def __init__(self, in_a_row: int = _IN_A_ROW) -> None:
        self._recent: deque[bool] = deque(maxlen=_WINDOW)
        self._streak: list[str] = []
        self._in_a_row, self._more = in_a_row, 0

    def allow_more(self, count: int) -> None:
        """Allow ``count`` more failures, since so many more episodes were under way at once."""
        self._more = max(self._more, count)

    def add(self, played: Iterable[Trajectory]) -> None:
        """Count a batch.

        Attempts at one task are spread over the batch, so that a single broken task is no streak.

        Raises:
            FailureBudgetError: the run is broken; the message has the last reasons.
        """
        for item in sorted(played, key=lambda item: (item.attempt, item.group_id)):
            self.count(item)
            self.check()

    def count(self, item: Trajectory) -> None:
        """Count one episode."""
        failed = item.status == "failed"
        self._recent.append(failed)
        if failed:
            self._streak.append(f"{item.key}: {item.error}")
        else:
            self._streak.clear()

    def check(self) -> None:
        """Raise FailureBudgetError when what was counted means that the run is broken."""
        half = len(self._recent) == _WINDOW and 2 * sum(self._recent) > _WINDOW + self._more
        if half or len(self._streak) >= self._in_a_row + self._more:
            what = f"more than half of the last {_WINDOW} episodes" if half else ""
            what = what or f"{len(self._streak)} episodes in a row"
            last = "\n  ".join(self._streak[-_SHOWN_FAILURES:])
            raise FailureBudgetError(
                f"{what} failed, so the run is broken. The last were:\n  {last}"
            )
