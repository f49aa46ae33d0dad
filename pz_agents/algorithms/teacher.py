"""The teacher of ``distill``: its tokenizer where episodes are played, its weights in the trainer.

``grade`` scores all replies of a step in one call, and gives the teacher's whole distribution where
an exact KL can be taken.
"""

import json
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import Any, NamedTuple

import numpy as np
import torch
from numpy.typing import NDArray
from torch import Tensor

from pz_agents.algorithms.targets import (
    IMPOSSIBLE,
    CommandTarget,
    Target,
    TokenTarget,
    VocabularyTarget,
)
from pz_agents.models import KINDS, check_model, open_model, parse_name
from pz_agents.models._choices import Choices, whole_policy
from pz_agents.models._scoring import score_batch
from pz_agents.models.chat.template_arguments import split_arguments
from pz_agents.models.network.architecture import context_of, head_is_plain, logits_at, states_at
from pz_agents.models.protocol import ChatModel, LanguageModel
from pz_agents.prompting._rescoring import read_scores, request_scores, rescore, split_chains
from pz_agents.types import LogProbs, Sample

_TOKENIZER_PARTS = ("model", "added_tokens", "normalizer", "pre_tokenizer")


class Reply(NamedTuple):
    """A reply that is to be graded.

    own: as the student sampled it.
    translated: with the teacher's prompt, and in its tokens.
    commands: the student's tokens for each of ``translated.choices``.
    shares_tokens: both have one tokenizer.
    """

    own: Sample
    translated: Sample
    commands: Choices
    shares_tokens: bool


class Grade(NamedTuple):
    """log q [N] of a reply's tokens, or [1] of all; and q itself, where an exact KL is possible."""

    log_probs: LogProbs
    target: Target | None = None


def load_tokens(spec: str) -> LanguageModel:
    """Return what writes the prompts of the model ``spec``; local weights are not loaded."""
    from transformers import AutoConfig

    from pz_agents.models.vllm import EngineSettings
    from pz_agents.models.weights.loading import base_folder, read_tokenizer

    spec, context = spec.removeprefix("supervised:"), None
    if spec.startswith("vllm:"):
        spec, settings = parse_name(spec, EngineSettings)
        context = settings.context
    if spec.partition(":")[0] in KINDS:
        return open_model(spec)
    folder = check_model(spec)
    chat = read_tokenizer(folder, split_arguments(spec)[1])
    config = AutoConfig.from_pretrained(base_folder(folder, weights=False))
    longest = context_of(config, chat.tokenizer)
    tokens: Any = ChatModel(spec, chat)
    tokens.max_context = min(longest, context or longest)
    model: LanguageModel = tokens
    return model


def have_one_tokenizer(first: LanguageModel, second: LanguageModel) -> bool:
    """Return whether two models have the same tokens, split text alike and end a reply alike."""
    one, other = _describe_tokenizer(first), _describe_tokenizer(second)
    return one is not None and one == other and first.end_of_turn_id == second.end_of_turn_id


def _describe_tokenizer(model: LanguageModel) -> object:
    """Return all that decides the ids of a text; None where that cannot be seen."""
    chat = getattr(model, "chat_tokenizer", None) or getattr(model, "_chat", None)
    tokenizer = getattr(chat, "tokenizer", None)
    if tokenizer is None:
        return None
    if not hasattr(tokenizer, "backend_tokenizer"):
        return type(tokenizer), tokenizer.get_vocab()
    whole = json.loads(tokenizer.backend_tokenizer.to_str())
    return [whole.get(part) for part in _TOKENIZER_PARTS]


def grade(teacher: LanguageModel, replies: Sequence[Reply], is_exact: bool) -> list[Grade]:
    """Return the teacher's grade of each reply; with targets only if ``is_exact``."""

    def choose_way(reply: Reply) -> Any:
        if is_exact and (reply.own.choices or reply.own.allowed):
            return _grade_commands
        is_visible = is_exact and reply.shares_tokens and hasattr(teacher, "network")
        return _grade_vocabulary if is_visible else _grade_samples

    ways = [choose_way(reply) for reply in replies]
    graded = {
        way: iter(
            way(teacher, [item for item, own in zip(replies, ways, strict=True) if own is way])
        )
        for way in dict.fromkeys(ways)
    }
    return [next(graded[way]) for way in ways]


def _grade_samples(teacher: LanguageModel, replies: Sequence[Reply]) -> list[Grade]:
    samples = rescore(teacher, [replace(reply.translated, masks=()) for reply in replies])
    return [
        Grade(sample.log_probs if reply.shares_tokens else sample.log_probs.sum(keepdims=True))
        for reply, sample in zip(replies, samples, strict=True)
    ]


def _grade_commands(teacher: LanguageModel, replies: Sequence[Reply]) -> list[Grade]:
    """Return grades of replies that were chosen among commands, whole or token by token."""
    samples = [reply.translated for reply in replies]
    # The rollouts of a task ask the same until they part.
    keys = [(s.prompt_ids.tobytes(), s.choices or s.token_ids.tobytes()) for s in samples]
    distinct = dict(zip(keys, samples, strict=True))
    answers = score_batch(teacher, [request_scores([sample]) for sample in distinct.values()])
    scored = dict(zip(distinct, answers, strict=True))
    grades = []
    for reply, key in zip(replies, keys, strict=True):
        scores, own = scored[key], reply.own
        target: Target
        if own.choices:
            target = CommandTarget(whole_policy(scores, 1.0).astype(np.float32))
        elif reply.shares_tokens:
            target = _normalize(own, np.array([values[-1] for values in scores]))
        else:
            target = _normalize(own, _sum_by_token(reply, whole_policy(scores, 1.0)))
        (log_probs,) = read_scores([reply.translated], scores)
        grades.append(Grade(log_probs.sum(keepdims=True), target))
    return grades


def _sum_by_token(reply: Reply, policy: NDArray[np.float64]) -> NDArray[np.float64]:
    """Return log q of the commands that go on with each allowed token, position by position."""
    tokens = tuple(reply.own.token_ids.tolist())
    starts = [(*tokens[:n], t) for n, ids in enumerate(reply.own.allowed) for t in ids.tolist()]
    begins = [[ids[: len(start)] == start for ids in reply.commands] for start in starts]
    listed = policy[: len(reply.commands)]
    masses: NDArray[np.float64] = np.logaddexp.reduce(np.where(begins, listed, IMPOSSIBLE), axis=1)
    return masses


def _normalize(sample: Sample, scores: NDArray[Any]) -> TokenTarget:
    """Return the softmax at each position, from the ``scores`` of all allowed tokens in order."""
    counts = np.array([len(ids) for ids in sample.allowed])
    is_listed = np.arange(counts.max()) < counts[:, None]
    ids, values = np.full(is_listed.shape, -1, np.int64), np.full(is_listed.shape, IMPOSSIBLE)
    ids[is_listed], values[is_listed] = np.concatenate(sample.allowed), scores
    log_probs = values - np.logaddexp.reduce(values, axis=1, keepdims=True)
    rest = np.full(len(counts), IMPOSSIBLE, np.float32)
    return TokenTarget(ids, log_probs.astype(np.float32), rest)


@torch.no_grad()
def _grade_vocabulary(teacher: Any, replies: Sequence[Reply]) -> list[Grade]:
    """Return grades of free replies, from one pass for each conversation."""
    network = teacher.network
    is_plain = head_is_plain(network)
    layer = network.get_output_embeddings() if is_plain else torch.nn.Identity()
    head = partial(_apply_head, layer, network.device)
    grades = []
    for chain in split_chains([reply.translated for reply in replies]):
        ids = np.concatenate([chain[-1].prompt_ids, chain[-1].token_ids])
        columns = [len(s.prompt_ids) - 1 + np.arange(len(s.token_ids)) for s in chain]
        where = 0, torch.from_numpy(np.concatenate(columns)).to(network.device)
        inputs = torch.from_numpy(ids).long()[None].to(network.device)
        states = (states_at if is_plain else logits_at)(network, where, input_ids=inputs).cpu()
        for sample, own in zip(chain, torch.split(states, [*map(len, columns)]), strict=True):
            target = VocabularyTarget(own, head, teacher.vocabulary)
            log_probs = _pick_tokens(target, sample)
            # Without a plain head the states are the logits, which are too large to keep.
            grades.append(Grade(log_probs, target if is_plain else target.shorten()))
    return grades


@torch.no_grad()
def _apply_head(layer: torch.nn.Module, device: torch.device, states: Tensor) -> Tensor:
    with torch.autocast(device.type, enabled=False):
        logits: Tensor = layer(states.to(device))
    return logits.float().log_softmax(-1)


def _pick_tokens(target: VocabularyTarget, sample: Sample) -> LogProbs:
    tokens = iter(sample.token_ids.tolist())
    picked = [part[range(len(part)), [next(tokens) for _ in part]] for part in target.chunks()]
    return torch.cat(picked).cpu().numpy()
