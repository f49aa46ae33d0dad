"""What a search needs of an optional prior at its root. PriorZero supplies one."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, NamedTuple, Protocol

import numpy as np

from pz_agents.search.tree import Floats
from pz_agents.types import Ids
from pz_agents.worldmodel.texts import PooledStates
from pz_envs.pickles import unpickle_with_defaults
from pz_envs.textenv import TextEnv

OFFER = "pz/offer"
"""The key under which a proposer puts a state's ``Offer`` into its ``info``, beside the game's."""

IDLE_NATS = 10.0
"""A proposal's score loses so much in a state where it has changed nothing."""


class GameKind(NamedTuple):
    """What a prompt depends on of an environment."""

    family: str = ""
    reply_tag: str = "action"


_ANY_GAME = GameKind()


class Offer(NamedTuple):
    """A state's list of commands with a language model's proposals in it.

    key: names the state, whatever was proposed there. place: its room, or else its first text.
    commands: [A] the game's own ``listed`` ones first. It only grows, at its end.
    votes: [A] how strongly the model has proposed each.
    idle: the proposals that left the state as it was when they were last tried.
    requests: for proposals, so far. turns: played here since the last, against ``patience``.
    reply: what the model wrote at the last request, for a replay to show.
    """

    key: str
    place: str
    commands: tuple[str, ...]
    listed: int
    votes: tuple[float, ...]
    idle: tuple[str, ...] = ()
    requests: int = 0
    turns: float = 0.0
    patience: int = 0
    reply: str = ""


class Arrival(NamedTuple):
    """What a slot's game has answered to ``command``, which is None at an episode's start."""

    slot: int
    env: TextEnv | None
    observation: str
    info: Mapping[str, Any]
    command: str | None
    has_ended: bool = False


@unpickle_with_defaults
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
    offer: where a language model proposes commands in this state, what is known of them.
    slot: tells apart the episodes that an actor plays at once.
    """

    observation: str
    instruction: str
    commands: tuple[str, ...]
    history: tuple[tuple[str, str, float], ...] = ()
    seed: int = 0
    turn: int = 0
    past_lists: tuple[tuple[str, ...], ...] = ()
    game: GameKind = _ANY_GAME
    offer: Offer | None = None
    slot: int = 0

    @property
    def idle(self) -> Floats:
        """[A] 1 for each proposal that has changed nothing in this state, and else 0."""
        idle = () if self.offer is None else self.offer.idle
        return np.array([float(command in idle) for command in self.commands])


class Samples(NamedTuple):
    """The distinct commands that a model wrote in a state without a list.

    replies: R of [N_r] token ids, with their thoughts; empty where a server wrote a ranked list.
    owners: [R] the index of each reply's command. log_probs: [R] of the whole replies.
    has_greedy: whether the first reply is the greedy one.
    """

    commands: tuple[str, ...]
    replies: tuple[Ids, ...] = ()
    owners: tuple[int, ...] = ()
    log_probs: tuple[float, ...] = ()
    has_greedy: bool = False


@unpickle_with_defaults
@dataclass(frozen=True, slots=True, eq=False)
class ActionScores:
    """A prior's scores for the commands of one state.

    scores: [A] log-probs, or log weights of a ranking; None where it failed. Made for
        ``search.mcts.mix_prior``.
    prefix_ids: what the commands were scored behind: the prompt, and the reasoning where there is
        one; keep it for ``LanguagePrior.decision``. Empty where no model was asked.
    statistics: ``ok`` (0 or 1), ``latency`` (seconds), ``retries``, and where it is ok ``entropy``
        (nats, of the softmax of the scores); where the model writes, ``cut``: its length ended it.
    reply: what the model wrote, a ranked list or a thought, for a replay to show.
    samples, hidden: pz adds these for `language.propose=sample` and `reader=hidden`.
    """

    scores: Floats | None = None
    prefix_ids: Ids = field(default_factory=lambda: np.empty(0, np.int32))
    statistics: Mapping[str, float] = field(default_factory=dict)
    reply: str = ""
    samples: Samples | None = None
    hidden: PooledStates | None = None


def lower_idle(prior_input: PriorInput, answer: ActionScores) -> ActionScores:
    """Lower the scores of idle proposals, for a search and for the model alone."""
    if prior_input.offer is None or answer.scores is None:
        return answer
    return replace(answer, scores=answer.scores - IDLE_NATS * prior_input.idle)


class RootPrior(Protocol):
    """Scores the commands at the root of a search; see ``priors.language.LanguagePrior``."""

    @property
    def settings(self) -> Any:
        """Has ``history``, the past turns to show, and ``reasoning``: the prior thinks aloud."""

    def score_actions(self, moments: Sequence[PriorInput]) -> list[ActionScores]:
        """Return the scores of each input's commands, in order."""


class LearningPrior:
    """A further base for a prior that learns during a run. Each method does nothing by default.

    pz calls these methods only on subclasses, so any other prior may use their names.
    """

    def observe(self, episodes: Sequence[Any], rng: np.random.Generator) -> dict[str, float]:
        """Learn from a step's whole episodes (``collector.Played``), and return metrics to log."""
        return {}

    def clear_caches(self) -> None:
        """Forget cached scores. It is called before each collection, so a resumed run is equal."""

    def save(self, folder: Path) -> None:
        """Write the state into a checkpoint. What playing needs goes into its folder ``policy``."""

    def load(self, folder: Path) -> None:
        """Resume from the checkpoint that ``save`` wrote into."""

    def load_policy(self, policy: Path) -> None:
        """Read what playing needs from a policy's folder."""


def learning_part(prior: object) -> LearningPrior:
    """Return a prior that learns, and for any other a stand-in that does nothing."""
    return prior if isinstance(prior, LearningPrior) else LearningPrior()


class ListProposer(Protocol):
    """Adds commands to a game's lists; see ``priors.proposals.Proposer``."""

    def complete_lists(self, arrivals: Sequence[Arrival]) -> list[Mapping[str, Any]]:
        """Return each arrival's ``info``, with a longer list and an ``OFFER`` where it proposes."""
