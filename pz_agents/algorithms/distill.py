"""On-policy distillation (Agarwal et al., GKD, 2024): the student plays, and a teacher grades it.

In the states that it reaches itself, the student pi minimises its KL to the teacher q:

    forward   sum_y q(y) (log q(y) - log pi(y))
    reverse   sum_y pi(y) (log pi(y) - log q(y))

The sum is exact. With ``choose=whole`` y is a listed command. With ``choose=true`` it is an allowed
token, and in a free reply a token of the vocabulary, at each position. Rewards are not used.

The vocabulary needs one tokenizer for both, and a teacher whose network is in this process. Other
free replies, and all under ``divergence=sampled``, have GRPO's loss with

    A_t = log q(y_t) - log pi_old(y_t)

whose expected gradient is that of the reverse KL. With two tokenizers, y is the whole reply.

The program only writes down the teacher's prompts. ``credit`` loads the teacher, so a run has one,
however many workers play. It reads the student's prompt template, at temperature 1.
"""

import weakref
from collections.abc import Iterator, Sequence
from dataclasses import replace
from functools import lru_cache
from typing import Any, ClassVar, Literal

import numpy as np

from pz_agents.algorithms import Algorithm, Credit, grpo
from pz_agents.algorithms.losses import Loss, Tokens, aggregate
from pz_agents.algorithms.rows import TrainRow, rows_of
from pz_agents.algorithms.targets import add_targets
from pz_agents.algorithms.teacher import Grade, Reply, grade, have_one_tokenizer, load_tokens
from pz_agents.errors import AgentError
from pz_agents.models import open_model
from pz_agents.models._choices import Choices
from pz_agents.models.protocol import Completion, LanguageModel, begin_reply, close_reply
from pz_agents.prompting._command_choices import CommandChoices
from pz_agents.prompting.agents import ZeroShot
from pz_agents.prompting.conversation import Conversation
from pz_agents.rollout.programs import RolloutContext, Task, single
from pz_agents.types import Action, Sample, Trajectory, Turn, shared_length
from pz_envs._thoughts import drop_thoughts
from pz_envs.errors import ConfigError

GRADES = "teacher_log_probs"
"""The note of a step that was graded when it was played, as in releases up to 0.4.0: log q of each
token of its reply, or of the whole reply."""

NO_TEACHER = "distill needs a teacher: --set options.teacher_model=NAME, e.g. a run's folder"

_TRANSLATION = "teacher_tokens"
_REMEMBERED_COMMANDS = 2**14


class Options(grpo.ClipOptions):
    """What can be changed about ``distill``."""

    singletons: ClassVar[bool] = True

    teacher_model: str = ""
    """The teacher: any model that can score text, named as `model` is. It must be given."""

    divergence: Literal["forward", "reverse", "sampled"] = "forward"
    """The exact KL(teacher, student), the exact KL(student, teacher), or an estimate of the latter
    from the sampled reply alone."""


class Grader:
    """Lets the student play, and notes each of its turns as the teacher would read it."""

    _interleaves, _wraps = True, "_student"

    def __init__(self, student: ZeroShot, teacher: LanguageModel) -> None:
        self._student, self._teacher = student, teacher
        self.needs_admissible_commands = student.needs_admissible_commands
        self._shares_tokens = have_one_tokenizer(student.model, teacher)
        self._commands = CommandChoices(student.model, student.template, whole=True)
        self._translate_command = lru_cache(_REMEMBERED_COMMANDS)(self._write_command)
        self._episodes: dict[str, tuple[Conversation, list[Sample]]] = {}

    def act(self, turns: Sequence[Turn]) -> list[Action]:
        """Return the student's action a turn."""
        return [*map(self._add_note, turns, self._student.act(turns))]

    def end(self, trajectory: Trajectory) -> None:
        """Forget the episode."""
        self._episodes.pop(trajectory.key, None)
        self._student.end(trajectory)

    def _add_note(self, turn: Turn, action: Action) -> Action:
        if turn.index == 0:
            conversation = Conversation(self._teacher, self._student.template, 1)
            self._episodes[turn.episode.key] = conversation, []
        if (own := action.sample) is None:
            return action
        conversation, last = self._episodes[turn.episode.key]
        sample = self._translate(turn, own, action.text, conversation)
        kept = shared_length(last.pop().prompt_ids, sample.prompt_ids) if last else 0
        last.append(sample)
        note: dict[str, Any] = {"kept": kept, "prompt": sample.prompt_ids[kept:].tolist()}
        if not self._shares_tokens:
            note |= {"reply": sample.token_ids.tolist(), "choices": sample.choices}
            note["commands"] = self._commands.at(turn) if own.allowed else ()
        return replace(action, notes={**action.notes, _TRANSLATION: note})

    def _translate(
        self, turn: Turn, sample: Sample, text: str, conversation: Conversation
    ) -> Sample:
        """Return the student's ``sample`` of ``text``, with the teacher's prompt and tokens."""
        if not self._shares_tokens and (sample.choices or sample.allowed):
            choices = tuple(map(self._translate_command, sample.choices or self._commands.at(turn)))
            ids = np.array(self._translate_command(tuple(sample.token_ids.tolist())), np.int32)
            if tuple(ids.tolist()) not in choices:  # the reply was cut
                choices += (tuple(ids.tolist()),)
            sample = replace(sample, token_ids=ids, allowed=(), choices=choices)
        elif not self._shares_tokens:
            ids = self._teacher.encode(self._student.model.decode(sample.token_ids))
            ids = close_reply(self._teacher, ids) if sample.finish == "stop" else ids
            sample = replace(sample, token_ids=ids)
        longest = max(map(len, sample.choices), default=len(sample.token_ids))
        prompt = conversation.prompt_ids(turn, longest)
        conversation.add_reply(
            Completion(sample.token_ids, sample.log_probs, text, sample.finish, 0)
        )
        return replace(sample, prompt_ids=prompt)

    def _write_command(self, ids: tuple[int, ...]) -> tuple[int, ...]:
        text = drop_thoughts(self._student.model.decode(np.array(ids, np.int32))).text.strip()
        return tuple(close_reply(self._teacher, begin_reply(self._teacher, text)).tolist())


_loaded: dict[int, dict[str, Any]] = {}


def _loaded_for(options: object) -> dict[str, Any]:
    """Return what stays loaded for as long as this object, a run's ``options``, lives."""
    if id(options) not in _loaded:
        _loaded[id(options)] = {}
        weakref.finalize(options, _loaded.pop, id(options))
    return _loaded[id(options)]


def program(context: RolloutContext, tasks: Sequence[Task]) -> Iterator[Trajectory]:
    """Play ``group_size`` episodes of each task, and note the teacher's prompt at each turn.

    Raises:
        ConfigError: no teacher is named.
        ModelError: the teacher's tokenizer cannot be loaded.
    """
    student, options = context.agent, context.options
    if not isinstance(student, ZeroShot):
        raise AgentError("distill teaches the plain agent `zeroshot` alone")
    if not (name := getattr(options, "teacher_model", "")):
        raise ConfigError(NO_TEACHER)
    loaded = _loaded_for(options)
    if loaded.get("student") is not student:
        loaded |= {"student": student, "grader": Grader(student, load_tokens(name))}
    return single(replace(context, agent=loaded["grader"]), tasks)


def credit(trajectories: Sequence[Trajectory], options: Options) -> Credit:
    """Give each reply the teacher's distribution, or else its tokens log q - log pi_old.

    ``teacher_kl`` estimates KL(pi || q) of a reply; ``exact_replies`` is the share with a target.

    Raises:
        ModelError: the teacher cannot be loaded, or cannot score.
    """
    finished = [item for item in trajectories if item.status == "ok"]
    rows: list[TrainRow] = []
    divergences: list[float] = []
    exact = 0
    for trajectory, grades in zip(finished, _grade_episodes(finished, options), strict=True):
        for row in rows_of(trajectory, 0.0):
            advantages, targets = np.zeros_like(row.advantages), []
            for turn in np.unique(row.turns[row.mask]).tolist():
                tokens, (taught, target) = row.turns == turn, grades[turn]
                own = row.log_probs[tokens]
                divergences.append(float(own.sum() - taught.sum()))
                if target is None:
                    advantages[tokens] = taught - (own if len(taught) == len(own) else own.sum())
                else:
                    targets.append((int(tokens.argmax()), target))
            exact += len(targets)
            row = replace(row, advantages=advantages)
            rows.append(add_targets(row, tuple(targets), options.divergence == "reverse"))
    if not divergences:
        return Credit(rows, {})
    stats = {"teacher_kl": float(np.mean(divergences)), "exact_replies": exact / len(divergences)}
    return Credit(rows, stats)


def loss(tokens: Tokens, options: Options) -> Loss:
    """Return the exact KL, plus GRPO's loss for the replies that have advantages instead."""
    value, stats = grpo.loss(tokens, options)
    if tokens.divergences is not None:
        value = value + aggregate(
            tokens.divergences, tokens.mask, options.aggregation, tokens.totals
        )
    return Loss(value, stats)


def _grade_episodes(episodes: Sequence[Trajectory], options: Options) -> list[dict[int, Grade]]:
    """Return the grades of each episode's turns."""
    replies = [dict(_read_replies(episode)) for episode in episodes]
    asked = [reply for turns in replies for reply in turns.values()]
    loaded = _loaded_for(options)
    if asked and "teacher" not in loaded:
        loaded["teacher"] = open_model(options.teacher_model)
    is_exact = options.divergence != "sampled"
    grades = iter(grade(loaded["teacher"], asked, is_exact) if asked else ())
    return [
        {turn: next(grades) for turn in turns}
        | {
            turn: Grade(np.array(step.notes[GRADES]))
            for turn, step in enumerate(episode.steps)
            if GRADES in step.notes
        }
        for episode, turns in zip(episodes, replies, strict=True)
    ]


def _read_replies(episode: Trajectory) -> Iterator[tuple[int, Reply]]:
    """Yield the turns that ``Grader`` has noted."""

    def read_choices(lists: Sequence[Sequence[int]]) -> Choices:
        return tuple(map(tuple, lists))

    prompt: list[int] = []
    for turn, step in enumerate(episode.steps):
        note, own = step.notes.get(_TRANSLATION), step.sample
        if note is None or own is None:
            continue
        prompt = prompt[: note["kept"]] + note["prompt"]
        sample = replace(own, prompt_ids=np.array(prompt, np.int32))
        if "reply" in note:
            ids, choices = np.array(note["reply"], np.int32), read_choices(note["choices"])
            sample = replace(sample, token_ids=ids, allowed=(), choices=choices)
        if len(own.token_ids):
            commands = read_choices(note.get("commands", ()))
            yield turn, Reply(own, sample, commands, shares_tokens="reply" not in note)


DISTILL = Algorithm(program=program, credit=credit, loss=loss, defaults=Options())
