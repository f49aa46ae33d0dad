"""Adds a language model's pooled hidden states to its scores (`reader=hidden`).

One pass of the model in this process gives both, also beside engines, which then only sample.
Sampled replies, and what a user's prior has scored, take a pass of their own.
"""

from collections.abc import Sequence
from dataclasses import replace

import numpy as np

from pz_agents.acting.root_prior import ActionScores, PriorInput, RootPrior, Samples
from pz_agents.cluster.pooled_model import PooledModel
from pz_agents.models._scoring import ScoreRequest
from pz_agents.models.hidden_states import HiddenStateModel, HiddenStates, first_tokens
from pz_agents.priors.guide_settings import WithGuide
from pz_agents.priors.language import LanguagePrior
from pz_agents.priors.sampling import SamplingPrior
from pz_agents.types import LogProbs
from pz_agents.worldmodel.texts import PooledStates, Vectors

_MOST_DENSE = 256
"""Most commands that one matrix product pools; its cost grows with their square."""


class HiddenStatePrior:
    """Adds the states of ``reader`` to the answers of ``inner``, in the prompts of ``language``."""

    def __init__(self, inner: RootPrior, language: LanguagePrior, reader: HiddenStateModel) -> None:
        self._inner, self._language, self._reader = inner, language, reader
        self.settings = inner.settings
        self._pooled: dict[tuple[bytes, ...], PooledStates] = {}

    def score_actions(self, moments: Sequence[PriorInput]) -> list[ActionScores]:
        """Return each state's scores with ``hidden``; where the prior has failed, without."""
        language = self._language
        scorer: object = language.model
        has_same_weights = scorer is self._reader or isinstance(scorer, PooledModel)
        try:
            language._batch_scorer = self._score if has_same_weights else None
            answers = self._inner.score_actions(moments)
            pairs = zip(moments, answers, strict=True)
            requests = [language._catch(self._make_request, *pair) for pair in pairs]
            unread = {_key(one): one for one in requests if one and _key(one) not in self._pooled}
            language._catch(self._score, list(unread.values()))
            return list(map(self._add_states, answers, requests))
        finally:
            language._batch_scorer = None
            self._pooled.clear()

    def _score(self, requests: Sequence[ScoreRequest]) -> list[list[LogProbs]]:
        """Do ``score_batch``, and keep the pooled states."""
        scores = []
        for request, states in zip(
            requests, self._reader.read_hidden_states(requests), strict=True
        ):
            self._pooled[_key(request)] = pool_states(states)
            scores.append(states.log_probs)
        return scores

    def _make_request(self, prior_input: PriorInput, answer: ActionScores) -> ScoreRequest | None:
        if answer.scores is None:
            return None
        if answer.samples and answer.samples.replies:
            return answer.prefix_ids, answer.samples.replies
        language = self._language
        prefix = answer.prefix_ids if len(answer.prefix_ids) else language.prefix(prior_input)
        if answer.samples:
            prior_input = replace(prior_input, commands=answer.samples.commands)
        return prefix, language.candidates(language.replies(prior_input))

    def _add_states(self, answer: ActionScores, request: ScoreRequest | None) -> ActionScores:
        pooled = self._pooled.get(_key(request)) if request else None
        if pooled and answer.samples and answer.samples.replies:
            pooled = _merge_replies(pooled, answer.samples)
        return replace(answer, hidden=pooled)


def _key(request: ScoreRequest) -> tuple[bytes, ...]:
    prefix, candidates = request
    return tuple(ids.tobytes() for ids in (prefix, *candidates))


def pool_states(states: HiddenStates) -> PooledStates:
    """Return five vectors for each candidate, from its tokens' states at unit RMS.

    Three are the means of the three layers. Two weigh each token by the model's doubt, as a reply
    is decided there: its last state, and its embedding times the state that predicted it.
    """
    prompt, tokens = _unit_rms(states.prefix), _unit_rms(states.tokens)
    count = len(states.log_probs)
    owners = np.repeat(np.arange(count), [len(one) - 1 for one in states.log_probs])
    doubts = 1.001 - np.exp(np.concatenate([one[:-1] for one in states.log_probs]))
    embeddings, last = tokens[:, 0], tokens[:, 2]
    predicting = np.roll(last, 1, axis=0)
    predicting[np.diff(owners, prepend=-1) > 0] = prompt
    means = _mean_by_owner(tokens, owners, count)
    decisive = _mean_by_owner(np.stack([last, embeddings * predicting], 1), owners, count, doubts)
    weakest = np.minimum.reduceat(np.concatenate(states.log_probs), first_tokens(states.log_probs))
    confidence = np.column_stack([np.log(np.exp(weakest) + 0.01), np.zeros(count, np.float32)])
    return PooledStates(prompt, np.concatenate([means, decisive], axis=1), confidence)


def _merge_replies(pooled: PooledStates, samples: Samples) -> PooledStates:
    """Average the replies of each command. The last confidence marks the greedy command."""
    owners, count = np.array(samples.owners), len(samples.commands)
    confidence = _mean_by_owner(pooled.confidence, owners, count)
    confidence[0, -1] = samples.has_greedy
    return PooledStates(pooled.prompt, _mean_by_owner(pooled.commands, owners, count), confidence)


def _mean_by_owner(
    rows: Vectors, owners: np.ndarray, count: int, weights: np.ndarray | float = 1.0
) -> Vectors:
    """Return the weighted means [count, ...] of rows [N, ...]; zeros for an owner without any."""
    if count > _MOST_DENSE:
        blocks = []
        for first in range(0, count, _MOST_DENSE):
            size = min(_MOST_DENSE, count - first)
            inside = (first <= owners) & (owners < first + size)
            part = np.broadcast_to(weights, owners.shape)[inside]
            blocks.append(_mean_by_owner(rows[inside], owners[inside] - first, size, part))
        return np.concatenate(blocks)
    shares = np.zeros((count, len(rows)), np.float32)
    shares[owners, np.arange(len(rows))] = weights
    return np.tensordot(shares / (shares.sum(1, keepdims=True) + 1e-12), rows, 1)


def _unit_rms(states: Vectors) -> Vectors:
    squares = np.einsum("...h,...h->...", states, states)[..., None]
    scaled: Vectors = states / np.sqrt(squares / states.shape[-1] + 1e-8)
    return scaled


def extend_prior(prior: RootPrior | None, settings: WithGuide, reader: object) -> RootPrior | None:
    """Return ``prior`` with the sampling that the settings ask for, and ``reader``'s states.

    ``reader`` is a local copy of the model; None where the prior plays alone.
    """
    if not isinstance(prior, LanguagePrior):
        return prior
    extended = SamplingPrior(prior) if settings.samples_commands else prior
    if settings.reads_hidden_states and isinstance(reader, HiddenStateModel):
        return HiddenStatePrior(extended, prior, reader)
    return extended
