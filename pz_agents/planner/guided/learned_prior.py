"""A learned prior: a small head on the frozen vectors of a pretrained model.

    logit(a) = u . relu(W x_a) + v . (U x_a * V mean_b x_b)

x_a is the vector of a command behind the instruction (``priors/encoder.py``), and the mean is over
the state's list. The head is fitted by cross-entropy to the best episodes that the search has
played, without their loops and detours. It sees no demonstration. Before its first lesson it is
uniform.
"""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from itertools import chain
from pathlib import Path
from pickle import UnpicklingError
from typing import Any, NamedTuple

import numpy as np
import torch
from torch import Tensor, nn

from pz_agents.acting.collector import Played
from pz_agents.acting.root_prior import ActionScores, LearningPrior, PriorInput
from pz_agents.planner.lessons import SelfImitation, measure_merit
from pz_agents.planner.policy_head import log_softmax_by_state
from pz_agents.planner.reader.memory import State
from pz_agents.planner.reader.tokens import join_tokens
from pz_agents.planner.replay import Episode
from pz_agents.priors.encoder import Pair, TextEncoder
from pz_agents.priors.language import LanguageSettings
from pz_agents.priors.settings import RANDOM_WEIGHTS
from pz_agents.search.mcts import entropy, softmax
from pz_agents.training._run_files import read_tensors, write_tensors
from pz_envs.errors import DataError

_HIDDEN, _DROPOUT = 64, 0.3
_LEARNING_RATE, _WEIGHT_DECAY = 2e-3, 0.1
_UPDATES, _BATCH = 24, 48
_MIN_DEVIATION = 0.05
_MOST_REMEMBERED = 2**16

_HEAD, _LEARNER = "prior_head.pt", "prior_learner.pt"
_SITUATION = "reads_situation"


class Question(NamedTuple):
    """What the head reads of a state."""

    context: str
    commands: tuple[str, ...]


def episode_of(played: Played) -> Episode:
    """Return a collected episode as the learned prior reads it."""
    prior_inputs = [position.prior_input for position in played.positions]
    commands = [
        position.prior_input.commands[position.commands.index(choice.command)]
        for position, choice in zip(played.positions, played.choices, strict=False)
    ]
    # A game without a score tells only the sum of its rewards.
    rewards = played.rewards if any(played.rewards) else (*played.rewards[1:], played.reward)
    return Episode(
        prior_inputs[0].instruction,
        [prior_input.observation for prior_input in prior_inputs],
        [prior_input.commands for prior_input in prior_inputs],
        commands,
        [*rewards],
        won=bool(played.success),
    )


def has_situation_head(policy: Path) -> bool:
    """Return whether the head in a policy's folder is that of a ``SituationPrior``.

    Raises:
        DataError: the policy has no head.
    """
    with _reading(policy):
        return bool(read_tensors(policy / _HEAD).get(_SITUATION))


@contextmanager
def _reading(policy: Path) -> Iterator[None]:
    try:
        yield
    except (OSError, EOFError, KeyError, RuntimeError, UnpicklingError) as error:
        raise DataError(f"{policy / _HEAD} is missing or damaged") from error


class _Head(nn.Module):
    """Standardizes the vectors, and scores each beside the mean of its list."""

    centre: Tensor
    deviation: Tensor

    def __init__(self, width: int) -> None:
        super().__init__()
        self.register_buffer("centre", torch.zeros(width))
        self.register_buffer("deviation", torch.ones(width))
        self.hidden = nn.Linear(width, 3 * _HIDDEN)
        self.out = nn.Linear(2 * _HIDDEN, 1, bias=False)
        nn.init.zeros_(self.out.weight)

    def forward(self, batch: _Batch, kept: Tensor | float = 1.0) -> Tensor:
        """Return log-probs [C]; ``kept`` [H] is the mask of dropout."""
        hidden = self.hidden((batch.vectors - self.centre) * (kept / self.deviation))
        own, paired, shared = hidden.index_select(0, batch.rows).chunk(3, 1)
        counts = torch.bincount(batch.owners)[:, None]
        means = torch.zeros(len(counts), _HIDDEN).index_add(0, batch.owners, shared) / counts
        features = torch.cat([own.relu(), paired * means.index_select(0, batch.owners)], 1)
        logits = self.out(features)[:, 0]
        return log_softmax_by_state(logits, batch.owners, torch.ones_like(logits))


class _Batch(NamedTuple):
    """The distinct vectors [N, H] of C commands, with each command's row and its state [C]."""

    vectors: Tensor
    rows: Tensor
    owners: Tensor


class LearnedPrior(LearningPrior):
    """The prior of ``language.kind=learned``: a ``RootPrior``, and the planner's ``TextPrior``.

    Raises:
        ModelError: the model's weights are not on this machine.
    """

    reads_situation = False
    _most_lessons = _most_new_lessons = 8192

    def __init__(self, settings: LanguageSettings) -> None:
        history = settings.history if self.reads_situation else 0
        self.settings = settings.model_copy(update={"history": history, "history_jump": 1})
        self._encode = TextEncoder(
            settings.model,
            random_weights=settings.kind == RANDOM_WEIGHTS,
            uses_cache=not self.reads_situation,
        )
        self._head: _Head | None = None
        self._optimizer: torch.optim.Optimizer | None = None
        self._lessons: list[tuple[Question, int]] = []
        self._returns: list[float] = []
        self._remembered: dict[Question, Tensor] = {}

    def __call__(self, states: Sequence[State], lists: Sequence[Sequence[str]]) -> Tensor:
        """Return the log-probs [C] of the commands of the planner's states."""
        contexts = {key: join_tokens(key) for key in {state.instruction for state in states}}
        pairs = zip(states, lists, strict=True)
        return torch.cat(self._ask([Question(contexts[s.instruction], (*c,)) for s, c in pairs]))

    def score_actions(self, moments: Sequence[PriorInput]) -> list[ActionScores]:
        """Return the log-probs of each state's commands."""
        rows = self._ask(
            [Question(self._read(prior_input), prior_input.commands) for prior_input in moments]
        )
        return [
            ActionScores(scores, statistics={"ok": 1.0, "entropy": entropy(softmax(scores))})
            for scores in (row.double().numpy() for row in rows)
        ]

    def clear_caches(self) -> None:
        """Forget the log-probs, whose last bits depend on the batch that they were computed in."""
        self._remembered.clear()

    def observe(self, episodes: Sequence[Played], rng: np.random.Generator) -> dict[str, float]:
        """Learn from a step's episodes of the tree search."""
        converted = list(map(episode_of, episodes))
        return self.learn(converted, [episode.instruction for episode in converted], rng)

    def learn(
        self, episodes: Sequence[Episode], contexts: Sequence[str], random: np.random.Generator
    ) -> dict[str, float]:
        """Add the lessons of the best of a step's episodes, fit all lessons and return metrics.

        Args:
            episodes: those that were just played.
            contexts: what the commands of each are read behind.
            random: draws the head's first weights, batches and dropout.
        """
        if not episodes:
            return {}
        self._returns += map(measure_merit, episodes)
        # A command that informs is no loop, whether or not the game needs memory.
        imitation = SelfImitation(episodes, remembers=True, returns=self._returns)
        new: list[tuple[Question, int]] = []
        for episode, context in zip(episodes, contexts, strict=True):
            for turn, best in imitation.select_targets(episode).items():
                if len(commands := tuple(episode.lists[turn])) > 1:
                    question = Question(self._read_turn(context, episode, turn), commands)
                    new.append((question, commands.index(best)))
        if len(new) > self._most_new_lessons:
            new = [new[row] for row in random.permutation(len(new))[: self._most_new_lessons]]
        self._lessons += new
        del self._lessons[: -self._most_lessons], self._returns[: -self._most_lessons]
        if not self._lessons:
            return {}
        if self._head is None:
            vectors = self._batch([question for question, _ in self._lessons]).vectors
            head = self._build(vectors.shape[1], int(random.integers(2**31)))
            head.centre = vectors.mean(0)
            head.deviation = vectors.std(0).clamp(min=_MIN_DEVIATION)
        losses = [self._update(random) for _ in range(_UPDATES)]
        self.clear_caches()
        return {"train/prior_loss": sum(losses) / _UPDATES}

    def save(self, folder: Path) -> None:
        """Write the head into a checkpoint's policy, and beside that what it learns from."""
        state: dict[str, Any] = {
            "lessons": [(*question, best) for question, best in self._lessons],
            "returns": self._returns,
            "optimizer": self._optimizer and self._optimizer.state_dict(),
        }
        write_tensors(folder / _LEARNER, state)
        weights = self._head.state_dict() if self._head else {}
        head = {"encoder": self._encode.name, "head": weights, _SITUATION: self.reads_situation}
        write_tensors(folder / "policy" / _HEAD, head)

    def load_policy(self, policy: Path) -> None:
        """Read the head.

        Raises:
            DataError: the policy has none.
        """
        with _reading(policy):
            if weights := read_tensors(policy / _HEAD)["head"]:
                self._build(len(weights["centre"]), 0).load_state_dict(weights)

    def start_from(self, policy: Path) -> None:
        """Take over the head of another run's policy, if it has one that reads the same."""
        if not (policy / _HEAD).is_file() or has_situation_head(policy) != self.reads_situation:
            return
        if read_tensors(policy / _HEAD)["encoder"] == self._encode.name:
            self.load_policy(policy)

    def load(self, folder: Path) -> None:
        """Go on from ``save``."""
        self.load_policy(folder / "policy")
        state = read_tensors(folder / _LEARNER)
        self._lessons = [(Question(*question), best) for *question, best in state["lessons"]]
        self._returns = state["returns"]
        if self._optimizer:
            self._optimizer.load_state_dict(state["optimizer"])

    def _read(self, prior_input: PriorInput) -> str:
        """Return what a state's commands are read behind."""
        return prior_input.instruction

    def _read_turn(self, instruction: str, episode: Episode, turn: int) -> str:
        """Return what ``_read`` has returned in a turn of a finished episode."""
        return instruction

    def _build(self, width: int, seed: int) -> _Head:
        with torch.random.fork_rng(devices=[]):
            torch.manual_seed(seed)
            head = self._head = _Head(width)
        self._optimizer = torch.optim.AdamW(
            head.parameters(), _LEARNING_RATE, weight_decay=_WEIGHT_DECAY, fused=True
        )
        return head

    def _update(self, random: np.random.Generator) -> float:
        assert self._head is not None
        assert self._optimizer is not None
        drawn = [self._lessons[row] for row in random.integers(len(self._lessons), size=_BATCH)]
        batch = self._batch([question for question, _ in drawn])
        kept = (random.random(batch.vectors.shape[1], np.float32) > _DROPOUT) / (1 - _DROPOUT)
        starts = np.cumsum([0, *(len(question.commands) for question, _ in drawn[:-1])])
        log_probs = self._head(batch, torch.from_numpy(kept).float())
        loss = -log_probs[starts + [best for _, best in drawn]].mean()
        self._optimizer.zero_grad()
        loss.backward()
        self._optimizer.step()
        return float(loss.item())

    def _ask(self, questions: Sequence[Question]) -> list[Tensor]:
        """Return the log-probs [A] of each question's commands."""
        if self._head is None:
            return [torch.zeros(len(question.commands)) for question in questions]
        if len(self._remembered) > _MOST_REMEMBERED:
            self.clear_caches()
        if new := [key for key in dict.fromkeys(questions) if key not in self._remembered]:
            with torch.no_grad():
                rows = self._head(self._batch(new)).split([len(key.commands) for key in new])
            self._remembered.update(zip(new, rows, strict=True))
        return [self._remembered[question] for question in questions]

    def _batch(self, questions: Sequence[Question]) -> _Batch:
        numbers: dict[Pair, int] = {}
        pairs = (((context, command) for command in listed) for context, listed in questions)
        rows = [numbers.setdefault(pair, len(numbers)) for pair in chain.from_iterable(pairs)]
        sizes = torch.tensor([len(question.commands) for question in questions])
        vectors = torch.from_numpy(self._encode([*numbers]))
        return _Batch(vectors, torch.tensor(rows), torch.repeat_interleave(sizes))


def as_text_prior(prior: object) -> LearnedPrior | None:
    """Return ``prior`` if it is a head that reads no situation, so imagined states may ask it."""
    return prior if isinstance(prior, LearnedPrior) and not prior.reads_situation else None
