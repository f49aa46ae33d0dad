"""The data that agents, rollouts, stores and learners pass to one another; all frozen.

Token ids and log-probs are written once, when they are sampled, and travel untouched to the loss.
Nothing here is ever decoded and re-encoded.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Literal, NamedTuple

import numpy as np
from numpy.typing import NDArray

from pz_agents.errors import Failure
from pz_envs.pickles import unpickle_with_defaults
from pz_envs.textenv import TextEnv

Ids = NDArray[np.int32]
LogProbs = NDArray[np.float32]

StopReason = Literal[
    "steps",
    "minutes",
    "solved",
    "plateau",
    "max_env_steps",
    "early_stopping",
    "requested",
    "converged",  # stored up to format 13, for both `solved` and `plateau`
]


class Stop(NamedTuple):
    """Why a trainer ends a run before it has taken its `steps`, with the evidence in words."""

    reason: StopReason
    text: str


Finish = Literal["stop", "length"]
Truncation = Literal[
    "", "turns", "tokens", "time", "invalid", "repeats", "calls", "context", "crash", "stopped"
]
Status = Literal["ok", "failed", "rejected"]

STOPPED = "stopped by the agent"
"""How messages and pages name the ending ``stopped``."""

COPIES = ("reflection", "guided")
"""Endings of the kinds of R3L's trajectories that were made for training, and never played."""

REPLAY = "replay"
"""The kind of an episode whose commands were those of a known route, and not the model's."""

_UNSCORED = 1.0
"""Stands for the log-prob of a token that was sampled after another prompt and not scored again.

No log-prob is above 0. The learner uses its own log-prob for such a token.
"""


@unpickle_with_defaults
@dataclass(frozen=True, slots=True, eq=False)
class Sample:
    """One completion as it was sampled.

    prompt_ids: [P] what the model saw; never trained.
    token_ids: [N] what it sampled, terminator included; exactly these get gradient.
    log_probs: [N] log-probs of ``token_ids`` under softmax(logits / temperature).
    version: the weights' version that sampled them.
    allowed: for each token, the sorted ids that it was chosen among; the softmax of ``log_probs``
        is over these alone. Empty unless the reply was chosen token by token.
    choices: the whole replies that it was chosen among, by the softmax of their summed log-probs.
        ``log_probs`` are then that policy's, each given the tokens before it.
    masks: for each token, the compressed set of ids that a grammar allowed; the softmax of
        ``log_probs`` is over these alone. Empty without constrained decoding.
    quoted: the reply was given, not sampled (``ZeroShot.quote``); ``log_probs`` are 0.
    observation_span: where the newest observation begins and ends in ``prompt_ids``, if the prompt
        of a later turn was written anew and shows earlier turns too.
    """

    prompt_ids: Ids
    token_ids: Ids
    log_probs: LogProbs
    finish: Finish = "stop"
    version: int = 0
    temperature: float = 1.0
    allowed: tuple[Ids, ...] = ()
    choices: tuple[tuple[int, ...], ...] = ()
    masks: tuple[bytes, ...] = ()
    quoted: bool = False
    observation_span: tuple[int, int] | None = None


@unpickle_with_defaults
@dataclass(frozen=True, slots=True, eq=False)
class Episode:
    """One live episode as its agent may know it.

    ``key`` is unique within a run; ``group_id`` is shared by the rollouts of one task.
    ``env`` is the live environment, for agents that search or know the expert; it must be left
    in the state it was found in. ``resumed_steps`` came before the agent's first turn, in an
    episode that branches from another.
    """

    key: str
    env_id: str
    env_seed: int
    group_id: str = ""
    attempt: int = 0
    env: TextEnv | None = None
    resumed_steps: tuple[Step, ...] = ()


@dataclass(frozen=True, slots=True, eq=False)
class Turn:
    """What an agent sees when it must act.

    ``index`` counts from 0; ``reward`` is the one earned by the previous action (0 at first);
    ``info`` is the environment's info dictionary; ``seed`` names this turn's random stream.
    """

    episode: Episode
    index: int
    observation: str
    info: Mapping[str, Any]
    reward: float
    seed: int


@unpickle_with_defaults
@dataclass(frozen=True, slots=True, eq=False)
class Action:
    """An agent's answer to a turn: the text for the environment and how it came about.

    ``other_samples`` are the turn's further calls of the model; training learns from them too.
    A ``reward`` is the agent's own grade of a question, in place of the environment's.
    ``stop`` ends the episode with the score that it has. The text is then recorded as the last
    step, but not sent, and the trajectory's ``truncated`` is ``"stopped"``.
    """

    text: str
    sample: Sample | None = None
    notes: Mapping[str, Any] = field(default_factory=dict)
    other_samples: tuple[Sample, ...] = ()
    reward: float | None = None
    stop: bool = False


@unpickle_with_defaults
@dataclass(frozen=True, slots=True, eq=False)
class Step:
    """One turn as it happened: what was seen, what was said, what came of it.

    ``admissible_commands`` are those where the agent acted, None where the environment named none;
    they are for people to look at and are not written to the experience store.
    Requests beside the one that ``sample`` holds (candidates not chosen, reflections, all of a
    server that tells no ids) are counted in ``notes``: ``other_tokens`` were sampled and
    ``other_prompt_tokens`` read for them; there were ``other_replies``, of which ``other_cut``
    ended at their greatest length. Those that are trained on are in ``other_samples`` as well.
    """

    observation: str
    action: str
    reward: float
    score: float
    valid: bool
    format_error: bool
    sample: Sample | None = None
    notes: Mapping[str, Any] = field(default_factory=dict)
    admissible_commands: tuple[str, ...] | None = None
    other_samples: tuple[Sample, ...] = ()

    @property
    def samples(self) -> tuple[Sample, ...]:
        """All samples of this step that are trained on; ``sample`` is the last."""
        return self.other_samples if self.sample is None else (*self.other_samples, self.sample)

    @property
    def _reply(self) -> Sample | None:
        """The sample, unless it is a quote, for which no model was asked."""
        return None if self.sample is None or self.sample.quoted else self.sample

    @property
    def sampled_tokens(self) -> int:
        """Number of tokens that were sampled for this step."""
        own = 0 if self._reply is None else len(self._reply.token_ids)
        return own + int(self.notes.get("other_tokens", 0))

    @property
    def prompt_tokens(self) -> int:
        """Number of prompt tokens that were read for this step, counted once a request."""
        own = 0 if self._reply is None else len(self._reply.prompt_ids)
        return own + int(self.notes.get("other_prompt_tokens", 0))

    @property
    def replies(self) -> int:
        """Number of replies that a model gave for this step."""
        return int(self._reply is not None) + int(self.notes.get("other_replies", 0))

    @property
    def cut_replies(self) -> int:
        """Number of those that were cut by their length, not ended by the model."""
        own = self.sample is not None and self.sample.finish == "length"
        return int(own) + int(self.notes.get("other_cut", 0))


@unpickle_with_defaults
@dataclass(frozen=True, slots=True, eq=False)
class Trajectory:
    """A finished episode.

    ``reward`` is the sum of step rewards; ``score``, ``score_norm`` and ``success`` are the
    environment's last word. A failed episode (``status`` ``failed``) has score_norm 0 and success
    False. Its ``error`` says why in words, and its ``failure`` as one of a closed set, which
    decides whether it is scored. ``error_notes`` hold the requests of the turn in which it failed.
    ``instruction`` is the environment's. ``cut_by_game``: its last step returned ``truncated``.
    ``by_attempt`` has ``success`` and ``score_norm`` after each of a game's attempts, and in a
    held-out episode the same without memory (``rollout/attempts.py``).
    """

    key: str
    env_id: str
    env_seed: int
    task_id: str
    group_id: str
    attempt: int
    steps: tuple[Step, ...]
    final_observation: str
    reward: float
    score: float
    max_score: float
    score_norm: float
    success: bool
    terminated: bool
    truncated: Truncation
    status: Status = "ok"
    error: str | None = None
    kind: str = "base"
    seconds: float = 0.0
    instruction: str = ""
    error_notes: Mapping[str, Any] | None = None
    failure: Failure = ""
    cut_by_game: bool = False
    by_attempt: Mapping[str, Sequence[float]] | None = None

    @property
    def sampled_tokens(self) -> int:
        """Number of tokens that the policy sampled in this episode."""
        return sum(step.sampled_tokens for step in self.steps)

    @property
    def prompt_tokens(self) -> int:
        """Number of prompt tokens read, counted once a request."""
        return sum(step.prompt_tokens for step in self.steps)

    @property
    def replies(self) -> int:
        """Number of replies that a model gave in this episode."""
        return sum(step.replies for step in self.steps)

    @property
    def cut_replies(self) -> int:
        """Number of replies that were cut by their length."""
        return sum(step.cut_replies for step in self.steps)


def reached_limit(trajectory: Trajectory) -> bool:
    """Return whether a limit ended an episode, and neither the game nor the agent."""
    return trajectory.truncated not in ("", "stopped")


def shared_length(first: NDArray[np.integer], second: NDArray[np.integer]) -> int:
    """Return how many tokens two texts have in common at their beginning."""
    same = first[: len(second)] == second[: len(first)]
    return len(same) if same.all() else int(same.argmin())


def drop_untold(figures: dict[str, float], played: Sequence[Trajectory]) -> dict[str, float]:
    """Return figures without successes and normalised scores, if the episodes tell no maximum."""
    if any(item.max_score for item in played) or not any(item.steps for item in played):
        return figures
    untold = ("success", "retry_success", "low", "high", "score", "score_norm")
    return {name: value for name, value in figures.items() if name not in untold}


def share_cut(trajectories: Sequence[Trajectory]) -> float:
    """Return the share of all replies that were cut by their length; 0 where there were none."""
    replies = sum(item.replies for item in trajectories)
    return sum(item.cut_replies for item in trajectories) / max(replies, 1)
