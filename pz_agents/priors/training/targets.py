"""Turns stored turns into the language model's examples.

The setting `targets` names the function that gives a turn's target: a weight for each command.
All zeros leave the turn out of SFT. ``priorzero-ppo`` takes its targets from here too.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple

import numpy as np

from pz_agents.acting.root_prior import PriorInput
from pz_agents.algorithms.targets import ReplyTarget
from pz_agents.errors import ModelError
from pz_agents.priors.language import Decision, LanguagePrior
from pz_agents.priors.settings import SCORING
from pz_agents.priors.training.advantages import estimate_advantages
from pz_agents.priors.training.replay_view import ReplayView
from pz_agents.search.mcts import softmax
from pz_agents.search.tree import Floats, Integers
from pz_agents.types import Ids
from pz_agents.worldmodel.learner import WorldModelLearner
from pz_agents.worldmodel.replay import Segment
from pz_agents.worldmodel.search_records import SearchRecord
from pz_envs.catalog import load_object
from pz_envs.errors import ConfigError

MIN_SHARE, MAX_COMMANDS = 0.003, 12
"""To save time, an example has only the likeliest commands of the prior and of the target."""


class StoredTurn(NamedTuple):
    """A turn of the replay with A commands, of which the one at ``played`` was played.

    policy_target: [A] the target of the world model's policy.
    search: the scores, policy, prior, visits and Q-values of the turn's search.
    episode_return: the sum of its episode's rewards. best_return: the replay's highest in its game.
    """

    commands: tuple[str, ...]
    played: int
    policy_target: Floats
    search: SearchRecord
    episode_return: float
    best_return: float


TargetFunction = Callable[[StoredTurn], Floats]


def policy_target(turn: StoredTurn) -> Floats:
    """Return the world model's own target: the visits, the graph's or the improved policy."""
    return turn.policy_target


def visit_target(turn: StoredTurn) -> Floats:
    """Return the shares of the search's visits; zeros for a turn without a search."""
    visits = turn.search.visits
    return visits / visits.sum() if visits.any() else np.zeros(len(turn.commands))


def best_episode_target(turn: StoredTurn) -> Floats:
    """Return the played command, if its episode has a reward and none has a higher return."""
    target = np.zeros(len(turn.commands))
    if turn.episode_return and turn.episode_return >= turn.best_return:
        target[turn.played] = 1.0
    return target


TARGETS: Mapping[str, TargetFunction] = {
    "policy": policy_target,
    "visits": visit_target,
    "best": best_episode_target,
}


def load_target(name: str) -> TargetFunction:
    """Return the function that the setting `targets` names."""
    if name not in TARGETS and ":" not in name:
        raise ConfigError(f"`targets` is {name!r}; take {', '.join(TARGETS)} or path/file.py:name")
    function: TargetFunction = TARGETS.get(name) or load_object(name)
    return function


def compute_target(
    target: TargetFunction, replay: ReplayView, segment: Segment, turn: int
) -> Floats:
    """Return the weights [A] that ``target`` gives a turn's commands.

    Raises:
        ConfigError: a user's function has returned something else.
    """
    stored = StoredTurn(
        commands=replay.strings(segment.lists[turn]),
        played=segment.played_at(turn),
        policy_target=segment.policy_target[turn],
        search=segment.search_at(turn),
        episode_return=sum(segment.rewards),
        best_return=replay.best_returns[segment.origin.env],
    )
    weights = np.asarray(target(stored), np.float64)
    if weights.shape != (len(stored.commands),) or not (weights >= 0).all():
        raise ConfigError(
            f"the function `targets` must return a weight of 0 or more for each of "
            f"{len(stored.commands)} commands; got {weights}"
        )
    return weights


def make_decisions(
    replay: ReplayView,
    drawn: Sequence[tuple[Segment, int]],
    prior: LanguagePrior,
    world: WorldModelLearner | None,
    target: TargetFunction = policy_target,
) -> list[Decision]:
    """Return drawn turns as the language learner takes them; what fits no prompt is left out.

    Their advantages are the world model's or, where there is none, the rewards.
    """
    advantages: dict[Segment, Floats] = {}
    decisions = []
    for segment, turn in drawn:
        if segment not in advantages:
            advantages[segment] = (
                np.array(segment.rewards)
                if world is None
                else estimate_advantages(world, segment, replay.texts)
            )
        prior_input = replay.prior_input(segment, turn, prior.settings.history)
        if not prior_input.commands:
            raise ConfigError(
                "this game has no list, and only language_learner.critic=heads learns from the "
                "replies of language.propose=sample. Set that, or language.propose=auto"
            )
        try:
            decision = prior.decision(
                _find_prefix(segment, turn, prior_input, prior),
                prior.replies(prior_input),
                compute_target(target, replay, segment, turn),
                segment.played_at(turn),
                float(advantages[segment][turn]),
            )
            thinks = prior.settings.reasoning
            decisions.append(prior._mark_thought(decision, prior_input) if thinks else decision)
        except ModelError:
            # No prompt fits, which was counted when the turn was played.
            continue
    return decisions


class ReplyExample(NamedTuple):
    """A turn's prompt, K whole replies, the index of a played one, and their target."""

    prefix_ids: Ids
    candidates: Sequence[Ids]
    played: int
    target: ReplyTarget


def make_examples(
    replay: ReplayView, segment: Segment, prior: LanguagePrior, target: TargetFunction
) -> list[ReplyExample]:
    """Return the turns of an episode that had a choice, with the value head's advantages."""
    examples = []
    for turn, search in enumerate(segment.searches):
        is_ranked_list = search.is_sampled.any() and not len(search.reply_ids)
        if len(search.llm_scores) < 2 or is_ranked_list:
            continue
        prior_input = replay.prior_input(segment, turn, prior.settings.history)
        weights = compute_target(target, replay, segment, turn)
        played = segment.played_at(turn)
        if prior_input.commands:
            prefix = _find_prefix(segment, turn, prior_input, prior)
            commands = _select_commands(search.llm_scores, weights, played)
            listed = prior.candidates(prior.replies(prior_input))
            replies = [listed[command] for command in commands]
            old_scores = search.llm_scores[commands]
            if prior.settings.kind not in SCORING:
                old_scores = np.full(len(commands), np.nan)
        else:
            prefix = prior._request_proposal(prior_input).prompt_ids
            commands, old_scores = search.reply_commands, search.reply_log_probs
            replies = np.split(search.reply_ids, search.reply_lengths.cumsum()[:-1])
        # Replies with the same command share its weight and its advantage.
        portions = 1 / np.bincount(commands)[commands]
        shares = portions * weights[commands]
        is_played = commands == played
        reply_target = ReplyTarget(
            shares=(shares / (shares.sum() or 1.0)).astype(np.float32),
            advantages=(portions * is_played * segment.advantages[turn]).astype(np.float32),
            old_scores=old_scores.astype(np.float32),
            is_listed=np.array(bool(prior_input.commands)),
        )
        examples.append(ReplyExample(prefix, replies, int(is_played.argmax()), reply_target))
    return examples


def _select_commands(scores: Floats, weights: Floats, played: int) -> Integers:
    """Return the indices of the commands that matter: at least two, and the played one."""
    shares = np.maximum(softmax(scores), weights)
    likeliest = np.argsort(-shares, kind="stable")[:MAX_COMMANDS]
    favourites = np.argsort(-scores, kind="stable")[:2]
    return np.unique([*likeliest[shares[likeliest] > MIN_SHARE], *favourites, played])


def _find_prefix(segment: Segment, turn: int, prior_input: PriorInput, prior: LanguagePrior) -> Ids:
    """Return a turn's prompt: written again or, if the model has thought aloud, as sampled."""
    sampled = segment.origin.prefixes[turn] if segment.origin.prefixes else None
    return prior.prefix(prior_input) if sampled is None else sampled
