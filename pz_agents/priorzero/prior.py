"""A prior: what a language model thinks of a state's commands, asked at the root of every search.

How it is asked: before each search, ``Actor`` gives ``score_actions`` the inputs of all live
episodes and mixes the scores that come back into the roots' policies. What fails has no scores and
is counted, never raised: the search then goes by the world model alone. Where the model is
trained, ``decision`` turns a stored turn into what it learns from.

To add another prior, write a subclass of ``LanguagePrior``, with its own ``score_actions``, and
name it in ``PRIORS`` at the end of this file: ``language.kind`` chooses it there. It may also lie
in a file of its own, which ``kind`` names as ``path/file.py:Name``. The one of ``priorzero-ppo``,
which reads other prompts, is in ``trials.py``.
"""

from __future__ import annotations

import contextlib
import itertools
import logging
import math
import re
import time
from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, Literal, TypeVar

import numpy as np
from numpy.typing import NDArray
from pydantic import Field, field_validator, model_validator

from pz_agents._legacy.priorzero import use_old_judge
from pz_agents._legacy.run_settings import merge_reasoning_into_kind
from pz_agents.config import Settings
from pz_agents.errors import ModelError
from pz_agents.models._scoring import score_batch
from pz_agents.models.protocol import (
    Completion,
    GenerateRequest,
    LanguageModel,
    Message,
    begin_reply,
    close_reply,
    encode_after,
)
from pz_agents.search.planner import entropy, softmax
from pz_agents.search.tree import Floats
from pz_agents.types import Ids, LogProbs
from pz_agents.unizero.root_prior import ActionScores, PriorInput
from pz_envs.catalog import load_object
from pz_envs.seeding import derive_seed

LABEL = "Action:"
"""Stands before a scored command; it belongs to the prefix and is never scored."""

REASONING = "Reasoning:"
"""Stands before the thoughts."""


_FLOOR = 1e-9
"""The share of a command that a ranked list leaves out."""

_MOST_REMEMBERED = 4096

_COMPACT_HISTORY = 3

_COMPACT_CHARS = 400

_THOUGHT_ENDS = ("\n\n", LABEL)

_RANKED = re.compile(r"^\s*(\d+)\s*[.):]\s*(\S.*?)\s*$", re.MULTILINE)

_WORD = re.compile(r"\w+")


_RULES = "You are playing a text adventure, one command a turn."

_ANSWER = f"Reply with one line: `{LABEL}`, then one of the valid actions, word for word."

_THINK = (
    f"First think briefly in one paragraph that begins with `{REASONING}`. Then, on a line of its "
    f"own, write `{LABEL}` and one of the valid actions, word for word."
)

_RANK = (
    "Think step by step about which actions bring the game forward. Then list the {top} best of "
    "the valid actions, the best first, one a line, word for word, in this form:\n"
    "1. action\n2. action\nWrite nothing else."
)


_Result = TypeVar("_Result")

_Root = tuple[Ids, tuple[str, ...], Completion | None]
"""A root's prompt, its commands, and what the model wrote, if it writes."""


_logger = logging.getLogger(__name__)


class LanguageSettings(Settings):
    """Which language model gives the prior, and how it is asked."""

    model: str = "tiny"
    """``tiny``, a folder, a name of the hub; see ``pz_agents.models``."""
    kind: str = "score"
    """``score`` scores every command; ``reason`` does so after the model has thought aloud;
    ``generate`` lets the model write a ranked list; ``path/file.py:Name`` is a prior of yours."""
    reduction: Literal["mean", "sum"] = "mean"
    """A command's score: the mean of its tokens' log-probs, terminator included, or their sum."""
    history: int = Field(default=25, ge=0)
    """Most past turns that the prompt shows; fewer where they do not fit."""
    max_new_tokens: int = Field(default=256, ge=1)
    """Most tokens of a ranked list or of a line of reasoning."""
    top: int = Field(default=5, ge=1)
    """Length of the ranked list that kind ``generate`` asks for."""
    tries: int = Field(default=3, ge=1)
    """Attempts, each with its own seed, before the prior of a state counts as failed."""
    seconds: float = Field(default=30.0, gt=0)
    """No further attempt starts later than this many seconds after the first."""

    @property
    def reasoning(self) -> bool:
        """Whether the model thinks aloud before its commands are scored."""
        return self.kind == "reason"

    @model_validator(mode="before")
    @classmethod
    def _read_reasoning(cls, values: Any) -> Any:
        """Take `reasoning: true` with kind ``score``, as earlier versions had it, as ``reason``."""
        return merge_reasoning_into_kind(values)

    @field_validator("kind")
    @classmethod
    def _check_kind(cls, kind: str) -> str:
        if kind not in PRIORS and ":" not in kind:
            raise ValueError(f"a prior is {', '.join(PRIORS)} or path/file.py:Name")
        return kind


@dataclass(frozen=True, slots=True, eq=False)
class Decision:
    """One stored turn, ready to be learned from; ``LanguagePrior.decision`` makes it.

    prefix_ids: [P] what the model saw. candidates: A of [N_k] ids, terminators included.
    visits: [A] shares or counts of the search's visits; all 0: nothing to imitate here.
    played: place of the command that was played.
    advantage: of playing it: the reward, or z - v.
    ranking: the ids of a ranked list to imitate instead (kind ``generate``); None: the visits.
    """

    prefix_ids: Ids
    candidates: tuple[Ids, ...]
    visits: NDArray[np.floating]
    played: int
    advantage: float
    ranking: Ids | None = None


class LanguagePrior:
    """Scores every command behind one shared prefix (PriorZero, arXiv 2605.12289, 2026).

    It plays with whatever weights the model has now. A plain score is remembered until they change:
    text games come back to their states.
    """

    def __init__(self, model: LanguageModel, settings: LanguageSettings) -> None:
        use_old_judge(self)
        self.model, self.settings = model, settings
        self._writes = settings.reasoning
        self._label = begin_reply(model, LABEL)
        self._closing = model.encode(f"\n{LABEL}")
        self._remembered: dict[tuple[bytes, tuple[str, ...]], Floats] = {}
        self._version = model.version
        self._has_warned = False

    def score_actions(self, moments: Sequence[PriorInput]) -> list[ActionScores]:
        """Return one opinion a moment, in order; a failure is an opinion without scores.

        A failed attempt is made again with another seed, at most `tries` times in all and not
        after `seconds`. Every moment's ``latency`` is its share of the call's time.
        """
        began = time.monotonic()
        opinions = [ActionScores()] * len(moments)
        retries = [0] * len(moments)
        waiting = list(range(len(moments)))
        for attempt in range(self.settings.tries):
            if not waiting or (attempt and time.monotonic() - began > self.settings.seconds):
                break
            answers = self._attempt([moments[number] for number in waiting], attempt)
            for number, answer in zip(waiting, answers, strict=True):
                opinions[number], retries[number] = answer, attempt
            waiting = [number for number in waiting if opinions[number].scores is None]
        latency = (time.monotonic() - began) / max(len(moments), 1)
        judged = []
        for opinion, count in zip(opinions, retries, strict=True):
            statistics = {"cut": 0.0} if self._writes else {}
            statistics |= {"ok": 0.0, "latency": latency, "retries": float(count)}
            if opinion.scores is not None:
                statistics |= {"ok": 1.0, "entropy": entropy(softmax(opinion.scores))}
            judged.append(replace(opinion, statistics={**statistics, **opinion.statistics}))
        return judged

    def prefix(self, moment: PriorInput) -> Ids:
        """Return the ids that ``score_actions`` conditions on without reasoning.

        Raises:
            ModelError: no prompt fits into the model's context.
        """
        room = self._longest(moment.commands) + len(self._label)
        return np.concatenate([self._prompt(moment, room), self._label])

    def candidates(self, commands: Sequence[str]) -> list[Ids]:
        """Return the ids of each command as the model would write it, terminator included.

        With the terminator ``go`` is not the beginning of ``go north``.
        """
        written = encode_after(self.model, LABEL, [f" {command}" for command in commands])
        return [close_reply(self.model, ids) for ids in written]

    def decision(
        self, prefix: Ids, commands: Sequence[str], visits: Floats, played: int, advantage: float
    ) -> Decision:
        """Return a stored turn as ``LanguageLearner.learn`` takes it; see ``Decision``.

        The ``prefix`` is the opinion's, or ``prefix(moment)`` where there was none.
        """
        candidates = tuple(self.candidates(commands))
        return Decision(prefix, candidates, np.asarray(visits), played, advantage)

    def _attempt(self, moments: Sequence[PriorInput], attempt: int) -> list[ActionScores]:
        """Ask once about each moment; what fails has no scores."""
        prompts: dict[int, Ids] = {}
        for number, moment in enumerate(moments):
            ids = self._catch(self._ask, moment)
            if ids is not None:
                prompts[number] = ids
        replies: Sequence[Completion | None] = [None] * len(prompts)
        if self._writes:
            requests = [
                GenerateRequest(
                    ids,
                    self.settings.max_new_tokens,
                    seed=derive_seed(moments[number].seed, "prior", attempt) % 2**31,
                )
                for number, ids in prompts.items()
            ]
            replies = self._catch(self.model.generate, requests) or replies
        roots = {
            number: (ids, moments[number].commands, reply)
            for (number, ids), reply in zip(prompts.items(), replies, strict=True)
            if reply is not None or not self._writes
        }
        if hasattr(self.model, "score_batch"):
            # After a failure each root is scored alone, so that it costs the others nothing.
            with contextlib.suppress(ModelError):
                self._score_together(roots.values())
        opinions = [ActionScores()] * len(moments)
        for number, root in roots.items():
            opinions[number] = self._catch(self._read, *root) or ActionScores()
        return opinions

    def _score_together(self, roots: Iterable[_Root]) -> None:
        """Score all roots that are not remembered in one call of the model, and remember them."""
        self._forget_old_scores()
        missing = {}
        for prompt, commands, reply in roots:
            prefix = self._scored_prefix(prompt, reply)
            if (key := (prefix.tobytes(), commands)) not in self._remembered:
                missing[key] = (prefix, self.candidates(commands))
        answers = score_batch(self.model, list(missing.values()))
        for key, log_probs in zip(missing, answers, strict=True):
            self._remember(key, log_probs)

    def _catch(self, call: Callable[..., _Result], *arguments: Any) -> _Result | None:
        """Return what ``call`` returns, None where the model fails; the first failure is logged."""
        try:
            return call(*arguments)
        except ModelError as error:
            if not self._has_warned:
                _logger.warning(
                    "the prior of %s failed, counted from now on: %s", self.model.name, error
                )
            self._has_warned = True
            return None

    def _ask(self, moment: PriorInput) -> Ids:
        """Return what the model reads before it writes or is scored."""
        if not self.settings.reasoning:
            return self.prefix(moment)
        opening = begin_reply(self.model, REASONING)
        room = self.settings.max_new_tokens + len(opening) + len(self._closing)
        prompt = self._prompt(moment, room + self._longest(moment.commands))
        return np.concatenate([prompt, opening])

    def _read(
        self, prefix: Ids, commands: tuple[str, ...], reply: Completion | None
    ) -> ActionScores:
        """Return the scores behind ``prefix`` and, where the model wrote, behind its thoughts."""
        if reply is None:
            return ActionScores(self._score(prefix, commands), prefix)
        prefix = self._scored_prefix(prefix, reply)
        whole = any(stop in reply.text for stop in _THOUGHT_ENDS)
        cut = reply.finish == "length" and not whole
        return ActionScores(self._score(prefix, commands), prefix, {"cut": float(cut)})

    def _scored_prefix(self, prompt: Ids, reply: Completion | None) -> Ids:
        """Return what commands are scored behind: the prompt, and the thoughts in ``reply``."""
        if reply is None:
            return prompt
        ids = reply.token_ids[:-1] if reply.finish == "stop" else reply.token_ids
        return np.concatenate([prompt, self._thoughts(ids), self._closing])

    def _thoughts(self, ids: Ids) -> Ids:
        """Return the sampled ids before the first blank line or answer; no text is encoded anew."""
        text = self.model.decode(ids)
        starts = [text.index(stop) for stop in _THOUGHT_ENDS if stop in text]
        if not starts:
            return ids
        start = min(starts)
        count = bisect_left(
            range(len(ids) + 1), start + 1, key=lambda n: len(self.model.decode(ids[:n]))
        )
        return ids[: max(count - 1, 0)]

    def _score(self, prefix: Ids, commands: tuple[str, ...]) -> Floats | None:
        key = (prefix.tobytes(), commands)
        if key not in self._remembered or self._version != self.model.version:
            self._forget_old_scores()
            self._remember(key, self.model.score(prefix, self.candidates(commands)))
        return self._remembered[key].copy() if key in self._remembered else None

    def _remember(self, key: tuple[bytes, tuple[str, ...]], log_probs: list[LogProbs]) -> None:
        """Keep the scores of a root's commands, unless one is not finite."""
        reduce = np.mean if self.settings.reduction == "mean" else np.sum
        scores = np.array([float(reduce(tokens)) for tokens in log_probs], np.float64)
        if np.isfinite(scores).all():
            self._remembered[key] = scores

    def _forget_old_scores(self) -> None:
        if self._version != self.model.version or len(self._remembered) >= _MOST_REMEMBERED:
            self._remembered.clear()
            self._version = self.model.version

    def _prompt(self, moment: PriorInput, room: int, top: int = 0) -> Ids:
        first = max(len(moment.history) - self.settings.history, 0)
        shown = replace(moment, history=moment.history[first:])
        return prompt_ids(self.model, shown, room=room, reasoning=self.settings.reasoning, top=top)

    def _longest(self, commands: Sequence[str]) -> int:
        return max((len(ids) for ids in self.candidates(commands)), default=0)


class RankingPrior(LanguagePrior):
    """Lets the model write a ranked list and reads it, as PriorZero's predecessor did (2025)."""

    def __init__(self, model: LanguageModel, settings: LanguageSettings) -> None:
        super().__init__(model, settings)
        self._writes = True

    def prefix(self, moment: PriorInput) -> Ids:
        """Return the ids of the prompt; see ``LanguagePrior``."""
        opening = begin_reply(self.model, "")
        room = self.settings.max_new_tokens + len(opening)
        return np.concatenate([self._prompt(moment, room, top=self.settings.top), opening])

    def candidates(self, commands: Sequence[str]) -> list[Ids]:
        """Return the ids of each command as the first line of a list."""
        return [self.model.encode(f"1. {command}\n") for command in commands]

    def decision(
        self, prefix: Ids, commands: Sequence[str], visits: Floats, played: int, advantage: float
    ) -> Decision:
        """Return a stored turn with the list of the most visited; see ``LanguagePrior``."""
        order = np.argsort(-np.asarray(visits), kind="stable")[: self.settings.top]
        best = [commands[place] for place in order if visits[place] > 0]
        lines = "\n".join(f"{rank}. {command}" for rank, command in enumerate(best, start=1))
        return Decision(
            prefix,
            tuple(self.candidates([commands[played]])),
            np.ones(1),
            played=0,
            advantage=advantage,
            ranking=close_reply(self.model, self.model.encode(lines)) if best else None,
        )

    def _score_together(self, roots: Iterable[_Root]) -> None:
        """Score nothing: the list that the model wrote is read instead."""

    def _read(
        self, prefix: Ids, commands: tuple[str, ...], reply: Completion | None
    ) -> ActionScores:
        assert reply is not None
        cut = float(reply.finish == "length")
        return ActionScores(read_ranking(reply.text, commands), prefix, {"cut": cut})


def read_ranking(text: str, commands: Sequence[str]) -> Floats | None:
    """Return log weights [A] of a ranked list such as ``1. north``; None where nothing is read.

    The k-th of n recognised commands (from 0) weighs n - k, all weights together 1; what is not
    named weighs next to nothing. A line means the command that it is, letter for letter but for
    case and what stands around it, or else the one with the greatest share of words in common.
    """
    ranked: list[int] = []
    for _, line in _RANKED.findall(text):
        place = _match_command(line, commands)
        if place is not None and place not in ranked:
            ranked.append(place)
    if not ranked:
        return None
    weights = np.zeros(len(commands))
    weights[ranked] = np.arange(len(ranked), 0, -1)
    return np.asarray(np.log(weights / weights.sum() + _FLOOR))


def _match_command(line: str, commands: Sequence[str]) -> int | None:
    """Return the place of the command that a line of a ranked list means."""
    text = line.strip("\"'`*. ").casefold()
    words = set(_WORD.findall(text))
    best, most = None, 0.0
    for place, command in enumerate(commands):
        if command.casefold() == text:
            return place
        others = set(_WORD.findall(command.casefold()))
        overlap = len(words & others) / max(len(words | others), 1)
        if overlap > most:
            best, most = place, overlap
    return best


def messages_of(
    moment: PriorInput, *, compact: bool = False, reasoning: bool = False, top: int = 0
) -> list[Message]:
    """Return the messages that ask for the next command.

    Args:
        moment: where the game is; all of its history is shown.
        compact: for models that take no more than the last commands and the observation.
        reasoning: the reply begins with thoughts.
        top: the reply is a ranked list of so many commands; 0: it is one command.
    """
    observation = moment.observation.strip()
    if compact:
        past = [f"> {command}" for _, command, _ in moment.history[-_COMPACT_HISTORY:]]
        return [{"role": "user", "content": "\n".join([*past, observation])}]
    answer = _RANK.format(top=top) if top else _THINK if reasoning else _ANSWER
    system = f"{moment.instruction.strip() or _RULES}\n\n{answer}"
    parts = []
    if moment.history:
        turns = [
            f"Observation: {seen.strip()}\nAction: {command}\nReward: {reward:g}"
            for seen, command, reward in moment.history
        ]
        parts.append("=== GAME HISTORY ===\n" + "\n\n".join(turns))
    parts.append(f"=== CURRENT OBSERVATION ===\n{observation}")
    parts.append("[Valid Actions] " + "; ".join(moment.commands))
    return [
        {"role": "system", "content": system},
        {"role": "user", "content": "\n\n".join(parts)},
    ]


def prompt_ids(
    model: LanguageModel, moment: PriorInput, *, room: int, reasoning: bool = False, top: int = 0
) -> Ids:
    """Return the ids of the longest prompt that leaves ``room`` tokens for what comes after it.

    The model's template decides the form; ``reasoning`` and ``top`` are those of ``messages_of``.

    Raises:
        ModelError: not even a prompt without an observation fits.
    """
    compact = model.template == "compact"
    for part in shorten(moment, _COMPACT_CHARS if compact else None):
        ids = model.render(messages_of(part, compact=compact, reasoning=reasoning, top=top))
        if len(ids) <= model.max_context - room:
            return ids
    raise ModelError(
        f"No prompt fits {model.name}: its context is {model.max_context} tokens and the reply may "
        f"take {room}. Lower `max_new_tokens`, or take a model with a longer context"
    )


def shorten(moment: PriorInput, chars: int | None) -> Iterator[PriorInput]:
    """Yield ``moment`` with less and less to show, until a prompt fits.

    Past turns are left out first, the oldest before the newest, then the end of the observation and
    of the list of commands, each of which has at most ``chars`` characters (None: all).
    """
    observation, turns = moment.observation.strip(), len(moment.history)
    ends = list(itertools.accumulate(len(command) + 2 for command in moment.commands))
    while True:
        count = sum(end <= (math.inf if chars is None else chars) for end in ends)
        yield replace(
            moment,
            observation=observation[:chars],
            commands=moment.commands[:count],
            history=moment.history[len(moment.history) - turns :],
        )
        if turns:
            turns //= 2
        elif chars == 0:
            return
        else:
            chars = (8192 if chars is None else chars) // 2


PRIORS: Mapping[str, type[LanguagePrior]] = {
    "score": LanguagePrior,
    "reason": LanguagePrior,
    "generate": RankingPrior,
}
"""The priors that ``language.kind`` can name."""


def make_prior(model: LanguageModel, settings: LanguageSettings) -> LanguagePrior:
    """Return the prior that ``settings.kind`` names.

    Raises:
        ConfigError: it is in a file or module, and not to be found there.
    """
    prior: LanguagePrior = (PRIORS.get(settings.kind) or load_object(settings.kind))(
        model, settings
    )
    return prior
