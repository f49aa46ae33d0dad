"""Reflections on an episode: the request, and the report that comes back.

A report has five fields: what happened, why, whether it was good enough, what to do otherwise and
from which step (after R3L's reflector). Small models write bad JSON, so ``parse_report`` reads what
is meant: fences, missing or typographic quotes, full-width punctuation, arrays for texts. What it
cannot read, or what contradicts itself, is a ``ValueError`` for the caller to count.

Small models also call a lost episode a success, and stop before the last field. ``report_grammar``
keeps them to all five fields, and ``parse_report_on`` takes the outcome from the game.
"""

import json
import re
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from typing import Any, Literal, get_args

from pz_agents.errors import ModelError
from pz_agents.models.grammar import Grammar, Regex
from pz_agents.models.protocol import (
    Completion,
    GenerateRequest,
    LanguageModel,
    Message,
    prompt_room,
)
from pz_agents.prompting._report_fields import read_fields
from pz_agents.prompting.conversation import clip
from pz_agents.types import STOPPED, Ids, Trajectory
from pz_envs._thoughts import drop_thoughts

Verdict = Literal["success", "success_but_inefficient", "failure"]


@dataclass(frozen=True, slots=True)
class Report:
    """What a reflection comes to.

    trajectory_summary: what happened, in one to three sentences.
    root_cause_analysis: why, followed down to its cause; None where nothing went wrong.
    trajectory_outcome: ``success`` means that there is nothing to do better.
    improvement_suggestion: advice that makes sense without this episode; None for a success.
    retry_from_step: step from which to do otherwise, counted from 0; None for a success.
    """

    trajectory_summary: str
    root_cause_analysis: str | None
    trajectory_outcome: Verdict
    improvement_suggestion: str | None = None
    retry_from_step: int | None = None


FIELDS = tuple(Report.__dataclass_fields__)

_SYSTEM = """\
You are a reflector. You read the log of one episode that an agent played and find out what it \
should learn from it. Ask why something went wrong, then why that happened, until you reach a \
cause that the agent could have avoided; then state a principle that also helps in other episodes.

Answer with one JSON object and nothing else. It has exactly these fields:
- "trajectory_summary": one to three sentences about what the agent did and what came of it.
- "root_cause_analysis": the chain of whys, down to the first avoidable cause. null only if the \
episode was flawless.
- "trajectory_outcome": "success" (nothing to improve), "success_but_inefficient" (the goal was \
reached, but with wasted steps) or "failure".
- "improvement_suggestion": advice that can be understood without the log: in what kind of task, \
on what sign, which mistake threatens, and what to do instead. null if the outcome is "success".
- "retry_from_step": the number of the earliest step at which the cause shows, as in the log; 0 \
if the whole plan was wrong. null if the outcome is "success".

Example, for a log in which an agent solves 2x + 6 = 10, adds 6 to both sides at step 1 and \
answers x = 8 at step 2:
{"trajectory_summary": "The agent set up the equation correctly, then moved the constant with the \
wrong sign and answered 8.", "root_cause_analysis": "The answer is wrong because 2x was taken to \
be 16. It was, because 6 was added to both sides instead of subtracted. That happened because the \
inverse of the operation was not checked.", "trajectory_outcome": "failure", \
"improvement_suggestion": "When you isolate an unknown in a linear equation and a constant is \
added to it, subtract that constant from both sides; put the result back into the equation before \
you answer.", "retry_from_step": 1}"""

_SHORT_SYSTEM = "Reflect on the log. Write JSON: " + ", ".join(FIELDS)

_REQUESTS = (_SYSTEM, _SHORT_SYSTEM, "")
_ASK = "\n\nReflect on this episode. Answer with the JSON object."

_GUIDANCE = """\
# What an earlier attempt taught
You have tried this task before. This is an analysis of that attempt:

{report}

Apply its lesson. Do not mention this analysis in your replies."""

_OBSERVATION_CHARS: tuple[int | None, ...] = (None, 600, 200, 80)

MIN_GRAMMAR_TOKENS = 128
"""The shortest limit of a report that holds the keys and a short sentence in each field."""

_KEY_TOKENS = 64
_MIN_FIELD_CHARS = 12  # longer than "null" and "N/A"
_CHARS_PER_TOKEN = 2  # half of what English has, so that formulas fit too


def report_grammar(episode: Trajectory, max_new_tokens: int) -> Grammar:
    """Return the grammar of a whole report on ``episode``, with an outcome that is true."""
    chars = (max_new_tokens - _KEY_TOKENS) // 3 * _CHARS_PER_TOKEN
    text = rf'"([^"\\\x00-\x1f]|\\[^\x00-\x1f]){{{_MIN_FIELD_CHARS},{chars}}}"'
    steps = "|".join(map(str, range(max(len(episode.steps), 1))))
    forms = [(text, text, f'"{_imperfect_outcome(episode)}"', text, f"({steps})")]
    if episode.success:
        forms.append((text, f"(null|{text})", '"success"', "null", "null"))
    objects = (", ".join(map('"{}": {}'.format, FIELDS, values)) for values in forms)
    return Grammar.sequence(Regex(rf"\{{({'|'.join(objects)})\}}"))


def _imperfect_outcome(episode: Trajectory) -> Verdict:
    return "success_but_inefficient" if episode.success else "failure"


def guidance_text(report: Report) -> str:
    """Return what a retry is told: the whole report, and to use it without speaking of it."""
    plain = json.dumps(asdict(report), indent=1, ensure_ascii=False)
    return _GUIDANCE.format(report=plain)


def episode_log(
    trajectory: Trajectory, instruction: str, observation_chars: int | None = None
) -> str:
    """Return an episode as text: the rules, each step, the end and what came of it.

    Args:
        trajectory: a finished episode.
        instruction: the environment's rules, as the player was told them.
        observation_chars: most characters of one observation, of which the end is kept.
    """
    lines = [f"Rules: {instruction}"] if instruction else []
    for number, step in enumerate(trajectory.steps):
        lines += [
            f"Step {number}",
            f"Observation: {clip(step.observation.strip(), observation_chars)}",
            f"Reply: {step.action.strip()}",
        ]
    lines.append(f"End: {clip(trajectory.final_observation.strip(), observation_chars)}")
    ended = "the episode ended" if trajectory.terminated else f"cut ({trajectory.truncated})"
    if trajectory.truncated == "stopped":
        ended = STOPPED
    lines.append(
        f"Feedback: {'success' if trajectory.success else 'no success'}, "
        f"reward {trajectory.reward:g}, steps {len(trajectory.steps)}, {ended}"
    )
    return "\n".join(lines)


def sample_reflections(
    model: LanguageModel,
    episodes: Sequence[tuple[Trajectory, str]],
    seeds: Sequence[int],
    *,
    max_new_tokens: int,
    temperature: float,
    requests: Sequence[str] = _REQUESTS,
    ask: str = _ASK,
    constrained: bool = False,
) -> list[tuple[Ids, Completion]]:
    """Return the prompt and the model's reflection on each episode, all sampled in one call.

    ``seeds`` are one an episode; for ``episodes``, ``requests`` and ``ask`` see
    ``reflection_prompts``. ``constrained`` samples under ``report_grammar``.
    """
    room = prompt_room(model, max_new_tokens)
    prompts = reflection_prompts(model, episodes, room, requests, ask)
    grammars = [
        report_grammar(episode, max_new_tokens) if constrained else None for episode, _ in episodes
    ]
    completions = model.generate(
        [
            GenerateRequest(prompt, max_new_tokens, seed, temperature, grammar=grammar)
            for prompt, seed, grammar in zip(prompts, seeds, grammars, strict=True)
        ]
    )
    return list(zip(prompts, completions, strict=True))


def reflection_prompts(
    model: LanguageModel,
    episodes: Sequence[tuple[Trajectory, str]],
    room: int,
    requests: Sequence[str] = _REQUESTS,
    ask: str = _ASK,
) -> list[Ids]:
    """Return for each episode the prompt [P], P <= room, that asks for a report on it.

    Where a log is too long, first its observations are shortened, then its beginning is left
    out; where the request alone takes over two thirds of the room, a shorter one is used.

    Args:
        model: renders the messages.
        episodes: finished episodes and the rules that their player was told.
        room: most tokens of a prompt.
        requests: the system message that asks, from the fullest to the shortest.
        ask: ends the log, where there is a system message.

    Raises:
        ModelError: not even an empty log fits.
    """
    for system in requests:
        taken = len(_prompt(model, system, "", ask))
        if taken <= room * 2 // 3:
            return [_fit_log(model, (system, ask), item, room, taken) for item in episodes]
    raise ModelError(
        f"{model.name} has {room} tokens for a request to reflect, too few for any; "
        "use a model with a longer context, or a reflector that is not the model"
    )


def _fit_log(
    model: LanguageModel,
    request: tuple[str, str],
    episode: tuple[Trajectory, str],
    room: int,
    taken: int,
) -> Ids:
    system, ask = request
    log = ""
    for chars in _OBSERVATION_CHARS:
        shorter = episode_log(*episode, chars)
        if shorter == log:
            continue
        log = shorter
        ids = _prompt(model, system, log, ask)
        if len(ids) <= room:
            return ids
    while len(ids) > room:
        # As many characters as the tokens there are room for would hold, and a few less.
        share = (room - taken) / (len(ids) - taken)
        log = clip(log, min(int(len(log) * share * 0.95), len(log) - 1))
        ids = _prompt(model, system, log, ask)
    return ids


def _prompt(model: LanguageModel, system: str, log: str, ask: str) -> Ids:
    if not system:
        return model.render([{"role": "user", "content": log}])
    user: Message = {"role": "user", "content": log + ask}
    return model.render([{"role": "system", "content": system}, user])


_NOTHING = {"", "null", "none", "nil", "n/a", "无", "空"}


def parse_report(text: str, steps: int) -> Report:
    """Return the report that a reply holds.

    Args:
        text: the reply, with whatever stands around the report. Its thoughts are not read.
        steps: of the episode reflected on; ``retry_from_step`` must be below it.

    Raises:
        ValueError: a field that is needed is missing or not what it must be; the message says
            which.
    """
    visible = drop_thoughts(text)
    fields = read_fields(visible.text, FIELDS, FIELDS[:3])
    missing = [name for name in FIELDS[:3] if name not in fields]
    if missing and visible.open_thought:
        raise ValueError("the reply's thought is never closed, so it has no report")
    if missing:
        raise ValueError(f"the report has no {', '.join(missing)}")
    outcome = re.sub(r"[\s\-]+", "_", (_text(fields["trajectory_outcome"]) or "").strip().lower())
    verdict: Verdict | None = next((name for name in get_args(Verdict) if name == outcome), None)
    if verdict is None:
        allowed = ", ".join(get_args(Verdict))
        raise ValueError(f"trajectory_outcome is {outcome!r}; allowed: {allowed}")
    summary = _text(fields["trajectory_summary"]) or ""
    cause = _text(fields["root_cause_analysis"])
    if verdict == "success":
        return Report(summary, cause, verdict)
    suggestion = _text(fields.get("improvement_suggestion"))
    if suggestion is None:
        raise ValueError(f"improvement_suggestion is missing from a report of {outcome}")
    step = _number(fields.get("retry_from_step"))
    if step is None or not 0 <= step < steps:
        raise ValueError(
            f"retry_from_step is {fields.get('retry_from_step')!r}; allowed: 0 to {steps - 1}"
        )
    return Report(summary, cause, verdict, suggestion, step)


def parse_report_on(text: str, episode: Trajectory) -> Report:
    """Return the report that a reply holds, with the outcome that the game gave ``episode``.

    The reply only decides whether a win could have been quicker. Its analysis stands in for missing
    advice, and step 0 for a step that is missing or was not played.

    Raises:
        ValueError: the reply has neither advice nor an analysis.
    """
    fields = read_fields(drop_thoughts(text).text, FIELDS, FIELDS[:3])
    summary, cause, outcome, advice = (_text(fields.get(name)) for name in FIELDS[:4])
    if episode.success and (outcome or "").lower() == "success":
        return Report(summary or "", cause, "success")
    if not (advice or cause):
        raise ValueError("the report has no improvement_suggestion and no root_cause_analysis")
    step = _number(fields.get("retry_from_step")) or 0
    step = step if 0 <= step < len(episode.steps) else 0
    return Report(summary or "", cause, _imperfect_outcome(episode), advice or cause, step)


def _text(value: Any) -> str | None:
    """Return a field as text; None where it says that there is nothing."""
    if isinstance(value, list):
        value = "; ".join(str(item) for item in value)
    text = "" if value is None else str(value).strip()
    text = text.encode("utf-8", "replace").decode()  # JSON can escape half a surrogate pair
    return None if text.lower() in _NOTHING else text


def _number(value: Any) -> int | None:
    """Return the first whole number in a field: 2, 2.0, "2", "step 2" and [2] are all 2."""
    if isinstance(value, bool) or value is None:
        return None
    match = re.search(r"-?\d+", str(value))
    return int(match.group()) if match else None
