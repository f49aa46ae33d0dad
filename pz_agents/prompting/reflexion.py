"""The agent Reflexion: several attempts at one instance, with a lesson in words in between."""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from pz_agents.models.protocol import Completion, LanguageModel, choose_reply_limit, counted
from pz_agents.models.records import collect_records
from pz_agents.prompting.agents import ZeroShot
from pz_agents.prompting.conversation import Template
from pz_agents.prompting.reflection import sample_reflections
from pz_agents.rollout.episode import EpisodeSpec, Limits, MakeEnv
from pz_agents.rollout.loop import run_episodes
from pz_agents.rollout.request_log import add_requests
from pz_agents.sdk.calling import CallableAgent
from pz_agents.types import Action, Ids, Step, Trajectory, Turn
from pz_envs._thoughts import drop_thoughts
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


class Reflexion(CallableAgent):
    """Tries an instance several times and reflects in words in between.

    An episode of this agent is up to ``attempts`` attempts at one instance, each from its
    beginning. All that they cost is counted: the episode's steps are those of all attempts, its
    tokens those of all replies and reflections. Its score and success are the last attempt's. The
    first attempt is, token for token, the episode that ``zeroshot`` would play under the same seed,
    so that the two rows of a table are the score before and after reflection. The notes of each
    attempt's first step have its number, its score and success, and the reflection that it was
    played with. Whether to go on is decided by the environment's own ``success``: other agents do
    not learn that.

    ``play_episodes`` is how it is played; ``act`` alone is one attempt.

    Source: Shinn et al., "Reflexion: Language Agents with Verbal Reinforcement Learning",
    arXiv 2303.11366: at most three reflections stay in view.

    Args:
        model: plays and reflects.
        attempts: most attempts at an instance; 1 is ``zeroshot``.
        memory: most reflections in view, the newest.
        reflection_tokens: most tokens of one, within a quarter of the context. None takes 32,768
            for an API model, and 256 for others.

    The others are those of ``ZeroShot``.

    Raises:
        ConfigError: an argument is out of range.
    """

    needs_admissible_commands = True
    _interleaves, _wraps = True, "_player"
    _has_warned = False

    def __init__(
        self,
        model: LanguageModel,
        attempts: int = 3,
        memory: int = 3,
        reflection_tokens: int | None = None,
        temperature: float = 1.0,
        max_new_tokens: int | None = None,
        template: str | Template | None = None,
        history: int | None = None,
        top_p: float = 1.0,
        top_k: int = 0,
    ) -> None:
        numbers = {"attempts": attempts, "memory": memory, "reflection_tokens": reflection_tokens}
        for name, value in numbers.items():
            if value is not None and value < 1:
                raise ConfigError(f"{name}={value}: allowed are 1 and above")
        settings = (temperature, max_new_tokens, template, history, top_p, top_k)
        self._player = _Retrier(self._reflect, model, *settings)
        self._attempts = attempts
        self._memory = memory
        self._reflection_tokens = min(reflection_tokens or 256, model.max_context // 4)
        if reflection_tokens is None:
            self._reflection_tokens = choose_reply_limit(model, self._reflection_tokens)
        self._temperature = temperature

    def act(self, turns: Sequence[Turn]) -> list[Action]:
        """Return the actions of a first attempt."""
        return self._player.act(turns)

    def end(self, trajectory: Trajectory) -> None:
        """Forget the episode."""
        self._player.end(trajectory)

    def play_episodes(
        self,
        specs: Iterable[EpisodeSpec],
        *,
        make_env: MakeEnv,
        limits: Limits,
        seed: int,
        concurrency: int | None,
        **options: Any,
    ) -> Iterator[Trajectory]:
        """Yield one trajectory a spec, of all its attempts; see ``run_episodes``.

        Its ``limits`` hold for each attempt. A retry takes the place of the attempt that failed,
        and reflects in its first turn, so it waits for no other episode.
        """
        instances = self._player.instances  # in training, several of these calls share it
        queue = _Attempts((_Instance(spec, seed) for spec in specs), instances)
        while True:  # a rollout that has postponed an episode takes no later retries
            for trajectory in run_episodes(
                self._player,
                queue,
                make_env=make_env,
                limits=limits,
                seed=seed,
                concurrency=concurrency,
                **options,
            ):
                instance = instances.pop(trajectory.key)
                instance.tried.append(trajectory)
                is_over = trajectory.success or trajectory.status == "failed"
                if is_over or len(instance.tried) == self._attempts:
                    yield _join_attempts(instance.spec, instance.tried, instance.lessons)
                else:
                    queue.retries.append(instance)
            if not queue.retries:
                return

    def _reflect(self, failed: Sequence[_Instance]) -> None:
        """Give each instance a lesson from its last attempt, all sampled in one call."""
        with collect_records(from_threads=False):  # `_join_attempts` stores them, not the turn
            lessons = sample_reflections(
                self._player.model,
                [(item.tried[-1], item.rules) for item in failed],
                [derive_seed(item.seed, "reflexion", item.tried[-1].key) for item in failed],
                max_new_tokens=self._reflection_tokens,
                temperature=self._temperature,
                requests=(_RETRY_SYSTEM, _SHORT_RETRY_SYSTEM, ""),
                ask=_RETRY_ASK,
            )
        for instance, lesson in zip(failed, lessons, strict=True):
            instance.lessons.append(lesson)
            instance.memory = self._memory_text(instance.lessons)
        if not self._has_warned and any(reply.finish == "length" for _, reply in lessons):
            self._has_warned = True
            _logger.warning(
                "a reflection was cut at %d tokens, so the retry lacks its plan. Reflections have "
                "their own limit: raise the agent's `reflection_tokens`, not `max_new_tokens`",
                self._reflection_tokens,
            )

    def _memory_text(self, lessons: Sequence[_Lesson]) -> str:
        newest = lessons[-self._memory :]
        texts = (drop_thoughts(reply.text).text.strip() for _, reply in newest)
        return _MEMORY.format(lessons="\n\n".join(texts))


_Lesson = tuple[Ids, Completion]
"""The prompt that asked for a reflection, and the reflection."""


@dataclass
class _Instance:
    """An episode under way: its finished attempts, and what they taught."""

    spec: EpisodeSpec
    seed: int
    tried: list[Trajectory] = field(default_factory=list)
    lessons: list[_Lesson] = field(default_factory=list)
    rules: str = ""
    memory: str = ""


class _Attempts(Iterator[EpisodeSpec]):
    """The attempts that may begin, retries first. It has more again once a retry is added.

    ``playing`` gets each instance under the key of its attempt.
    """

    def __init__(self, untried: Iterator[_Instance], playing: dict[str, _Instance]) -> None:
        self._untried, self._playing = untried, playing
        self.retries: deque[_Instance] = deque()

    def __next__(self) -> EpisodeSpec:
        instance = self.retries.popleft() if self.retries else next(self._untried)
        spec, number = instance.spec, len(instance.tried)
        key = f"{spec.key}/attempt-{number}" if number else spec.key
        self._playing[key] = instance
        return replace(spec, key=key, attempt=spec.attempt + number)


class _Retrier(ZeroShot):
    """Reflects before a retry's first move, and plays with what earlier attempts taught."""

    _interleaves = True

    def __init__(self, reflect: Callable[[Sequence[_Instance]], None], *settings: Any) -> None:
        super().__init__(*settings)
        self._reflect = reflect
        self.instances: dict[str, _Instance] = {}

    def act(self, turns: Sequence[Turn]) -> list[Action]:
        instances = filter(None, (self.instances.get(turn.episode.key) for turn in turns))
        if failed := [item for item in instances if len(item.lessons) < len(item.tried)]:
            self._reflect(failed)
        return super().act(turns)

    def _template_for(self, turn: Turn) -> Template:
        if (instance := self.instances.get(turn.episode.key)) is None:
            return self.template
        instance.rules = str(turn.info.get("instruction", ""))
        return self._guided_template(instance.memory) if instance.memory else self.template


def _join_attempts(
    spec: EpisodeSpec, tried: Sequence[Trajectory], lessons: Sequence[_Lesson]
) -> Trajectory:
    """Return all attempts as one episode that ended as the last of them did."""
    steps: list[Step] = []
    for number, attempt in enumerate(tried):
        for step in attempt.steps[:1]:
            notes = {
                **step.notes,
                "attempt": number,
                "attempt_score": attempt.score_norm,
                "attempt_success": attempt.success,
            }
            if number:
                prompt, reply = lessons[number - 1]
                notes = counted({**notes, "reflection": reply.text.strip()}, prompt, reply)
                notes = add_requests(notes, [reply.record] if reply.record else [])
            steps.append(replace(step, notes=notes))
        steps += attempt.steps[1:]
    return replace(
        tried[-1],
        key=spec.key,
        attempt=spec.attempt,
        steps=tuple(steps),
        reward=float(sum(step.reward for step in steps)),
        seconds=sum(attempt.seconds for attempt in tried),
    )
