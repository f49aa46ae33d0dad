"""What plays in a rehearsal: the real tokenizer and agent, with scripted moves for the weights.

The attempts at a task take turns in four roles, so that a group has wins, partial progress and
losses. A retry is the expert's. A free reply is padded with a thought to its assumed length.
"""

import json
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import asdict, dataclass, fields
from pathlib import Path
from typing import Any, Literal

import numpy as np

from pz_agents.errors import ModelError
from pz_agents.learner.memory import USED_REPLY, shape_of
from pz_agents.models import model_folder
from pz_agents.models.chat.template_arguments import split_arguments
from pz_agents.models.files.folders import read_config
from pz_agents.models.protocol import (
    Completion,
    ConstrainingModel,
    GenerateRequest,
    check_request,
    close_reply,
)
from pz_agents.prompting.conversation import Template, reply_tag, write_command
from pz_agents.prompting.reflection import Report
from pz_agents.protocols import Agent
from pz_agents.rollout.episode import EpisodeSpec
from pz_agents.rollout.programs import RolloutContext
from pz_agents.sdk.loading import open_agent
from pz_agents.types import Action, Ids, LogProbs, Trajectory, Turn

Role = Literal["expert", "random", "lapse", "nonsense"]
"""``lapse`` is the expert until its first reward, and then random; ``nonsense`` has no command."""

ROLES: tuple[Role, ...] = ("expert", "random", "lapse", "nonsense")

REPLY_FORMS = (
    "{reply}",
    "\\boxed{{{command}}}",
    "<answer>\\boxed{{{command}}}</answer>",
    "<think>So.</think>\n<answer>{command}</answer>",
    "<think>\nSo.\n</think>\n<answer>\n{command}\n</answer>",
    "<reasoning>\nSo.\n</reasoning>\n<answer>\n{command}\n</answer>",
    "#### {command}",
    "{command}",
    "{solution}",
)
"""How an answer may be written: as the template asks, and as reward functions often do."""

_NONSENSE = "I cannot tell what is wanted"
_FILLER = " the"  # one token in any common vocabulary


def role_of(episode: EpisodeSpec | Trajectory) -> Role:
    """Return who stands in for the model in an episode."""
    return ROLES[episode.attempt % len(ROLES)] if episode.kind == "base" else "expert"


class StandIn(ConstrainingModel):
    """A model without weights that replies with its ``cue``, and without one with a report.

    Args:
        model: whose context and tokenizer it has.
        tokenizer: another model, whose tokenizer it takes.

    Raises:
        ModelError: the tokenizer is not on this machine.
    """

    can_choose = True

    def __init__(self, model: str, tokenizer: str | None = None) -> None:
        from pz_agents.models.weights.loading import base_folder, read_tokenizer

        source = (tokenizer or model).removeprefix("vllm:")
        folder = model_folder(source, weights=False)
        chat = read_tokenizer(folder, split_arguments(source)[1])
        config = read_config(base_folder(folder, weights=False) / "config.json")
        super().__init__(model, chat, config.get("pz_template", "chat"))
        self.report_form: str = config.get("pz_report", "json")
        try:
            self.max_context = shape_of(model).context
        except ModelError:
            self.max_context = int(chat.tokenizer.model_max_length)
        self.cue: str | None = None
        self.thinks = False

    def generate(self, requests: Sequence[GenerateRequest]) -> list[Completion]:
        """Return the cue for each request, cut at its limit as a sampled reply would be."""
        return [self._complete(request) for request in requests]

    def score(self, prefix_ids: Ids, candidates: Sequence[Ids]) -> list[LogProbs]:
        """Return log-probs under which the cue is by far the likeliest candidate."""
        cued = close_reply(self, self.begin_reply(self.cue or ""))
        values = (0.0 if np.array_equal(ids, cued) else -100.0 / len(ids) for ids in candidates)
        return [
            np.full(len(ids), value, np.float32)
            for ids, value in zip(candidates, values, strict=True)
        ]

    def load_weights(self, source: Path) -> int:
        """Refuse: it has no weights."""
        raise ModelError(f"A rehearsal of {self.name} loads no weights")

    def _complete(self, request: GenerateRequest) -> Completion:
        check_request(self, request)
        limit, text = request.max_new_tokens, self.cue
        if text is None:
            report = Report("Lost.", "Because{}", "failure", "Follow the rules.", 0)
            text = self._pad(json.dumps(asdict(report)), limit) or ""
        elif self.thinks and not request.choices:
            text = self._pad(f"<think>{{}}</think>\n{text}", limit) or text
        ids = close_reply(self, self.begin_reply(text))
        if request.choices and tuple(ids.tolist()) not in request.choices:
            ids = np.array(request.choices[request.seed % len(request.choices)], np.int32)
            text = self.decode(ids)
        if len(ids) > limit:
            cut = ids[:limit]
            return Completion(cut, np.zeros(limit, np.float32), self.decode(cut), "length", 0)
        return Completion(ids, np.zeros(len(ids), np.float32), text, "stop", 0)

    def _pad(self, text: str, limit: int) -> str | None:
        """Return ``text`` with filler in its first ``{}``; None if it is too long without any."""
        length = len(self.begin_reply(text)) + len(self.closing_ids)
        words = (int(USED_REPLY * limit) - length) // len(self.encode(_FILLER))
        return text.replace("{}", _FILLER * words, 1) if length <= limit else None


class CuedAgent:
    """Asks ``agent`` about one turn at a time, after giving ``model`` the move of that turn.

    ``form`` is one of ``REPLY_FORMS``. Without ``pads``, no reply has a thought. ``tags``
    collects the reply tags of the games that it has played.
    """

    _wraps = "_agent"

    def __init__(
        self,
        agent: Any,
        model: StandIn,
        template: Template,
        is_free: bool,
        form: str = REPLY_FORMS[0],
        *,
        pads: bool = True,
    ) -> None:
        self._form = form
        self._thinks = pads and template.by_family and form == REPLY_FORMS[0]
        self.roles: dict[str, Role] = {}
        self.tags: set[str] = set()
        self.reset_options = {"expert": True}
        self._agent, self._model, self._template, self._is_free = agent, model, template, is_free
        self._random = open_agent("random")
        for name in ("start", "end"):
            if hasattr(agent, name):
                setattr(self, name, getattr(agent, name))

    def act(self, turns: Sequence[Turn]) -> list[Action]:
        """Return the agent's actions."""
        actions: list[Action] = []
        self._model.thinks = self._thinks
        try:
            for turn in turns:
                self._model.cue = self._write_move(turn)
                actions += self._agent.act([turn])
        finally:
            self._model.cue = None
        return actions

    def _write_move(self, turn: Turn) -> str:
        key, env = turn.episode.key, turn.episode.env
        if self.roles[key] == "lapse" and turn.reward > 0:
            self.roles[key] = "random"
        if self.roles[key] == "nonsense" and self._is_free:
            return _NONSENSE
        is_expert = self.roles[key] in ("expert", "lapse")
        command = env.expert_action() if is_expert and env is not None else None
        if command is None:
            (move,) = self._random.act([turn])
            command = move if isinstance(move, str) else move.text
        commands = turn.info.get("admissible_commands") or ()
        self.tags.add(reply_tag(turn))
        reply = write_command(self._template, command, reply_tag(turn), commands)
        solution = getattr(env, "solution", None) if is_expert else None
        return self._form.format(reply=reply, command=command, solution=solution or command)


Play = Callable[[list[EpisodeSpec], Agent | None], Iterable[Trajectory]]


def redirect_play(context: RolloutContext, play: Play) -> RolloutContext:
    """Return ``context``, with ``play`` in place of its own way to play episodes."""

    @dataclass(frozen=True)
    class Redirected(RolloutContext):
        def play(
            self, specs: Iterable[EpisodeSpec], agent: Agent | None = None
        ) -> Iterator[Trajectory]:
            if agent is None and self.agent is not context.agent:  # the program has replaced it
                agent = self.agent
            return iter(play(list(specs), agent))

    return Redirected(**{field.name: getattr(context, field.name) for field in fields(context)})
