"""A turn's admissible commands as the replies that a model may choose among."""

from collections.abc import Sequence

import numpy as np

from pz_agents.models._choices import Choices, split_by_token, whole_policy
from pz_agents.models._scoring import score_batch
from pz_agents.models.protocol import (
    Completion,
    GenerateRequest,
    LanguageModel,
    _check_can_choose,
    begin_reply,
    close_reply,
)
from pz_agents.prompting.conversation import Template, reply_tag, write_command
from pz_agents.types import Ids, LogProbs, Turn
from pz_envs.seeding import generator

_REMEMBERED = 2**14
"""Most commands whose tokens are kept."""


class CommandChoices:
    """Writes commands as ``template`` has ``model`` write them, each with the end of a reply.

    Args:
        model: the policy.
        template: how it writes a command.
        whole: choose by the commands' summed log-probs, not token by token.

    Raises:
        ModelError: the model's backend cannot restrict its replies, and ``whole`` is not set.
    """

    def __init__(self, model: LanguageModel, template: Template, whole: bool = False) -> None:
        if not whole:
            _check_can_choose(model)
        self.whole = whole
        self._model, self._template = model, template
        self._replies: dict[tuple[str, str, tuple[str, ...]], tuple[int, ...]] = {}

    def at(self, turn: Turn) -> Choices:
        """Return the token ids of each admissible command; none where the turn lists none."""
        commands = tuple(turn.info.get("admissible_commands") or ())
        listed = commands if self._template.numbered else ()
        tag = reply_tag(turn)
        replies = tuple(self._reply(command, tag, listed or (command,)) for command in commands)
        return tuple(dict.fromkeys(replies)) if self.whole else replies

    def generate(self, requests: Sequence[GenerateRequest]) -> list[Completion]:
        """Return a completion for each request; one without choices gets a free reply."""
        if not self.whole:
            return self._model.generate(requests)
        choosing = [request for request in requests if request.choices]
        # The rollouts of a task ask the same until they part.
        keys = [(np.asarray(request.prompt_ids).tobytes(), request.choices) for request in choosing]
        distinct = dict(zip(keys, choosing, strict=True))
        asked = [(each.prompt_ids, _as_arrays(each.choices)) for each in distinct.values()]
        scores = dict(zip(distinct, score_batch(self._model, asked), strict=True))
        chosen = map(self._choose_whole, choosing, (scores[key] for key in keys))
        others = [request for request in requests if not request.choices]
        free = iter(self._model.generate(others) if others else ())
        return [next(chosen if request.choices else free) for request in requests]

    def _choose_whole(self, request: GenerateRequest, scores: Sequence[LogProbs]) -> Completion:
        policy = whole_policy(scores, request.temperature or 1.0)
        noise = generator(request.seed).gumbel(size=len(policy)) if request.temperature else 0.0
        ids = np.array(request.choices[int(np.argmax(policy + noise))], np.int32)
        log_probs = split_by_token(request.choices, policy, ids)
        return Completion(ids, log_probs, self._model.decode(ids), "stop", self._model.version)

    def _reply(self, command: str, tag: str, listed: tuple[str, ...]) -> tuple[int, ...]:
        key = (command, tag, listed)
        if key not in self._replies:
            if len(self._replies) >= _REMEMBERED:
                self._replies.clear()
            text = write_command(self._template, command, tag, listed)
            ids = close_reply(self._model, begin_reply(self._model, text))
            self._replies[key] = tuple(ids.tolist())
        return self._replies[key]


def _as_arrays(choices: Choices) -> list[Ids]:
    return [np.array(ids, np.int32) for ids in choices]
