"""A language model's scores of a state's commands: the prior at the root of every search.

    score(a) = mean over the tokens t of the command a of log p(t | prompt, earlier tokens)

This is the prior of PriorZero (arXiv 2605.12289, 2026), whose mean also has the constant label
"Action:". The command's terminator is one of its tokens. `reduction=sum` takes their sum.

Before each search, ``Actor`` gives ``score_actions`` the inputs of all live episodes, and the root
policy mixes the scores into the world model's policy. A failed state has no scores and is counted
(``failures.py``): the search then goes by the world model alone. Where the model is trained,
``decision`` turns a stored turn into what it learns from. Where a game has no list,
``proposals.py`` first lets ``propose`` write one.

To add another prior, write a subclass of ``LanguagePrior``, with its own ``score_actions``, and
name it in ``PRIORS`` at the end of this file and among the kinds of ``settings.py``. It may
also lie in a file of its own, which ``language.kind`` names as ``path/file.py:Name``. The one of
``priorzero-ppo``, which reads other prompts, is in ``priorzero/ppo/prompts.py``.
"""

import hashlib
import logging
import sys
import time
from bisect import bisect_left
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, NamedTuple, cast

import numpy as np
from numpy.typing import NDArray

from pz_agents.acting.root_prior import ActionScores, PriorInput
from pz_agents.errors import EngineStartError, ModelError
from pz_agents.models import open_model
from pz_agents.models._scoring import score_batch
from pz_agents.models.openai import OpenAIModel
from pz_agents.models.protocol import (
    Completion,
    GenerateRequest,
    LanguageModel,
    begin_reply,
    close_reply,
    encode_after,
)
from pz_agents.policy_records.play import BARE_TEMPLATE
from pz_agents.priors.own_prompt import OwnPrompt, reads_transcripts
from pz_agents.priors.prompts import LABEL as LABEL
from pz_agents.priors.prompts import REASONING as REASONING
from pz_agents.priors.prompts import fit_transcript, recent_turns, show_forms, transcript_lines
from pz_agents.priors.prompts import prompt_ids as prompt_ids
from pz_agents.priors.ranked_lists import read_listed_commands
from pz_agents.priors.ranked_lists import read_ranking as read_ranking
from pz_agents.priors.served import ServedModel, is_served
from pz_agents.priors.settings import AUTO as AUTO
from pz_agents.priors.settings import SCORING
from pz_agents.priors.settings import LanguageSettings as LanguageSettings
from pz_agents.search.mcts import entropy, softmax
from pz_agents.search.tree import Floats
from pz_agents.training.progress import announce
from pz_agents.types import Ids, LogProbs
from pz_envs.catalog import load_object
from pz_envs.errors import ConfigError, InfraError
from pz_envs.seeding import derive_seed

_MOST_REMEMBERED = 2**16
"""Most states whose scores a prior keeps, and most commands whose token ids it keeps."""

_COMMAND_TOKENS = 48
"""Most tokens of a proposal that is written without a thought."""

_UNPROPOSED = 0.01
"""The weight of a command that a served model did not propose; those of one reply add up to 1."""

_THOUGHT_ENDS = ("\n\n", LABEL)


_Root = tuple[Ids, tuple[str, ...], Completion | None]
"""A root's prompt, its commands, and what the model wrote, if it writes."""


_logger = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True, eq=False)
class Decision:
    """One stored turn, ready to be learned from; ``LanguagePrior.decision`` makes it.

    prefix_ids: [P] the prompt's tokens. candidates: A of [N_k] ids, terminators included.
    visits: [A] shares or counts of the search's visits; all 0: nothing to imitate here.
    played: the index of the command that was played.
    advantage: of playing it: the reward, or z - v.
    ranking: the ids of a ranked list to imitate instead (``RankingPrior``); None: the visits.
    thought_tokens: how many of the last ``prefix_ids`` are the model's thought and its closing.
    well_formed: the thought, if one was asked for, is neither empty nor cut off nor begun twice.
    """

    prefix_ids: Ids
    candidates: tuple[Ids, ...]
    visits: NDArray[np.floating]
    played: int
    advantage: float
    ranking: Ids | None = None
    thought_tokens: int = 0
    well_formed: bool = True


class Proposals(NamedTuple):
    """The commands that a model wrote for a state, with weights that add up to 1, and its reply."""

    weights: dict[str, float]
    reply: str


def get_sampled_tokens(prior: object) -> int:
    """Return how many tokens a prior has sampled; 0 for one that cannot write."""
    return prior.sampled_tokens if isinstance(prior, LanguagePrior) else 0


class LanguagePrior:
    """Scores every command behind one shared prefix (PriorZero, arXiv 2605.12289, 2026).

    It plays with whatever weights the model has now. A plain score is remembered until they change:
    text games come back to their states.
    """

    _batch_scorer: Callable[..., list[list[LogProbs]]] | None = None
    """Scores in place of the model while ``hidden_states.py`` wants the states of the same pass."""

    sampled_tokens = 0
    """Tokens of all its proposals, thoughts and ranked lists so far. Scoring samples none."""

    def __init__(self, model: LanguageModel, settings: LanguageSettings) -> None:
        _warn_of_other_prompt(model, settings)
        self.model, self.settings = model, settings
        self._writes = settings.reasoning
        self._label = begin_reply(model, LABEL)
        self._closing = model.encode(f"\n{LABEL}")
        self._remembered: dict[bytes, Floats] = {}
        self._command_ids: dict[str, Ids] = {}
        self._version = model.version
        self._has_warned = False

    def score_actions(self, moments: Sequence[PriorInput]) -> list[ActionScores]:
        """Return action scores for each state, in order; a failure has no scores.

        A failed attempt is made again with another seed, at most `tries` times in all and not
        after `seconds`. Each state's ``latency`` is its share of the call's time.
        """
        began = time.monotonic()
        prior_outputs = [ActionScores()] * len(moments)
        retries = [0] * len(moments)
        waiting = list(range(len(moments)))
        for attempt in range(self.settings.tries):
            if not waiting or (attempt and time.monotonic() - began > self.settings.seconds):
                break
            attempted = self._attempt([moments[number] for number in waiting], attempt)
            for number, prior_output in zip(waiting, attempted, strict=True):
                prior_outputs[number], retries[number] = prior_output, attempt
            waiting = [number for number in waiting if prior_outputs[number].scores is None]
        latency = (time.monotonic() - began) / max(len(moments), 1)
        judged = []
        for prior_output, count in zip(prior_outputs, retries, strict=True):
            statistics = {"cut": 0.0} if self._writes else {}
            statistics |= {"ok": 0.0, "latency": latency, "retries": float(count)}
            if prior_output.scores is not None:
                statistics |= {"ok": 1.0, "entropy": entropy(softmax(prior_output.scores))}
            judged.append(
                replace(prior_output, statistics={**statistics, **prior_output.statistics})
            )
        return judged

    def propose(self, moments: Sequence[PriorInput]) -> list[Proposals]:
        """Return the commands that the model writes for each state.

        A state's ``commands`` are the game's own. What fails proposes nothing.
        """
        requests, owners = [], []
        for number, prior_input in enumerate(moments):
            if request := self._catch(self._request_proposal, prior_input):
                before = prior_input.offer.requests if prior_input.offer else 0
                seeds = [
                    self._request_seed(prior_input, before, n)
                    for n in range(self._proposal_samples)
                ]
                requests += [replace(request, seed=seed) for seed in seeds]
                owners += [number] * len(seeds)
        votes: list[Counter[str]] = [Counter() for _ in moments]
        texts: list[list[str]] = [[] for _ in moments]
        for number, request, reply in zip(
            owners, requests, self._generate_each(requests), strict=True
        ):
            texts[number] += [reply.text.strip()] if reply else []
            if reply and (whole := self._whole_text(request, reply)) is not None:
                written = self._read_proposals(whole, moments[number])
                commands = [" ".join(text.split()) for text in written[: self.settings.proposals]]
                for weight, command in enumerate(filter(None, reversed(commands)), start=1):
                    votes[number][command] += weight
        weights = ({text: n / one.total() for text, n in one.most_common()} for one in votes)
        return list(map(Proposals, weights, map("\n".join, texts)))

    @property
    def _proposal_samples(self) -> int:
        """The replies that make up one answer of ``propose``."""
        return self.settings.proposals

    def _request_proposal(self, prior_input: PriorInput) -> GenerateRequest:
        """Return the request that lets the model write a command; ``propose`` sets its seed."""
        thinks = self.settings.reasoning
        opening = begin_reply(self.model, REASONING) if thinks else self._label
        tokens = min(self._reply_limit, _COMMAND_TOKENS) + thinks * self._reply_limit
        prompt = self._prompt(prior_input, tokens + len(opening), proposes=True)
        stops = () if thinks else ("\n",)
        return GenerateRequest(np.concatenate([prompt, opening]), tokens, 0, stops=stops)

    def _whole_text(self, request: GenerateRequest, reply: Completion) -> str | None:
        """Return the part of a reply that may hold proposals; None if it was cut off before."""
        is_whole = reply.finish != "length" or any(stop in reply.text for stop in request.stops)
        return reply.text if is_whole else None

    def _read_proposals(self, reply: str, prior_input: PriorInput) -> list[str]:
        """Return the commands in a reply to ``_request_proposal``, the best first."""
        if self.settings.reasoning:
            reply = reply.partition(LABEL)[2]
        return [reply.partition("\n")[0]]

    def clear_caches(self) -> None:
        """Forget the remembered scores, and clear the model's KV cache."""
        self._remembered.clear()
        if clear := getattr(self.model, "clear_caches", None):
            clear()

    def prefix(self, moment: PriorInput) -> Ids:
        """Return the ids that ``score_actions`` conditions on without reasoning.

        Raises:
            ModelError: no prompt fits into the model's context.
        """
        room = self._longest(moment.commands) + len(self._label)
        return np.concatenate([self._prompt(moment, room), self._label])

    def replies(self, moment: PriorInput) -> tuple[str, ...]:
        """Return the texts that stand for a state's commands, as ``candidates`` takes them."""
        return moment.commands

    def candidates(self, commands: Sequence[str]) -> list[Ids]:
        """Return the ids of each command as the model would write it, terminator included.

        With the terminator ``go`` is not the beginning of ``go north``.
        """
        if len(self._command_ids) >= _MOST_REMEMBERED:
            self._command_ids.clear()
        if new := [command for command in commands if command not in self._command_ids]:
            self._command_ids.update(zip(new, self._encode_commands(new), strict=True))
        return [self._command_ids[command] for command in commands]

    def decision(
        self, prefix: Ids, commands: Sequence[str], visits: Floats, played: int, advantage: float
    ) -> Decision:
        """Return a stored turn as ``LanguageLearner.learn`` takes it; see ``Decision``.

        The ``prefix`` is that of its ``ActionScores``, or ``prefix(moment)`` where there was none.
        """
        candidates = tuple(self.candidates(commands))
        return Decision(prefix, candidates, np.asarray(visits), played, advantage)

    def _mark_thought(self, decision: Decision, prior_input: PriorInput) -> Decision:
        """Return a decision of kind ``reason`` with its thought's length and format."""
        prompt, prefix = self._ask(prior_input), decision.prefix_ids
        if not np.array_equal(prefix[: len(prompt)], prompt):  # the prior failed in this turn
            return replace(decision, well_formed=False)
        count = len(prefix) - len(prompt)
        text = self.model.decode(prefix[len(prompt) :]).removesuffix(LABEL).strip()
        is_whole = count - len(self._closing) < self.settings.max_new_tokens
        formed = bool(text) and is_whole and REASONING not in text
        return replace(decision, thought_tokens=count, well_formed=formed)

    def _encode_commands(self, commands: Sequence[str]) -> list[Ids]:
        written = encode_after(self.model, LABEL, [f" {command}" for command in commands])
        return [close_reply(self.model, ids) for ids in written]

    def _attempt(self, prior_inputs: Sequence[PriorInput], attempt: int) -> list[ActionScores]:
        """Ask once about each state; what fails has no scores."""
        prompts: dict[int, Ids] = {}
        for number, prior_input in enumerate(prior_inputs):
            ids = self._catch(self._ask, prior_input)
            if ids is not None:
                prompts[number] = ids
        replies: Sequence[Completion | None] = [None] * len(prompts)
        if self._writes:
            requests = [
                GenerateRequest(
                    ids,
                    self._reply_limit,
                    seed=self._request_seed(prior_inputs[number], attempt),
                    stops=_THOUGHT_ENDS if self.settings.reasoning else (),
                    stops_anywhere=True,
                )
                for number, ids in prompts.items()
            ]
            replies = self._generate_each(requests)
        roots = {
            number: (ids, self.replies(prior_inputs[number]), reply)
            for (number, ids), reply in zip(prompts.items(), replies, strict=True)
            if reply is not None or not self._writes
        }
        if hasattr(self.model, "score_batch"):
            # After a failure each root is scored alone, so that it costs the others nothing.
            self._catch(self._score_together, roots.values(), warns=False)
        prior_outputs = [ActionScores()] * len(prior_inputs)
        for number, root in roots.items():
            prior_outputs[number] = self._catch(self._read, *root) or ActionScores()
        return prior_outputs

    def _score_together(self, roots: Iterable[_Root]) -> None:
        """Score all roots that are not remembered in one call of the model, and remember them."""
        self._forget_old_scores()
        missing = {}
        for prompt, commands, reply in roots:
            prefix = self._scored_prefix(prompt, reply)
            if (key := _state_key(prefix, commands)) not in self._remembered:
                missing[key] = (prefix, self.candidates(commands))
        score = self._batch_scorer or partial(score_batch, self.model)
        answers = score(list(missing.values()))
        for key, log_probs in zip(missing, answers, strict=True):
            self._remember(key, log_probs)

    @property
    def _reply_limit(self) -> int:
        """The limit of a reply. Where pz may have raised it, half of the context stays free."""
        most = self.settings.max_new_tokens
        if self._served_model or self.settings.is_native:
            return min(most, self.model.max_context // 2)
        return most

    @property
    def _served_model(self) -> ServedModel | None:
        model: object = self.model
        return model if isinstance(model, ServedModel) else None

    def _request_seed(self, prior_input: PriorInput, *attempt: int) -> int:
        """Return a request's seed. Where replies are kept, equal prompts have equal seeds."""
        seed = 0 if self._served_model and self.settings.kind == "rank" else prior_input.seed
        return derive_seed(seed, "prior", *attempt) % 2**31

    def _generate_each(self, requests: Sequence[GenerateRequest]) -> Sequence[Completion | None]:
        """Return the reply to each request, or None where it failed."""
        replies: Sequence[Completion | None]
        if self._served_model:
            futures = self._served_model.submit(requests)
            replies = [self._catch(future.result) for future in futures]
        else:
            replies = self._catch(self.model.generate, requests) or [None] * len(requests)
        for reply in filter(None, replies):
            self.sampled_tokens += (
                reply.usage.sampled_tokens if reply.usage else len(reply.token_ids)
            )
        return replies

    def _catch[Result](
        self, call: Callable[..., Result], *arguments: Any, warns: bool = True
    ) -> Result | None:
        """Return the result of ``call``; None if the model fails. Log the first failure."""
        try:
            return call(*arguments)
        except EngineStartError, InfraError:
            raise
        except ModelError as error:
            if warns and not self._has_warned:
                self._has_warned = True
                _logger.warning(
                    "the prior of %s failed, counted from now on: %s", self.model.name, error
                )
            return None

    def _ask(self, prior_input: PriorInput) -> Ids:
        """Return the prompt that the model reads before it writes or is scored."""
        if not self.settings.reasoning:
            return self.prefix(prior_input)
        opening = begin_reply(self.model, REASONING)
        room = self.settings.max_new_tokens + len(opening) + len(self._closing)
        prompt = self._prompt(prior_input, room + self._longest(prior_input.commands))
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
        return ActionScores(self._score(prefix, commands), prefix, {"cut": float(cut)}, reply.text)

    def _scored_prefix(self, prompt: Ids, reply: Completion | None) -> Ids:
        """Return the prefix of scored commands: the prompt, and the thoughts in ``reply``."""
        if reply is None:
            return prompt
        ids, text = reply.token_ids, self.model.decode(reply.token_ids)
        ends_turn = reply.finish == "stop" and not any(stop in text for stop in _THOUGHT_ENDS)
        thought = self._thoughts(ids[:-1] if ends_turn else ids)
        if self.model.decode(thought[-1:]).endswith("\n"):
            return np.concatenate([prompt, thought, *encode_after(self.model, "\n", [LABEL])])
        return np.concatenate([prompt, thought, self._closing])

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
        key = _state_key(prefix, commands)
        if key not in self._remembered or self._version != self.model.version:
            self._forget_old_scores()
            self._remember(key, self.model.score(prefix, self.candidates(commands)))
        return self._remembered[key].copy() if key in self._remembered else None

    def _remember(self, key: bytes, log_probs: list[LogProbs]) -> None:
        """Keep the scores of a root's commands, unless one is not finite."""
        reduce = np.mean if self.settings.reduction == "mean" else np.sum
        scores = np.array([float(reduce(tokens)) for tokens in log_probs], np.float64)
        if np.isfinite(scores).all():
            self._remembered[key] = scores

    def _forget_old_scores(self) -> None:
        if self._version != self.model.version or len(self._remembered) >= _MOST_REMEMBERED:
            self._remembered.clear()
            self._version = self.model.version

    def _prompt(self, prior_input: PriorInput, room: int, **form: Any) -> Ids:
        shown = self._shown(
            prior_input if self.settings.list_commands else replace(prior_input, commands=())
        )
        if self.settings.is_native:
            shown = show_forms(shown)
        return prompt_ids(self.model, shown, room=room, reasoning=self.settings.reasoning, **form)

    def _shown(self, prior_input: PriorInput) -> PriorInput:
        return recent_turns(prior_input, self.settings.history, self.settings.history_jump)

    def _longest(self, commands: Sequence[str]) -> int:
        return max((len(ids) for ids in self.candidates(commands)), default=0)


class RankingPrior(LanguagePrior):
    """Lets the model write a ranked list and reads it, as PriorZero's predecessor did (2025)."""

    def __init__(self, model: LanguageModel, settings: LanguageSettings) -> None:
        super().__init__(model, settings)
        self._writes = True

    def prefix(self, moment: PriorInput) -> Ids:
        """Return the ids of the prompt that asks for a ranked list."""
        return self._list_prompt(moment, top=self.settings.top)

    def candidates(self, commands: Sequence[str]) -> list[Ids]:
        """Return the ids of each command as the first line of a list."""
        return [self.model.encode(f"1. {command}\n") for command in commands]

    def decision(
        self, prefix: Ids, commands: Sequence[str], visits: Floats, played: int, advantage: float
    ) -> Decision:
        """Return a stored turn whose target is the ranked list of the most visited commands."""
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

    @property
    def _proposal_samples(self) -> int:
        return 1

    def _request_proposal(self, prior_input: PriorInput) -> GenerateRequest:
        prompt = self._list_prompt(prior_input, top=self.settings.proposals, proposes=True)
        return GenerateRequest(prompt, self._reply_limit, 0)

    def _whole_text(self, request: GenerateRequest, reply: Completion) -> str:
        """A list that was cut off loses only its last line."""
        return reply.text.rpartition("\n")[0] if reply.finish == "length" else reply.text

    def _read_proposals(self, reply: str, prior_input: PriorInput) -> list[str]:
        return read_listed_commands(reply)

    def _list_prompt(self, prior_input: PriorInput, **form: Any) -> Ids:
        opening = begin_reply(self.model, "")
        prompt = self._prompt(prior_input, self._reply_limit + len(opening), **form)
        return np.concatenate([prompt, opening])

    def _attempt(self, prior_inputs: Sequence[PriorInput], attempt: int) -> list[ActionScores]:
        """A served model's proposals are its ranking too, so that a state costs one request."""
        offers = [prior_input.offer if self._served_model else None for prior_input in prior_inputs]
        rest = [
            prior_input
            for prior_input, offer in zip(prior_inputs, offers, strict=True)
            if offer is None
        ]
        ranked = iter(super()._attempt(rest, attempt))
        return [next(ranked) if offer is None else _score_votes(offer.votes) for offer in offers]

    def _score_together(self, roots: Iterable[_Root]) -> None:
        """Score nothing: the list that the model wrote is read instead."""

    def _read(
        self, prefix: Ids, commands: tuple[str, ...], reply: Completion | None
    ) -> ActionScores:
        assert reply is not None
        cut = float(reply.finish == "length")
        scores = read_ranking(reply.text, commands, steep=self.settings.kind == "rank")
        return ActionScores(scores, prefix, {"cut": cut}, reply.text)


class TranscriptPrior(LanguagePrior):
    """Scores commands as the next line of a short transcript, without a chat template.

    The prompt has neither the instruction nor the list of commands. ``mini-prior`` and
    ``smollm2-prior`` were taught on it, with `history` 2 and `reduction` ``sum``.
    """

    def prefix(self, moment: PriorInput) -> Ids:
        """Return the ids of the longest transcript that fits into the model's context."""
        room = self.model.max_context - self._longest(moment.commands)
        return fit_transcript(self.model, self._shown(moment), room)[1]

    def _request_proposal(self, prior_input: PriorInput) -> GenerateRequest:
        tokens = min(self._reply_limit, _COMMAND_TOKENS)
        _, ids = fit_transcript(
            self.model, self._shown(prior_input), self.model.max_context - tokens
        )
        return GenerateRequest(ids, tokens, 0, stops=("\n",))

    def _encode_commands(self, commands: Sequence[str]) -> list[Ids]:
        return transcript_lines(self.model, commands)


class OwnPromptPrior(LanguagePrior):
    """Scores commands as ``zeroshot`` with ``choose=whole`` does, in the model's own template."""

    def __init__(self, model: LanguageModel, settings: LanguageSettings) -> None:
        super().__init__(model, settings)
        self.writer = OwnPrompt(model, settings.model, settings.template)

    def prefix(self, moment: PriorInput) -> Ids:
        """Return the ids of the episode's conversation so far."""
        return self.writer.prompt_ids(moment, self._longest(self.replies(moment)))

    def replies(self, moment: PriorInput) -> tuple[str, ...]:
        """Return each command as the template has the model write it."""
        return self.writer.replies(moment)

    def _request_proposal(self, prior_input: PriorInput) -> GenerateRequest:
        tokens = min(self._reply_limit, self.model.max_context // 4)
        return GenerateRequest(self.writer.prompt_ids(prior_input, tokens), tokens, 0)

    def _read_proposals(self, reply: str, prior_input: PriorInput) -> list[str]:
        return [self.writer.read(reply, prior_input)]

    def _encode_commands(self, commands: Sequence[str]) -> list[Ids]:
        return list(map(self.writer.encode, commands))

    def _attempt(self, prior_inputs: Sequence[PriorInput], attempt: int) -> list[ActionScores]:
        """Where all commands were sampled, their frequencies are the prior, as in Sampled MuZero.

        The model may reach a command by a thought, without which its likelihood says little.
        """
        prior_outputs = super()._attempt(prior_inputs, attempt)
        for number, prior_input in enumerate(prior_inputs):
            if (offer := prior_input.offer) and not offer.listed and all(offer.votes):
                scores = _score_votes(offer.votes).scores
                prior_outputs[number] = replace(prior_outputs[number], scores=scores)
        return prior_outputs


def _score_votes(votes: Sequence[float]) -> ActionScores:
    """Return the log shares of proposals' weights; a failure where nothing was proposed."""
    if not any(votes):
        return ActionScores()
    return ActionScores(np.log(np.array(votes) / sum(votes) + _UNPROPOSED))


def _warn_of_other_prompt(model: LanguageModel, settings: LanguageSettings) -> None:
    """Warn where a model that knows one prompt only is asked with one of the papers'."""
    if settings.kind not in ("score", "reason") and not settings.ranks:
        return
    if reads_transcripts(settings.model):
        advice = "transcript, language.reduction=sum and language.history=2"
    elif model.template == BARE_TEMPLATE:
        advice = "own, or take the preset `tasks`"
    else:
        return
    _logger.warning(
        "%s was taught on another prompt than that of kind `%s`. Set language.kind=%s",
        *(settings.model, settings.kind, advice),
    )


def _state_key(prefix: Ids, commands: tuple[str, ...]) -> bytes:
    """Return a short key of a prompt and its commands; a prompt may have thousands of tokens."""
    return hashlib.blake2b(prefix.tobytes() + ascii(commands).encode(), digest_size=16).digest()


PRIORS: Mapping[str, type[LanguagePrior]] = {
    "score": LanguagePrior,
    "reason": LanguagePrior,
    "generate": RankingPrior,
    "rank": RankingPrior,
    "transcript": TranscriptPrior,
    "own": OwnPromptPrior,
}
"""The priors that ``language.kind`` can name."""


def make_prior(model: LanguageModel, settings: LanguageSettings) -> LanguagePrior:
    """Return the prior that ``settings.kind`` names, or that a server can answer.

    Raises:
        WrongModelError: a server answers no kind of prior.
        ConfigError: it is in a file or module, and not to be found there; or only a run makes it.
    """
    if settings.is_learned or settings.kind == AUTO:
        raise ConfigError(f"a prior of kind `{settings.kind}` exists only in a training run")
    settings = settings.as_asked()
    if isinstance(model, OpenAIModel) and is_served(settings.model) and settings.kind in PRIORS:
        served = ServedModel(model, settings.model, keeps=settings.kind == "rank")
        scores = settings.kind in SCORING
        if not served.check(scores=scores) and scores:
            announce(f"{model.name} gives no scores: taking language.kind=rank")
            settings = settings.as_ranking()
            served = ServedModel(model, settings.model, keeps=settings.kind == "rank")
        model = cast(LanguageModel, served)
    prior: LanguagePrior = (PRIORS.get(settings.kind) or load_object(settings.kind))(
        model, settings
    )
    return prior


def load_own_prior(spec: str, model: LanguageModel | None = None) -> OwnPromptPrior:
    """Return the prior that asks the model ``spec`` as it plays; ``model``: if it is loaded."""
    settings = LanguageSettings(model=spec, kind="own", reduction="sum", history=sys.maxsize)
    return OwnPromptPrior(model or open_model(spec), settings)
