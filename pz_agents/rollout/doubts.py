"""Why a score may not measure its model: what its requests show, and a net under all such rules.

An episode's ``flaws`` are counted once from the records of its requests, and are stored beside its
score, since a transcript may be left out. Only those that are not 0 are kept:

- ``no_call``: 1 if a program never asked the policy.
- ``empty_replies``: the policy's replies that ended by themselves without an answer.
- ``lost_replies``: requests to the policy's server whose reply was cut, empty or refused.
- ``second_model``: the same of any other model.
- ``prompts_cut_at``: the tokens that a server reads, if it dropped a part of a prompt.
"""

from collections.abc import Mapping, Sequence
from typing import NamedTuple, Protocol

from pz_agents.rollout.request_log import EpisodeLog, find_flaw, log_of, made_no_call, requests_in
from pz_agents.types import Step, Trajectory

NEARLY_ALL = 0.9
_FEW_EPISODES = 0.02
_FEW_REPLIES = 0.1
"""With a lower share of lost replies, an episode is taken to have been lost for other reasons."""


class Counts(Protocol):
    """What ``list_doubts`` reads of an episode; ``invalid`` counts its invalid ``turns``."""

    @property
    def success(self) -> bool: ...  # noqa: D102
    @property
    def turns(self) -> int: ...  # noqa: D102
    @property
    def invalid(self) -> int: ...  # noqa: D102
    @property
    def replies(self) -> int: ...  # noqa: D102
    @property
    def cut_replies(self) -> int: ...  # noqa: D102
    @property
    def flaws(self) -> Mapping[str, int]: ...  # noqa: D102


class _Counts(NamedTuple):
    success: bool
    turns: int
    invalid: int
    replies: int
    cut_replies: int
    flaws: Mapping[str, int]


def count_episode(episode: Trajectory) -> Counts:
    """Return what ``list_doubts`` reads of a trajectory."""
    turns = len(episode.steps), sum(not step.valid for step in episode.steps)
    replies = episode.replies, episode.cut_replies
    return _Counts(episode.success, *turns, *replies, count_flaws(episode))


def count_flaws(episode: Trajectory) -> dict[str, int]:
    """Return the flaws of an episode's requests; the top of this file lists them."""
    log = EpisodeLog.of(episode)
    requests = requests_in(log.notes)
    flawed = [request for request in requests if find_flaw(request)]
    stop = episode.steps[-1] if episode.steps and episode.truncated == "stopped" else None
    flaws = {
        "no_call": int(made_no_call(log)),
        "empty_replies": sum(_count_empty(step, is_stop=step is stop) for step in episode.steps),
        "lost_replies": sum("answered_by" in r and "other_model" not in r for r in flawed),
        "second_model": sum("other_model" in request for request in flawed),
        "prompts_cut_at": max((request.get("cut_at", 0) for request in requests), default=0),
    }
    return {name: count for name, count in flaws.items() if count}


def _count_empty(step: Step, *, is_stop: bool) -> int:
    if requests := log_of(step.notes).get("requests"):
        return sum(find_flaw(r) == "empty" and "other_model" not in r for r in requests)
    if is_stop:  # it needs no text, so its action tells nothing of the reply
        return 0
    return int(step.replies > step.cut_replies == 0 and not step.action.strip())


def list_doubts(episodes: Sequence[Counts], *, counts_invalid: bool = True) -> list[str]:
    """Return why the score of these episodes may not measure their model, a clause for each.

    Without ``counts_invalid``, whole replies that the game refuses are the model's own fault.
    """
    lost = [episode for episode in episodes if not episode.success]
    cuts = [cut for episode in lost if (cut := episode.flaws.get("prompts_cut_at"))]
    net = _describe_nearly_all(episodes, counts_invalid)
    unanswered = (e for e in lost if e.flaws.get("lost_replies", 0) >= _FEW_REPLIES * e.replies)
    counts = {
        f"the server cut prompts to a context of {max(cuts, default=0):,} tokens": len(cuts),
        "a second model's reply was cut, empty or refused": sum(
            "second_model" in episode.flaws for episode in lost
        ),
        "replies were cut, empty or refused": (
            0 if net else sum("lost_replies" in episode.flaws for episode in unanswered)
        ),
    }
    doubts = [
        f"{words} in {count} of {len(episodes)} episodes"
        for words, count in counts.items()
        if count > _FEW_EPISODES * len(episodes)
    ]
    return [net, *doubts] if net else doubts


def _describe_nearly_all(episodes: Sequence[Counts], counts_invalid: bool) -> str:
    """Return a clause if nearly all replies are of no use, whatever the cause; else nothing."""
    replies, turns = sum(e.replies for e in episodes), sum(e.turns for e in episodes)
    if not (replies and turns):
        return ""
    cut = sum(episode.cut_replies for episode in episodes) / replies
    empty = sum(episode.flaws.get("empty_replies", 0) for episode in episodes) / replies
    invalid = sum(episode.invalid for episode in episodes) / turns if counts_invalid else 0.0
    shares = {"cut": cut, "empty": empty, "cut or empty": cut + empty, "invalid": invalid}
    for words, share in shares.items():
        if share >= NEARLY_ALL:
            return f"{100 * min(share, 1.0):.0f} % of its replies were {words}"
    return ""


def describe_doubts(doubts: Sequence[str]) -> str:
    """Return what follows a score or a place in its sentence; empty without doubts."""
    return f", but that may not measure the model: {'; '.join(doubts)}" if doubts else ""
