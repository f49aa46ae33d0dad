"""Requests for the sampler, and their answers by plain passes over whole texts."""

import numpy as np
import torch
from network_cases import IDS

from pz_agents.models import GenerateRequest
from pz_agents.models.network.candidates import score_whole
from pz_agents.models.sampler.draws import sample

CANDIDATES = [IDS[:3], IDS[:5], IDS[:5], IDS[4:44], IDS[:0], IDS[:1], IDS[[0, 9, 9]]]


def make_requests(lengths, tokens=6, **settings):
    return [
        GenerateRequest(IDS[:length], tokens, seed=row - 3, **settings)
        for row, length in enumerate(lengths)
    ]


@torch.no_grad()
def plain_reply(model, request):
    """Return the tokens and log-probs of a reply, with a whole pass for each token."""
    reply, network = model._open_reply(request), model.network
    while not reply.finish:
        ids = torch.tensor([[*request.prompt_ids, *reply.tokens]], device=network.device)
        (tokens,), (log_probs,) = sample(network(ids, use_cache=False).logits[:, -1], [reply])
        reply.extend(tokens, log_probs)
    return reply.tokens, reply.log_probs


def assert_plain(model, requests):
    """Check that the model's replies are those of plain passes, and return them."""
    completions = model.generate(requests)
    for request, completion in zip(requests, completions, strict=True):
        tokens, log_probs = plain_reply(model, request)
        assert completion.token_ids.tolist() == tokens
        np.testing.assert_allclose(completion.log_probs, log_probs, atol=1e-4)
    return completions


def assert_scores(model, requests):
    for request, scores in zip(requests, model.score_batch(requests), strict=True):
        for found, expected in zip(scores, score_whole(model.network, *request), strict=True):
            np.testing.assert_allclose(found, expected, atol=1e-4)


def count_passes(model):
    """Return a list that gets the number of tokens in each pass of the model's runner."""
    runner, counts = model._find_sampler().runner, []
    read, read_forest = runner.read, runner.read_forest

    def count_pass(batch, **options):
        counts.append(len(batch.ids))
        return read(batch, **options)

    def count_nodes(texts, forest, **options):
        counts.append(len(forest.ids))
        return read_forest(texts, forest, **options)

    runner.read, runner.read_forest = count_pass, count_nodes
    return counts
