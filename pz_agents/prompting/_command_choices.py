"""A turn's admissible commands as the replies that a model may choose among."""

from __future__ import annotations

from pz_agents.models._choices import Choices
from pz_agents.models.protocol import LanguageModel, _check_can_choose, begin_reply, close_reply
from pz_agents.prompting.conversation import Template, reply_tag, write_reply
from pz_agents.types import Turn

_REMEMBERED = 2**14
"""Most commands whose tokens are kept."""


class CommandChoices:
    """Writes commands as ``template`` has ``model`` write them, each with the end of a reply.

    Raises:
        ModelError: the model's backend cannot restrict its replies.
    """

    def __init__(self, model: LanguageModel, template: Template) -> None:
        _check_can_choose(model)
        self._model, self._template = model, template
        self._replies: dict[tuple[str, str, tuple[str, ...]], tuple[int, ...]] = {}

    def at(self, turn: Turn) -> Choices:
        """Return the token ids of each admissible command; none where the turn lists none."""
        commands = tuple(turn.info.get("admissible_commands") or ())
        listed = commands if self._template.numbered else ()
        tag = reply_tag(turn)
        return tuple(self._reply(command, tag, listed) for command in commands)

    def _reply(self, command: str, tag: str, listed: tuple[str, ...]) -> tuple[int, ...]:
        key = (command, tag, listed)
        if key not in self._replies:
            if len(self._replies) >= _REMEMBERED:
                self._replies.clear()
            text = write_reply(self._template, command, tag, listed)
            ids = close_reply(self._model, begin_reply(self._model, text))
            self._replies[key] = tuple(ids.tolist())
        return self._replies[key]
