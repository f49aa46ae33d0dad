"""Gives the sampler's torch runner its fast parts on a card, each after it has proved itself."""

from functools import partial
from typing import Any

import numpy as np
import torch
from torch import Tensor

from pz_agents.models import _gpu
from pz_agents.models._gpu.compiling import configure_compiler, run_layer
from pz_agents.models._gpu.draw import draw
from pz_agents.models._gpu.graphs import GraphDecoder
from pz_agents.models._gpu.paged import TritonKernel
from pz_agents.models._scoring import PREFIX_BYTES
from pz_agents.models._trie_scores import Arithmetic, candidate_log_probs
from pz_agents.models.network.architecture import dense_layers, some_ids
from pz_agents.models.protocol import GenerateRequest
from pz_agents.models.sampler import draws
from pz_agents.models.sampler.attention import PlainKernel
from pz_agents.models.sampler.replies import Reply
from pz_agents.models.sampler.scheduler import Sampler
from pz_agents.models.sampler.torch_runner import TorchRunner

_EXACT_GAP, _ROUNDED_GAP = 1e-3, 0.1
"""Nats a token by which fast and plain kernels may differ, in float32 and in 16 bits."""

_PROMPT_TOKENS, _REPLY_TOKENS = (83, 60, 37), 9


def speed_up(runner: TorchRunner, network: Any) -> None:
    """Set the fused draw, Triton's attention, compiled layers and CUDA graphs, where they work."""
    most = _EXACT_GAP if runner.dtype is torch.float32 else _ROUNDED_GAP
    prove = partial(_gpu.prove, measure_error=partial(measure_gap, runner, network), most=most)
    if _gpu.prove("The sampler's fused draws", partial(_compare_draws, runner.device), _EXACT_GAP):
        runner.draw = draw
    runner.make_kernel = TritonKernel.of
    if not prove("The sampler's attention kernels"):
        runner.make_kernel = PlainKernel
        return
    if _gpu.is_worth_compiling(network):
        compile_layers(runner)
        if not prove("The sampler's compiled layers"):
            for layer in dense_layers(runner.twin.body):
                del layer.forward
    runner.decoder = GraphDecoder(runner)
    if not prove("The sampler's CUDA graphs"):
        runner.decoder = None


def compile_layers(runner: TorchRunner) -> None:
    """Let the runner's decoder layers run compiled."""
    for layer in dense_layers(runner.twin.body):
        layer.forward = partial(_run_layer, layer)


def measure_gap(runner: TorchRunner, network: Any) -> float:
    """Return the mean gap in nats to the learner's plain pass, of sampling or of scoring."""
    ids = some_ids(network, max(_PROMPT_TOKENS)).cpu().numpy().astype(np.int32)
    prompts = [ids[:length] for length in _PROMPT_TOKENS]
    replies = [Reply(GenerateRequest(ids, _REPLY_TOKENS, len(ids))) for ids in prompts]
    sampler = Sampler(runner, PREFIX_BYTES)
    sampler.generate(replies)
    tokens = [np.array(reply.tokens, np.int32) for reply in replies]
    scored = sampler.score([(ids, tokens) for ids in prompts], layers=False)
    scores = np.array([states.log_probs for states in scored])
    runner.allocate(0)
    with torch.no_grad():
        lists = [tokens] * len(prompts)
        plain, _ = candidate_log_probs(network, prompts, lists, Arithmetic(runner.autocast))
    expected = plain.cpu().numpy().reshape(scores.shape)
    sampled = np.array([reply.log_probs for reply in replies]) - expected.diagonal().T
    return float(np.max([np.abs(sampled).mean(), np.abs(scores - expected).mean()]))


def _compare_draws(device: torch.device) -> float:
    """Return how far the tokens and log-probs of the two draws are apart."""
    logits = torch.randn(8, 5000, generator=torch.Generator().manual_seed(0))
    inputs = (logits, torch.arange(-4, 4), torch.arange(8), torch.linspace(0, 2, 8))
    fast, plain = (each(*(part.to(device) for part in inputs)) for each in (draw, draws.draw))
    return float((torch.stack(fast) - torch.stack(plain)).abs().max())


def _run_layer(layer: Any, hidden: Tensor, *args: Any, **kwargs: Any) -> Any:
    if hidden.shape[1] == 1:  # this length would be compiled anew
        return type(layer).forward(layer, hidden, *args, **kwargs)
    with configure_compiler():
        return run_layer(layer, hidden, *args, **kwargs)
