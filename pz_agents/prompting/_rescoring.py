"""Log-probs of replies after other prompts than those they were sampled after."""

from collections.abc import Iterator, Sequence
from dataclasses import replace

import numpy as np

from pz_agents.models._choices import split_by_token, whole_policy
from pz_agents.models._scoring import ScoreRequest, score_batch
from pz_agents.models.protocol import LanguageModel
from pz_agents.types import _UNSCORED, Ids, LogProbs, Sample


def rescore(model: LanguageModel, samples: Sequence[Sample]) -> list[Sample]:
    """Return ``samples`` with the log-probs that ``model`` gives them after their own prompts.

    The log-probs are those of temperature 1, and all come from one call. Free replies of which each
    prompt continues the last prompt and reply are one request. ``score`` knows no token masks, so
    a reply that has them is marked as unscored.
    """
    chains = list(split_chains([sample for sample in samples if not sample.masks]))
    answers = score_batch(model, [request_scores(chain) for chain in chains])
    scored = (
        replace(sample, log_probs=np.array(log_probs, np.float32), temperature=1.0)
        for chain, scores in zip(chains, answers, strict=True)
        for sample, log_probs in zip(chain, read_scores(chain, scores), strict=True)
    )
    return [mark_unscored(sample) if sample.masks else next(scored) for sample in samples]


def mark_unscored(sample: Sample) -> Sample:
    """Return ``sample`` without its log-probs, which are not those after its prompt."""
    return replace(sample, log_probs=np.full(len(sample.token_ids), _UNSCORED, np.float32))


def _whole(sample: Sample) -> Ids:
    return np.concatenate([sample.prompt_ids, sample.token_ids])


def _is_chosen(sample: Sample) -> bool:
    return bool(sample.allowed or sample.choices)


def split_chains(samples: Sequence[Sample]) -> Iterator[list[Sample]]:
    """Yield the samples that one request scores; a chosen reply is alone in its request."""
    chain: list[Sample] = []
    for sample in samples:
        if chain:
            before = _whole(chain[-1])
            continues = np.array_equal(sample.prompt_ids[: len(before)], before)
            if not continues or _is_chosen(sample) or _is_chosen(chain[-1]):
                yield chain
                chain = []
        chain.append(sample)
    if chain:
        yield chain


def request_scores(chain: Sequence[Sample]) -> ScoreRequest:
    """Return the request for a chain: its rest, or what a chosen reply was chosen among."""
    first = chain[0]
    if first.choices:
        return first.prompt_ids, [np.array(ids, np.int32) for ids in first.choices]
    if not first.allowed:
        return first.prompt_ids, [_whole(chain[-1])[len(first.prompt_ids) :]]
    return first.prompt_ids, [
        np.append(first.token_ids[:position], token)
        for position, ids in enumerate(first.allowed)
        for token in ids
    ]


def read_scores(chain: Sequence[Sample], scores: Sequence[LogProbs]) -> list[LogProbs]:
    """Return the log-probs of each sample of a chain from the answer to its request."""
    first = chain[0]
    if first.choices:
        return [split_by_token(first.choices, whole_policy(scores, 1.0), first.token_ids)]
    if not first.allowed:
        starts = [len(sample.prompt_ids) - len(first.prompt_ids) for sample in chain]
        return [
            scores[0][start : start + len(sample.token_ids)]
            for start, sample in zip(starts, chain, strict=True)
        ]
    last = np.array([values[-1] for values in scores], np.float32)
    parts = np.split(last, np.cumsum([len(ids) for ids in first.allowed])[:-1])
    restricted = [
        values[np.searchsorted(ids, token)] - np.logaddexp.reduce(values)
        for values, ids, token in zip(parts, first.allowed, first.token_ids, strict=True)
    ]
    return [np.array(restricted, np.float32)]
