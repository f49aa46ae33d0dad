"""The agent Reflexion: several attempts at one instance, with a lesson in words in between."""

from __future__ import annotations

import itertools
import logging
from collections.abc import Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import partial
from typing import Any

from pz_agents._user_code import describe_error
from pz_agents.errors import ModelError
from pz_agents.models.protocol import Completion, LanguageModel, counted
from pz_agents.models.throttle import MAX_LIMIT
from pz_agents.prompting.agents import ZeroShot
from pz_agents.prompting.conversation import Template
from pz_agents.prompting.reflection import sample_reflections
from pz_agents.rollout.episode import EpisodeSpec, Limits, MakeEnv
from pz_agents.rollout.loop import run_episodes
from pz_agents.rollout.request_log import add_requests
from pz_agents.sdk.calling import CallableAgent
from pz_agents.types import Action, Ids, Step, Trajectory, Turn
from pz_envs._thoughts import drop_thoughts
from pz_envs.errors import ConfigError, InfraError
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
        reflection_tokens: most tokens of one; never more than a quarter of the context.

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
        reflection_tokens: int = 256,
        temperature: float = 1.0,
        max_new_tokens: int | None = None,
        template: str | Template | None = None,
        history: int | None = None,
        top_p: float = 1.0,
        top_k: int = 0,
    ) -> None:
        numbers = {"attempts": attempts, "memory": memory, "reflection_tokens": reflection_tokens}
        for name, value in numbers.items():
            if value < 1:
                raise ConfigError(f"{name}={value}: allowed are 1 and above")
        self._player = _Retrier(model, temperature, max_new_tokens, template, history, top_p, top_k)
        self._attempts = attempts
        self._memory = memory
        self._reflection_tokens = min(reflection_tokens, model.max_context // 4)
        self._temperature = temperature

    def act(self, turns: Sequence[Turn]) -> list[Action]:
        """Return the actions of a first attempt."""
        return self._player.act(turns)

    def end(self, trajectory: Trajectory) -> None:
        """Forget the episode."""
        self._player.end(trajectory)
        self._player.rules.pop(trajectory.key, None)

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

        Its ``limits`` hold for each attempt. ``concurrency`` episodes are played at a time, each
        round of attempts to its end.
        """
        waiting = iter(specs)
        while batch := list(itertools.islice(waiting, concurrency or MAX_LIMIT)):
            tried: dict[str, list[Trajectory]] = {spec.key: [] for spec in batch}
            lessons: dict[str, list[_Lesson]] = {spec.key: [] for spec in batch}
            left = {spec.key: spec for spec in batch}
            for attempt in range(self._attempts):
                names = {f"{key}/attempt-{attempt}" if attempt else key: key for key in left}
                self._player.memories = {
                    name: self._memory_text(lessons[key]) for name, key in names.items() if attempt
                }
                played = run_episodes(
                    self._player,
                    [
                        replace(left[key], key=name, attempt=left[key].attempt + attempt)
                        for name, key in names.items()
                    ],
                    make_env=make_env,
                    limits=limits,
                    seed=seed,
                    concurrency=concurrency,
                    **options,
                )
                for trajectory in played:
                    key = names[trajectory.key]
                    tried[key].append(trajectory)
                    over = trajectory.success or trajectory.status == "failed"
                    if over or attempt == self._attempts - 1:
                        yield _join_attempts(left.pop(key), tried[key], lessons[key])
                if not left:
                    break
                reflections = self._reflect([tried[key][-1] for key in left], seed)
                for key, lesson in zip(list(left), reflections, strict=True):
                    if isinstance(lesson, ModelError):
                        yield _fail(_join_attempts(left.pop(key), tried[key], lessons[key]), lesson)
                    else:
                        lessons[key].append(lesson)
            self._player.rules.clear()

    def _reflect(self, failed: Sequence[Trajectory], seed: int) -> Sequence[_Lesson | ModelError]:
        """Return a lesson from each attempt, or the error of its request."""
        fit = getattr(self._player.model, "fit_context", None)
        if fit is None:
            return self._sample_lessons(failed, seed)

        def ask(attempt: Trajectory) -> _Lesson | ModelError:  # a server may fail any one request
            try:
                lesson: _Lesson = fit(partial(self._sample_lessons, [attempt], seed))[0]
            except InfraError:
                raise
            except ModelError as error:
                return error
            return lesson

        with ThreadPoolExecutor(len(failed)) as pool:
            return list(pool.map(ask, failed))

    def _sample_lessons(self, failed: Sequence[Trajectory], seed: int) -> list[_Lesson]:
        """Return a lesson from each attempt, all sampled in one call."""
        lessons = sample_reflections(
            self._player.model,
            [(item, self._player.rules.get(item.key, "")) for item in failed],
            [derive_seed(seed, "reflexion", item.key) for item in failed],
            max_new_tokens=self._reflection_tokens,
            temperature=self._temperature,
            requests=(_RETRY_SYSTEM, _SHORT_RETRY_SYSTEM, ""),
            ask=_RETRY_ASK,
        )
        if not self._has_warned and any(reply.finish == "length" for _, reply in lessons):
            self._has_warned = True
            _logger.warning(
                "a reflection was cut at %d tokens, so the retry lacks its plan. Reflections have "
                "their own limit: raise the agent's `reflection_tokens`, not `max_new_tokens`",
                self._reflection_tokens,
            )
        return lessons

    def _memory_text(self, lessons: Sequence[_Lesson]) -> str:
        newest = lessons[-self._memory :]
        texts = (drop_thoughts(reply.text).text.strip() for _, reply in newest)
        return _MEMORY.format(lessons="\n\n".join(texts))


_Lesson = tuple[Ids, Completion]
"""The prompt that asked for a reflection, and the reflection."""


class _Retrier(ZeroShot):
    """Plays with what earlier attempts taught, by the episode's key; keeps each one's rules."""

    _interleaves = True

    def __init__(self, model: LanguageModel, *settings: Any) -> None:
        super().__init__(model, *settings)
        self.memories: Mapping[str, str] = {}
        self.rules: dict[str, str] = {}

    def _template_for(self, turn: Turn) -> Template:
        key = turn.episode.key
        self.rules[key] = str(turn.info.get("instruction", ""))
        return self._guided_template(self.memories[key]) if key in self.memories else self.template


def _fail(episode: Trajectory, error: ModelError) -> Trajectory:
    """Return an episode as one that has failed, since its reflection got no reply."""
    notes = add_requests({}, [error.record]) if error.record else None
    failed = replace(episode, status="failed", score_norm=0.0, failure=error.failure)
    return replace(failed, error=describe_error(error), error_notes=notes)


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
