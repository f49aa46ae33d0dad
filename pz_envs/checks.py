"""The conformance suite that every family passes: ``check_env``, ``check_many`` side by side.

Each rule is a function that takes a subject and complains with the rule's name when it is broken.
The suite makes, plays and closes environments, one of them in another process, and leaves nothing
behind. It needs no knowledge of any family: a table row or a factory is enough.
"""

import hashlib
import inspect
import json
import math
import os
import pickle
import signal
import sys
import time
import warnings
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor, as_completed
from contextlib import closing
from copy import deepcopy
from dataclasses import asdict, dataclass
from pathlib import Path
from queue import SimpleQueue
from tempfile import TemporaryFile
from types import CodeType, FrameType
from typing import Any, NamedTuple

import gymnasium
import numpy as np

from pz_envs._advice import list_advice
from pz_envs._global_generators import OWN_GENERATOR, describe_use, read_states
from pz_envs._wrapped import as_text_env
from pz_envs.attempts import limit_attempts
from pz_envs.catalog import families, find, make_env, make_wrapped, split_kwargs
from pz_envs.errors import EnvError, PzError
from pz_envs.imports import pause_gc
from pz_envs.pickles import unpickle_with_defaults
from pz_envs.process import Worker
from pz_envs.seeding import generator
from pz_envs.textenv import INFO_KEYS, AdaptedEnv, Info, TextEnv

FUZZ: tuple[str, ...] = (
    "",
    " \t\r\n ",
    "\0",
    "look\0north",
    "look\nnorth\n",
    "\\x\\n\\t",
    "".join(map(chr, range(1, 32))),
    "save",
    "quit",
    "🙂🙃 take 🗝️",
    "打开门，然后向北走",
    "\ud800 lone \udfff",
    "x" * 10_000,
    "(" * 10_000,
    "9" * 10_000,
    "look " * 200_000,
    "<action><action>look</action></action>",
    "<answer><action>1</answer></action>",
    "<think>" * 1000 + "<action>look</action>",
    "<action>" + "<answer>" * 5000,
    "\\boxed{" * 5000 + "1",
    "1/0",
    "-" * 500 + "1",
)
"""Replies that no environment may be harmed by."""

_SCRIPT = ("look", "north", "<action>inventory</action>", "take all", "<answer>1+2</answer>", "e")
_EXPERT_STEPS = 3000
_LISTED_STEPS = 20
_LUCK_SEEDS = 20
_SPLIT_SEEDS = 100
_GRACE_S = 5.0  # a worker that is asked to end may take a moment
_FORK_S = 300
_TRANSCRIPT_S = 120.0
_CHECK_S = 900.0


@unpickle_with_defaults
@dataclass(frozen=True, slots=True)
class Report:
    """What was checked of which environment, what did not apply, and how long it took.

    ``advice`` says what a user's game should declare; it breaks no rule.
    """

    name: str
    passed: tuple[str, ...]
    skipped: tuple[str, ...]
    seconds: float
    advice: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class _Subject:
    name: str
    env_id: str | None
    make: Callable[[], TextEnv]
    seeds: tuple[int, ...]
    kwargs: Mapping[str, Any]


class _DoesNotApply(Exception):
    """A rule has nothing to look at in this environment."""


def check_env(
    env: str | Callable[[], TextEnv], *, seeds: tuple[int, ...] = (0, 1), **kwargs: Any
) -> Report:
    """Hold an environment against every rule.

    Args:
        env: an id of the table, or a function that makes a ``TextEnv`` (rules that need an id, such
            as the one about another process, are then skipped).
        seeds: the episodes that are played.
        **kwargs: for the environment with that id.

    Raises:
        EnvError: a rule is broken; the message names it.
        ConfigError: no such id.
    """
    if isinstance(env, str):
        row = find(env)
        subject = _Subject(row.id, row.id, lambda: make_env(row.id, **kwargs), seeds, kwargs)
    else:
        subject = _Subject(getattr(env, "__name__", repr(env)), None, env, seeds, {})
    started = time.perf_counter()
    passed: list[str] = []
    skipped: list[str] = []
    for name, rule in RULES.items():
        try:
            rule(subject)
        except _DoesNotApply as reason:
            skipped.append(f"{name}: {reason}")
        except (AssertionError, EnvError) as error:
            raise EnvError(f"{subject.name} breaks the rule `{name}`: {error}") from error
        else:
            passed.append(name)
    advice = tuple(list_advice(subject.env_id)) if subject.env_id else ()
    seconds = time.perf_counter() - started
    return Report(subject.name, tuple(passed), tuple(skipped), seconds, advice)


class Verdict(NamedTuple):
    """An id and its report, or None and what is wrong."""

    env_id: str
    report: Report | None
    problem: str


def check_many(
    env_ids: Sequence[str], *, jobs: int, kwargs: Mapping[str, Any] | None = None
) -> Iterator[Verdict]:
    """Check ids whose data are here in ``jobs`` child processes; yields verdicts as they come.

    An engine that crashes costs one verdict.
    """
    workers = [_checker(_CHECK_S) for _ in range(jobs)]
    idle: SimpleQueue[Worker] = SimpleQueue()
    for worker in workers:
        idle.put(worker)

    def check(env_id: str) -> Verdict:
        worker = idle.get()
        try:
            report = worker.call("check", env_id, kwargs or {})
        except PzError as error:
            return Verdict(env_id, None, str(error))
        finally:
            idle.put(worker)
        passed, skipped, advice = (tuple(report[key]) for key in ("passed", "skipped", "advice"))
        return Verdict(env_id, Report(env_id, passed, skipped, report["seconds"], advice), "")

    pool = ThreadPoolExecutor(jobs)
    try:
        for verdict in as_completed([pool.submit(check, env_id) for env_id in env_ids]):
            yield verdict.result()
    finally:
        for worker in workers:
            worker.close()
        pool.shutdown(cancel_futures=True)


class _Checker:
    """What the suite asks of another process, which ``_checker`` starts."""

    def __init__(self, folder: str) -> None:
        os.chdir(folder)  # a data root may be named relative to where the user is

    def check(self, env_id: str, kwargs: dict[str, Any]) -> dict[str, Any]:
        """Return the report of ``check_env`` as plain data."""
        return asdict(check_env(env_id, **kwargs))

    def transcript(self, env_id: str, seed: int, kwargs: dict[str, Any]) -> list[Any]:
        """Return the ``transcript`` of an environment as ``gymnasium.make`` makes it."""
        with closing(make_wrapped(env_id, **kwargs)) as env:
            return transcript(as_text_env(env), seed)


def _checker(limit_s: float) -> Worker:
    folder = {"folder": os.getcwd()}
    return Worker("pz_envs.checks:_Checker", folder, timeout_s=limit_s, memory_mb=0, light=False)


def transcript(env: TextEnv, seed: int) -> list[Any]:
    """Play a fixed script from ``reset(seed=seed)``; returns all that came back, as JSON data."""
    observation, info = env.reset(seed=seed)
    return [_plain((observation, info)), *_continue(env, _SCRIPT)]


def _continue(env: TextEnv, actions: tuple[str, ...]) -> list[Any]:
    events: list[Any] = []
    for action in actions:
        result = env.step(action)
        events.append(_plain(result))
        if _is_last(result):
            break
    return events


def _without_infos(events: list[Any]) -> list[Any]:
    """Leave the infos out, which may count the engines that were lost."""
    return [event[:-1] for event in events]


def _ended(events: list[Any]) -> bool:
    return bool(events) and _is_last(events[-1])


def _is_last(step: Sequence[Any]) -> bool:
    return bool(step[2] or step[3])


def _plain(value: Any) -> Any:
    return json.loads(_json(value))


def _json(value: Any) -> str:
    """Return JSON; of the arrays that ``extra`` may hold it has type, shape and hash."""

    def described(part: Any) -> Any:
        if isinstance(part, np.ndarray):
            return [part.dtype.str, part.shape, hashlib.sha256(part.tobytes()).hexdigest()]
        raise TypeError(f"{type(part).__name__} is neither JSON data nor an array")

    return json.dumps(value, default=described)


def _need(condition: bool, complaint: str) -> None:
    if not condition:
        raise AssertionError(complaint)


def _need_equal(ours: list[Any], theirs: list[Any], complaint: str) -> None:
    """Complain where two transcripts differ, and say where."""
    if ours == theirs:
        return
    difference = f"{len(ours)} events against {len(theirs)}"
    for number, (left, right) in enumerate(zip(ours, theirs, strict=False)):
        if left != right:
            difference = f"at event {number}: {str(left)[:300]} against {str(right)[:300]}"
            break
    raise AssertionError(f"{complaint}, {difference}")


def _gymnasium(subject: _Subject) -> None:
    """Gymnasium's own checker passes."""
    from gymnasium.utils.env_checker import check_env as gymnasium_check

    if subject.env_id is None:
        env: gymnasium.Env[str, str] = subject.make()
    else:
        env = make_wrapped(subject.env_id, **subject.kwargs)
    try:
        with warnings.catch_warnings(action="ignore"):
            gymnasium_check(env.unwrapped, skip_render_check=subject.env_id is None)
    finally:
        env.close()


def _check_info(info: Info, steps: int) -> None:
    _need(tuple(sorted(info)) == tuple(sorted(INFO_KEYS)), f"info has the keys {sorted(info)}")
    commands = info["admissible_commands"]
    _need(
        commands is None
        or (isinstance(commands, tuple) and all(isinstance(c, str) for c in commands)),
        f"admissible_commands must be None or a tuple of str, not {commands!r:.200}",
    )
    for key in ("score", "max_score", "score_norm"):
        value = info[key]
        number = isinstance(value, int | float) and not isinstance(value, bool)
        _need(number and math.isfinite(value), f"{key} must be a finite number, not {value!r}")
    most = info["max_score"]
    _need(most >= 0, f"max_score must be above 0, or 0 where it is not told, not {most}")
    clipped = min(max(info["score"] / (most or math.inf), 0.0), 1.0)
    _need(
        math.isclose(info["score_norm"], clipped),
        f"score_norm is {info['score_norm']}, clip(score / max_score, 0, 1) is {clipped}",
    )
    for key in ("success", "valid", "format_error"):
        _need(isinstance(info[key], bool), f"{key} must be a bool, not {info[key]!r}")
    _need(info["steps"] == steps, f"steps is {info['steps']} after {steps} steps")
    for key in ("task_id", "instruction"):
        is_filled = isinstance(info[key], str) and info[key] != ""
        _need(is_filled, f"{key} must be a non-empty string. Set `self._{key}` in `_start`")
    try:
        _json(info["extra"])
    except (TypeError, ValueError) as error:
        raise AssertionError(f"extra must be plain JSON data or arrays ({error})") from error


def _check_step(result: tuple[Any, ...], steps: int) -> None:
    observation, reward, terminated, truncated, info = result
    _need(isinstance(observation, str), f"an observation must be str, not {type(observation)}")
    _need(
        isinstance(reward, float) and math.isfinite(reward),
        f"a reward must be a finite float, not {reward!r}",
    )
    _need(
        isinstance(terminated, bool) and isinstance(truncated, bool),
        f"terminated and truncated must be bools, not {terminated!r}, {truncated!r}",
    )
    _check_info(info, steps)


def _info(subject: _Subject) -> None:
    """Every info has the agreed keys with the agreed types."""
    with closing(subject.make()) as env:
        for seed in subject.seeds:
            observation, info = env.reset(seed=seed)
            _need(isinstance(observation, str), "reset() must return a str")
            _check_info(info, 0)
            for steps, action in enumerate(_SCRIPT, start=1):
                result = env.step(action)
                _check_step(result, steps)
                if _is_last(result):
                    break


def _listed_commands(subject: _Subject) -> None:
    """The commands that a game lists can be played, and give the same episode again.

    The script of the other rules makes no real move in most games.
    """
    with closing(subject.make()) as env:
        for seed in subject.seeds:
            first = _play_listed(env, seed)
            _need_equal(first, _play_listed(env, seed), f"seed {seed} differs")
        if isinstance(env, AdaptedEnv) and (doubt := env._doubt_about_actions()):
            raise AssertionError(doubt)


def _play_listed(env: TextEnv, seed: int) -> list[Any]:
    rng, events = generator("check", seed), list[Any]()
    _, info = env.reset(seed=seed)
    while len(events) < _LISTED_STEPS and not _ended(events):
        commands = info["admissible_commands"]
        if not commands:
            break
        command = commands[int(rng.integers(len(commands)))]
        try:
            result = env.step(_reply(env, command))
        except Exception as error:
            raise AssertionError(f"the listed command {command!r} raised {error!r}") from error
        _check_step(result, len(events) + 1)
        events.append(_plain(result))
        info = result[4]
    return events


def _own_generator(subject: _Subject) -> None:
    """Playing leaves the global generators of ``random`` and NumPy alone."""
    with closing(subject.make()) as env:
        if env.family in families():
            return  # a family may lend them to its engine
        for seed in subject.seeds:
            before = read_states()
            transcript(env, seed)
            _play_listed(env, seed)
            if use := describe_use(before):
                raise AssertionError(f"it {use}. {OWN_GENERATOR}")


def _same_seed(subject: _Subject) -> None:
    """The same seed gives the same episode: again, in a new environment, after another."""
    with closing(subject.make()) as env, closing(subject.make()) as other:
        for seed in subject.seeds:
            first = transcript(env, seed)
            _need_equal(first, transcript(env, seed), f"seed {seed} differs")
            _need_equal(first, transcript(other, seed), f"seed {seed} differs")


def _other_process(subject: _Subject) -> None:
    """The same seed gives the same episode in another process."""
    if subject.env_id is None:
        raise _DoesNotApply("needs an id")
    seed = subject.seeds[0]
    with _checker(_TRANSCRIPT_S) as worker:
        try:
            theirs = worker.call("transcript", subject.env_id, seed, subject.kwargs)
        except PzError as error:
            raise AssertionError(f"the other process failed: {error}") from error
    with closing(subject.make()) as env:
        _need_equal(transcript(env, seed), theirs, f"seed {seed} differs")


def _going_back(subject: _Subject) -> None:
    """A snapshot restores exactly, here and in a new environment; else replay verifies."""
    with closing(subject.make()) as env, closing(subject.make()) as other:
        for seed in subject.seeds:
            if not env.can_snapshot:
                observations = [event[0] for event in transcript(env, seed)[1:]]
                env.replay(zip(_SCRIPT, observations, strict=False), seed=seed)
                continue
            env.reset(seed=seed)
            start = env.snapshot()
            before = _continue(env, _SCRIPT[:2])
            middle, key = env.snapshot(), env.state_key()
            after = [] if _ended(before) else _continue(env, _SCRIPT[2:])
            other.reset(seed=seed + 1)
            for where in (env, other):
                observation, info = where.restore(middle)
                state = [observation, {**info, "format_error": before[-1][4]["format_error"]}]
                _need(
                    _plain(state) == [before[-1][0], before[-1][4]],
                    f"seed {seed}: restore() gives another state",
                )
                _need(where.state_key() == key, f"seed {seed}: restore() changes state_key()")
                redone = [] if _ended(before) else _continue(where, _SCRIPT[2:])
                _need_equal(after, redone, f"seed {seed}: play after restore() differs")
                where.restore(start)
                _need(where.snapshot() == start, f"seed {seed}: snapshot() of a restored state")
        if env.can_snapshot:
            _refuses(lambda: env.restore(b"no snapshot"), "restore() of other bytes")


def _fuzzed(subject: _Subject) -> None:
    """No reply crashes the environment or leaves it with anything but a proper step."""
    with closing(subject.make()) as env:
        steps, over = 0, True
        for reply in FUZZ:
            if over:
                env.reset(seed=subject.seeds[0])
                steps = 0
            steps += 1
            try:
                result = env.step(reply)
            except Exception as error:
                raise AssertionError(f"the reply {reply[:60]!a} raised {error!r}") from error
            _check_step(result, steps)
            over = _is_last(result)
        clean = transcript(env, subject.seeds[0])
    with closing(subject.make()) as fresh:
        expected = transcript(fresh, subject.seeds[0])
    _need_equal(expected, clean, "fuzzed replies left a trace")


def _no_step_out_of_turn(subject: _Subject) -> None:
    """A step before reset() or after the end raises EnvError."""
    with closing(subject.make()) as env:
        _refuses(lambda: env.step("look"), "step() before reset()")
        _, over = _play_expert(env, subject.seeds[0])
        for _ in range(50):
            if over:
                break
            over = _is_last(env.step("x"))
        if not over:
            raise _DoesNotApply("neither an expert nor 50 invalid commands ended an episode")
        _refuses(lambda: env.step("look"), "step() after the end")


def _cut_short(subject: _Subject) -> None:
    """After an exception in the middle of a step only reset() goes on, and begins afresh."""
    seed = subject.seeds[0]
    with closing(subject.make()) as env:

        def step() -> object:
            return env.step(_SCRIPT[0])

        expected = _without_infos(transcript(env, seed))
        env.reset(seed=seed)
        calls = interrupt(step, 0, KeyboardInterrupt)
        errors = (KeyboardInterrupt, TimeoutError, RuntimeError)
        for number, error in enumerate(errors, start=1):
            env.reset(seed=seed)
            try:
                interrupt(step, number * calls // len(errors), error)
            except error:
                _refuses(step, f"step() after {error.__name__} in the middle of a step")
            complaint = f"seed {seed} differs after {error.__name__} in the middle of a step"
            _need_equal(expected, _without_infos(transcript(env, seed)), complaint)


def _forked(subject: _Subject) -> None:
    """A forked copy leaves the original alone; it goes on by itself, or says to call reset()."""
    if not hasattr(os, "fork"):
        raise _DoesNotApply("this system has no fork")
    seed = subject.seeds[0]
    with closing(subject.make()) as env:
        expected = transcript(env, seed)
        env.reset(seed=seed)
        finish = start_fork(lambda: _play_copy(env, seed, expected))
        ours = _continue(env, _SCRIPT)
        complaint = finish()
        _need(not complaint, f"a forked copy fails: {complaint}")
        _need_equal(expected[1:], ours, "a forked copy disturbs the original")


def _play_copy(env: TextEnv, seed: int, expected: list[Any]) -> None:
    """Play in a forked child what its parent plays at the same time."""
    try:
        events = _continue(env, _SCRIPT)
    except PzError as error:
        _need("reset()" in str(error), f"step() does not say what to do: {error}")
    else:
        _need_equal(expected[1:], events, "it plays another episode")
    again = _without_infos(transcript(env, seed))
    _need_equal(_without_infos(expected), again, "it plays another episode after reset()")
    env.close()


def _pickled(env: TextEnv) -> TextEnv:
    copy: TextEnv = pickle.loads(pickle.dumps(env))
    return copy


def _copied(subject: _Subject) -> None:
    """A deep copy and a pickled one play on by themselves, or the error says what to do instead."""
    seed = subject.seeds[0]
    with closing(subject.make()) as env:
        expected = transcript(env, seed)[1:]
        env.reset(seed=seed)
        for way in (deepcopy, _pickled):
            try:
                other = way(env)
            except EnvError as error:
                instead = "snapshot()" if env.can_snapshot else "replay()"
                _need(instead in str(error), f"the error must name {instead}: {error}")
                continue
            events = _continue(other, _SCRIPT)
            other.close()
            _need_equal(expected, events, "a copy differs")
        _need_equal(expected, _continue(env, _SCRIPT), "a copy disturbs the original")


def interrupt(
    call: Callable[[], object],
    place: int,
    error: type[BaseException],
    within: CodeType = TextEnv.step.__code__,
) -> int:
    """Call a function and raise ``error`` in the middle of it, as a signal's handler would.

    That happens at the call number ``place``, from 1, of those that are made below the code
    ``within``; 0 is nowhere. The return from a function in C counts as a call. Python drops
    what is raised while it cleans up, so entering a generator does not count, and no garbage is
    collected meanwhile.

    Returns:
        How many calls there were.
    """
    seen = depth = 0

    def watch(frame: FrameType, event: str, argument: Any) -> None:
        nonlocal seen, depth
        if frame.f_code is within and event in ("call", "return"):
            depth += 1 if event == "call" else -1
        elif event == "call" and frame.f_code.co_flags & inspect.CO_GENERATOR:
            return
        elif depth and event in ("call", "c_call", "c_return"):
            seen += 1
            if seen == place:
                raise error("cut short")

    previous = sys.getprofile()
    sys.setprofile(watch)
    try:
        with pause_gc():
            call()
    finally:
        sys.setprofile(previous)
    return seen


def start_fork(play: Callable[[], None]) -> Callable[[], str]:
    """Start a function in a forked child.

    Returns:
        What waits for the child and tells how it failed; an empty string when it did not.
    """
    complaint = TemporaryFile("w+")  # noqa: SIM115  (closed below)
    child = os.fork()
    if child == 0:
        try:
            signal.alarm(_FORK_S)
            play()
        except BaseException as error:  # a process boundary: the parent reports it
            complaint.write(f"{type(error).__name__}: {error}")
            complaint.flush()
        finally:
            os._exit(0)

    def wait() -> str:
        _, status = os.waitpid(child, 0)
        with complaint:
            complaint.seek(0)
            return complaint.read() or (f"it ended with status {status}" if status else "")

    return wait


def _refuses(call: Callable[[], object], what: str) -> None:
    try:
        call()
    except EnvError:
        return
    raise AssertionError(f"{what} must raise EnvError")


def _expert(subject: _Subject) -> None:
    """An expert reaches success, or the score that its row claims."""
    row = None if subject.env_id is None else find(subject.env_id)
    claim = None if row is None else row.expert_score
    with closing(subject.make()) as env:
        for seed in subject.seeds:
            info, _ = _play_expert(env, seed)
            if info is None:
                _need(
                    row is None or not row.expert, "the table claims an expert, and there is none"
                )
                raise _DoesNotApply("this environment has no expert")
            if claim is None:
                if not info["success"] and row is not None and row.entry_point == row.id:
                    _allow_bad_luck(env, seed)
                _need(info["success"], f"seed {seed}: the expert ended at score {info['score']}")
            else:
                _need(
                    info["score"] >= claim,
                    f"seed {seed}: the expert ended at {info['score']}, {claim} was claimed",
                )


def _allow_bad_luck(env: TextEnv, lost_seed: int) -> None:
    """Skip the rule if the expert wins with other seeds: a user's class cannot claim a score."""
    infos = (_play_expert(env, lost_seed + number)[0] for number in range(_LUCK_SEEDS))
    if wins := sum(info is not None and bool(info["success"]) for info in infos):
        raise _DoesNotApply(
            f"it wins {wins} of {_LUCK_SEEDS} episodes and loses with seed {lost_seed}, "
            "which is a fault unless the game has chance"
        )


def _play_expert(env: TextEnv, seed: int) -> tuple[Info | None, bool]:
    """Return the last info of the expert's episode (None without an expert), and if it ended."""
    limit_attempts(env, _EXPERT_STEPS)
    env.reset(seed=seed, options={"expert": True})
    info: Info | None = None
    over = False
    for _ in range(_EXPERT_STEPS):
        command = None if over else env.expert_action()
        if command is None:
            break
        result = env.step(_reply(env, command))
        info, over = result[4], _is_last(result)
    return info, over


def _reply(env: TextEnv, command: str) -> str:
    """Wrap a command as the environment's reply format demands."""
    tag = env.reply_tag
    return command if env.reply_format == "auto" else f"<{tag}>{command}</{tag}>"


def _random_action(subject: _Subject) -> None:
    """A random action, where a family offers one, is well formed and not refused."""
    with closing(subject.make()) as env:
        if type(env).random_action is TextEnv.random_action:
            raise _DoesNotApply("this family has no random_action")
        for seed in subject.seeds:
            env.reset(seed=seed)
            action = env.random_action(generator("check", seed))
            if action is None:
                raise _DoesNotApply("this environment has no random_action")
            info = env.step(_reply(env, action))[4]
            _need(not info["format_error"], f"{action!r} is a format error")


def _splits(subject: _Subject) -> None:
    """The splits of a class outside any family share no task."""
    row = None if subject.env_id is None else find(subject.env_id)
    if row is None or row.entry_point != row.id:
        return  # a family tests its own splits
    if split_kwargs(row, "train") == split_kwargs(row, "eval"):
        raise _DoesNotApply("no `train_kwargs` and `eval_kwargs`, so no task is held out")
    tasks = []
    for purpose in ("train", "eval"):
        with closing(make_env(row.id, purpose=purpose, **subject.kwargs)) as env:
            starts = (env.reset(seed=seed) for seed in range(_SPLIT_SEEDS))
            tasks.append({(info["task_id"], observation) for observation, info in starts})
    shared = sorted(task_id for task_id, _ in tasks[0] & tasks[1])
    _need(not shared, f"{len(shared)} tasks are in both splits: {', '.join(shared[:3])}")


def _nothing_left(subject: _Subject) -> None:
    """After close() no child process is left, and closing twice is no error."""
    if not Path("/proc/self").exists():
        raise _DoesNotApply("child processes can be listed on Linux only")
    before = _children()
    env = subject.make()
    env.reset(seed=subject.seeds[0])
    env.step("look")
    env.close()
    env.close()
    deadline = time.monotonic() + _GRACE_S
    while (left := _children() - before) and time.monotonic() < deadline:
        time.sleep(0.05)
    _need(not left, f"processes {sorted(left)} outlive close()")


def _children() -> set[int]:
    """Return the ids of this process's children, but for multiprocessing's own helpers."""
    found = set()
    for folder in Path("/proc").glob("[0-9]*"):
        try:
            parent = int((folder / "stat").read_text().rpartition(")")[2].split()[1])
            helper = "resource_tracker" in (folder / "cmdline").read_text()
        except OSError, ValueError, IndexError:
            continue
        if parent == os.getpid() and not helper:
            found.add(int(folder.name))
    return found


RULES: dict[str, Callable[[_Subject], None]] = {
    "gymnasium": _gymnasium,
    "info": _info,
    "same seed": _same_seed,
    "listed commands": _listed_commands,
    "own generator": _own_generator,
    "other process": _other_process,
    "going back": _going_back,
    "fuzzed replies": _fuzzed,
    "no step out of turn": _no_step_out_of_turn,
    "cut short": _cut_short,
    "forked": _forked,
    "copied": _copied,
    "expert": _expert,
    "random action": _random_action,
    "splits": _splits,
    "nothing left": _nothing_left,
}
"""The rules by name, in the order in which they are checked."""
