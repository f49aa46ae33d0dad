"""Reads the record of a turn's requests: for rewards, warnings, tables and the viewer.

A step's notes have it under ``REQUEST_LOG``, as JSON:

- ``requests``, in the order of arrival. Each has the fields of a ``Record`` (``models/records.py``)
  that are known of it. ``other_model`` is who answered in place of the policy.
- Of programs and the agent ``tools``, a request also has the ``model`` that was asked for, and the
  ``messages`` after the first ``kept`` ones of the chat before it. It has ``replies``, or an
  ``error``, or neither if its client left. Before format 7 it had no more than that.
- ``direct``: the agent called an API model itself. The step has its texts, so the log has none.
- ``stopped``: ``calls`` or ``context``, if pz ended the turn at that limit; or a scored ``crash``.
- ``own_reward``: the agent graded the turn itself.
"""

import logging
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any, Literal, NamedTuple

from pz_agents.errors import Failure
from pz_agents.rollout.failures import OF_REQUESTS
from pz_agents.types import Finish, Sample, Trajectory, Truncation
from pz_envs._thoughts import drop_thoughts
from pz_envs.replies import CutReply

REQUEST_LOG = "request_log"
POLICY = "policy"
"""In the option ``models``, the model that is measured or trained."""

NO_CALL = "made no call to the model"
NO_CALL_CAUSES = (
    "Likely causes: the program has its own `base_url` or a .env file, it caches replies, or its "
    "episodes share one client"
)
UNREAD = "the client left before the reply came. Its timeout may be too short"

_MOST_REFUSALS = 5
_FEWEST_ALIKE = 3
_STOPS = {
    "calls": "were stopped at `max_calls`, with an empty answer",
    "context": "were stopped, because the model's context was full",
    "crash": "crashed after a reply, and count as wrong answers (`score_crashes`)",
}
_FLAWS = {"cut": "cut at its token limit", "empty": "empty", "refused": "refused"}

_logger = logging.getLogger(__name__)


class EpisodeLog(NamedTuple):
    """What warnings need of an episode: each turn's notes, its last action and how it ended."""

    notes: Sequence[Mapping[str, Any]]
    answer: str
    success: bool
    error: str | None
    failure: Failure = ""

    @classmethod
    def of(cls, episode: Trajectory) -> EpisodeLog:
        """Return that of a trajectory."""
        answer = episode.steps[-1].action if episode.steps else ""
        notes = [step.notes for step in episode.steps]
        return cls(notes, answer, episode.success, episode.error, episode.failure)


def log_of(notes: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return the record in a step's notes; empty if its agent keeps none."""
    log = notes.get(REQUEST_LOG)
    return log if isinstance(log, Mapping) else {}


def add_requests(notes: Mapping[str, Any], records: Sequence[Mapping[str, Any]]) -> dict[str, Any]:
    """Return a step's notes with the records of requests that did not pass a proxy."""
    log = {**(log_of(notes) or {"direct": True}), "requests": [*requests_in([notes]), *records]}
    return {**notes, REQUEST_LOG: log} if records else dict(notes)


def _is_programs(notes: Mapping[str, Any]) -> bool:
    log = log_of(notes)
    return bool(log) and "direct" not in log


def stop_of(notes: Mapping[str, Any]) -> Truncation:
    """Return the limit at which pz stopped a turn; empty if the agent finished it."""
    stopped: Truncation = log_of(notes).get("stopped", "")
    return stopped


def requests_in(notes: Iterable[Mapping[str, Any]]) -> list[Mapping[str, Any]]:
    """Return all requests in the notes of some steps."""
    return [request for note in notes for request in log_of(note).get("requests", ())]


def policy_requests(notes: Iterable[Mapping[str, Any]]) -> list[Mapping[str, Any]]:
    """Return the requests that the policy answered, in the notes of some steps."""
    return [r for r in requests_in(notes) if is_answered(r) and "other_model" not in r]


def is_answered(request: Mapping[str, Any]) -> bool:
    """Return whether the agent got a reply to a request."""
    return "replies" in request or ("messages" not in request and "error" not in request)


def find_flaw(request: Mapping[str, Any]) -> Literal["cut", "empty", "refused", ""]:
    """Return what was wrong with the reply to a request of a turn that went on; empty: nothing.

    A program's refused request is none: its episode fails unless the request is answered later.
    """
    parts, fields = request.get("parts", {}), request.get("fields", {})
    if "answer" in parts and 1 in map(fields.get, ("max_tokens", "max_completion_tokens")):
        return ""  # one token was asked for, such as a judge's yes or no
    if request.get("finish") == "length" or request.get("refusal") == "out_of_tokens":
        return "cut"
    if "error" in request:
        is_repeated = "messages" in request or request.get("refusal") == "too_long"
        return "" if is_repeated else "refused"
    return "empty" if "finish" in request and not parts.keys() & {"answer", "calls"} else ""


def is_cut_reply(text: str, notes: Mapping[str, Any], finish: Finish | None) -> bool:
    """Return whether a step's ``text`` is a reply of the policy that ended at its token limit.

    If all replies of the turn did, a shorter text is taken for a part of one.
    ``finish`` is that of the step's sample; None if it has none.
    """
    if requests := policy_requests([notes]):
        cut = [request for request in requests if request.get("finish") == "length"]
        sizes = [request.get("parts", {}).get("answer", 0) for request in cut]
        size = len(drop_thoughts(text).text.strip()) if cut else 0
        return size > 0 and (size in sizes or (cut == requests and size < max(sizes)))
    if finish is not None:
        return finish == "length"
    return bool(0 < notes.get("other_cut", 0) == notes.get("other_replies"))


def mark_cut(env: object, text: str, sample: Sample | None, notes: Mapping[str, Any]) -> str:
    """Return what a step sends to ``env``: a game of questions is told that a reply was cut."""
    is_question = getattr(env, "reply_tag", "") == "answer"
    finish = None if sample is None else sample.finish
    return CutReply(text) if is_question and is_cut_reply(text, notes, finish) else text


def count_without_call(episodes: Sequence[Trajectory]) -> dict[str, float]:
    """Return the figure ``no_call``: finished episodes that never asked the policy. Empty: none."""
    count = sum(made_no_call(EpisodeLog.of(episode)) for episode in episodes)
    return {"no_call": count} if count else {}


def made_no_call(episode: EpisodeLog) -> bool:
    """Return whether a program has finished an episode without asking the policy."""
    notes = episode.notes
    return not episode.error and any(map(_is_programs, notes)) and not policy_requests(notes)


def floor_stopped(episodes: Sequence[Trajectory]) -> list[Trajectory]:
    """Return the episodes, with no stopped answer paid more than the worst finished one.

    pz grades the empty answer of a stopped agent, whose own rewards may all be negative. The floor
    is that of the episode's group, or of all groups if none of its own finished.
    """
    lowest: dict[str, float] = {}
    for item in episodes:
        if item.status != "failed" and item.truncated not in _STOPS:
            lowest[item.group_id] = min(item.reward, lowest.get(item.group_id, item.reward))

    def floor(item: Trajectory) -> Trajectory:
        if not (lowest and item.truncated in _STOPS and len(item.steps) == 1):
            return item
        reward = min(item.reward, lowest.get(item.group_id, min(lowest.values())))
        return replace(item, reward=reward, steps=(replace(item.steps[0], reward=reward),))

    return list(map(floor, episodes))


def list_findings(episodes: Sequence[EpisodeLog]) -> dict[str, str]:
    """Return what makes the scores of these episodes doubtful: a sentence for each cause."""
    counts = Counter(cause for episode in episodes for cause in dict.fromkeys(_causes(episode)))
    refusals = Counter(cause for episode in episodes for cause in dict.fromkeys(_refusals(episode)))
    counts.update(dict(refusals.most_common(_MOST_REFUSALS)))
    findings = {
        cause: f"{count} of {len(episodes)} episodes {cause}"
        for cause, count in sorted(counts.items())
    }
    finished = [
        episode
        for episode in episodes
        if episode.notes
        and _is_programs(episode.notes[-1])
        and not (episode.error or stop_of(episode.notes[-1]))
    ]
    others = {
        "rewards": _describe_mixed_rewards(finished),
        "last line": _describe_closing_line(finished),
    }
    return findings | {cause: text for cause, text in others.items() if text}


def _causes(episode: EpisodeLog) -> Iterator[str]:
    if made_no_call(episode):
        yield f"{NO_CALL}, so their score is not the model's. {NO_CALL_CAUSES}"
    yield from (_STOPS[stop] for stop in map(stop_of, episode.notes) if stop in _STOPS)
    for request in requests_in(episode.notes):
        if not (is_answered(request) or "error" in request):
            yield f"had a reply that was never read, and is not trained on: {UNREAD}"
        if request.get("refusal") == "too_long" and "messages" not in request:
            yield "had a prompt that was too long for the server, and went on with less of it"
        flaw = find_flaw(request)
        if flaw and "other_model" in request:
            name = request.get("model") or request["other_model"]
            yield f"had a reply of the second model `{name}` that was {_FLAWS[flaw]}"
        elif flaw == "empty" and "answered_by" in request:
            yield "had a reply without an answer, which counts as the model's move"


def _refusals(episode: EpisodeLog) -> Iterator[str]:
    if episode.failure in OF_REQUESTS:
        yield f"failed, because {(episode.error or '').partition(': ')[2]}"
    for request in requests_in(episode.notes):
        if "error" in request and ("messages" in request or find_flaw(request)):
            yield f"had a request refused, and went on: {request['error']}"


def _describe_mixed_rewards(finished: Sequence[EpisodeLog]) -> str:
    own = sum("own_reward" in log_of(episode.notes[-1]) for episode in finished)
    if own in (0, len(finished)):
        return ""
    return (
        f"the program returned a reward in only {own} of {len(finished)} episodes. pz graded the "
        "others from 0 to 1, which may be another scale. Return a reward on every path"
    )


def _describe_closing_line(finished: Sequence[EpisodeLog]) -> str:
    outputs = [
        episode.answer.strip().rpartition("\n")
        for episode in finished
        if len(episode.notes) == 1 and "own_reward" not in log_of(episode.notes[0])
    ]
    last_lines = {last if before else "" for before, _, last in outputs}
    if len(outputs) < _FEWEST_ALIKE or len(last_lines) > 1 or any(e.success for e in finished):
        return ""
    line = last_lines.pop()
    return line and (
        f"every output ends with the line {line!r:.80}, which is graded as the answer. Print the "
        "answer last, or inside <answer></answer>"
    )


class RequestWarnings:
    """Logs each finding of a run once."""

    def __init__(self) -> None:
        self._said: set[str] = set()

    def observe(self, episodes: Sequence[Trajectory]) -> None:
        """Warn of what is new in these episodes."""
        for cause, text in list_findings(list(map(EpisodeLog.of, episodes))).items():
            kind = "".join(letter for letter in cause if not letter.isdigit())
            if kind not in self._said:
                self._said.add(kind)
                _logger.warning("%s", text)
