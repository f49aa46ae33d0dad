"""The one environment contract: ``TextEnv``, its text space, info keys and snapshots.

A family implements ``_start`` and ``_advance`` (and ``_save``/``_load`` where its engine can);
this class parses replies, counts steps, builds the info dictionary and wraps snapshots, so every
family means the same by every key. The same seed gives the same episode in any process. Step
limits are not the environment's business: the rollout loop or Gymnasium's TimeLimit sets them.
"""

from __future__ import annotations

import functools
import json
import math
import struct
import warnings
import zlib
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, ClassVar, Literal, NamedTuple, SupportsIndex

import gymnasium
import numpy as np
from gymnasium.wrappers.utils import create_zero_array
from numpy.typing import NDArray

from pz_envs._actions import Actions, name_toy_game
from pz_envs._formats import FORMAT_KEY, FORMAT_VERSION, check_format
from pz_envs._info_sources import forget_info, source_of
from pz_envs._purpose import add_split
from pz_envs._rendering import as_text, render_text, warn_of_lost_observation
from pz_envs._shared_text import register_shared_memory
from pz_envs._terminal import printable
from pz_envs.errors import ConfigError, EnvError, did_you_mean
from pz_envs.pickles import unpickle_with_defaults
from pz_envs.replies import CutReply, Reply, match_listed, parse_reply, was_cut
from pz_envs.seeding import EpisodeSeeds, derive_seed, task_at

Info = dict[str, Any]
ReplyFormat = Literal["auto", "tags"]

INFO_KEYS: tuple[str, ...] = (
    "admissible_commands",
    "score",
    "max_score",
    "score_norm",
    "success",
    "steps",
    "valid",
    "format_error",
    "task_id",
    "instruction",
    "extra",
)
"""Keys of every info dictionary, in every family."""

PARTIAL_COMMANDS = "partial_commands"
"""Key of ``info["extra"]`` in a turn whose list took too long: the commands found by then."""

ATTEMPT_LOG = "attempt_log"
"""Key of ``info["extra"]`` in a game with several attempts; see ``attempts.py``."""

MAX_OBSERVATION = 5_000_000
"""The most characters in an observation: more than a context of a million tokens holds."""

_PRINTABLE = "".join(chr(code) for code in range(32, 127))
_BUILT_IN = frozenset((str, float, int, bool, type(None)))
_SNAPSHOT_MAGIC = b"pzS1"


class TextSpace(gymnasium.Space[str]):
    """All strings of at most ``max_length`` characters (Gymnasium's ``Text`` refuses spaces)."""

    def __init__(self, max_length: int = 1_000_000, seed: int | None = None) -> None:
        self.max_length = max_length
        super().__init__(shape=(), dtype=None, seed=seed)

    @property
    def is_np_flattenable(self) -> bool:
        """Text has no fixed-size array form."""
        return False

    def sample(self, mask: Any = None, probability: Any = None) -> str:
        """Return up to 32 random printable characters; ``mask`` and ``probability`` are refused."""
        if mask is not None or probability is not None:
            raise ValueError("TextSpace.sample takes no mask and no probability")
        length = int(self.np_random.integers(1, min(32, self.max_length) + 1))
        return "".join(_PRINTABLE[i] for i in self.np_random.integers(0, len(_PRINTABLE), length))

    def contains(self, x: Any) -> bool:
        """Return whether ``x`` is a string that is short enough."""
        return isinstance(x, str) and len(x) <= self.max_length

    def __eq__(self, other: object) -> bool:
        return isinstance(other, TextSpace) and self.max_length == other.max_length

    def __repr__(self) -> str:
        return f"TextSpace(max_length={self.max_length})"


create_zero_array.register(TextSpace, lambda space: "")
register_shared_memory(TextSpace)


@unpickle_with_defaults
@dataclass(frozen=True, slots=True)
class Outcome:
    """What a family's engine reports after a start or a command.

    ``score`` is cumulative, in the family's own units; ``reward`` belongs to this step alone.
    ``valid`` is False when the command was refused or changed nothing by the family's own rule.
    ``truncated`` says that a limit of the game's own cut the episode short. NumPy's values become
    Python's; only arrays in ``extra`` stay.
    """

    observation: str
    score: float
    reward: float = 0.0
    terminated: bool = False
    success: bool = False
    valid: bool = True
    admissible_commands: tuple[str, ...] | None = None
    extra: Mapping[str, Any] = field(default_factory=dict)
    truncated: bool = False

    def __post_init__(self) -> None:
        for name in ("observation", "score", "reward"):
            if type(value := getattr(self, name)) not in _BUILT_IN:
                object.__setattr__(self, name, _scalar(value))
        for name in ("terminated", "success", "valid", "truncated"):
            if type(value := getattr(self, name)) is not bool:
                object.__setattr__(self, name, bool(value))
        commands: Any = self.admissible_commands
        if isinstance(commands, list | np.ndarray) or (
            type(commands) is tuple and not _BUILT_IN.issuperset(map(type, commands))
        ):
            object.__setattr__(self, "admissible_commands", tuple(map(_scalar, commands)))
        if self.extra and not _BUILT_IN.issuperset(map(type, self.extra.values())):
            object.__setattr__(self, "extra", _without_scalars(dict(self.extra)))


def _scalar(value: Any) -> Any:
    """Return the one item of a NumPy or torch value; anything else as it is."""
    is_single = hasattr(value, "item") and math.prod(getattr(value, "shape", ())) == 1
    return value.item() if is_single else value


def _without_scalars(value: Any) -> Any:
    """Return ``value`` with Python's own numbers in place of NumPy's; arrays stay."""
    if type(value) is dict:
        return {_scalar(key): _without_scalars(part) for key, part in value.items()}
    if type(value) in (list, tuple) and not _BUILT_IN.issuperset(map(type, value)):
        return type(value)(map(_without_scalars, value))
    return value.item() if isinstance(value, np.generic) else value


class World(NamedTuple):
    """What is where in a state, for agents that search. Things and places are numbered.

    player: the player's number.
    holders: [N] what each thing is in: a place, another thing, the player; 0 for nowhere.
    attributes: [N] whether each thing is open, lit and so on, as bits.
    """

    player: int
    holders: NDArray[np.int64]
    attributes: NDArray[np.int64]


def has_partial_list(info: Mapping[str, Any]) -> bool:
    """Return whether a turn's list of commands took too long."""
    return PARTIAL_COMMANDS in (info.get("extra") or ())


def known_commands(info: Mapping[str, Any]) -> Sequence[str] | None:
    """Return a turn's admissible commands or, if their search took too long, those it found."""
    listed: Sequence[str] | None = info.get("admissible_commands")
    return info["extra"][PARTIAL_COMMANDS] if has_partial_list(info) else listed


def task_index(options: Mapping[str, Any], tasks: int) -> int:
    """Return ``options["index"]``, the number of the task to play.

    Raises:
        ConfigError: it is no whole number from 0 to ``tasks - 1``.
    """
    index = options["index"]
    if not isinstance(index, int) or not 0 <= index < tasks:
        raise ConfigError(f"index={index!r}: allowed are 0 to {tasks - 1}")
    return index


class _NoEpisodeError(EnvError, gymnasium.error.ResetNeeded):
    """``step`` was called without an episode; Gymnasium's own error for that catches it too."""


class Snapshot(NamedTuple):
    """A saved episode: the wrapper's header (JSON) and the engine's own bytes."""

    header: Mapping[str, Any]
    engine: bytes

    def to_bytes(self) -> bytes:
        """Pack as magic, crc32 of the rest, header length, header, engine bytes."""
        header = json.dumps(self.header, separators=(",", ":"), sort_keys=True).encode()
        rest = struct.pack("<I", len(header)) + header + self.engine
        return _SNAPSHOT_MAGIC + struct.pack("<I", zlib.crc32(rest)) + rest

    @classmethod
    def from_bytes(cls, data: bytes) -> Snapshot:
        """Unpack ``to_bytes``.

        Raises:
            EnvError: ``data`` is no snapshot, or a damaged one.
            DataError: a later release of pz took it.
        """
        if len(data) < 12 or data[:4] != _SNAPSHOT_MAGIC:
            raise EnvError(f"restore() needs bytes from snapshot(); got {len(data)} other bytes")
        checksum, length = struct.unpack("<II", data[4:12])
        # The checksum covers the length too: a flipped length would cut the header elsewhere.
        if zlib.crc32(data[8:]) != checksum or 12 + length > len(data):
            raise EnvError("the snapshot is damaged (checksum differs); take a new one")
        header = json.loads(data[12 : 12 + length])
        check_format(header.get(FORMAT_KEY), "this snapshot")
        return cls(header, data[12 + length :])


class TextEnv(gymnasium.Env[str, str]):
    """Base of every family: ``reset(seed) -> (str, info)``, ``step(str) -> 5-tuple``.

    A reply may be a bare command or text with the family's tag (``<action>go north</action>``,
    ``<answer>...</answer>``); ``reply_format="tags"`` demands the tag. A reply that cannot be read
    is an invalid step: the engine is not touched, ``format_error`` and ``valid`` say so.

    Subclasses set the class attributes and implement ``_start`` and ``_advance``. One with a finite
    set of tasks also sets ``task_range``; then ``_start`` finds in ``options["index"]`` which of
    them to play, and successive seeds have each of them once.
    """

    metadata: dict[str, Any] = {"render_modes": ["ansi"]}  # noqa: RUF012  (Gymnasium's own form)
    family: ClassVar[str] = "other"
    reply_tag: ClassVar[str] = "action"
    can_snapshot: ClassVar[bool] = False
    fully_observed: ClassVar[bool] = False
    """Whether the instruction and the present observation decide what each command does."""
    command_templates: ClassVar[tuple[str, ...]]
    """Optional: the admissible commands that have a ``<blank>`` for the player to fill in."""
    task_range: Sequence[int] | None = None
    """The indices of the tasks that seeds choose from; None where each seed makes a task."""
    default_max_turns: int | None = None
    """The turn limit where the user gives none. If arguments decide it, make it a property."""
    can_copy: bool = True
    """Whether ``copy.deepcopy`` and ``pickle`` take the whole engine along."""
    _reset_options: ClassVar[tuple[str, ...] | None] = ("index", "expert")
    """The options that ``reset`` takes; None takes any, as do all classes from outside pz_envs."""
    _takes_bare_commands = False
    """Set by a caller that has read the reply itself; ``step`` then passes its text on whole."""
    _given_seed = 0
    _time_limit_steps = math.inf
    """The limit of a ``TimeLimit`` wrapper that ``make_env`` has taken off."""

    def __init_subclass__(cls, **kwargs: Any) -> None:
        """Let every family take NumPy's numbers as arguments, and the split of its purpose."""
        super().__init_subclass__(**kwargs)
        if not cls.__module__.startswith("pz_envs."):
            cls._reset_options = None
        make = cls.__dict__.get("__init__")
        if make is not None:

            @functools.wraps(make)
            def __init__(self: TextEnv, *arguments: Any, **named: Any) -> None:
                make(self, *plain(arguments), **add_split(self, arguments, plain(named)))

            cls.__init__ = __init__  # type: ignore[method-assign]

    def __init__(
        self, *, reply_format: ReplyFormat = "auto", render_mode: str | None = None
    ) -> None:
        self.observation_space = TextSpace()
        self.action_space = TextSpace()
        self.render_mode = render_mode
        self.reply_format: ReplyFormat = reply_format
        self._max_score = 1.0
        self._task_id = ""
        self._instruction = ""
        self._seed = 0
        self._seeds: EpisodeSeeds | None = None
        self._steps = 0
        self._outcome: Outcome | None = None

    # What a family implements.

    def _start(self, seed: int, options: Mapping[str, Any]) -> Outcome:
        """Begin the episode that ``seed`` (>= 1) decides.

        ``options["index"]`` is the task's index where there is a ``task_range``. Sets ``_task_id``,
        ``_max_score`` and ``_instruction``.
        """
        raise NotImplementedError

    def _advance(self, command: str) -> Outcome:
        """Apply one parsed command; any text must be survived."""
        raise NotImplementedError

    def _unreadable(self, last: Outcome, complaint: str) -> Outcome:
        """Return what follows a reply without a command; by default nothing happened."""
        return replace(last, observation=complaint, reward=0.0, terminated=False, valid=False)

    def _credit_at_cut(self) -> float:
        """Return what a game that pays only at its end owes if a limit cuts the episode now."""
        return 0.0

    def _save(self) -> bytes:
        """Return the engine's whole state (families with ``can_snapshot``)."""
        raise EnvError(f"{self.family} cannot snapshot; use replay(actions)")

    def _load(self, engine: bytes, header: Mapping[str, Any]) -> None:
        """Put the engine back into the state that ``_save`` returned; also after another reset.

        An ``EnvError`` means that the state was refused and nothing was changed.
        """
        raise EnvError(f"{self.family} cannot restore; use replay(actions)")

    def expert_action(self) -> str | None:
        """Return an expert's next command in the current state, or None where none is known."""
        return None

    def teacher_action(self) -> str | None:
        """Return the next command of an expert that knows only what a player has seen.

        It is ``expert_action`` in families whose expert uses nothing hidden; None as there.
        """
        return self.expert_action()

    def random_action(self, rng: np.random.Generator) -> str | None:
        """Return a random well-formed action, in families whose actions are no list of commands."""
        return None

    # The Gymnasium surface.

    def reset(
        self, *, seed: int | None = None, options: dict[str, Any] | None = None
    ) -> tuple[str, Info]:
        """Start the episode that ``seed`` decides; without a seed, the next of the env's stream.

        Of a finite set of n tasks, n successive seeds play each once, and so do n successive
        episodes without a seed.

        Args:
            seed: any non-negative integer.
            options: ``{"index": i}`` picks a task of a finite set in place of the seed.
                ``{"expert": True}`` asks for the episode that ``expert_action`` is certified
                for, where a family's expert needs one (Jericho walkthroughs).
                pz's own families ignore other options, with a warning.

        Raises:
            ConfigError: ``options`` is no dictionary; the episode goes on.
        """
        # A reset that fails, or is interrupted, leaves no episode.
        running, self._outcome = self._outcome, None
        try:
            self._check_options(options or {})
        except ConfigError, UserWarning:
            self._outcome = running
            raise
        seed = None if seed is None else int(seed)
        super().reset(seed=seed)
        tasks = None if self.task_range is None else len(self.task_range)
        if seed is not None or self._seeds is None:
            self._seeds = EpisodeSeeds(self.np_random, seed, tasks)
        if seed is None:
            seed = self._seeds.draw()
        options = dict(plain(options or {}))
        if options.get("index") is None:
            options |= self.task_options(seed)
        self._seed, self._given_seed = derive_seed(self.family, seed), seed
        self._steps = 0
        source_of(self).resets += 1
        if options.get("index") is not None:
            self._task_id = f"{self.family}/{options['index']}"  # unless _start names it better
        outcome = self._start(self._seed, options)
        self._task_id, self._instruction = _scalar(self._task_id), _scalar(self._instruction)
        self._max_score = _scalar(self._max_score)
        info = self._info(outcome, format_error=False)
        self._outcome = outcome
        return outcome.observation, info

    def task_options(self, seed: int) -> dict[str, int]:
        """Return the options of ``reset`` that name a seed's task; none without a finite set."""
        if self.task_range is None:
            return {}
        return {"index": self.task_range[task_at(seed, len(self.task_range))]}

    def step(self, action: str) -> tuple[str, float, bool, bool, Info]:
        """Send one reply; ``truncated`` is True only at a limit of the game's own.

        An action that is no text is refused, and the episode goes on. After any other exception,
        an interrupt too, the episode is lost: the engine may be half way.
        """
        last = self._outcome
        if last is None or last.terminated or last.truncated:
            raise _NoEpisodeError("the episode is over or not begun; call reset() before step()")
        # No call on the usual path: an interrupt in one would pass the `try` below.
        if action.__class__ is not str and not isinstance(action, str):
            raise EnvError(f"an action must be text (str); got {action!r:.60}")
        try:
            self._steps += 1
            source_of(self).reply = action
            outcome, format_error = self._read_and_advance(action, last)
            if self._steps >= self._time_limit_steps:
                outcome = self._cut_short(outcome)
            self._outcome = outcome
            info = self._info(outcome, format_error=format_error)
            reward = float(outcome.reward)
            return outcome.observation, reward, outcome.terminated, outcome.truncated, info
        except BaseException:
            self._outcome = None
            raise

    def render(self) -> str | None:
        """Return the last observation in render mode ``ansi``."""
        if self.render_mode != "ansi" or self._outcome is None:
            return None
        return self._outcome.observation

    def close(self) -> None:
        """Close the environment."""
        forget_info(self)
        super().close()

    # Search and retry.

    def snapshot(self) -> bytes:
        """Return bytes that ``restore`` turns back into exactly this state, in any process.

        Raises:
            EnvError: no episode has begun, or the family's engine cannot (``can_snapshot``).
        """
        if self._outcome is None:
            raise EnvError("nothing to save; call reset() before snapshot()")
        outcome = {name: getattr(self._outcome, name) for name in Outcome.__match_args__}
        header = {
            FORMAT_KEY: FORMAT_VERSION,
            "family": self.family,
            "task_id": self._task_id,
            "max_score": self._max_score,
            "instruction": self._instruction,
            "seed": self._seed,
            "steps": self._steps,
            "outcome": outcome,
        }
        return Snapshot(header, self._save()).to_bytes()

    def restore(self, data: bytes) -> tuple[str, Info]:
        """Go back to a snapshot's state; returns that state's observation and info.

        Raises:
            EnvError: ``data`` is damaged or was taken from another family.
            DataError: a later release of pz took it.
        """
        snapshot = Snapshot.from_bytes(data)
        header = snapshot.header
        if header["family"] != self.family:
            raise EnvError(f"this snapshot is of {header['family']}, the environment {self.family}")
        if ATTEMPT_LOG in header["outcome"]["extra"] and not hasattr(self, "attempt_turns"):
            raise EnvError("this snapshot is of a game with `attempts`; make the game with them")
        try:
            self._load(snapshot.engine, header)
        except EnvError:  # refused: the episode goes on
            raise
        except BaseException:
            self._outcome = None
            raise
        source_of(self).resets += 1
        outcome = dict(header["outcome"])
        commands = outcome["admissible_commands"]
        outcome["admissible_commands"] = None if commands is None else tuple(commands)
        self._task_id = header["task_id"]
        self._max_score = header["max_score"]
        self._instruction = header["instruction"]
        self._seed = header["seed"]
        self._steps = header["steps"]
        self._outcome = Outcome(**outcome)
        return self._outcome.observation, self._info(self._outcome, format_error=False)

    def state_key(self) -> str:
        """Return a text that is the same whenever an episode of this task is in the same state.

        How it came there, what was seen on the way and how many steps it took do not count. It is
        the last observation in families that know nothing better.
        """
        return "" if self._outcome is None else self._outcome.observation

    def world(self) -> World:
        """Return what is where; in most families, the player alone, in a place for each text."""
        if self._outcome is None:
            raise EnvError("no episode has begun; call reset() before world()")
        place = zlib.crc32(self._outcome.observation.encode())
        return World(0, np.array([place]), np.array([0]))

    def list_commands(self) -> tuple[str, ...] | None:
        """Return the admissible commands now, also where a family's ``info`` can leave them out."""
        return None if self._outcome is None else self._outcome.admissible_commands

    def find_unlisted_commands(self, candidates: Sequence[str] | None = None) -> tuple[str, ...]:
        """Return commands with an effect now that no command in ``info``'s list has.

        They are among ``candidates``, or come from a full search, which may take seconds. The game
        stays as it is. Only Jericho finds any.
        """
        return ()

    def commands_memory(self, memory: bytes | None = None) -> bytes:
        """Return what ``list_commands`` reuses of its earlier lists, after taking ``memory``."""
        return b""

    def replay(self, record: Iterable[tuple[str, str]], *, seed: int) -> tuple[str, Info]:
        """Reset to ``seed`` and repeat recorded ``(action, observation)`` pairs, checking each.

        Raises:
            EnvError: an observation differs from the record (the engine is not deterministic).
        """
        observation, info = self.reset(seed=seed)
        for number, (action, expected) in enumerate(record, start=1):
            observation, _, _, _, info = self.step(action)
            if observation != expected:
                raise EnvError(
                    f"replay diverged at step {number} ({action!r}): expected {expected[:80]!r}, "
                    f"got {observation[:80]!r}"
                )
        return observation, info

    def __reduce_ex__(self, protocol: SupportsIndex) -> str | tuple[Any, ...]:
        """Copy and pickle as any object does, unless the engine lives outside Python."""
        if self.can_copy:
            return super().__reduce_ex__(protocol)
        way = (
            "take snapshot() and restore() it in another environment"
            if self.can_snapshot
            else "replay() its actions in another environment"
        )
        raise EnvError(f"{self.family} cannot be copied or pickled with its engine; {way}")

    # Internals.

    def _cut_short(self, outcome: Outcome) -> Outcome:
        """Return the last step's outcome as truncated, with the credit that is due."""
        credit = 0 if outcome.terminated or outcome.truncated else self._credit_at_cut()
        score, reward = outcome.score + credit, outcome.reward + credit
        return replace(outcome, score=score, reward=reward, truncated=True)

    def _read_and_advance(self, reply: str, last: Outcome) -> tuple[Outcome, bool]:
        """Return what follows a whole reply, and whether it broke the format."""
        read = self._read_reply(CutReply(reply) if was_cut(reply) else str(reply), last)
        if read.command is None:
            return self._unreadable(last, f"Your reply could not be read: {read.problem}."), True
        return self._advance(read.command), read.problem is not None

    def _read_reply(self, reply: str, last: Outcome) -> Reply:
        if self._takes_bare_commands:
            return Reply(str(reply))
        read = parse_reply(reply, self.reply_tag, self.reply_format)
        if read.command != reply and (listed := last.admissible_commands):
            return match_listed(reply, self.reply_tag, self.reply_format, listed) or read
        return read

    def _check_options(self, options: Mapping[str, Any]) -> None:
        allowed = type(self)._reset_options
        if allowed is None:
            return
        if not isinstance(options, Mapping):
            raise ConfigError(f"the options of reset must be a dictionary; got {options!r:.60}")
        for key, value in options.items():
            if key in allowed or (key == "index" and value is None):
                continue
            if key == "index":
                hint = " It has no numbered tasks; the seed decides the episode."
            elif key == "seed":
                hint = " The seed is an argument: reset(seed=...)."
            else:
                hint = did_you_mean(str(key)[:60].lower(), (*allowed, "seed"))
            # Not an error: a wrapper may pass its own options on.
            warnings.warn(
                f"reset of {self.family} ignores the option `{printable(str(key)[:60])}`.{hint} "
                f"Allowed: {', '.join(allowed)}",
                stacklevel=3,
            )

    def _info(self, outcome: Outcome, *, format_error: bool) -> Info:
        if len(outcome.observation) > MAX_OBSERVATION:
            raise EnvError(
                f"an observation of {self._task_id} has {len(outcome.observation):,} characters; "
                f"the limit is {MAX_OBSERVATION:,}"
            )
        extra = source_of(self).extra = dict(outcome.extra)
        return {
            "admissible_commands": outcome.admissible_commands,
            "score": outcome.score,
            "max_score": self._max_score,
            "score_norm": _normalize(outcome.score, self._max_score),
            "success": outcome.success,
            "steps": self._steps,
            "valid": outcome.valid,
            "format_error": format_error,
            "task_id": self._task_id,
            "instruction": self._instruction,
            "extra": extra,
        }


class AdaptedEnv(TextEnv):
    """Any environment of Gymnasium that shows text or can render it, as a ``TextEnv``.

    What its info says under our keys is taken over: score, max_score, success, valid, task_id,
    instruction and admissible_commands. Without them the score is the sum of the rewards, to end
    with the maximum is success, and a task is known by its first texts. A maximum that is not told
    is 0, which tables show as "not told"; it is 1 where the info of ``reset`` tells ``success``.
    Commands become elements of its action space; a ``Discrete`` space lists them.
    """

    family = "gymnasium"
    _reset_options = None  # they are the adapted environment's
    can_copy = False

    def __init__(self, env: gymnasium.Env[Any, Any]) -> None:
        super().__init__(render_mode=env.render_mode)
        self._env = env
        self._actions = Actions(env)
        self._total = 0.0

    def random_action(self, rng: np.random.Generator) -> str | None:
        """Return a random element of the action space, unless that is any text."""
        return self._actions.sample(rng)

    def _start(self, seed: int, options: Mapping[str, Any]) -> Outcome:
        given = {key: value for key, value in options.items() if key != "expert"}
        # Many environments hand their seed to NumPy's old generator, which takes 32 bits.
        observation, info = self._env.reset(seed=seed % 2**31, options=given or None)
        self._total = 0.0
        self._max_score = float(info.get("max_score", 1.0 if "success" in info else 0.0))
        is_text = as_text(observation) is not None
        if not is_text:
            warn_of_lost_observation(self._env, "the rendering")
        aim = "Do what the text asks for." if is_text else "Earn as much reward as you can."
        self._instruction = str(info.get("instruction", aim))
        outcome = self._outcome_of(observation, 0.0, info)
        by_texts = name_by_texts(self._instruction, outcome.observation)
        self._task_id = str(info.get("task_id", by_texts))
        if doubt := self._doubt_about_actions():
            warnings.warn(doubt, stacklevel=1)
        return outcome

    def _doubt_about_actions(self) -> str | None:
        """Return a warning if the game lists words that its action space does not hold."""
        if self._actions.unnamed is None:
            return None
        return (
            f"{type(self._env.unwrapped).__name__} lists words, but its action space is "
            f"{self._actions.space}. It is sent the words. If it takes numbers, list those, and "
            "name them in `get_action_meanings()`; if it takes words, make the space a Text"
        )

    def _advance(self, command: str) -> Outcome:
        try:
            action = self._actions.read(command)
        except ValueError as error:
            assert self._outcome is not None
            return self._unreadable(self._outcome, f"That is no action: {error}.")
        # Gym's older form has one flag for the end in place of two.
        observation, reward, over, *cut, info = self._actions.step(action)
        self._actions.check_name(command)
        if not cut and info.get("TimeLimit.truncated"):
            over, cut = False, [True]
        return self._outcome_of(observation, float(_scalar(reward)), info, bool(over), any(cut))

    def _outcome_of(
        self,
        observation: Any,
        reward: float,
        info: Mapping[str, Any],
        terminated: bool = False,
        truncated: bool = False,
    ) -> Outcome:
        text = as_text(observation)
        text = render_text(self._env) if text is None else text
        if text is None:
            raise EnvError(
                f"{type(self._env.unwrapped).__name__} shows {observation!r:.60}; an observation "
                "must be text, or the game must have the render mode `ansi`"
            )
        self._total += reward
        score = float(_scalar(info.get("score", self._total)))
        is_full = (terminated or truncated) and 0 < self._max_score <= score
        is_won = info.get("is_success", is_full or (terminated and _is_at_goal(self._env)))
        return Outcome(
            text,
            score,
            reward,
            terminated=terminated,
            truncated=truncated,
            success=info.get("success", is_won),
            valid=info.get("valid", True),
            admissible_commands=self._actions.list_commands(info),
        )

    def close(self) -> None:
        """Close the environment."""
        self._env.close()


def _is_at_goal(env: gymnasium.Env[Any, Any]) -> bool:
    """Return whether one of Gymnasium's own text games, which tell no success, ended in a win."""
    game: Any = env.unwrapped
    match name_toy_game(game):
        case "FrozenLakeEnv":
            return bool(game.desc.flat[game.s] == b"G")
        case "CliffWalkingEnv":
            return bool(game.s == game.nS - 1)
        case "TaxiEnv":
            *_, passenger, destination = game.decode(game.s)
            return bool(passenger == destination)
    return False


def pay_at_cut(env: object, info: Mapping[str, Any]) -> tuple[float, Info]:
    """Return the further reward and the last info of an episode that the caller's limit ends."""
    credit = env._credit_at_cut() if isinstance(env, TextEnv) else 0.0
    if not credit:
        return 0.0, dict(info)
    score = info["score"] + credit
    return credit, {**info, "score": score, "score_norm": _normalize(score, info["max_score"])}


def _normalize(score: float, max_score: float) -> float:
    return min(max(score / (max_score or math.inf), 0.0), 1.0)


def name_by_texts(instruction: str, observation: str) -> str:
    """Return a name for a task that has none: a hash of all that a player is told at its start."""
    return f"{derive_seed(instruction, observation):016x}"


def plain(value: Any) -> Any:
    """Return ``value`` with Python's own numbers in place of NumPy's, also inside containers."""
    if isinstance(value, np.generic | np.ndarray):
        return value.tolist()
    if isinstance(value, Mapping):
        return {key: plain(part) for key, part in value.items()}
    return type(value)(map(plain, value)) if type(value) in (list, tuple) else value


def text_env(env: gymnasium.Env[str, str]) -> TextEnv:
    """Return the ``TextEnv`` under Gymnasium's wrappers.

    Raises:
        EnvError: ``env`` is not one of ours.
    """
    inner = env.unwrapped
    if not isinstance(inner, TextEnv):
        raise EnvError(f"{type(inner).__name__} is not a pz_envs TextEnv")
    return inner
