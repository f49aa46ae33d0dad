"""The agents of reflect-retry: one records first attempts, one plays retries under guidance."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, Literal

import numpy as np

from pz_agents.models.protocol import Completion
from pz_agents.prompting._short_report import add_advice
from pz_agents.prompting.agents import ZeroShot
from pz_agents.prompting.conversation import Conversation
from pz_agents.rollout.episode import Resume
from pz_agents.types import Action, Ids, Sample, Step, Trajectory, Turn

Place = Literal["pivot", "system", "observation", "none"]


@dataclass(frozen=True, slots=True, eq=False)
class Moment:
    """A turn as it was met: the environment's state then, and its expert's word if asked for."""

    turn: Turn
    snapshot: bytes | None
    expert: str | None


class Recorder:
    """Plays as ``agent`` does and keeps the moments of each episode, by its key.

    Args:
        agent: plays.
        expert: ask the environment's expert at each turn.
    """

    _interleaves, _wraps = True, "_agent"

    def __init__(self, agent: ZeroShot, *, expert: bool) -> None:
        self.needs_admissible_commands = agent.needs_admissible_commands
        self.moments: dict[str, list[Moment]] = {}
        self.reset_options: Mapping[str, Any] | None = {"expert": True} if expert else None
        self._agent = agent
        self._expert = expert

    def act(self, turns: Sequence[Turn]) -> list[Action]:
        """Return the agent's actions."""
        for turn in turns:
            moments = self.moments.setdefault(turn.episode.key, [])
            if len(moments) == turn.index:
                moments.append(self._look(turn))
        return self._agent.act(turns)

    def end(self, trajectory: Trajectory) -> None:
        """Tell the agent."""
        self._agent.end(trajectory)

    def _look(self, turn: Turn) -> Moment:
        env = turn.episode.env
        if env is None:
            return Moment(turn, None, None)
        snapshot = env.snapshot() if env.can_snapshot else None
        return Moment(turn, snapshot, env.teacher_action() if self._expert else None)


@dataclass(frozen=True, slots=True, eq=False)
class Plan:
    """A retry: of which episode, what was met there, what is told, and from which step.

    place: where the guidance stands: in a message before the pivot's turn, in the first system
        message, as advice after the pivot's observation, or nowhere.
    """

    base: Trajectory
    moments: Sequence[Moment]
    guidance: str
    pivot: int
    place: Place = "pivot"

    @property
    def resume(self) -> Resume | None:
        """Where the retry begins; None: at its start."""
        if self.pivot == 0:
            return None
        moment = self.moments[self.pivot]
        return Resume(self.base.steps[: self.pivot], moment.turn.observation, moment.snapshot)


class GuidedAgent(ZeroShot):
    """Plays episodes that have a plan with its guidance, and others as ``agent`` would.

    ``Action.sample`` has the prompt without guidance; ``guided`` has, by episode, the samples as
    they were drawn. The log-probs of both are those under guidance. The step at which a retry
    begins to be played has ``retry_of`` and ``planned``, the pivot that was asked for, among its
    notes.

    Args:
        agent: whose model, template and sampling are used.
        plans: by the keys of the episodes.
        reset_options: those that the first attempts were played with.
    """

    _interleaves = True

    def __init__(
        self,
        agent: ZeroShot,
        plans: Mapping[str, Plan],
        reset_options: Mapping[str, Any] | None = None,
    ) -> None:
        super().__init__(agent.model, agent._temperature, agent._max_new_tokens, agent.template)
        self._commands, self._thinks = agent._commands, agent._thinks
        self.needs_admissible_commands = agent.needs_admissible_commands
        self.reset_options = reset_options
        self.guided: dict[str, list[Sample]] = {}
        self._plans = plans
        self._guided: dict[str, Conversation] = {}
        self._first: dict[str, int] = {}
        self._prompts: dict[str, Ids] = {}

    def end(self, trajectory: Trajectory) -> None:
        """Forget the episode's conversations."""
        super().end(trajectory)
        self._guided.pop(trajectory.key, None)
        self._first.pop(trajectory.key, None)
        self._prompts.pop(trajectory.key, None)

    def _begin(self, turn: Turn) -> Conversation:
        """Return the conversation without guidance; a first turn begins both."""
        key = turn.episode.key
        plan = self._plans.get(key)
        if plan is None:
            return super()._begin(turn)
        if self._first.setdefault(key, turn.index) == turn.index:
            template = self.template
            if plan.place == "system":
                template = self._guided_template(plan.guidance)
            self._conversations[key], self._guided[key] = (
                replay(
                    self,
                    Conversation(self.model, each, self._max_new_tokens),
                    plan.moments,
                    plan.base.steps[: turn.index],
                )
                for each in (self.template, template)
            )
            if plan.place == "pivot":
                self._guided[key]._guide(self._fit_guidance(plan.guidance))
            self.guided[key] = []
        return self._conversations[key]

    def _read_prompt(self, turn: Turn, prompt: Ids) -> Ids:
        key = turn.episode.key
        plan = self._plans.get(key)
        if plan is None:
            return prompt
        if plan.place == "observation" and turn.index == plan.pivot:
            turn = replace(turn, observation=add_advice(turn.observation, plan.guidance))
        self._prompts[key] = self._prompt(self._guided[key], turn)
        return self._prompts[key]

    def _take(self, turn: Turn, prompt: Ids, completion: Completion) -> Action:
        key = turn.episode.key
        action = super()._take(turn, prompt, completion)
        plan = self._plans.get(key)
        if plan is None:
            return action
        self._guided[key].add_reply(completion)
        if action.sample is not None:
            self.guided[key].append(replace(action.sample, prompt_ids=self._prompts[key]))
        if turn.index > self._first[key]:
            return action
        marked = {"retry_of": plan.base.key, "planned": plan.pivot}
        return replace(action, notes={**action.notes, **marked})


def replay(
    agent: ZeroShot, conversation: Conversation, moments: Sequence[Moment], steps: Sequence[Step]
) -> Conversation:
    """Return ``conversation`` after the recorded ``steps``, with the prompts that ``agent`` had."""
    for moment, step in zip(moments, steps, strict=False):
        agent._prompt(conversation, moment.turn)
        conversation.add_reply(_reply_of(step))
    return conversation


def _reply_of(step: Step) -> Completion:
    """Return the reply of a recorded step."""
    sample = step.sample
    if sample is None:
        none = np.empty(0, np.int32)
        return Completion(none, np.empty(0, np.float32), step.action, "stop", 0)
    return Completion(
        sample.token_ids, sample.log_probs, step.action, sample.finish, sample.version
    )
