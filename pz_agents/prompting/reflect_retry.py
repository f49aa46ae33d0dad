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

import logging
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Literal
from weakref import WeakSet

import pydantic

from pz_agents.config import Settings
from pz_agents.models.grammar import Grammar, can_constrain
from pz_agents.models.protocol import GenerateRequest, training_sample
from pz_agents.prompting._rescoring import mark_unscored, rescore
from pz_agents.prompting._retry_agents import GuidedAgent, Moment, Place, Plan, Recorder, replay
from pz_agents.prompting._short_reflection import (
    REPORT_TOKENS,
    loss_report_grammar,
    parse_short_report,
    report_prompt,
)
from pz_agents.prompting.agents import ZeroShot
from pz_agents.prompting.conversation import Conversation, reply_tag, write_reply
from pz_agents.prompting.reflection import (
    MIN_GRAMMAR_TOKENS,
    Report,
    guidance_text,
    parse_report,
    parse_report_on,
    sample_reflections,
)
from pz_agents.rollout.episode import EpisodeSpec, Resume
from pz_agents.rollout.programs import RolloutContext, Task
from pz_agents.types import Ids, Sample, Step, Trajectory
from pz_envs.errors import ConfigError
from pz_envs.replies import parse_reply
from pz_envs.seeding import derive_seed, generator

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

    reflection_temperature: float = pydantic.Field(default=1.0, gt=0)
    """Temperature at which reflections are sampled."""

    fill_groups: bool = False
    """Play a plain attempt when there is no retry, so that a group keeps its size."""

    guidance: Literal["pivot", "system", "none"] = "pivot"
    """Where a retry reads the report: in a message at the pivot (at pivot 0, in the first system
    message), or always in the first system message. A short report follows the pivot's
    observation in both cases. `none` is a control: the report gives only the pivot."""

    report: Literal["auto", "json", "short", "scored"] = "auto"
    """The form of a report. `json` has five fields. `short` quotes the first wrong command and a
    better one, which the retry reads after the pivot's observation. `scored` is `short`, and its
    request states the reward, as that of `json` does. `auto` takes the form that `pz_report` names
    in the model's config.json (`short` for `mini`), else `json`."""

    outcome: Literal["game", "report"] = "report"
    """Who says whether an attempt succeeded. With `game`, a lost attempt never counts as perfect,
    and a `json` report is sampled under a grammar of its five fields. `report` believes a freely
    written report, as R3L's own code does."""

    retry_losses: bool = False
    """Retry every lost attempt. A short report on it must blame a played command and name a better
    one, and `auto` takes that form if the model cannot write JSON. After an
    unreadable report, the retry begins at a random turn, without guidance."""

    train_win_reports: bool = True
    """Train on the reports about won attempts too."""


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
    form = options.report
    if form == "auto":
        form = getattr(agent.model, "report_form", "json")
        if form == "json" and options.retry_losses and not _can_write_json(agent, options):
            form = "short"
    is_short = form in ("short", "scored")
    if reflector is None:
        reflect = partial(_reflect_briefly, tells_reward=form == "scored") if is_short else _reflect
        reflections = reflect(agent, ended, moments, options, context.seed)
        if not options.retry_losses:
            _warn_if_unreadable(agent, reflections)
    else:
        reflections = [_ask(reflector, base, moments[base.key]) for base in ended]
    prefix = "" if reflector is None else SCRIPTED
    retries = context.group_size - attempts
    again = [item for item in reflections if item.base.attempt < retries]
    place: Place = "observation" if is_short and options.guidance != "none" else options.guidance
    plans = {
        _key(item.base, "retry"): Plan(
            item.base,
            moments[item.base.key],
            _advice_for(agent, item.report, moments[item.base.key], reflector is expert_report)
            if is_short
            else _guidance_for(agent, item.report),
            item.report.retry_from_step,
            place,
        )
        for item in again
        if item.report is not None and item.report.retry_from_step is not None
    }
    advised = set(plans)
    for base in (item.base for item in again):
        if _key(base, "retry") not in plans and _must_retry(base, options):
            pivot = int(generator(context.seed, "pivot", base.key).integers(len(base.steps)))
            plans[_key(base, "retry")] = Plan(base, moments[base.key], "", pivot, "none")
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
    retried: list[Trajectory] = []
    for played in context.play(specs, guided):
        if played.key in plans and played.status == "ok":
            retried.append(played)
        else:
            yield played
    learned = {
        plans[item.key].base.key: item.key in advised and is_better(plans[item.key].base, item)
        for item in retried
    }
    untrained = set() if options.train_win_reports else {base.key for base in ended if base.success}
    worth = learned | dict.fromkeys(untrained, False)
    reports = [
        _reflection_episode(item, 3 * attempts, prefix, worth.get(item.base.key))
        for item in reflections
    ]
    yield from _with_own_log_probs(agent, [*retried, *reports], context.needs_log_probs)
    for retry in retried:
        base = plans[retry.key].base
        if learned[base.key]:
            yield replace(
                _with_samples(retry, guided.guided[retry.key]),
                key=_key(base, "guided"),
                attempt=base.attempt + 2 * attempts,
                kind=f"{prefix}guided",
            )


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


def _must_retry(base: Trajectory, options: RetryOptions) -> bool:
    """Return whether `retry_losses` demands a retry of ``base``."""
    return options.retry_losses and not base.success and bool(base.steps)


def _list_commands(moments: Sequence[Moment]) -> list[Sequence[str]]:
    return [moment.turn.info.get("admissible_commands") or () for moment in moments]


def _json_tokens(agent: ZeroShot, options: RetryOptions) -> int:
    return min(options.reflection_tokens, agent.model.max_context // 2)


def _can_write_json(agent: ZeroShot, options: RetryOptions) -> bool:
    # A model that gets no system message cannot follow the request for a report either.
    return bool(agent.template.system) and _json_tokens(agent, options) >= MIN_GRAMMAR_TOKENS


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
    from_game = options.outcome == "game"
    reflections = sample_reflections(
        model,
        [(base, str(moments[base.key][0].turn.info.get("instruction", ""))) for base in bases],
        [derive_seed(seed, "reflection", base.key) for base in bases],
        max_new_tokens=_json_tokens(agent, options),
        temperature=temperature,
        constrained=from_game and _can_write_json(agent, options) and can_constrain(model),
    )
    return [
        _read(base, said.text, training_sample(prompt, said, temperature), from_game)
        for base, (prompt, said) in zip(bases, reflections, strict=True)
    ]


def _reflect_briefly(
    agent: ZeroShot,
    bases: Sequence[Trajectory],
    moments: Mapping[str, Sequence[Moment]],
    options: RetryOptions,
    seed: int,
    tells_reward: bool,
) -> list[_Reflection]:
    """Return the model's own short reports, all sampled in one call."""
    model, temperature = agent.model, options.reflection_temperature
    tokens = min(options.reflection_tokens, REPORT_TOKENS, model.max_context // 2)

    def shorten(base: Trajectory, request: str) -> Ids:
        met = moments[base.key]
        conversation = Conversation(model, agent.template, agent._max_new_tokens)
        info = {**met[-1].turn.info, "admissible_commands": None}
        turn = replace(met[-1].turn, observation=request, info=info)
        return replay(agent, conversation, met, base.steps).prompt_ids(turn, tokens)

    def grammar(base: Trajectory) -> Grammar | None:
        if not (_must_retry(base, options) and can_constrain(model)):
            return None
        rng = generator(seed, "reports", base.key)
        return loss_report_grammar(base, _list_commands(moments[base.key]), rng)

    room = model.max_context - tokens
    requests = [
        GenerateRequest(
            report_prompt(model, base, room, partial(shorten, base), tells_reward),
            tokens,
            derive_seed(seed, "reflection", base.key),
            temperature,
            grammar=grammar(base),
        )
        for base in bases
    ]
    reflections = []
    for base, request, said in zip(bases, requests, model.generate(requests), strict=True):
        sample = training_sample(request.prompt_ids, said, temperature)
        report, problem = None, f"the report is longer than {tokens} tokens"
        if said.finish == "stop":
            try:
                report, problem = parse_short_report(said.text, base), ""
            except ValueError as error:
                problem = str(error)
        is_perfect = report is not None and report.trajectory_outcome == "success"
        if is_perfect and options.outcome == "game" and not base.success:
            report, problem = None, "the report finds nothing wrong with a lost episode"
        reflections.append(_Reflection(base, said.text, report, problem, sample))
    return reflections


def _warn_if_unreadable(agent: ZeroShot, read: Sequence[_Reflection]) -> None:
    if read and all(item.report is None for item in read) and agent not in _warned:
        _warned.add(agent)
        _logger.warning(
            "none of %d reflections of %s could be read (%s), so no episode is tried again. "
            "Raise `options.reflection_tokens` or take a larger model. This is said once; "
            "`reflection_failures` in metrics.jsonl counts them",
            len(read),
            agent.model.name,
            read[0].problem,
        )


def _advice_for(agent: ZeroShot, report: Report, moments: Sequence[Moment], expert: bool) -> str:
    """Return the short form of guidance: the expert's command at the pivot, or the suggestion."""
    moment = moments[report.retry_from_step or 0]
    if not expert or moment.expert is None:
        return report.improvement_suggestion or ""
    commands = moment.turn.info.get("admissible_commands")
    return write_reply(agent.template, moment.expert, reply_tag(moment.turn), commands)


def _guidance_for(agent: ZeroShot, report: Report) -> str:
    """Return the guidance; models that get no system message get the advice alone."""
    return guidance_text(report) if agent.template.system else report.improvement_suggestion or ""


def _ask(reflector: Reflector, base: Trajectory, moments: Sequence[Moment]) -> _Reflection:
    answer = reflector(base, [moment.expert for moment in moments])
    if isinstance(answer, str):
        return _read(base, answer, None)
    return _Reflection(base, "", answer, "" if answer is not None else "no report")


def _read(
    base: Trajectory, text: str, sample: Sample | None, from_game: bool = False
) -> _Reflection:
    try:
        report = parse_report_on(text, base) if from_game else parse_report(text, len(base.steps))
        return _Reflection(base, text, report, sample=sample)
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


def _with_own_log_probs(
    agent: ZeroShot, episodes: Sequence[Trajectory], needed: bool
) -> list[Trajectory]:
    """Return retries and reflections with the log-probs that the learner compares its own with.

    Those of a retry were taken under guidance, and those of a reflection may be of another
    temperature. They are scored again, all in one call, if they are ``needed`` and the agent
    samples at temperature 1. Otherwise they are marked as unscored.
    """

    def stale_samples(item: Trajectory) -> list[Sample]:
        samples = [step.sample for step in item.steps[pivot_of(item) :] if step.sample is not None]
        if not item.kind.endswith("reflection"):
            return samples
        is_trained = item.status == "ok"
        return [each for each in samples if is_trained and each.temperature != agent._temperature]

    stale = [stale_samples(item) for item in episodes]
    samples = [sample for part in stale for sample in part]
    scores = needed and agent._temperature == 1.0
    fresh = iter(rescore(agent.model, samples) if scores else map(mark_unscored, samples))
    return [
        _with_samples(item, [next(fresh) for _ in part]) if part else item
        for item, part in zip(episodes, stale, strict=True)
    ]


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
    item: _Reflection, offset: int, prefix: str, improved: bool | None
) -> Trajectory:
    """Return a reflection as an episode of one step; reward 1 if it is worth imitating.

    It is if its retry ``improved`` on the attempt, or, without a retry (None), if it rightly found
    nothing to improve.
    """
    base, report, sample = item.base, item.report, item.sample
    perfect = report is not None and report.trajectory_outcome == "success"
    worth = (perfect and base.success) if improved is None else improved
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
