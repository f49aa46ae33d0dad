"""Evaluated episodes: what is kept of one, and the log ``episodes.jsonl`` of a cell."""

import functools
import math
import os
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import MISSING, dataclass, field, fields, replace
from difflib import SequenceMatcher
from operator import itemgetter
from pathlib import Path
from typing import Any, NamedTuple

from pz_agents.errors import Failure
from pz_agents.policy_records.variant import count_imagined_steps
from pz_agents.rollout.doubts import count_flaws
from pz_agents.rollout.failures import is_scored
from pz_agents.training.verdict.measures import is_clipped
from pz_agents.types import Ids, Step, Trajectory
from pz_bench.cell import canonical
from pz_bench.migrate import upgrade_episode
from pz_bench.store.draws import find_first_seeds
from pz_bench.store.files import (
    EPISODES,
    VERSIONED,
    parse_lines,
    parse_versioned,
)
from pz_envs.errors import DataError
from pz_envs.pickles import unpickle_with_defaults

COMMANDS = "admissible_commands"
PROMPT = "prompt"

_NO_TEXTS: Mapping[str, Any] = {
    "final_observation": "",
    "instruction": "",
    "scores_only": True,
    "error_notes": None,
}
_SCORES_ONLY = b'"scores_only":true,"seconds":'
"""How ``to_line`` marks an episode without its transcript."""


@unpickle_with_defaults
@dataclass(frozen=True, slots=True)
class EpisodeRecord:
    """One evaluated episode, as a line of ``episodes.jsonl``.

    ``reward`` sums the step rewards; ``score`` is in the family's own units; ``seconds`` is wall
    clock. A failed episode (``status`` ``failed``) has score 0 and success False.
    Of its ``replies`` by a model ``cut_replies`` ended at their greatest length.
    ``steps`` are JSON objects, see ``record_turns``. ``instruction`` is the environment's.
    ``scores_only``: the transcript was left out, and each step holds only its ``score``.
    ``error_notes`` hold the requests of the turn in which it failed, and ``failure`` says whose
    fault that was (``rollout/failures.py``). ``flaws`` are its requests' (``rollout/doubts.py``).
    ``imagined_steps`` sums the world model's steps in its moves' notes; None if no note has them.
    ``by_attempt`` is the trajectory's.
    A new field needs a default, for lines that were written without it.
    """

    episode: int
    env_seed: int
    task_id: str
    success: bool
    score: float
    max_score: float
    score_norm: float
    reward: float
    turns: int
    invalid: int
    format_errors: int
    sampled_tokens: int
    prompt_tokens: int
    truncated: str
    terminated: bool
    status: str
    error: str | None
    seconds: float
    steps: tuple[dict[str, Any], ...] = ()
    final_observation: str = ""
    replies: int = 0
    cut_replies: int = 0
    instruction: str = ""
    scores_only: bool = False
    error_notes: Mapping[str, Any] | None = None
    failure: Failure = ""
    flaws: Mapping[str, int] = field(default_factory=dict, hash=False)
    imagined_steps: int | None = None
    by_attempt: Mapping[str, Sequence[float]] | None = field(default=None, hash=False)


_FIELDS = tuple(item.name for item in fields(EpisodeRecord))
_DEFAULTS = {
    item.name: item.default for item in fields(EpisodeRecord) if item.default is not MISSING
}
_get_fields = itemgetter(*_FIELDS)


def record(
    episode: int,
    trajectory: Trajectory,
    decode: Callable[[Ids], str] | None = None,
    decode_prompt: Callable[[Ids], str] | None = None,
) -> EpisodeRecord:
    """Return what is kept of a finished episode; see ``record_turns`` for the decoders."""
    # What the two have in common has one name.
    names = (item.name for item in fields(EpisodeRecord) if hasattr(trajectory, item.name))
    values: dict[str, Any] = {name: getattr(trajectory, name) for name in names} | {
        "episode": episode,
        "success": bool(trajectory.success),
        "score": float(trajectory.score),
        "max_score": float(trajectory.max_score),
        "score_norm": float(trajectory.score_norm),
        "reward": float(trajectory.reward),
        "turns": len(trajectory.steps),
        "invalid": sum(not step.valid for step in trajectory.steps),
        "format_errors": sum(step.format_error for step in trajectory.steps),
        "terminated": bool(trajectory.terminated),
        "seconds": round(trajectory.seconds, 6),
        "steps": record_turns(trajectory.steps, decode, decode_prompt),
        "flaws": count_flaws(trajectory),
        "imagined_steps": count_imagined_steps(trajectory.steps),
    }
    return EpisodeRecord(**values)


def record_turn(step: Step, decode: Callable[[Ids], str] | None) -> dict[str, Any]:
    """Return what is kept of a turn but its admissible commands and its prompt.

    Where there are any: the agent's ``notes``, the sampled tokens as text (``pieces``) and their
    log-probs.
    """
    kept: dict[str, Any] = {
        "observation": step.observation,
        "action": step.action,
        "reward": step.reward,
        "score": step.score,
        "valid": step.valid,
        "format_error": step.format_error,
        "tokens": 0 if step.sample is None else len(step.sample.token_ids),
    }
    if step.notes:
        kept["notes"] = dict(step.notes)
    if step.sample is not None and decode is not None:
        kept["pieces"] = [decode(step.sample.token_ids[n : n + 1]) for n in range(kept["tokens"])]
        kept["log_probs"] = [
            round(value, 3) if math.isfinite(value) else None  # a server may give none
            for value in step.sample.log_probs.tolist()
        ]
    return kept


def record_turns(
    steps: Iterable[Step],
    decode: Callable[[Ids], str] | None = None,
    decode_prompt: Callable[[Ids], str] | None = None,
) -> tuple[dict[str, Any], ...]:
    """Return what is kept of an episode's turns.

    The admissible commands and the lines of the prompt take most of the room, and change little
    from turn to turn. So each list is written against the one before it: a text stands for itself,
    a pair ``[first, end]`` for that range of the list before. A turn has no commands where its
    environment named none, and no prompt where no model told its tokens.

    ``decode`` turns tokens into text. ``decode_prompt`` does so for prompts, if it is given.
    """
    records = []
    before: dict[str, Sequence[str]] = {COMMANDS: (), PROMPT: ()}
    for step in steps:
        kept = record_turn(step, decode)
        lists: dict[str, Sequence[str] | None] = {COMMANDS: step.admissible_commands}
        if step.sample is not None and decode is not None:
            prompt = (decode_prompt or decode)(step.sample.prompt_ids)
            lists[PROMPT] = prompt.splitlines(keepends=True)
        for key, texts in lists.items():
            if texts is not None:
                kept[key], before[key] = _pack(before[key], texts), texts
        records.append(kept)
    return tuple(records)


def _pack(before: Sequence[str], texts: Sequence[str]) -> list[str | list[int]]:
    """Return ``texts`` with a range of ``before`` in place of each run that they share."""
    # A conversation only grows, and the matcher is quadratic in lines that repeat.
    if before and texts[: len(before) - 1] == before[:-1]:
        shared = len(before) - (texts[: len(before)] != before)
        return [*([[0, shared]] if shared else []), *texts[shared:]]
    packed: list[str | list[int]] = []
    matcher = SequenceMatcher(None, before, texts, autojunk=False)
    for kind, first, end, start, stop in matcher.get_opcodes():
        packed += [[first, end]] if kind == "equal" else texts[start:stop]
    return packed


def commands_of(turns: Iterable[Mapping[str, Any]]) -> list[list[str] | None]:
    """Return the admissible commands of each kept turn in full; None where none were kept."""
    return _unpack(turns, COMMANDS)


def prompts_of(turns: Iterable[Mapping[str, Any]]) -> list[str | None]:
    """Return the prompt of each kept turn as the model saw it; None where none was kept."""
    return [None if lines is None else "".join(lines) for lines in _unpack(turns, PROMPT)]


def _unpack(turns: Iterable[Mapping[str, Any]], key: str) -> list[list[str] | None]:
    lists: list[list[str] | None] = []
    before: list[str] = []
    for turn in turns:
        packed = turn.get(key)
        if packed is None:
            lists.append(None)
            continue
        texts: list[str] = []
        for part in packed:
            texts += [part] if isinstance(part, str) else before[slice(*part)]
        lists.append(before := texts)
    return lists


def without_transcript(episode: EpisodeRecord) -> EpisodeRecord:
    """Return the episode with all that tables need of it: of each turn, only the score."""
    return replace(episode, steps=_keep_scores(episode.steps), **_NO_TEXTS)


def _keep_scores(steps: Iterable[Mapping[str, Any]]) -> tuple[dict[str, float], ...]:
    return tuple([_step_of(step["score"]) for step in steps])


@functools.lru_cache(maxsize=4096, typed=True)
def _step_of(score: float) -> dict[str, float]:
    """Return a step that holds its score alone; episodes share it."""
    return {"score": score}


def to_line(episode: EpisodeRecord) -> str:
    """Return the record as one line of JSON, newline included."""
    values = {item.name: getattr(episode, item.name) for item in fields(episode)}
    for name in ("scores_only", "error_notes", "failure", "flaws", "by_attempt"):
        if not values[name]:
            del values[name]
    if episode.imagined_steps is None:
        del values["imagined_steps"]
    return canonical(values | VERSIONED) + "\n"


def from_line(line: str | bytes, *, scores_only: bool = False) -> EpisodeRecord:
    """Read ``to_line`` back; with ``scores_only``, as ``without_transcript`` leaves it.

    Raises:
        DataError: the line is no complete record.
    """
    try:
        stored = parse_versioned(line, "the episode", upgrade_episode)
        values = {**_DEFAULTS, "flaws": {}, **stored, "steps": tuple(stored["steps"])}
        if scores_only:
            values.update(_NO_TEXTS, steps=_keep_scores(stored["steps"]))
        if len(values) != len(_FIELDS):
            raise ValueError(f"it lacks or adds {', '.join(sorted(values.keys() ^ _FIELDS))}")
        return EpisodeRecord(*_get_fields(values))  # several times faster than by keyword
    except (ValueError, TypeError, KeyError) as error:
        raise DataError(f"broken episode line: {error}") from None


class EpisodeLog:
    """The writer of one cell's ``episodes.jsonl``; ``numbers`` are the episodes already there.

    Opening it drops a torn last line. Each ``append`` is on disk when it returns.

    Raises:
        DataError: a line that is not the last is broken.
    """

    def __init__(self, folder: Path) -> None:
        folder.mkdir(parents=True, exist_ok=True)
        episodes, whole = _scan(folder)
        self.numbers = {episode.episode for episode in episodes}
        self._file = open(folder / EPISODES, "ab")  # noqa: SIM115  (closed by close)
        self._file.truncate(whole)

    def append(self, episode: EpisodeRecord) -> None:
        """Write one episode through to the disk; one that is there already is ignored."""
        if episode.episode in self.numbers:
            return
        self._file.write(to_line(episode).encode("ascii"))
        self._file.flush()
        os.fsync(self._file.fileno())
        self.numbers.add(episode.episode)

    def close(self) -> None:
        """Close the file."""
        self._file.close()


def read_episodes(folder: Path) -> tuple[EpisodeRecord, ...]:
    """Return a cell's episodes in order of their number; a torn last line is left out.

    Raises:
        DataError: a line that is not the last is broken; the message names file and line.
    """
    return tuple(_scan(folder)[0])


def read_scores(folder: Path) -> tuple[EpisodeRecord, ...]:
    """Return ``read_episodes``, each ``without_transcript``."""
    return tuple(_scan(folder, functools.partial(from_line, scores_only=True))[0])


def read_transcripts(folder: Path) -> tuple[EpisodeRecord, ...]:
    """Return those of ``read_episodes`` that have a transcript; the others are not parsed."""
    episodes, _ = _scan(folder, lambda line: None if _SCORES_ONLY in line else from_line(line))
    return tuple(episode for episode in episodes if not episode.scores_only)


def _scan(
    folder: Path, parse: Callable[[bytes], EpisodeRecord | None] = from_line
) -> tuple[list[EpisodeRecord], int]:
    """Return the whole records, sorted, first of each number, and the length of the whole lines."""
    episodes: dict[int, EpisodeRecord] = {}
    length = 0
    for episode, size in parse_lines(folder / EPISODES, folder, parse):
        if episode is not None:
            episodes.setdefault(episode.episode, episode)
        length += size
    return [episodes[number] for number in sorted(episodes)], length


class Totals(NamedTuple):
    """Sums over the finished episodes of a cell; failed episodes have no score and no success."""

    episodes: int = 0
    turns: int = 0
    prompt_tokens: int = 0
    sampled_tokens: int = 0
    rated: bool = False
    """Whether shares can be given: some score lies between 0 and a maximum that the game tells."""
    score: float = 0.0
    success: float = 0.0
    """These two are means as a table has them."""


def read_totals(folder: Path, by_task: bool = False) -> Totals:
    """Return the sums over a cell's episodes, which are read again only when there are more.

    Raises:
        DataError: a line that is not the last is broken.
    """
    path = folder / EPISODES
    return _add_episodes(folder, path.stat().st_size, by_task) if path.exists() else Totals()


@functools.lru_cache(maxsize=20_000)
def _add_episodes(folder: Path, size: int, by_task: bool) -> Totals:
    """Return the sums over the episodes in a log of ``size`` bytes."""
    episodes = read_episodes(folder)
    good = [episode for episode in episodes if episode.status == "ok"]
    return Totals(
        len(episodes),
        sum(episode.turns for episode in episodes),
        sum(episode.prompt_tokens for episode in episodes),
        sum(episode.sampled_tokens for episode in episodes),
        any(e.max_score and not is_clipped(e) for e in good) if good else bool(episodes),
        mean_of_scored(episodes, "score_norm", by_task),
        mean_of_scored(episodes, "success", by_task),
    )


def mean_of_scored(episodes: Sequence[EpisodeRecord], metric: str, by_task: bool) -> float:
    """Return the mean of a field as a table has it, with a crash as 0; see ``counts_tasks``."""
    tasks = {episode.env_seed: episode.task_id for episode in episodes if episode.task_id}
    instances = find_first_seeds(tasks) if by_task else {}
    values: dict[int, list[float]] = {}
    for episode in filter(is_scored, episodes):
        instance = instances.get(episode.env_seed, episode.env_seed)
        values.setdefault(instance, []).append(getattr(episode, metric) * (episode.status == "ok"))
    return sum(sum(own) / len(own) for own in values.values()) / max(len(values), 1)
