"""The rollout program reflect-retry: attempts, a reflection on each, and a retry from its pivot.

Of a group, half are base attempts. Each that ends is reflected on; a report that finds something
to improve starts a retry at the step it names: from the environment's snapshot where there is one,
else by sending the first steps' actions again and comparing every observation. Where those differ
the retry begins at step 0, and says so.

What is yielded has one group per task and tells itself apart by ``kind``: ``base``; ``reflection``
(one step: the report; ``rejected`` if it cannot be used or is not to be learned from); ``retry``,
with the prompts that it would have had without guidance; ``guided``, a retry that was worth it
once more, with the prompts as they were; ``fill``, a plain attempt in place of a retry. Under a
reflector that is not the model, the three in the middle are ``scripted-...``.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, Literal
from weakref import WeakSet

import numpy as np
import pydantic

from pz_agents.config import Settings
from pz_agents.models.protocol import Completion, LanguageModel, training_sample
from pz_agents.prompting.agents import ZeroShot
from pz_agents.prompting.conversation import Conversation
from pz_agents.prompting.reflection import Report, guidance_text, parse_report, sample_reflections
from pz_agents.rollout.episode import EpisodeSpec, Resume
from pz_agents.rollout.programs import RolloutContext, Task
from pz_agents.types import Action, Ids, Sample, Step, Trajectory, Turn
from pz_envs.errors import ConfigError
from pz_envs.replies import parse_reply
from pz_envs.seeding import derive_seed

Reflector = Callable[[Trajectory, Sequence[str | None]], Report | str | None]
"""``(episode, the expert's command at each step or None) -> report, its text, or None``."""

SCRIPTED = "scripted-"
"""Beginning of the kinds that a reflector other than the model leads to."""

_logger = logging.getLogger(__name__)
_warned: WeakSet[ZeroShot] = WeakSet()  # agents whose unreadable reflections were reported


class RetryOptions(Settings):
    """What can be changed about ``reflect_retry``: attempts, reflections, guided retries."""

    reflector: Literal["model", "expert"] = "model"
    """Who reflects: the policy itself, or a script that names the first step at which the
    environment's expert (``TextEnv.teacher_action``) would have done otherwise."""

    reflection_tokens: int = pydantic.Field(default=1024, ge=16)
    """Most tokens of a reflection; never more than half of the model's context."""

    reflection_temperature: float = pydantic.Field(default=0.7, gt=0)
    """Temperature at which reflections are sampled."""

    fill_groups: bool = False
    """Play a plain attempt where no retry comes about, so that a group keeps its size."""


@dataclass(frozen=True, slots=True, eq=False)
class _Reflection:
    """What came of reflecting on ``base``: a report, or the ``problem`` that there is none."""

    base: Trajectory
    text: str
    report: Report | None
    problem: str = ""
    sample: Sample | None = None


def reflect_retry(
    context: RolloutContext, tasks: Sequence[Task], reflector: Reflector | None = None
) -> Iterator[Trajectory]:
    """Play each task's group; keys are ``group/i``, ``group/retry-i`` and so on.

    Args:
        context: ``group_size`` attempts a task, the larger half of them base attempts.
        tasks: the tasks.
        reflector: writes the reports, in place of the one that the options name.

    Raises:
        ConfigError: ``group_size`` is below 2, or the agent is not a plain ``ZeroShot``.
    """
    options = context.options if isinstance(context.options, RetryOptions) else RetryOptions()
    agent = context.agent
    if type(agent) is not ZeroShot:
        raise ConfigError(
            f"reflect-retry plays with the agent `zeroshot`; got {type(agent).__name__}"
        )
    if context.group_size < 2:
        raise ConfigError(f"reflect-retry needs a group_size of 2; got {context.group_size}")
    if reflector is None and options.reflector == "expert":
        reflector = expert_report
    attempts = (context.group_size + 1) // 2
    recorder = Recorder(agent, expert=reflector is not None)
    bases: dict[str, Trajectory] = {}
    specs = [task.spec(number) for task in tasks for number in range(attempts)]
    for base in context.play(specs, recorder):
        bases[base.key] = base
        yield base
    ended = [bases[spec.key] for spec in specs if bases[spec.key].status == "ok"]
    moments = recorder.moments
    if reflector is None:
        reflections = _reflect(agent, ended, moments, options, context.seed)
    else:
        reflections = [_ask(reflector, base, moments[base.key]) for base in ended]
    prefix = "" if reflector is None else SCRIPTED
    retries = context.group_size - attempts
    again = [item for item in reflections if item.base.attempt < retries]
    plans = {
        _key(item.base, "retry"): Plan(
            item.base,
            moments[item.base.key],
            _guidance_for(agent, item.report),
            item.report.retry_from_step,
        )
        for item in again
        if item.report is not None and item.report.retry_from_step is not None
    }
    specs = [
        _second_attempt(plan.base, f"{prefix}retry", attempts, key, plan.resume)
        for key, plan in plans.items()
    ]
    if options.fill_groups:
        specs += [
            _second_attempt(item.base, "fill", attempts, _key(item.base, "fill"))
            for item in again
            if _key(item.base, "retry") not in plans
        ]
    guided = GuidedAgent(agent, plans, recorder.reset_options)
    learned: dict[str, bool] = {}
    for played in context.play(specs, guided):
        plan = plans.get(played.key)
        if plan is None or played.status != "ok":
            yield played
            continue
        retry = _as_without_guidance(agent, played)
        yield retry
        learned[plan.base.key] = is_better(plan.base, retry)
        if learned[plan.base.key]:
            yield replace(
                _with_samples(retry, guided.guided[played.key]),
                key=_key(plan.base, "guided"),
                attempt=plan.base.attempt + 2 * attempts,
                kind=f"{prefix}guided",
            )
    for item in reflections:
        perfect = item.report is not None and item.report.trajectory_outcome == "success"
        worth = learned.get(item.base.key, perfect and item.base.success)
        yield _reflection_episode(agent, item, 3 * attempts, prefix, worth)


def is_better(base: Trajectory, retry: Trajectory) -> bool:
    """Return whether a retry is worth imitating: it succeeds, and earns more or takes less."""
    better = retry.reward > base.reward or len(retry.steps) < len(base.steps)
    return retry.success and better


def expert_report(base: Trajectory, expert: Sequence[str | None]) -> Report | None:
    """Return a report that names the first step at which the expert would do otherwise.

    None where the environment has no expert, or none that knew better.
    """
    if base.success:
        return Report("The agent reached the goal.", None, "success")
    for number, (step, command) in enumerate(zip(base.steps, expert, strict=False)):
        tag = "answer" if "<answer>" in step.action else "action"
        said = parse_reply(step.action, tag, "auto").command
        if command is None or (said or "").strip().lower() == command.strip().lower():
            continue
        return Report(
            f"The agent took {len(base.steps)} steps and did not reach the goal.",
            f"At step {number} it did not do what leads to the goal.",
            "failure",
            f"At step {number} the right reply is: {command}",
            number,
        )
    return None


def _reflect(
    agent: ZeroShot,
    bases: Sequence[Trajectory],
    moments: Mapping[str, Sequence[Moment]],
    options: RetryOptions,
    seed: int,
) -> list[_Reflection]:
    """Return the model's own reflections, all sampled in one call."""
    model = agent.model
    temperature = options.reflection_temperature
    reflections = sample_reflections(
        model,
        [(base, str(moments[base.key][0].turn.info.get("instruction", ""))) for base in bases],
        [derive_seed(seed, "reflection", base.key) for base in bases],
        max_new_tokens=min(options.reflection_tokens, model.max_context // 2),
        temperature=temperature,
    )
    read = [
        _read(base, said.text, training_sample(prompt, said, temperature))
        for base, (prompt, said) in zip(bases, reflections, strict=True)
    ]
    if read and all(item.report is None for item in read) and agent not in _warned:
        _warned.add(agent)
        _logger.warning(
            "none of %d reflections of %s could be read (%s), so no episode is tried again. "
            "Raise `options.reflection_tokens` or take a larger model. This is said once; "
            "`reflection_failures` in metrics.jsonl counts them",
            len(read),
            model.name,
            read[0].problem,
        )
    return read


def _guidance_for(agent: ZeroShot, report: Report) -> str:
    """Return the guidance; models that get no system message get the advice alone."""
    return guidance_text(report) if agent.template.system else report.improvement_suggestion or ""


def _ask(reflector: Reflector, base: Trajectory, moments: Sequence[Moment]) -> _Reflection:
    answer = reflector(base, [moment.expert for moment in moments])
    if isinstance(answer, str):
        return _read(base, answer, None)
    return _Reflection(base, "", answer, "" if answer is not None else "no report")


def _read(base: Trajectory, text: str, sample: Sample | None) -> _Reflection:
    try:
        return _Reflection(base, text, parse_report(text, len(base.steps)), sample=sample)
    except ValueError as problem:
        return _Reflection(base, text, None, str(problem), sample)


def _second_attempt(
    base: Trajectory, kind: str, attempts: int, key: str, resume: Resume | None = None
) -> EpisodeSpec:
    attempt = base.attempt + attempts
    return EpisodeSpec(key, base.env_id, base.env_seed, base.group_id, attempt, kind, resume)


def _key(base: Trajectory, name: str) -> str:
    return f"{base.group_id}/{name}-{base.attempt}"


def pivot_of(trajectory: Trajectory) -> int:
    """Return the step at which a retry began to be played; 0 for other episodes."""
    marked = (n for n, step in enumerate(trajectory.steps) if "retry_of" in step.notes)
    return next(marked, 0)


def _as_without_guidance(agent: ZeroShot, retry: Trajectory) -> Trajectory:
    """Return a retry with the log-probs that its replies have without guidance."""
    samples = [step.sample for step in retry.steps[pivot_of(retry) :] if step.sample is not None]
    if samples and all(sample.temperature == 1.0 for sample in samples):
        samples = rescore(agent.model, samples)
    return _with_samples(retry, samples)


def _with_samples(retry: Trajectory, samples: Sequence[Sample]) -> Trajectory:
    """Put ``samples`` in the place of those that were drawn in this retry."""
    left = iter(samples)
    first = pivot_of(retry)
    steps = [
        replace(step, sample=next(left)) if number >= first and step.sample is not None else step
        for number, step in enumerate(retry.steps)
    ]
    return replace(retry, steps=tuple(steps))


def _reflection_episode(
    agent: ZeroShot, item: _Reflection, offset: int, prefix: str, worth: bool
) -> Trajectory:
    """Return a reflection as an episode of one step; reward 1 if it is worth imitating."""
    base, report, sample = item.base, item.report, item.sample
    if worth and sample is not None and sample.temperature != 1.0:
        (sample,) = rescore(agent.model, [sample])
    notes: dict[str, Any] = {
        "retry_of": base.key,
        "outcome": None if report is None else report.trajectory_outcome,
        "pivot": None if report is None else report.retry_from_step,
        "problem": item.problem,
    }
    text = item.text or (repr(report) if report is not None else "")
    reward = float(worth)
    return replace(
        base,
        key=_key(base, "reflection"),
        attempt=base.attempt + offset,
        kind=f"{prefix}reflection",
        steps=(Step("", text, reward, reward, report is not None, report is None, sample, notes),),
        final_observation="",
        reward=reward,
        score=reward,
        max_score=1.0,
        score_norm=reward,
        success=worth,
        terminated=True,
        truncated="",
        status="ok" if worth else "rejected",
        seconds=0.0,
    )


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

    needs_admissible_commands = True

    def __init__(self, agent: ZeroShot, *, expert: bool) -> None:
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
    """A retry: of which episode, what was met there, what is told, and from which step."""

    base: Trajectory
    moments: Sequence[Moment]
    guidance: str
    pivot: int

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

    def __init__(
        self,
        agent: ZeroShot,
        plans: Mapping[str, Plan],
        reset_options: Mapping[str, Any] | None = None,
    ) -> None:
        super().__init__(agent.model, agent._temperature, agent._max_new_tokens, agent.template)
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
            for conversations, template in (
                (self._conversations, self.template),
                (self._guided, self._guided_template(plan.guidance)),
            ):
                conversation = Conversation(self.model, template, self._max_new_tokens)
                for moment, step in zip(
                    plan.moments[: turn.index], plan.base.steps[: turn.index], strict=True
                ):
                    conversation.prompt_ids(moment.turn)
                    conversation.add_reply(_reply_of(step))
                conversations[key] = conversation
            self.guided[key] = []
        return self._conversations[key]

    def _read_prompt(self, turn: Turn, prompt: Ids) -> Ids:
        key = turn.episode.key
        if key not in self._plans:
            return prompt
        self._prompts[key] = self._guided[key].prompt_ids(turn)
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


def rescore(model: LanguageModel, samples: Sequence[Sample]) -> list[Sample]:
    """Return ``samples`` with the log-probs that ``model`` gives them after their own prompts.

    They are those of temperature 1. Samples of which each prompt continues the last prompt and
    reply are read in one pass.
    """
    done: list[Sample] = []
    while len(done) < len(samples):
        chain = [samples[len(done)]]
        ids = np.concatenate([chain[0].prompt_ids, chain[0].token_ids])
        for sample in samples[len(done) + 1 :]:
            if not np.array_equal(sample.prompt_ids[: len(ids)], ids):
                break
            chain.append(sample)
            ids = np.concatenate([sample.prompt_ids, sample.token_ids])
        first = len(chain[0].prompt_ids)
        (scores,) = model.score(ids[:first], [ids[first:]])
        for sample in chain:
            start = len(sample.prompt_ids) - first
            log_probs = np.asarray(scores[start : start + len(sample.token_ids)], np.float32)
            done.append(replace(sample, log_probs=log_probs.copy(), temperature=1.0))
    return done


def _reply_of(step: Step) -> Completion:
    """Return the reply of a recorded step."""
    sample = step.sample
    if sample is None:
        none = np.empty(0, np.int32)
        return Completion(none, np.empty(0, np.float32), step.action, "stop", 0)
    return Completion(sample.token_ids, sample.log_probs, "", sample.finish, sample.version)
