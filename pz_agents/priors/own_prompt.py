"""Writes a model's prompts and replies as the agent ``zeroshot`` does, by its play record."""

import contextlib
from functools import lru_cache
from pathlib import Path
from typing import cast

import numpy as np

from pz_agents.acting.root_prior import PriorInput
from pz_agents.errors import ModelError
from pz_agents.models import model_folder
from pz_agents.models._specs import TAUGHT_PRIORS
from pz_agents.models.files.folders import read_config
from pz_agents.models.protocol import Completion, LanguageModel, begin_reply, close_reply
from pz_agents.policy_records.play import read_play_record
from pz_agents.prompting.conversation import (
    Conversation,
    Template,
    find_template,
    spell_command,
    write_command,
)
from pz_agents.types import Episode, Ids, Turn
from pz_envs.replies import parse_reply
from pz_envs.textenv import TextEnv

_LIVE_CONVERSATIONS = 512
"""Most conversations that are kept, so that their next turn need not render the earlier ones."""


class OwnPrompt:
    """The prompts and replies of ``model``, which was loaded from ``spec``.

    Args:
        template: in place of the model's own.

    Attributes:
        record: how the model plays here: its own template, choosing among whole commands.
        template: that template.
    """

    def __init__(self, model: LanguageModel, spec: str, template: str | None = None) -> None:
        record = read_play_record(spec)
        self.template = find_template(template or record.template or model.template)
        self.record = record.model_copy(update={"template": self.template.name, "choose": "whole"})
        self._model = model
        self._conversations: dict[object, Conversation] = {}

    def replies(self, moment: PriorInput) -> tuple[str, ...]:
        """Return the text of the reply that plays each command."""
        return _write_replies(self.template, moment.game.reply_tag, moment.commands)

    def read(self, reply: str, prior_input: PriorInput) -> str:
        """Return the command that a reply plays; empty if it has none."""
        tag = prior_input.game.reply_tag
        spelled = spell_command(self.template, reply, tag, prior_input.commands)
        return parse_reply(spelled, tag).command or ""

    def encode(self, reply: str) -> Ids:
        """Return the ids of a whole reply."""
        return close_reply(self._model, begin_reply(self._model, reply))

    def prompt_ids(self, prior_input: PriorInput, reply_tokens: int) -> Ids:
        """Return the prompt of a turn, with room for a reply of ``reply_tokens``.

        Raises:
            ModelError: no prompt fits into the model's context.
        """
        observations = (*(seen for seen, _, _ in prior_input.history), prior_input.observation)
        lists = (*(prior_input.past_lists or [()] * len(prior_input.history)), prior_input.commands)
        played = tuple(command for _, command, _ in prior_input.history)

        def key(turn: int) -> object:
            shown = observations[: turn + 1], lists[: turn + 1], played[:turn]
            return prior_input.game, prior_input.instruction, shown

        last = len(played)
        conversation = self._conversations.pop(key(last - 1), None)
        first = 0 if conversation is None else last
        conversation = conversation or self._new_conversation()
        # A conversation reads nothing of an environment but its family and its reply tag.
        episode = Episode("", "", 0, env=cast(TextEnv, prior_input.game))
        for turn in range(first, last + 1):
            if turn:
                tag = prior_input.game.reply_tag
                reply = write_command(self.template, played[turn - 1], tag, lists[turn - 1])
                sampled = self.encode(reply)
                log_probs = np.zeros(len(sampled), np.float32)
                conversation.add_reply(Completion(sampled, log_probs, reply, "stop", 0))
            info = {"instruction": prior_input.instruction, "admissible_commands": lists[turn]}
            asked = Turn(episode, turn, observations[turn], info, 0.0, 0)
            ids = conversation.prompt_ids(asked, reply_tokens if turn == last else 0)
        self._conversations[key(last)] = conversation
        if len(self._conversations) > _LIVE_CONVERSATIONS:
            del self._conversations[next(iter(self._conversations))]
        return ids

    def _new_conversation(self) -> Conversation:
        usual = self.template.reply_limit(self._model.max_context)
        return Conversation(self._model, self.template, self.record.max_new_tokens or usual)


@lru_cache(_LIVE_CONVERSATIONS)
def _write_replies(template: Template, tag: str, commands: tuple[str, ...]) -> tuple[str, ...]:
    return tuple(write_command(template, command, tag, commands) for command in commands)


def reads_transcripts(spec: str) -> bool:
    """Return whether a model was taught as a prior, or trained by PriorZero, on transcripts."""
    if spec in TAUGHT_PRIORS:
        return True
    if not Path(spec).expanduser().is_dir():
        return False
    with contextlib.suppress(ModelError):  # loading the model reports it
        folder = model_folder(spec, weights=False).resolve()
        if (recipe := folder / "recipe.json").is_file():
            return "wrong_commands" in read_config(recipe)
        # The language model of a run lies in `policy/language`, or in a checkpoint one deeper.
        run = {"language": folder.parent, "model": folder.parent.parent}.get(folder.name)
        if run is not None and (run / "config.json").is_file():
            language = read_config(run / "config.json").get("language") or {}
            if language.get("kind") == "own" and language["model"] != spec:
                return reads_transcripts(language["model"])
            return language.get("kind") == "transcript"
    return False
