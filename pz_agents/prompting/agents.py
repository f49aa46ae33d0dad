"""Prompted agents: one reply a turn, the best or the majority of several, thoughts, examples.

Each episode has its own conversation; one call of ``act`` is one call of ``generate`` for all its
turns. What was sampled is recorded token for token in ``Action.sample``, so that training and
evaluation run the same agent. Agents that sample several replies a turn have the played one there,
whose log-probs are not those of the distribution it was chosen from: evaluate with them, do not
train. What the other replies cost is in the step's notes and in every count of tokens.
"""

import itertools
import logging
import math
import re
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass, replace
from typing import Any, Literal

import numpy as np

from pz_agents.errors import AgentError, ModelError
from pz_agents.models._choices import Choices, read_choose
from pz_agents.models.grammar import can_constrain
from pz_agents.models.protocol import (
    Completion,
    GenerateRequest,
    LanguageModel,
    begin_reply,
    choose_reply_limit,
    close_reply,
    counted,
    is_trainable,
    prompt_room,
    training_sample,
)
from pz_agents.prompting._command_choices import CommandChoices
from pz_agents.prompting._command_forms import replace_examples
from pz_agents.prompting._reply_grammar import MIN_REPLY_TOKENS, reply_grammar
from pz_agents.prompting._resumed_turns import list_resumed_turns
from pz_agents.prompting.conversation import (
    Conversation,
    Template,
    add_guidance,
    choose_template,
    fit_guidance,
    for_family,
    reply_tag,
    spell_command,
    user_text,
    write_reply,
)
from pz_agents.prompting.templated import TemplatedAgent
from pz_agents.sdk.calling import CallableAgent
from pz_agents.types import Action, Ids, Sample, Trajectory, Turn
from pz_envs._thoughts import drop_thoughts
from pz_envs.catalog import families, find, make_env, missing, rows
from pz_envs.errors import ConfigError, DataError
from pz_envs.families import EnvRow
from pz_envs.mathqa.grading import normalize_answer
from pz_envs.replies import CutReply, parse_reply
from pz_envs.seeding import derive_seed
from pz_envs.textenv import TextEnv

_REACT_SYSTEM = """\
{rules}

Reason and act in turns. Every reply has two lines and ends after the second:
Thought: what the last observation tells you, what is still missing, and what to do next
Action: one command, or the answer where a question is asked
Your earlier thoughts stay in view: build on them, and change the plan when an observation \
contradicts it."""
_REACT_REMINDER = "\n\nReply with Thought: and then Action:"

_ACTION = re.compile(r"^[ \t]*Action[ \t]*:[ \t]*(\S.*)$", re.MULTILINE | re.IGNORECASE)
_OBSERVATION = re.compile(r"^[ \t]*Observation[ \t]*:", re.MULTILINE | re.IGNORECASE)
_LABEL = re.compile(r"^\s*Thought[ \t]*:[ \t]*", re.IGNORECASE)
_THINK = re.compile(r"</?think\s*>", re.IGNORECASE)

_EXAMPLES_HEAD = "# Examples\nAn expert played other instances; its thoughts are left out."
_EXAMPLE_SEEDS = 8

_logger = logging.getLogger(__name__)

_PROMPT_CONFLICT = "with a protocol's `prompt`, leave out choose, history, top_p, top_k"


class ZeroShot(CallableAgent):
    """Asks the model for one reply a turn.

    Args:
        model: the policy.
        temperature: 0 is greedy.
        max_new_tokens: length of a reply; None takes 32,768 for an API model. A local one gets
            4,096 with ``native``, 48 without a system message, and else 512, but a quarter of the
            context at most.
        template: a name or a ``Template``; None takes the one that pz has taught the model, else
            ``native``.
        history: most past turns in a prompt, over the template's own; -1 is all of them.
        top_p: 1 is off; anything else makes the samples unfit for training.
        top_k: 0 is off; likewise.
        choose: every reply is one of the admissible commands, without a thought, however many
            tokens it takes. True chooses token by token; ``"whole"`` takes the softmax over the
            commands' summed log-probs, with any backend that can ``score``. Log-probs are those of
            this restricted policy. Where the environment lists no commands the reply is free.
            ``"think"`` has a free thought before the command, within ``max_new_tokens``.
        stop_scores: by a task's id, the score at which the agent ends an episode.
        prompt: a protocol's templates, in place of ``template``. The agent then plays as
            ``templated`` does. A matrix with ``protocol.training`` gives it.
        bare_commands: with ``prompt``, the game takes each command as it is.

    Raises:
        ConfigError: an argument is out of range, or there is no such template.
        ModelError: ``choose`` is set and the model's backend cannot do it.
    """

    needs_admissible_commands = True
    _interleaves = _fits_context = _gets_speed_hint = True
    _on_action: Callable[[Action], None] | None = None
    _thinks = False
    _templated: TemplatedAgent | None = None
    _stop_scores: Mapping[str, float] | None = None

    def __init__(
        self,
        model: LanguageModel,
        temperature: float = 1.0,
        max_new_tokens: int | None = None,
        template: str | Template | None = None,
        history: int | None = None,
        top_p: float = 1.0,
        top_k: int = 0,
        choose: bool | Literal["whole", "think"] = False,
        stop_scores: Mapping[str, float] | None = None,
        *,
        prompt: Mapping[str, Any] | None = None,
        bare_commands: bool = False,
    ) -> None:
        if prompt is not None and (history is not None or top_p < 1 or top_k):
            raise ConfigError(_PROMPT_CONFLICT)
        try:
            choose = read_choose(choose or False)
        except ValueError as error:
            raise ConfigError(f"choose={choose}: {error}") from None
        if choose == "whole" and (top_p < 1 or top_k):
            raise ConfigError("top_p and top_k cut tokens, and choose=whole samples no tokens")
        if not 0 <= temperature < math.inf:
            raise ConfigError(f"temperature={temperature}: allowed are 0 (greedy) and above")
        if not 0 < top_p <= 1 or top_k < 0:
            raise ConfigError(
                f"top_p={top_p}, top_k={top_k}: needed is 0 < top_p <= 1 and top_k >= 0"
            )
        if history is not None and history < -1:
            raise ConfigError(f"history={history}: allowed are -1 (all), 0, 1, 2, ...")
        if prompt is not None and max_new_tokens is None:  # a protocol takes no default of a model
            of_protocol = choose_template(template or model.template, model.template)
            max_new_tokens = of_protocol.reply_limit(model.max_context)
        template = choose_template(template, model.template)
        if history is not None:
            template = replace(template, history=None if history == -1 else history)
        if max_new_tokens is None:
            max_new_tokens = choose_reply_limit(model, template.reply_limit(model.max_context))
        if max_new_tokens < 1:
            raise ConfigError(f"max_new_tokens={max_new_tokens}: allowed are 1 and above")
        check_choose(choose, max_new_tokens, prompt)
        self.model = model
        self.template = template
        self._temperature = float(temperature)
        self._max_new_tokens = max_new_tokens
        self._top_p = top_p
        self._top_k = top_k
        if stop_scores:
            self._stop_scores = stop_scores
        self._commands: CommandChoices | None = None
        if choose == "think":
            _check_can_think(model)
            self._thinks = True
        elif choose:
            self._commands = CommandChoices(model, template, choose == "whole")
        # Listing commands can cost more than the step itself. A subclass may read them on its own.
        if type(self) is ZeroShot and not (choose or template.lists_commands):
            self.needs_admissible_commands = False
        if prompt is not None:
            self._templated = TemplatedAgent(
                model, prompt, temperature, max_new_tokens, bare_commands
            )
            self.needs_admissible_commands |= self._templated.needs_admissible_commands
        self._conversations: dict[str, Conversation] = {}
        self._warned = False

    def act(self, turns: Sequence[Turn]) -> list[Action]:
        """Return one action a turn, sampled with the turn's own seed."""
        if not self._stop_scores:
            return self._sample_actions(turns)
        stops = [_find_stop(turn, self._stop_scores) for turn in turns]
        playing = [turn for turn, stop in zip(turns, stops, strict=True) if stop is None]
        actions = iter(self._sample_actions(playing) if playing else ())
        return [stop or next(actions) for stop in stops]

    def _sample_actions(self, turns: Sequence[Turn]) -> list[Action]:
        if self._templated is not None:
            return self._templated.act(turns)
        prompts = [self._prompt(self._begin(turn), turn) for turn in turns]
        requests = [
            self._request(self._read_prompt(turn, prompt), turn.seed, self._choices(turn))
            for prompt, turn in zip(prompts, turns, strict=True)
        ]
        if self._thinks:
            requests = [
                replace(request, grammar=reply_grammar(turn, self._max_new_tokens))
                for request, turn in zip(requests, turns, strict=True)
            ]
        completions = (self._commands or self.model).generate(requests)
        return [
            self._take(turn, prompt, completion)
            for turn, prompt, completion in zip(turns, prompts, completions, strict=True)
        ]

    def quote(self, turn: Turn, text: str) -> Action:
        """Return the action as if the model had replied with the command ``text``.

        The action's sample is ``quoted``. It holds the prompt and the reply's tokens, so a model
        can learn from them what others did. The reply has the chat template's form, without a
        thought; one that the prompt has opened is closed at once. With ``choose``, an admissible
        command is learned among the admissible ones, as the model's own reply would be.
        """
        if self._templated is not None:
            return self._templated.quote(turn, text)
        prompt = self._prompt(self._begin(turn), turn)
        completion = self._write_command(turn, text)
        action = self._take(turn, prompt, completion)
        sample = self._teach(turn, prompt, completion)
        span = action.sample.observation_span if action.sample else None
        quoted = sample and replace(sample, quoted=True, observation_span=span)
        return replace(action, sample=quoted)

    def _label(self, turn: Turn, action: Action, text: str) -> Action:
        """Return the model's own ``action`` with a sample that teaches the command ``text``."""
        if action.sample is None:
            return action
        sample = self._teach(turn, action.sample.prompt_ids, self._write_command(turn, text))
        return replace(action, sample=sample)

    def _write_command(self, turn: Turn, text: str) -> Completion:
        """Return the reply that plays the command ``text``, with log-probs of 0."""
        commands = turn.info.get("admissible_commands")
        if self._commands is not None and "\n" in text and text in (commands or ()):
            text = "<{0}>{1}</{0}>".format(reply_tag(turn), text)  # as among the choices
        text = write_reply(self.template, text, reply_tag(turn), commands)
        reply = close_reply(self.model, begin_reply(self.model, text))
        return Completion(reply, np.zeros(len(reply), np.float32), text, "stop", self.model.version)

    def _teach(self, turn: Turn, prompt: Ids, completion: Completion) -> Sample | None:
        """Return the sample of a given reply; one that is no choice has the whole vocabulary."""
        choices = self._choices(turn)
        is_choice = tuple(completion.token_ids.tolist()) in choices
        return self._record(prompt, completion, choices if is_choice else ())

    def _record(self, prompt: Ids, completion: Completion, choices: Choices) -> Sample | None:
        is_whole = self._commands is not None and self._commands.whole
        sample = training_sample(prompt, completion, self._temperature, () if is_whole else choices)
        return replace(sample, choices=choices) if sample is not None and is_whole else sample

    def end(self, trajectory: Trajectory) -> None:
        """Forget the episode."""
        self._conversations.pop(trajectory.key, None)
        if self._templated is not None:
            self._templated.end(trajectory)

    def _begin(self, turn: Turn) -> Conversation:
        """Return the episode's conversation; a first turn begins a new one."""
        key = turn.episode.key
        if turn.index == 0 or key not in self._conversations:
            template = self._template_for(turn)
            conversation = Conversation(self.model, template, self._max_new_tokens)
            for past, step in list_resumed_turns(turn):
                conversation._add_resumed(past, step)
            self._conversations[key] = conversation
        return self._conversations[key]

    def _template_for(self, turn: Turn) -> Template:
        """Return the template of the episode that ``turn`` begins; others say more in theirs."""
        return self.template

    def _guided_template(self, guidance: str) -> Template:
        """Return the template with ``guidance`` in it."""
        return add_guidance(self.template, self._fit_guidance(guidance))

    def _fit_guidance(self, guidance: str) -> str:
        """Return ``guidance``, cut where it takes half of a prompt."""
        return fit_guidance(self.model, guidance, prompt_room(self.model, self._max_new_tokens))

    def _choices(self, turn: Turn) -> Choices:
        """Return the replies that may be sampled at ``turn``; empty: any."""
        return () if self._commands is None else self._commands.at(turn)

    def _prompt(self, conversation: Conversation, turn: Turn) -> Ids:
        """Return the prompt for ``turn``, with room for the longest of its choices."""
        return conversation.prompt_ids(turn, max(map(len, self._choices(turn)), default=0))

    def _read_prompt(self, turn: Turn, prompt: Ids) -> Ids:
        """Return what the model reads where ``prompt`` is recorded; others may show it more."""
        return prompt

    def _request(self, prompt: Ids, seed: int, choices: Choices = ()) -> GenerateRequest:
        return GenerateRequest(
            prompt_ids=prompt,
            max_new_tokens=max(map(len, choices), default=self._max_new_tokens),
            seed=seed,
            temperature=self._temperature,
            top_p=self._top_p,
            top_k=self._top_k,
            goes_on=self.template.history != 0,
            choices=choices,
        )

    def _take(self, turn: Turn, prompt: Ids, completion: Completion) -> Action:
        if np.isnan(completion.log_probs).any():
            raise ModelError(f"{self.model.name} gives NaN as log-probs: its weights are broken")
        conversation = self._conversations[turn.episode.key]
        span = conversation._locate_message() if is_trainable(completion) else None
        conversation.add_reply(completion)
        commands = turn.info.get("admissible_commands")
        text = completion.text
        if not self._thinks:  # its grammar has the commands themselves, not their numbers
            text = spell_command(self.template, text, reply_tag(turn), commands)
        choices = self._choices(turn)
        if choices and self.template.bare and "\n" in text:  # else only its last line is read
            text = "<{0}>{1}</{0}>".format(reply_tag(turn), text)
        sample = self._record(prompt, completion, choices)
        if sample is not None and span is not None:
            sample = replace(sample, observation_span=span)
        notes: dict[str, Any] = {"thought": completion.thought} if completion.thought else {}
        if completion.cached_tokens is not None:
            notes["cached_tokens"] = completion.cached_tokens
        if sample is None:
            notes = counted(notes, prompt, completion)
        if conversation.left_out:
            notes["left_out_tokens"] = conversation.left_out
        if conversation.left_out and not self._warned:
            self._warned = True
            _logger.warning(
                "%s, turn %d: the message is too long for %s (context %d, reply %d); %d tokens of "
                "its middle are left out. Take a longer context or a smaller max_new_tokens. This "
                "is said once; the notes of every such action have `left_out_tokens`",
                turn.episode.env_id,
                turn.index,
                self.model.name,
                self.model.max_context,
                self._max_new_tokens,
                conversation.left_out,
            )
        action = Action(text, sample, notes)
        if self._on_action is not None:
            self._on_action(action)
        return action


def _find_stop(turn: Turn, stop_scores: Mapping[str, float]) -> Action | None:
    """Return the action that ends an episode, if it has reached its task's stop score."""
    if turn.info["score"] < stop_scores.get(turn.info["task_id"], math.inf):
        return None
    family = families().get(turn.episode.env.family) if turn.episode.env else None
    return Action((family and family.stop_command) or "", stop=True)


def _check_can_think(model: LanguageModel) -> None:
    if not can_constrain(model):
        raise ModelError(
            f"`choose=think` needs constrained decoding, which {model.name} does not have. Set "
            "choose=false, or use a model that transformers or vLLM loads"
        )


def check_choose(choose: bool | str, max_new_tokens: int, prompt: Mapping[str, Any] | None) -> None:
    """Raise a ``ConfigError`` if ``ZeroShot`` cannot choose with these arguments, in any model."""
    if choose and prompt is not None:
        raise ConfigError(_PROMPT_CONFLICT)
    if choose == "think" and max_new_tokens < MIN_REPLY_TOKENS:
        raise ConfigError(
            f"max_new_tokens={max_new_tokens} is too short for the thought and the command of "
            f"`choose=think`. Set {MIN_REPLY_TOKENS} or more, or choose=whole"
        )


class BestOfN(ZeroShot):
    """Samples ``n`` replies a turn and plays the likeliest well-formed one.

    A reply is well formed when it obeys the tag format; among those (or among all, when there is
    none) the highest mean log-prob a token wins, the earliest on a tie.

    Args:
        n: samples a turn.

    The others are those of ``ZeroShot``; ``temperature`` must be above 0.
    """

    _interleaves = True

    def __init__(
        self,
        model: LanguageModel,
        n: int = 4,
        temperature: float = 1.0,
        max_new_tokens: int | None = None,
        template: str | Template | None = None,
        history: int | None = None,
        top_p: float = 1.0,
        top_k: int = 0,
    ) -> None:
        super().__init__(model, temperature, max_new_tokens, template, history, top_p, top_k)
        if n < 1:
            raise ConfigError(f"n={n}: allowed are 1 and above")
        if temperature == 0 and n > 1:
            raise ConfigError("temperature=0 makes all n samples equal; give one above 0")
        self._n = n

    def act(self, turns: Sequence[Turn]) -> list[Action]:
        """Return the chosen action a turn; ``notes`` say how it was chosen and what it cost."""
        prompts = [self._begin(turn).prompt_ids(turn) for turn in turns]
        completions = self.model.generate(
            [
                self._request(prompt, derive_seed(turn.seed, "candidate", number))
                for prompt, turn in zip(prompts, turns, strict=True)
                for number in range(self._n)
            ]
        )
        actions = []
        for index, (turn, prompt) in enumerate(zip(turns, prompts, strict=True)):
            candidates = completions[index * self._n : (index + 1) * self._n]
            chosen, notes = self._choose(candidates, turn)
            others = [each for each in candidates if each is not chosen]
            action = self._take(turn, prompt, chosen)
            notes = counted({**action.notes, **notes}, prompt, *others)
            actions.append(replace(action, notes=notes))
        return actions

    def _choose(
        self, candidates: Sequence[Completion], turn: Turn
    ) -> tuple[Completion, Mapping[str, int]]:
        """Return the likeliest well-formed candidate, and how many were well formed."""
        replies = [parse_reply(candidate.text, reply_tag(turn), "tags") for candidate in candidates]
        well_formed = [
            candidate
            for candidate, reply in zip(candidates, replies, strict=True)
            if reply.command is not None and reply.problem is None
        ]
        chosen = max(well_formed or candidates, key=_mean_log_prob)
        return chosen, {"well_formed": len(well_formed)}


class SelfConsistency(BestOfN):
    """Samples ``n`` replies a turn and plays what most of them say, whatever they thought.

    The vote is on the command or answer that the game reads, not on the words around it: case and
    spaces do not matter, and numbers are equal when their values are (0.5 and 1/2). Every reply
    that the game can read votes; where there is none, the first is played. A tie goes to a reply
    with a tag, and then to what was sampled first.

    The arguments are those of ``BestOfN``.

    Source: Wang et al., "Self-Consistency Improves Chain of Thought Reasoning in Language Models",
    arXiv 2203.11171.
    """

    _interleaves = True

    def _choose(
        self, candidates: Sequence[Completion], turn: Turn
    ) -> tuple[Completion, Mapping[str, int]]:
        """Return the first candidate of the majority, and how large that is."""
        tag = reply_tag(turn)
        tagged = [c for c in candidates if parse_reply(c.text, tag, "tags").command is not None]
        others = [candidate for candidate in candidates if candidate not in tagged]
        ballots = [_ballot(candidate, turn) for candidate in tagged]
        # Where numbers are asked for, the game finds no answer in a line without one.
        needs_number = tag == "answer" and bool(tagged) and all(map(_has_digit, ballots))
        for candidate in others:
            ballot = _ballot(candidate, turn)
            ballots.append(None if needs_number and not _has_digit(ballot) else ballot)
        votes = Counter(ballot for ballot in ballots if ballot is not None)
        if not votes:
            return candidates[0], {"votes": 0}
        ((winner, count),) = votes.most_common(1)
        return [*tagged, *others][ballots.index(winner)], {"votes": count}


def _ballot(reply: Completion, turn: Turn) -> str | None:
    """Return what two replies share when they mean the same; None if the game reads nothing."""
    tag, env = reply_tag(turn), turn.episode.env
    text = CutReply(reply.text) if reply.finish == "length" else reply.text
    command = parse_reply(text, tag, "auto" if env is None else env.reply_format).command
    if command is None:
        return None
    if tag == "answer":
        return normalize_answer(command, turn.observation)
    return " ".join(command.lower().split())


def _has_digit(ballot: str | None) -> bool:
    return any(map(str.isdigit, ballot or ""))


def _mean_log_prob(completion: Completion) -> float:
    return float(np.mean(completion.log_probs)) if len(completion.log_probs) else -math.inf


class ReAct(ZeroShot):
    """Writes a thought and an action every turn, and keeps all thoughts in the conversation.

    The model writes two lines, ``Thought:`` and ``Action:``. Both stay in the prompt exactly as
    they were sampled; the environment gets the action in its own tag behind the thought in
    ``<think>``. A model whose template has no system message is not asked for this and keeps its
    history all the same, so that the smallest models can play too.

    Source: Yao et al., "ReAct: Synergizing Reasoning and Acting in Language Models", arXiv
    2210.03629 (a thought before every action, as there for questions; no examples).

    Args:
        history: most past turns in a prompt; -1 is all of them.

    The others are those of ``ZeroShot``.
    """

    _interleaves = True

    def __init__(
        self,
        model: LanguageModel,
        temperature: float = 1.0,
        max_new_tokens: int | None = None,
        template: str | Template | None = None,
        history: int = -1,
        top_p: float = 1.0,
        top_k: int = 0,
    ) -> None:
        template = choose_template(template, model.template)
        if template.system:
            rules = "{rules}" if template.by_family else template.system
            system = _REACT_SYSTEM.replace("{rules}", rules)
            template = replace(template, system=system, reminder=_REACT_REMINDER, correction="")
        super().__init__(model, temperature, max_new_tokens, template, history, top_p, top_k)

    def _take(self, turn: Turn, prompt: Ids, completion: Completion) -> Action:
        action = super()._take(turn, prompt, completion)
        tag = reply_tag(turn)
        commands = turn.info.get("admissible_commands")
        text = spell_command(self.template, tag_reply(completion.text, tag), tag, commands)
        return replace(action, text=text)


def tag_reply(text: str, tag: str) -> str:
    """Return a reply of thought and action in the environment's tags.

    What follows the first action, such as an observation made up by the model, is dropped. A reply
    without an action that has the tag itself stays as it is; one with neither is all thought,
    which every environment counts as a reply that cannot be read. An action that a thinking
    model only weighs, in the ``<think>`` that its reply begins with, is not played.
    """
    if text.lstrip().startswith("<think>"):
        thought, closed, answer = text.partition("</think>")
        if not closed:
            return text
        return thought + closed + _tag_action(drop_thoughts(answer).text, tag)
    return _tag_action(text, tag)


def _tag_action(text: str, tag: str) -> str:
    said = _OBSERVATION.split(text, maxsplit=1)[0]
    found = _ACTION.search(said)
    if found is None:
        if parse_reply(text, tag, "tags").command is not None:
            return text
        return f"<think>{_thought(said)}</think>"
    command = parse_reply(found[1], tag).command or ""
    return f"<think>{_thought(said[: found.start()])}</think>\n<{tag}>{command}</{tag}>"


def _thought(text: str) -> str:
    return _LABEL.sub("", _THINK.sub("", text)).strip()


@dataclass(frozen=True, slots=True)
class ExampleTurn:
    """One turn of an example: what was seen, what could be done where that is shown, the move."""

    observation: str
    commands: tuple[str, ...]
    command: str


@dataclass(frozen=True, slots=True)
class Example:
    """The beginning of an expert's episode, as long as it was asked for."""

    task_id: str
    family: str
    tag: str
    instruction: str
    turns: tuple[ExampleTurn, ...]


class FewShot(ZeroShot):
    """Shows the model a few episodes of an expert, then plays as ``ZeroShot`` does.

    The examples are played here and now by the environment's own expert, from the training split
    where the catalogue has one, under seeds that depend on nothing but the environment's id. An
    instance is never shown to itself: what has its ``task_id`` is passed over. Where every seed
    gives the same instance (a Jericho game), or where there is no training split (published test
    sets), the examples are those of the family's other environments, in the catalogue's order. They
    take at most half of the room for a prompt: what does not fit is left out, whole examples first.
    The notes of an episode's first step name what was shown.

    Args:
        examples: episodes to show.
        turns: most turns of one.

    The others are those of ``ZeroShot``.
    """

    _interleaves = True

    def __init__(
        self,
        model: LanguageModel,
        examples: int = 2,
        turns: int = 12,
        temperature: float = 1.0,
        max_new_tokens: int | None = None,
        template: str | Template | None = None,
        history: int | None = None,
        top_p: float = 1.0,
        top_k: int = 0,
    ) -> None:
        super().__init__(model, temperature, max_new_tokens, template, history, top_p, top_k)
        if examples < 1 or turns < 1:
            raise ConfigError(f"examples={examples}, turns={turns}: allowed are 1 and above")
        self._examples = examples
        self._turns = turns
        self._pools: dict[str, tuple[Example, ...]] = {}
        self._shown: dict[str, list[str]] = {}

    def _template_for(self, turn: Turn) -> Template:
        room = prompt_room(self.model, self._max_new_tokens)
        instruction = str(turn.info.get("instruction", ""))
        chosen = self._chosen(turn)
        while True:
            text = examples_text(self.template, chosen, instruction)
            if len(chosen) == 1 or len(self.model.encode(text)) <= room // 2:
                self._shown[turn.episode.key] = [example.task_id for example in chosen]
                return self._guided_template(text)
            chosen = chosen[:-1]

    def _chosen(self, turn: Turn) -> list[Example]:
        """Return the first examples of the environment's that are of other instances.

        Raises:
            AgentError: there is none.
        """
        env_id = turn.episode.env_id
        if env_id not in self._pools:
            # Replies that are numbers mean nothing without the list; elsewhere it only takes room.
            commands = self.template.numbered
            source = getattr(turn.episode.env, "_task_source", {})
            pool = expert_examples(find(env_id), self._turns, commands=commands, **source)
            self._pools[env_id] = tuple(itertools.islice(pool, self._examples + 1))
        others = [item for item in self._pools[env_id] if item.task_id != turn.info["task_id"]]
        chosen = others[: self._examples]
        if not chosen:
            raise AgentError(
                f"few-shot finds no expert's episode to show for {env_id}: neither it nor another "
                "environment of its family that is playable here has an expert on another "
                "instance. Use the agent `zeroshot`"
            )
        return chosen

    def _take(self, turn: Turn, prompt: Ids, completion: Completion) -> Action:
        action = super()._take(turn, prompt, completion)
        shown = self._shown.pop(turn.episode.key, None)
        if shown is None:
            return action
        return replace(action, notes={**action.notes, "examples": shown})


def expert_examples(row: EnvRow, turns: int, *, commands: bool, **source: Any) -> Iterator[Example]:
    """Yield an expert's episodes of distinct instances, those of ``row`` first, then its family's.

    Args:
        row: where an agent will play.
        turns: most turns of an episode.
        commands: keep what could be done at each turn; some engines take seconds to list it.
        **source: the game's arguments that say where its tasks come from.
    """
    family = [other for other in rows() if other.family == row.family and other.id != row.id]
    seen: set[str] = set()
    for other in (row, *family):
        if not other.expert or missing(other) is not None:
            continue
        split: Literal["train"] | None = "train" if other.train_kwargs else None
        if split is None and other.eval_kwargs:
            continue  # a test set: its questions are no examples
        try:
            env = make_env(other.id, purpose=split, admissible_commands=commands, **source)
        except ConfigError, DataError:
            continue  # no training split of it, or none that is here
        with closing(env):
            for number in range(_EXAMPLE_SEEDS):
                example = _play_expert(env, derive_seed("example", other.id, number) % 2**31, turns)
                if example is not None and example.task_id not in seen:
                    seen.add(example.task_id)
                    yield example


def _play_expert(env: TextEnv, seed: int, turns: int) -> Example | None:
    """Return the first ``turns`` of the expert's episode; None where it knows nothing."""
    observation, info = env.reset(seed=seed, options={"expert": True})
    seen: list[ExampleTurn] = []
    while len(seen) < turns:
        command = env.teacher_action()
        if command is None:
            break
        # An expert may answer in the family's tag already.
        said = parse_reply(command, env.reply_tag).command or command
        seen.append(ExampleTurn(observation, tuple(info["admissible_commands"] or ()), said))
        observation, _, terminated, truncated, info = env.step(command)
        if terminated or truncated:
            break
    if not seen:
        return None
    instruction = str(info["instruction"])
    return Example(str(info["task_id"]), env.family, env.reply_tag, instruction, tuple(seen))


def examples_text(
    template: Template, examples: Sequence[Example], instruction: str, head: str = _EXAMPLES_HEAD
) -> str:
    """Return the examples as a system message shows them, turn by turn.

    Args:
        template: how a turn reads.
        examples: what to show.
        instruction: the player's own rules, which are not repeated.
        head: says whose examples they are.
    """
    parts = [head]
    for number, example in enumerate(examples, start=1):
        told = replace(for_family(template, example.family), reminder="")
        lines = [f"Example {number}"]
        if example.instruction != instruction:
            rules = replace_examples(example.instruction) if template.forms else example.instruction
            lines.append(f"Rules: {rules}")
        for turn in example.turns:
            reply = write_reply(told, turn.command, example.tag, turn.commands)
            lines.append(user_text(told, turn.observation, turn.commands))
            lines.append(f"Reply: {reply}")
        parts.append("\n".join(lines))
    return "\n\n".join(parts)
