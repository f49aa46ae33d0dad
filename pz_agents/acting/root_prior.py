"""What a search needs of an optional prior at its root. PriorZero supplies one."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple, Protocol

import numpy as np

from pz_agents.search.tree import Floats
from pz_agents.types import Ids


class GameKind(NamedTuple):
    """What a prompt depends on of an environment."""

    family: str = ""
    reply_tag: str = "action"


_ANY_GAME = GameKind()


@dataclass(frozen=True, slots=True, eq=False)
class PriorInput:
    """The state at the root of a search, as a prior sees it.

    observation: the state's text. instruction: the task's rules; may be empty.
    commands: the state's real list, in the search's order.
    history: past (observation, command, reward), oldest first; the prompt takes the last few.
    seed: decides what is sampled.
    turn: how many turns the episode has had; ``history`` may hold only the last of them.
    past_lists: the admissible commands at each turn of ``history``; empty where they are unknown.
    game: the kind of the environment.
    """

    observation: str
    instruction: str
    commands: tuple[str, ...]
    history: tuple[tuple[str, str, float], ...] = ()
    seed: int = 0
    turn: int = 0
    past_lists: tuple[tuple[str, ...], ...] = ()
    game: GameKind = _ANY_GAME


@dataclass(frozen=True, slots=True, eq=False)
class ActionScores:
    """A prior's scores for the commands of one state.

    scores: [A] log-probs, or log weights of a ranking; None where it failed. Made for
        ``search.mcts.mix_prior``.
    prefix_ids: what the commands were scored behind: the prompt, and the reasoning where there is
        one; keep it for ``LanguagePrior.decision``. Empty where no model was asked.
    statistics: ``ok`` (0 or 1), ``latency`` (seconds), ``retries``, and where it is ok ``entropy``
        (nats, of the softmax of the scores); where the model writes, ``cut``: its length ended it.
    """

    scores: Floats | None = None
    prefix_ids: Ids = field(default_factory=lambda: np.empty(0, np.int32))
    statistics: Mapping[str, float] = field(default_factory=dict)


class RootPrior(Protocol):
    """Scores the commands at the root of a search; see ``priorzero.prior.LanguagePrior``."""

    @property
    def settings(self) -> Any:
        """Has ``history``, the past turns to show, and ``reasoning``: the prior thinks aloud."""

    def score_actions(self, moments: Sequence[PriorInput]) -> list[ActionScores]:
        """Return the scores of each input's commands, in order."""
