"""The agent Reflexion: in a game with several attempts, it writes a lesson after each loss."""

import logging
from collections.abc import Sequence
from dataclasses import dataclass, field, replace

from pz_agents.models.protocol import Completion, LanguageModel, choose_reply_limit, counted
from pz_agents.prompting.agents import ZeroShot
from pz_agents.prompting.conversation import Template
from pz_agents.prompting.reflection import sample_reflections
from pz_agents.types import Action, Ids, Step, Trajectory, Turn
from pz_envs._thoughts import drop_thoughts
from pz_envs.attempts import list_lost
from pz_envs.errors import ConfigError
from pz_envs.seeding import derive_seed

_RETRY_SYSTEM = """\
You are given the log of an attempt at a task that did not reach its goal. Do not retell it. Find \
the decision that lost it, name what should have been done there, and end with a short plan for \
the next attempt at this same task, in concrete actions."""
_SHORT_RETRY_SYSTEM = "The attempt below failed. Say what to do otherwise next time."
_RETRY_ASK = "\n\nNew plan:"

_MEMORY = """\
# What your earlier attempts taught
You have tried this task before and did not succeed. You wrote then:

{lessons}

Use it in this attempt."""

_logger = logging.getLogger(__name__)


@dataclass(slots=True)
class _Memory:
    """The steps of an episode's present attempt, and a lesson from each earlier one."""

    steps: list[Step] = field(default_factory=list)
    lessons: list[str] = field(default_factory=list)


class Reflexion(ZeroShot):
    """Reflects in words when a new attempt begins, and plays it with its lessons in view.

    It is scored and trained only in a game with several ``attempts``. The first is, token for
    token, the one that ``zeroshot`` plays. Each later one begins a new conversation, and the notes
    of its first step have the ``reflection``, whose tokens are counted.

    Source: Shinn et al., "Reflexion: Language Agents with Verbal Reinforcement Learning",
    arXiv 2303.11366: at most three reflections stay in view.

    Args:
        model: plays and reflects.
        memory: most reflections in view, the newest.
        reflection_tokens: most tokens of one, within a quarter of the context. None takes 32,768
            for an API model, and 256 for others.

    The others are those of ``ZeroShot``.

    Raises:
        ConfigError: an argument is out of range.
    """

    _interleaves = _needs_attempts = True
    _has_warned = False

    def __init__(
        self,
        model: LanguageModel,
        *,
        memory: int = 3,
        reflection_tokens: int | None = None,
        temperature: float = 1.0,
        max_new_tokens: int | None = None,
        template: str | Template | None = None,
        history: int | None = None,
        top_p: float = 1.0,
        top_k: int = 0,
    ) -> None:
        for name, value in {"memory": memory, "reflection_tokens": reflection_tokens}.items():
            if value is not None and value < 1:
                raise ConfigError(f"{name}={value}: allowed are 1 and above")
        super().__init__(model, temperature, max_new_tokens, template, history, top_p, top_k)
        self._most_lessons = memory
        self._reflection_tokens = min(reflection_tokens or 256, model.max_context // 4)
        if reflection_tokens is None:
            self._reflection_tokens = choose_reply_limit(model, self._reflection_tokens)
        self._memories: dict[str, _Memory] = {}

    def act(self, turns: Sequence[Turn]) -> list[Action]:
        """Return one action a turn, after a reflection where an attempt has just been lost."""
        for turn in turns:
            if turn.index == 0 or turn.episode.key not in self._memories:
                self._memories[turn.episode.key] = _Memory()
        lost = [t for t in turns if len(self._memory(t).lessons) < len(list_lost(t.info))]
        reflections = self._reflect(lost) if lost else {}
        actions = []
        for turn, action in zip(turns, super().act(turns), strict=True):
            self._memory(turn).steps.append(Step(turn.observation, action.text, 0, 0, True, False))
            if reflection := reflections.get(turn):
                prompt, reply = reflection
                added = {**action.notes, "reflection": reply.text.strip()}
                action = replace(action, notes=counted(added, prompt, reply))
            actions.append(action)
        return actions

    def end(self, trajectory: Trajectory) -> None:
        """Forget the episode."""
        super().end(trajectory)
        self._memories.pop(trajectory.key, None)

    def _memory(self, turn: Turn) -> _Memory:
        return self._memories[turn.episode.key]

    def _reflect(self, turns: Sequence[Turn]) -> dict[Turn, tuple[Ids, Completion]]:
        """Add a lesson from each turn's last attempt; return its prompt and its reply."""
        reflections = sample_reflections(
            self.model,
            [(_recall(t, self._memory(t).steps), str(t.info["instruction"])) for t in turns],
            [derive_seed(turn.seed, "reflexion") for turn in turns],
            max_new_tokens=self._reflection_tokens,
            temperature=self._temperature,
            requests=(_RETRY_SYSTEM, _SHORT_RETRY_SYSTEM, ""),
            ask=_RETRY_ASK,
        )
        for turn, (_, reply) in zip(turns, reflections, strict=True):
            self._memory(turn).lessons.append(drop_thoughts(reply.text).text.strip())
            self._memory(turn).steps.clear()
            self._conversations.pop(turn.episode.key, None)
            if reply.finish == "length" and not self._has_warned:
                self._has_warned = True
                _logger.warning(
                    "a reflection was cut at %d tokens, so the retry lacks its plan. Reflections "
                    "have their own limit: raise the agent's `reflection_tokens`",
                    self._reflection_tokens,
                )
        return dict(zip(turns, reflections, strict=True))

    def _template_for(self, turn: Turn) -> Template:
        if not (lessons := self._memory(turn).lessons[-self._most_lessons :]):
            return self.template
        return self._guided_template(_MEMORY.format(lessons="\n\n".join(lessons)))


def _recall(turn: Turn, steps: Sequence[Step]) -> Trajectory:
    """Return the attempt that ended before ``turn``, as far as a reflection reads it."""
    episode, lost = turn.episode, list_lost(turn.info)[-1]
    return Trajectory(
        key=episode.key,
        env_id=episode.env_id,
        env_seed=episode.env_seed,
        task_id=turn.info["task_id"],
        group_id=episode.group_id,
        attempt=episode.attempt,
        steps=tuple(steps),
        final_observation=lost["ending"],
        reward=lost["score_norm"],
        score=lost["score_norm"],
        max_score=1.0,
        score_norm=lost["score_norm"],
        success=False,
        terminated=True,
        truncated="",
    )
