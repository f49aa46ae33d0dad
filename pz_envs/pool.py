"""Many environments over few processes, without a barrier: ``AsyncPool``.

Actions go to whichever environments the caller likes, and whatever is ready comes back. Each
process holds several environments and each environment steps on a thread of its own: environments
mostly wait (for an engine's process, a socket, a lock), and threads wait at the same time. Episodes
depend on seeds alone, not on the number of processes or on scheduling. A step that raises, or a
process that dies or hangs, costs the episodes concerned (``truncated``, with
``info["extra"]["error"]``) and nothing else; the process is started again.

``pool_child`` is what runs in the processes. Messages are those of ``process_child``.
"""

import contextlib
import itertools
import os
import pickle
import selectors
import shlex
import socket
import time
import weakref
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

import numpy as np
from gymnasium.utils.seeding import np_random
from gymnasium.vector import AutoresetMode
from numpy.typing import NDArray

from pz_envs.catalog import find
from pz_envs.errors import ConfigError, EnvError, InfraError, LostError, PzError
from pz_envs.platforms import count_cores
from pz_envs.pool_child import from_wire
from pz_envs.process import Child, result_of
from pz_envs.process_child import encode
from pz_envs.seeding import EpisodeSeeds
from pz_envs.textenv import Info, plain

_START_S = 180.0
_SEND_S = 60.0
_CLOSE_S = 10.0
_LOOK_S = 1.0
_BARREN_STARTS = 3
_SETTINGS = {"MALLOC_ARENA_MAX": "2"}  # else every thread keeps a heap of its own


class Batch(NamedTuple):
    """What ``AsyncPool.recv`` returns, in order of arrival; ``n`` is how many were ready.

    ids: [n] int64, which environments; observations: n texts; rewards: [n] float64;
    terminated, truncated: [n] bool, all False after a reset; infos: n dictionaries.
    """

    ids: NDArray[np.int64]
    observations: tuple[str, ...]
    rewards: NDArray[np.float64]
    terminated: NDArray[np.bool_]
    truncated: NDArray[np.bool_]
    infos: tuple[Info, ...]


class _Event(NamedTuple):
    number: int
    observation: str
    reward: float
    terminated: bool
    truncated: bool
    info: Info


@dataclass(slots=True)
class _Request:
    """What an environment was last asked; ``error`` is why the step before this reset failed."""

    action: str | None
    seed: int | None
    options: Mapping[str, Any] | None = None
    error: str | None = None
    sent: float = field(default_factory=time.monotonic)


@dataclass(slots=True)
class _Seat:
    """One environment as the pool knows it."""

    number: int
    shard: _Shard
    stream: EpisodeSeeds | None = None
    next_seed: int = 0
    observation: str = ""
    info: Info | None = None
    over: bool = False
    lost: str | None = None
    request: _Request | None = None


@dataclass(slots=True, eq=False)
class _Shard:
    """One process and the environments that it holds: ``first`` and the ``count - 1`` after it.

    ``unsettled`` is True while a message is under way; when it still is at the next use, something
    interrupted that, and nothing that the process says can be trusted.
    """

    first: int
    count: int
    process: Child | None = None
    barren: int = 0
    unsettled: bool = False


class AsyncPool:
    """Environments in other processes, to be sent to and received from in any order.

    An environment is sent nothing while its answer is out. ``autoreset_mode`` says what follows
    the end of an episode: with ``SAME_STEP`` the next one begins at once (the observation is its
    first, ``info["final_obs"]`` and ``info["final_info"]`` are the last of the old one); with
    ``NEXT_STEP`` the next action is ignored and answered by the reset; with ``DISABLED`` the
    environment waits for ``reset``.

    Args:
        env: a name that ``pz_envs.find`` knows.
        num_envs: how many environments.
        processes: how many processes hold them; by default the number of usable cores.
        autoreset_mode: an ``AutoresetMode`` or its value.
        timeout_s: seconds that an answer may take before the environment's process is killed.
        **kwargs: for each environment, as for ``gymnasium.make``; only what JSON can say.

    Raises:
        ConfigError: no such id, or an argument is out of range.
        DataError: a data file that the environment needs is not here.
    """

    def __init__(
        self,
        env: str,
        num_envs: int,
        *,
        processes: int | None = None,
        autoreset_mode: AutoresetMode | str = AutoresetMode.SAME_STEP,
        timeout_s: float = 300.0,
        **kwargs: Any,
    ) -> None:
        self.env = find(env).id
        if num_envs < 1 or (processes is not None and processes < 1):
            raise ConfigError(
                f"num_envs={num_envs}, processes={processes}: allowed are 1 and above"
            )
        self.num_envs = num_envs
        try:
            self.autoreset_mode = AutoresetMode(autoreset_mode)
        except ValueError:
            allowed = ", ".join(mode.value for mode in AutoresetMode)
            raise ConfigError(f"autoreset_mode={autoreset_mode!r}: allowed are {allowed}") from None
        self.timeout_s = timeout_s
        self.restarts = 0
        self._kwargs = plain(kwargs)
        self._tasks: int | None = None
        self._owner = os.getpid()
        self._selector = selectors.DefaultSelector()
        self._ready: list[_Event] = []
        self._looked = time.monotonic()
        bounds = np.linspace(0, num_envs, min(processes or count_cores(), num_envs) + 1).astype(int)
        self._shards = [
            _Shard(int(first), int(end - first)) for first, end in itertools.pairwise(bounds)
        ]
        self._seats = [
            _Seat(number, shard)
            for shard in self._shards
            for number in range(shard.first, shard.first + shard.count)
        ]
        self._end = weakref.finalize(self, _kill, self._shards)
        try:
            for shard in self._shards:
                self._launch(shard)
            for shard in self._shards:
                self._await(shard)
        except BaseException:
            self._end()
            raise

    @property
    def waiting(self) -> int:
        """How many answers are still to come."""
        return len(self._ready) + sum(seat.request is not None for seat in self._seats)

    def reset(
        self,
        *,
        seed: int | Sequence[int | None] | None = None,
        options: Mapping[str, Any] | None = None,
        ids: Sequence[int] | None = None,
    ) -> None:
        """Ask for new episodes; the answers come from ``recv``.

        Args:
            seed: an int gives environment ``i`` the seed ``seed + i``; a sequence one to each of
                ``ids``; None goes on with each environment's own stream.
            options: as for an environment's ``reset``.
            ids: which environments; None is all.

        Raises:
            EnvError: an environment's answer is still out, or the numbers of seeds and ids differ.
            ConfigError: ``options`` are not plain data.
        """
        seats = self._chosen(ids)
        if seed is None or isinstance(seed, int | np.integer):
            seeds = [None if seed is None else int(seed) + seat.number for seat in seats]
        else:
            seeds = [None if item is None else int(item) for item in seed]
        if len(seeds) != len(seats):
            raise EnvError(f"{len(seeds)} seeds were given for {len(seats)} environments")
        options = plain(options)
        try:
            encode(options)
        except TypeError as error:
            raise ConfigError(f"options must be plain JSON data ({error})") from error
        for seat, episode_seed in zip(seats, seeds, strict=True):
            if episode_seed is not None:
                seat.stream = EpisodeSeeds(np_random(episode_seed)[0], episode_seed, self._tasks)
                seat.next_seed = episode_seed
            elif seat.stream is None:
                seat.stream = EpisodeSeeds(np_random()[0], None, self._tasks)
                _draw(seat)
            seat.lost = None
        self._ask([(seat, _Request(None, seat.next_seed, options)) for seat in seats])

    def send(self, actions: Sequence[str], ids: Sequence[int] | None = None) -> None:
        """Send one reply to each environment of ``ids`` (None: to all); does not wait.

        Raises:
            EnvError: the numbers differ, an action is no str, an environment's answer is still out,
                or its episode has not begun or is over (and nothing resets it).
        """
        seats = self._chosen(ids)
        if isinstance(actions, str) or len(actions) != len(seats):
            given = "one str" if isinstance(actions, str) else len(actions)
            raise EnvError(f"{given} actions were given for {len(seats)} environments")
        requests = []
        for seat, action in zip(seats, actions, strict=True):
            if not isinstance(action, str):
                raise EnvError(f"an action must be a str, not {action!r:.80}")
            if seat.info is None:
                raise EnvError(f"environment {seat.number} has not begun; call reset() first")
            if not seat.over:
                again = self.autoreset_mode is AutoresetMode.SAME_STEP
                seed = seat.next_seed if again else None
                requests.append((seat, _Request(str(action), seed)))
            elif self.autoreset_mode is AutoresetMode.NEXT_STEP:
                requests.append((seat, _Request(None, seat.next_seed)))
            else:
                raise EnvError(f"the episode of environment {seat.number} is over; reset() it")
        self._ask(requests)

    def recv(self, min_ready: int = 1) -> Batch:
        """Wait until ``min_ready`` answers are there; returns all that are.

        Raises:
            EnvError: fewer answers than that are to come, or an environment cannot be reset.
            InfraError: the machine cannot run an environment's process.
        """
        self._settle()
        if not 1 <= min_ready <= self.waiting:
            raise EnvError(f"recv({min_ready}): {self.waiting} answers are to come; send() first")
        self._listen(0.0)
        while len(self._ready) < min_ready:
            self._listen(_LOOK_S)
        events, self._ready = self._ready, []
        numbers, observations, rewards, terminated, truncated, infos = zip(*events, strict=True)
        return Batch(
            np.array(numbers, np.int64),
            observations,
            np.array(rewards, np.float64),
            np.array(terminated, np.bool_),
            np.array(truncated, np.bool_),
            infos,
        )

    def close(self) -> None:
        """Close every environment and end the processes; closing twice is fine."""
        if not self._end.alive:
            return
        self._selector.close()
        processes = [shard.process for shard in self._shards if shard.process is not None]
        if os.getpid() == self._owner:
            for process in processes:
                with contextlib.suppress(OSError):
                    process.connection.shutdown(socket.SHUT_WR)
            end = time.monotonic() + _CLOSE_S
            for process in processes:
                process.wait(max(0.0, end - time.monotonic()))
        self._end()

    def _call(self, calls: Sequence[tuple[str, Any, Any]]) -> tuple[Any, ...]:
        """Return the result of one (name, arguments, named arguments) in each environment."""
        self._chosen(None)
        requests, outcomes = [pickle.dumps(call) for call in calls], {}
        for shard in self._shards:
            assert shard.process is not None
            shard.unsettled = True
            own = requests[shard.first : shard.first + shard.count]
            shard.process.send([list(request) for request in enumerate(own)], _SEND_S)
            for _ in own:
                number, outcome = shard.process.receive(self.timeout_s)
                outcomes[shard.first + number] = outcome
            shard.unsettled = False
        return tuple(
            pickle.loads(result_of(outcomes[number], f"`{name}` failed", EnvError))
            for number, (name, _, _) in enumerate(calls)
        )

    def _chosen(self, ids: Sequence[int] | None) -> list[_Seat]:
        """Return the seats of ``ids``, none of which may be busy."""
        if not self._end.alive:
            raise EnvError("the pool is closed; make another")
        self._settle()
        numbers = range(self.num_envs) if ids is None else [int(number) for number in ids]
        unread = {event.number for event in self._ready}
        for number in numbers:
            if not 0 <= number < self.num_envs:
                raise EnvError(f"no environment {number}; there are 0 to {self.num_envs - 1}")
            if self._seats[number].request is not None or number in unread:
                raise EnvError(f"environment {number} has not answered yet; recv() first")
        if len(set(numbers)) != len(numbers):
            raise EnvError("an environment is named twice")
        return [self._seats[number] for number in numbers]

    def _settle(self) -> None:
        """Refuse to work in a fork, and replace processes whose message was interrupted."""
        if os.getpid() != self._owner:
            raise EnvError(
                f"the environments of this pool belong to process {self._owner}, from which this "
                "one was forked; make another pool here"
            )
        for shard in self._shards:
            if shard.unsettled:
                self._restart(shard, "was interrupted")

    def _ask(self, requests: Sequence[tuple[_Seat, _Request]]) -> None:
        """Send requests, one frame to a process; what a lost episode is asked fails at once."""
        frames: dict[_Shard, list[list[Any]]] = {}
        for seat, request in requests:
            if request.action is not None and seat.lost is not None:
                self._fail(seat, request, seat.lost)
                continue
            seat.shard.unsettled = True
            seat.request = request
            wire = [seat.number - seat.shard.first, request.action, request.seed, request.options]
            frames.setdefault(seat.shard, []).append(wire)
        for shard, frame in frames.items():
            assert shard.process is not None
            try:
                shard.process.send(frame, _SEND_S)
                shard.unsettled = False
            except LostError as error:
                self._restart(shard, str(error))

    def _fail(self, seat: _Seat, request: _Request, error: str) -> None:
        """Report a step as failed; in ``SAME_STEP`` once the next episode has begun."""
        seat.lost = None
        if request.seed is not None:
            self._ask([(seat, _Request(None, seat.next_seed, error=error))])
        else:
            seat.request = None
            seat.over = True
            self._ready.append(self._failure(seat, error))

    def _failure(self, seat: _Seat, error: str) -> _Event:
        assert seat.info is not None
        extra = {**seat.info["extra"], "error": error}
        info = {**seat.info, "valid": False, "extra": extra}
        return _Event(seat.number, seat.observation, 0.0, False, True, info)

    def _listen(self, timeout: float) -> None:
        """Take in what has arrived within ``timeout`` seconds; look after what takes too long."""
        arrived = self._selector.select(timeout)
        for key, _ in arrived:
            shard: _Shard = key.data
            if shard.process is None or shard.process.connection is not key.fileobj:
                continue
            shard.unsettled = True
            try:
                number, step, fresh = shard.process.receive(_SEND_S)
            except LostError as error:
                self._restart(shard, str(error))
                continue
            shard.barren = 0
            try:
                self._take(self._seats[shard.first + number], step, fresh)
            except PzError:  # an environment that cannot be reset
                shard.unsettled = False
                raise
            shard.unsettled = False
        now = time.monotonic()
        if now - self._looked < _LOOK_S:
            return
        self._looked, late = now, now - self.timeout_s
        for shard in self._shards:
            seats = self._seats[shard.first : shard.first + shard.count]
            if any(seat.request is not None and seat.request.sent < late for seat in seats):
                self._restart(shard, f"did not answer within {self.timeout_s:g} s")

    def _take(self, seat: _Seat, step: Any, fresh: Any) -> None:
        """Turn an answer into an event."""
        request = seat.request
        assert request is not None
        seat.request = None
        event: _Event | None = None
        if step is not None and step[0] == "failed":
            event = self._failure(seat, step[1])
        elif step is not None:
            _, observation, reward, terminated, truncated, info = step
            seat.observation, seat.info = observation, from_wire(info)
            event = _Event(seat.number, observation, reward, terminated, truncated, seat.info)
        elif request.error is not None:
            event = self._failure(seat, request.error)
        seat.over = event is not None and (event.terminated or event.truncated)
        if fresh is None:
            assert event is not None
            self._ready.append(event)
            return
        seat.info = None  # should it have failed
        seat.observation, info = result_of(fresh, "reset() failed", EnvError)
        seat.info = from_wire(info)
        seat.over = False
        _draw(seat)
        if event is None:
            self._ready.append(_Event(seat.number, seat.observation, 0.0, False, False, seat.info))
        else:
            final = {"final_obs": event.observation, "final_info": event.info}
            self._ready.append(
                event._replace(observation=seat.observation, info={**seat.info, **final})
            )

    def _launch(self, shard: _Shard) -> None:
        """Start a shard's process; ``_await`` waits until its environments are made."""
        first: dict[str, Any] = {"env": self.env, "kwargs": self._kwargs, "count": shard.count}
        first["is_first"] = shard.first == 0
        try:
            shard.process = Child(
                "pz_envs.pool_child:serve_environments", first, environment=_SETTINGS
            )
        except TypeError as error:
            raise ConfigError(f"arguments must be plain JSON data ({error})") from error

    def _await(self, shard: _Shard) -> None:
        assert shard.process is not None
        try:
            made = shard.process.receive(_START_S)
        except LostError as error:
            raise InfraError(
                f"{self.env} could not be made; try it in this process: "
                f"`{shlex.join(['pz-envs', 'play', str(self.env)])}`. "
                f"Its own process {error}"
            ) from error
        self._tasks = result_of(made, f"{self.env} cannot be made", EnvError)
        self._selector.register(shard.process.connection, selectors.EVENT_READ, shard)

    def _restart(self, shard: _Shard, why: str) -> None:
        """Start a shard's process again and see to what its environments were doing."""
        assert shard.process is not None
        with contextlib.suppress(KeyError, ValueError):  # a start that was interrupted
            self._selector.unregister(shard.process.connection)
        shard.process.kill()
        error = f"the episode is lost: the process of this environment {why}"
        shard.barren += 1
        if shard.barren > _BARREN_STARTS:
            raise InfraError(
                f"the process of {self.env} ended {shard.barren} times without an answer. The last "
                f"one {why}"
            )
        self.restarts += 1
        shard.unsettled = True
        self._launch(shard)
        self._await(shard)
        shard.unsettled = False
        resets = []
        for seat in self._seats[shard.first : shard.first + shard.count]:
            request, seat.request = seat.request, None
            if request is None:
                seat.lost = None if seat.over or seat.info is None else error
            elif request.action is not None:
                self._fail(seat, request, error)
            else:
                request.sent = time.monotonic()
                resets.append((seat, request))
        self._ask(resets)


def _draw(seat: _Seat) -> None:
    """Draw the seed of the episode after this one, as ``TextEnv.reset`` without a seed would."""
    assert seat.stream is not None
    seat.next_seed = seat.stream.draw()


def _kill(shards: Sequence[_Shard]) -> None:
    for shard in shards:
        if shard.process is not None:
            shard.process.kill()
