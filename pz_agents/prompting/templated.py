"""The agent ``templated``: its whole prompt is data, so it can follow a published protocol.

It adds nothing to the templates. Each prompt is rendered anew from text, as those protocols do.
It can be trained, and then sees the same prompts.
"""

import logging
import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, NamedTuple

import numpy as np

from pz_agents.config import parse_settings
from pz_agents.models.protocol import (
    Completion,
    GenerateRequest,
    LanguageModel,
    Message,
    begin_reply,
    close_reply,
    counted,
    prompt_room,
    training_sample,
)
from pz_agents.prompting._prompt_templates import (
    Exchange,
    PromptTemplates,
    render,
    turn_variables,
)
from pz_agents.prompting._resumed_turns import list_resumed_turns
from pz_agents.sdk.calling import CallableAgent
from pz_agents.types import Action, Trajectory, Turn, shared_length
from pz_envs.attempts import describe_lost
from pz_envs.errors import ConfigError
from pz_envs.textenv import text_env

_logger = logging.getLogger(__name__)


@dataclass(slots=True)
class _Episode:
    opening: str
    history: list[Exchange] = field(default_factory=list)


class _Question(NamedTuple):
    variables: Mapping[str, Any]
    message: Message
    request: GenerateRequest


class TemplatedAgent(CallableAgent):
    """Asks the model for one reply a turn, with messages from Jinja templates.

    A prompt that does not fit the model's context loses the older half of its past turns.

    Args:
        model: the policy.
        prompt: the templates, as under ``protocol.prompt`` in a matrix; None sends the bare
            observations.
        temperature: 0 is greedy.
        max_new_tokens: the most tokens of a reply.
        bare_commands: the game takes each command as it is, and looks for no tag or last line in
            it. A matrix's protocol always does so.

    Raises:
        ConfigError: an argument or a template is wrong.
        DataError: a file that the templates quote cannot be downloaded.
    """

    _interleaves = _fits_context = _gets_speed_hint = True
    _bare_commands = False

    def __init__(
        self,
        model: LanguageModel,
        prompt: Mapping[str, Any] | None = None,
        temperature: float = 1.0,
        max_new_tokens: int = 128,
        bare_commands: bool = False,
    ) -> None:
        if not 0 <= temperature < math.inf:
            raise ConfigError(f"temperature={temperature}: allowed are 0 (greedy) and above")
        if max_new_tokens < 1:
            raise ConfigError(f"max_new_tokens={max_new_tokens}: allowed are 1 and above")
        self.model = model
        self._templates = parse_settings(PromptTemplates, prompt or {}, "prompt")
        self.needs_admissible_commands = self._templates.shows_commands
        self._sources = self._templates.load_sources()
        self._temperature = float(temperature)
        self._max_new_tokens = max_new_tokens
        self._bare_commands = bare_commands
        self._episodes: dict[str, _Episode] = {}
        self._has_warned = False

    def act(self, turns: Sequence[Turn]) -> list[Action]:
        """Return one command a turn; a reply that says more is in the action's notes."""
        questions = [self._write_question(turn) for turn in turns]
        completions = self.model.generate([question.request for question in questions])
        return list(map(self._read_reply, turns, questions, completions))

    def quote(self, turn: Turn, text: str) -> Action:
        """Return the action as if the model had replied with the command ``text``.

        The template ``quote`` writes that reply. Its sample is ``quoted``, with log-probs of 0.

        Raises:
            ConfigError: the template ``command`` reads another command in that reply.
        """
        question = self._write_question(turn)
        reply = render(self._templates.quote, {**question.variables, "command": text})
        ids = close_reply(self.model, begin_reply(self.model, reply))
        given = Completion(ids, np.zeros(len(ids), np.float32), reply, "stop", self.model.version)
        action = self._read_reply(turn, question, given)
        if action.text.casefold() != text.strip().casefold():
            raise ConfigError(
                f"the prompt's `quote` writes {reply!r} for {text!r}, and its `command` reads "
                f"{action.text!r} there. Let `quote` write the form that the prompt asks for"
            )
        return replace(action, sample=action.sample and replace(action.sample, quoted=True))

    def end(self, trajectory: Trajectory) -> None:
        """Forget the episode."""
        self._episodes.pop(trajectory.key, None)

    def _begin(self, turn: Turn) -> _Episode:
        """Return a new episode; a branch has the turns before it as its history."""
        resumed = turn.episode.resumed_steps
        episode = _Episode(resumed[0].observation if resumed else turn.observation)
        for past, step in list_resumed_turns(turn):
            variables = self._list_variables(past, episode)
            message = self._templates.write(variables, episode.history)[-1]
            said = self._templates.read(variables, message, step.notes.get("reply", step.action))
            episode.history.append(said._replace(command=step.action))
        return episode

    def _list_variables(self, turn: Turn, episode: _Episode) -> dict[str, Any]:
        observation = describe_lost(turn.info) + turn.observation  # so that no window drops it
        variables = turn_variables(turn.index + 1, episode.opening, observation, turn.info)
        return variables | self._sources

    def _write_question(self, turn: Turn) -> _Question:
        if self._bare_commands and turn.episode.env is not None:
            text_env(turn.episode.env)._takes_bare_commands = True
        if turn.index == 0:  # an episode that was played before may have had this key
            self._episodes.pop(turn.episode.key, None)
        if turn.episode.key not in self._episodes:
            self._episodes[turn.episode.key] = self._begin(turn)
        episode = self._episodes[turn.episode.key]
        variables = self._list_variables(turn, episode)
        while True:
            messages = self._templates.write(variables, episode.history)
            ids = self.model.render(messages)
            if len(ids) <= prompt_room(self.model, self._max_new_tokens) or not episode.history:
                break
            del episode.history[: (len(episode.history) + 1) // 2]
            self._warn_of_context()
        request = GenerateRequest(
            ids,
            self._max_new_tokens,
            turn.seed,
            self._temperature,
            stops=self._templates.stop,
            goes_on=True,
        )
        return _Question(variables, messages[-1], request)

    def _read_reply(self, turn: Turn, question: _Question, completion: Completion) -> Action:
        exchange = self._templates.read(question.variables, question.message, completion.text)
        history = self._episodes[turn.episode.key].history
        notes: dict[str, Any] = {"thought": completion.thought} if completion.thought else {}
        if completion.text.strip() != exchange.command:
            notes["reply"] = completion.text
        if not self._templates.is_well_formed(question.variables, completion.text):
            notes["malformed"] = True
        ids = question.request.prompt_ids
        sample = training_sample(ids, completion, self._temperature)
        if sample is None:
            notes = counted(notes, ids, completion)
        elif turn.index:
            sample = replace(sample, observation_span=self._locate_observation(question, history))
        history.append(exchange)
        return Action(exchange.command, sample, notes)

    def _locate_observation(
        self, question: _Question, history: Sequence[Exchange]
    ) -> tuple[int, int] | None:
        """Return the span in which the prompt differs from one with an empty observation."""
        try:
            messages = self._templates.write({**question.variables, "observation": ""}, history)
        except ConfigError:  # the template needs a text
            return None
        ids, without = question.request.prompt_ids, self.model.render(messages)
        start = shared_length(ids, without)
        return start, len(ids) - shared_length(ids[start:][::-1], without[start:][::-1])

    def _warn_of_context(self) -> None:
        if not self._has_warned:
            self._has_warned = True
            _logger.warning(
                "the oldest turns were left out of prompts that did not fit the context of %s "
                "(%d tokens). If a served model has more, add ?context=N to it",
                self.model.name,
                self.model.max_context,
            )
