"""Samples the commands of a state without a list anew in every turn (`language.propose=sample`).

The root's actions are the distinct answers of the greedy reply and of `language.proposals` samples.
Their frequencies are the prior, as in Sampled MuZero. Each reply keeps its thought, for the
advantage head to read and for the model to learn. Unlike ``proposals.py``, it remembers nothing.
"""

from collections.abc import Sequence
from dataclasses import replace
from itertools import islice

import numpy as np

from pz_agents.acting.root_prior import ActionScores, PriorInput, Samples
from pz_agents.models.protocol import Completion, GenerateRequest
from pz_agents.priors.language import LanguagePrior, Proposals
from pz_agents.priors.remarks import drop_remark, with_bare_forms
from pz_agents.search.mcts import entropy
from pz_agents.search.tree import Floats

GREEDY_VOTE = 1.5
"""The greedy reply counts a little more than a sample, so that it decides a tie."""

BARE_VOTE = 0.5
"""The vote of a listed proposal without what may be a remark, relative to that with it."""

_FAILED = ActionScores(statistics={"ok": 0.0, "sampled": 1.0})


class SamplingPrior:
    """Scores listed commands with ``prior``, and lets it write where there are none."""

    def __init__(self, prior: LanguagePrior) -> None:
        self._prior, self.settings = prior, prior.settings

    def score_actions(self, moments: Sequence[PriorInput]) -> list[ActionScores]:
        """Return each state's scores; those of a state without commands have ``samples``."""
        listed = [prior_input for prior_input in moments if prior_input.commands]
        unlisted = [prior_input for prior_input in moments if not prior_input.commands]
        scored = iter(self._prior.score_actions(listed) if listed else ())
        sampled = iter(self._sample(unlisted) if unlisted else ())
        return [next(scored if prior_input.commands else sampled) for prior_input in moments]

    def _sample(self, prior_inputs: Sequence[PriorInput]) -> list[ActionScores]:
        prior = self._prior
        if prior.settings.ranks or type(prior).propose is not LanguagePrior.propose:
            return list(map(_score_proposals, prior.propose(prior_inputs)))
        groups = list(map(self._make_requests, prior_inputs))
        replies = iter(prior._generate_each([request for group in groups for request in group]))
        return [
            self._count_votes(prior_input, group, list(islice(replies, len(group))))
            for prior_input, group in zip(prior_inputs, groups, strict=True)
        ]

    def _make_requests(self, prior_input: PriorInput) -> list[GenerateRequest]:
        """Return the greedy request and the sampling ones; none if no prompt fits."""
        prior = self._prior
        request = prior._catch(prior._request_proposal, prior_input)
        if request is None:
            return []
        seeds = [
            prior._request_seed(prior_input, number) for number in range(prior.settings.proposals)
        ]
        return [replace(request, temperature=0.0), *(replace(request, seed=seed) for seed in seeds)]

    def _count_votes(
        self,
        prior_input: PriorInput,
        requests: list[GenerateRequest],
        replies: list[Completion | None],
    ) -> ActionScores:
        answers: dict[Completion, str] = {}
        for request, reply in zip(requests, replies, strict=True):
            if reply and (text := self._prior._whole_text(request, reply)):
                written = self._prior._read_proposals(text, prior_input)
                if written and written[0].strip():
                    answers[reply] = " ".join(written[0].split())
        cut = sum(reply.finish == "length" for reply in replies if reply) / max(len(replies), 1)
        if not answers:
            return ActionScores(statistics={**_FAILED.statistics, "cut": cut})
        commands = tuple(dict.fromkeys(answers.values()))
        samples = Samples(
            commands,
            replies=tuple(reply.token_ids for reply in answers),
            owners=tuple(map(commands.index, answers.values())),
            log_probs=tuple(float(reply.log_probs.sum()) for reply in answers),
            has_greedy=replies[0] in answers,
        )
        votes = [GREEDY_VOTE if reply is replies[0] else 1.0 for reply in answers]
        shown = "\n".join(dict.fromkeys(reply.text.strip() for reply in answers))
        scores = _score_votes(samples, np.bincount(samples.owners, votes).astype(float), shown)
        statistics = {**scores.statistics, "cut": cut}
        return replace(scores, prefix_ids=requests[0].prompt_ids, statistics=statistics)


def _score_proposals(proposals: Proposals) -> ActionScores:
    if not proposals.weights:
        return _FAILED
    votes: dict[str, float] = {}
    for command, weight in with_bare_forms(proposals.weights.items(), listed=()):
        votes[command] = votes.get(command, 0.0) + weight
    for command, weight in list(votes.items()):
        while (bare := drop_remark(command)) != command:
            votes.setdefault(bare, BARE_VOTE * weight)
            command = bare
    return _score_votes(Samples(tuple(votes)), np.array(list(votes.values())), proposals.reply)


def _score_votes(samples: Samples, votes: Floats, reply: str) -> ActionScores:
    shares = votes / votes.sum()
    statistics = {"ok": 1.0, "sampled": 1.0, "entropy": entropy(shares)}
    return ActionScores(np.log(shares), statistics=statistics, reply=reply, samples=samples)
