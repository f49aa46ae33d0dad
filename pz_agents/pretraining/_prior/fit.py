"""Trains a model to score the right commands of lessons above the wrong ones.

loss = -log P(a right command | the listed ones) - 0.2 log P(the right command's tokens). A
command's score is the sum of its tokens' log-probs, as with ``language.reduction=sum``. The second
term keeps the single tokens' probabilities meaningful, which ``priorzero-ppo`` samples from.
"""

import math
import re
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from typing import Any, NamedTuple

import numpy as np
import torch

from pz_agents.acting.root_prior import PriorInput
from pz_agents.models._cpu import uses_bfloat16
from pz_agents.models._trie_scores import Arithmetic, candidate_log_probs
from pz_agents.pretraining._prior.lessons import Lesson
from pz_agents.pretraining._prior.recipe import PriorRecipe
from pz_agents.priors.language import LanguagePrior
from pz_agents.types import Ids
from pz_envs.seeding import generator

_WRITING_WEIGHT = 0.2
_WEIGHT_DECAY = 0.1
_WARMUP_UPDATES = 20
_LOG_EVERY = 25
_SORTED_BATCHES = 16
"""So many batches are sorted by length together, so that each has little padding."""

_COMPASS = (
    *("north", "northeast", "east", "southeast"),
    *("south", "southwest", "west", "northwest"),
)
_DIRECTION = re.compile(rf"\b({'|'.join(_COMPASS)})\b", re.IGNORECASE)


class Example(NamedTuple):
    """A lesson in token ids.

    candidates: the right commands, then those of the wrong ones that were drawn.
    right: how many are right.
    boost: is added to a wrong command's score, to stand for those that were not drawn.
    """

    prefix: Ids
    candidates: list[Ids]
    right: int
    boost: float


def fit_prior(
    network: Any,
    prior: LanguagePrior,
    lessons: Sequence[Lesson],
    recipe: PriorRecipe,
    say: Callable[[str], None],
) -> None:
    """Train the weights of ``network`` that take a gradient; ``prior`` writes the prompts."""
    weights = [weight for weight in network.parameters() if weight.requires_grad]
    optimizer = torch.optim.AdamW(weights, betas=(0.9, 0.98), weight_decay=_WEIGHT_DECAY)
    autocast = torch.bfloat16 if uses_bfloat16(recipe.precision) else None
    count = math.ceil(recipe.epochs * len(lessons))
    updates = math.ceil(count / recipe.batch)
    say(f"{sum(map(torch.numel, weights)):,} weights learn from {len(lessons):,} lessons")
    losses: list[float] = []
    started = time.process_time()
    for update, batch in enumerate(_draw_batches(prior, lessons, count, recipe)):
        scale = min((update + 1) / _WARMUP_UPDATES, 1.0) * (1 - update / updates)
        optimizer.param_groups[0]["lr"] = recipe.learning_rate * scale
        prefixes, groups = [row.prefix for row in batch], [row.candidates for row in batch]
        log_probs, owners = candidate_log_probs(network, prefixes, groups, Arithmetic(autocast))
        sizes = [len(row.candidates) for row in batch]
        scores = log_probs.new_zeros(sum(sizes)).index_add(0, owners, log_probs)
        loss = torch.stack([*map(ranking_loss, scores.split_with_sizes(sizes), batch)]).mean()
        torch.autograd.backward(loss)
        torch.nn.utils.clip_grad_norm_(weights, 1.0)
        optimizer.step()
        optimizer.zero_grad()
        losses.append(loss.item())
        if len(losses) % _LOG_EVERY == 0 or len(losses) == updates:
            recent, seconds = np.mean(losses[-_LOG_EVERY:]), time.process_time() - started
            say(f"update {len(losses)}/{updates}, loss {recent:.3f}, {seconds:.0f} CPU-s")


def ranking_loss(scores: torch.Tensor, example: Example) -> torch.Tensor:
    """Return the loss of one example, given the scores [A] of its candidates."""
    right = scores[: example.right].logsumexp(0)
    wrong = scores[example.right :].logsumexp(0) + example.boost
    return torch.logaddexp(right, wrong) - (1 + _WRITING_WEIGHT) * right


def turn_compass(state: PriorInput, quarters: int, mirrored: bool) -> PriorInput:
    """Return the state of a game whose map is mirrored from west to east, then turned clockwise.

    The model then cannot learn maps by heart, and learns sooner which direction leads back.
    """

    def turn_word(match: re.Match[str]) -> str:
        index = _COMPASS.index(match[0].lower())
        word = _COMPASS[((-index if mirrored else index) + 2 * quarters) % len(_COMPASS)]
        return word if match[0].islower() else word.capitalize()

    def turn_text(text: str) -> str:
        return _DIRECTION.sub(turn_word, text)

    return replace(
        state,
        observation=turn_text(state.observation),
        commands=tuple(map(turn_text, state.commands)),
        history=tuple(
            (turn_text(observation), turn_text(command), reward)
            for observation, command, reward in state.history
        ),
    )


def _draw_batches(
    prior: LanguagePrior, lessons: Sequence[Lesson], count: int, recipe: PriorRecipe
) -> Iterator[list[Example]]:
    """Yield ``count`` examples in batches; no lesson comes twice in an epoch."""
    random = generator(recipe.seed, "prior lessons")
    epochs = [random.permutation(len(lessons)) for _ in range(math.ceil(recipe.epochs))]
    order, pool = np.concatenate(epochs)[:count], _SORTED_BATCHES * recipe.batch
    for first in range(0, count, pool):
        examples = [
            _draw_example(prior, lessons[index], recipe.wrong_commands, random)
            for index in order[first : first + pool]
        ]
        examples.sort(key=lambda row: len(row.prefix) + sum(len(ids) - 1 for ids in row.candidates))
        for start in random.permutation(np.arange(0, len(examples), recipe.batch)):
            yield examples[start : start + recipe.batch]


def _draw_example(
    prior: LanguagePrior, lesson: Lesson, most_wrong: int, random: np.random.Generator
) -> Example:
    state = turn_compass(lesson.state, int(random.integers(4)), bool(random.integers(2)))
    wrong = [index for index in range(len(state.commands)) if index not in lesson.right]
    drawn = random.permutation(wrong)[:most_wrong]
    candidates = prior.candidates([state.commands[index] for index in (*lesson.right, *drawn)])
    boost = math.log(len(wrong) / len(drawn))
    return Example(prior.prefix(state), candidates, len(lesson.right), boost)
