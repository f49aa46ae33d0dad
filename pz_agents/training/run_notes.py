"""Two small files of a run that outlast its checkpoints: its warnings, and sample rollouts.

Each line of ``warnings.jsonl`` and ``rollouts.jsonl`` has its step. A resumed run drops the lines
of the steps that it takes again. Both files have a bounded size, and reading them needs no torch.
"""

import contextlib
import json
import logging
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from pz_agents.rollout.request_log import policy_requests
from pz_agents.training.metrics import read_metrics
from pz_agents.types import Ids, Step, Trajectory
from pz_envs.files import write_atomic

WARNINGS = "warnings.jsonl"
ROLLOUTS = "rollouts.jsonl"

NO_UPDATE = {"fact": "no_update"}
"""The ``extra`` of the warning that a run has changed nothing; its line keeps the field."""

_MOST_WARNINGS = 50
_MOST_STEPS = 16
_EPISODES = 4
_TURNS = 12
_PROMPT_CHARS = 2000
_TEXT_CHARS = 500


def read_warnings(run: Path) -> list[str]:
    """Return the warnings of the run in the folder ``run``, oldest first."""
    return [line["text"] for line in read_metrics(run / WARNINGS)]


def made_no_update(run: Path) -> bool:
    """Return whether the run in the folder ``run`` has ended with what it began with."""
    return any(line.get("fact") == NO_UPDATE["fact"] for line in read_metrics(run / WARNINGS))


def read_rollouts(run: Path) -> list[dict[str, Any]]:
    """Return the sample of training episodes of the run in the folder ``run``, oldest first."""
    return read_metrics(run / ROLLOUTS)


class WarningLog(logging.Handler):
    """Stores the first warning of each kind that pz logs.

    Attributes:
        step: the step under way, with which new warnings are stored.
    """

    def __init__(self, run: Path, steps_done: int) -> None:
        super().__init__(logging.WARNING)
        self.step = steps_done
        self._path = run / WARNINGS
        self._lines = _drop_after(self._path, steps_done)
        self._kinds: set[str] = set()

    @property
    def texts(self) -> list[str]:
        """The warnings that are stored."""
        return [line["text"] for line in self._lines]

    def emit(self, record: logging.LogRecord) -> None:
        """Store a warning, unless one with the same format string is stored."""
        text = record.getMessage()
        kind = text if record.msg == "%s" else str(record.msg)
        is_known = kind in self._kinds or any(line["text"] == text for line in self._lines)
        fact = {"fact": record.fact} if hasattr(record, "fact") else {}
        if is_known or (len(self._lines) >= _MOST_WARNINGS and not fact):
            return
        self._kinds.add(kind)
        self._lines.append({"step": self.step, "text": _shorten(text, _PROMPT_CHARS), **fact})
        with contextlib.suppress(OSError):  # a full disk is reported by the run
            _write_lines(self._path, self._lines)


@contextlib.contextmanager
def store_warnings(run: Path, steps_done: int) -> Iterator[WarningLog]:
    """Store the warnings that pz logs inside this block in the folder ``run``."""
    log = WarningLog(run, steps_done)
    loggers = [logging.getLogger(name) for name in ("pz_agents", "pz_envs")]
    # Without any handler, Python prints warnings itself. Adding one would end that.
    handlers: list[logging.Handler] = [log]
    if logging.lastResort and not any(logger.hasHandlers() for logger in loggers):
        handlers.append(logging.lastResort)
    with contextlib.ExitStack() as stack:
        for logger in loggers:
            for handler in handlers:
                logger.addHandler(handler)
                stack.callback(logger.removeHandler, handler)
        yield log


class RolloutSample:
    """Stores a few episodes of one group, for the first step, the last, and some between.

    Args:
        run: the run's folder.
        steps_done: lines of later steps are dropped.
        last_step: of the run.
        decode: turns token ids into text.
    """

    def __init__(
        self, run: Path, steps_done: int, last_step: int, decode: Callable[[Ids], str]
    ) -> None:
        self._path, self._last_step, self._decode = run / ROLLOUTS, last_step, decode
        self._lines = _drop_after(self._path, steps_done)

    def add(self, step: int, episodes: Sequence[Trajectory], rows: Iterable[Any]) -> None:
        """Store episodes of ``step`` if it is one of the sample; ``rows`` hold the advantages."""
        stride = 1
        while step > stride * (_MOST_STEPS - 2):
            stride *= 2

        def is_sampled(number: int) -> bool:
            return number in (1, self._last_step) or number % stride == 0

        if not (episodes and is_sampled(step)):
            return
        advantages = defaultdict(list)
        for row in rows:
            advantages[row.trajectory_id].append(row.advantages[row.mask])
        self._lines = [line for line in self._lines if is_sampled(line["step"])]
        for episode in _choose_episodes(episodes):
            parts = advantages[episode.key]
            tokens = sum(map(len, parts))
            mean = sum(float(part.sum()) for part in parts) / tokens if tokens else None
            self._lines.append(self._describe(step, episode, mean))
        _write_lines(self._path, self._lines)

    def _describe(self, step: int, episode: Trajectory, advantage: float | None) -> dict[str, Any]:
        steps = episode.steps
        shown = steps if len(steps) <= _TURNS else (*steps[: _TURNS - 1], steps[-1])
        first = next(iter(steps[0].samples), None) if steps else None
        return {
            "step": step,
            "group": episode.group_id,
            "key": episode.key,
            "task_id": episode.task_id,
            "kind": episode.kind,
            "reward": episode.reward,
            "advantage": None if advantage is None else round(advantage, 6),
            "success": episode.success,
            "truncated": episode.truncated,
            "error": episode.error and _shorten(episode.error),
            "prompt": _shorten(self._decode(first.prompt_ids), _PROMPT_CHARS) if first else "",
            "turns": [
                {
                    "observation": _shorten(turn.observation),
                    **_describe_reply(turn),
                    **(
                        {"tool_calls": _shorten(" ".join(calls))}
                        if (calls := turn.notes.get("tool_calls"))
                        else {}
                    ),
                    "reward": turn.reward,
                    "valid": turn.valid,
                }
                for turn in shown
            ],
            "turns_left_out": len(steps) - len(shown),
            "final_observation": _shorten(episode.final_observation),
        }


def _describe_reply(turn: Step) -> dict[str, str]:
    """Return a turn's reply, and its command where the agent has noted the whole reply."""
    if isinstance(reply := turn.notes.get("reply"), str):
        return {"reply": _shorten(reply), "command": _shorten(turn.action)}
    return {"reply": _shorten(turn.action or _last_reply(turn.notes))}


def _last_reply(notes: Mapping[str, Any]) -> str:
    """Return the model's last text in a turn of a program, which may return only a reward."""
    requests = [request for request in policy_requests([notes]) if "replies" in request]
    return str(requests[-1]["replies"][0]["content"]) if requests else ""


def _choose_episodes(episodes: Sequence[Trajectory]) -> list[Trajectory]:
    """Return the best and worst episodes of the first group whose rewards differ."""
    groups = defaultdict(list)
    for episode in episodes:
        groups[episode.group_id].append(episode)
    group = max(groups.values(), key=lambda group: len({item.reward for item in group}) > 1)
    ranked = sorted(group, key=lambda item: -item.reward)
    half = _EPISODES // 2
    return ranked if len(ranked) <= _EPISODES else [*ranked[:half], *ranked[-half:]]


def _shorten(text: str, chars: int = _TEXT_CHARS) -> str:
    return text if len(text) <= chars else f"{text[: chars // 2]} [...] {text[-(chars // 2) :]}"


def _drop_after(path: Path, step: int) -> list[dict[str, Any]]:
    """Delete the lines of steps after ``step`` and return the others."""
    lines = [line for line in read_metrics(path) if line["step"] <= step] if step else []
    if path.is_file():
        _write_lines(path, lines)
    return lines


def _write_lines(path: Path, lines: Iterable[Mapping[str, Any]]) -> None:
    write_atomic(path, "".join(json.dumps(line) + "\n" for line in lines))
