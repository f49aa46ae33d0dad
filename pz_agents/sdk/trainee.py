"""Any agent as the one that is trained: each call of its model is recorded for its episode.

A program's calls pass the proxy, and ``tools`` records its own. Every other agent gets a model that
records, and is asked about one turn at a time, each in a thread of its own. Only one of these
threads runs at any moment, and they change over only where one waits for the model. So the agent
needs no locks, and the requests of all turns still make one batch, in the order of the turns.
A call from a thread that the agent has started belongs to the turn that is running. So a turn
runs alone once it starts such a thread, and after the first such call all turns do.
"""

import contextvars
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial
from itertools import islice
from typing import Any

from pz_agents._interleave import keep_others_waiting
from pz_agents.errors import AgentError, WrongAgentError
from pz_agents.models.chat_seeds import seed_chats
from pz_agents.models.protocol import (
    Chatting,
    Completion,
    GenerateRequest,
    LanguageModel,
    counted,
    training_sample,
)
from pz_agents.models.remote import Batcher
from pz_agents.protocols import PlaysEpisodes
from pz_agents.rollout.episode import EpisodeSpec
from pz_agents.rollout.overlap import declares_interleaving, list_wrapped
from pz_agents.sdk.arguments import PLAY_SETTINGS, list_parameters, select_play_settings
from pz_agents.sdk.loading import is_program, load_object, open_agent
from pz_agents.sdk.recording import Sampling
from pz_agents.types import Action, Step, Turn
from pz_envs._records.splits import warn_once
from pz_envs.errors import InfraError
from pz_envs.seeding import derive_seed

_RECORD_THEMSELVES = ("zeroshot", "tools")
_CAPABILITIES = ("needs_admissible_commands", "reset_options", "start", "end", "close", "quote")

_current: contextvars.ContextVar[_Strand | None] = contextvars.ContextVar("strand", default=None)


def check_trainable(spec: str) -> None:
    """Raise a ``WrongAgentError`` unless the agent exists and takes the model that is trained."""
    if "model" not in list_parameters(load_object(spec)):
        raise WrongAgentError(
            f"The agent {spec} takes no `model`, so there is nothing to train. Give its class a "
            'parameter `model`, or name a program: --agent "program:python my_agent.py". For an '
            "agent that learns by itself: --algorithm learn"
        )


def load_trainee(
    spec: str,
    model: LanguageModel,
    play: Mapping[str, Any],
    kwargs: Mapping[str, Any],
    *,
    records: bool = True,
    load: Callable[..., Any] = open_agent,
) -> Any:
    """Return the agent ``spec`` so that its actions hold all its calls of ``model``.

    Args:
        spec: see ``load_agent``.
        model: the policy.
        play: the run's ``temperature``, ``max_new_tokens`` and more, for an agent that takes them.
            The first two hold for every call, whatever the agent asks for.
        kwargs: further arguments of the agent.
        records: False returns the agent itself, for algorithms that look into it.
        load: stands in for ``load_agent``.
    """
    if spec == "zeroshot":
        return open_agent(spec, model=model, kwargs={**play, **kwargs})
    sampling = Sampling(play.get("temperature"), play.get("max_new_tokens"))
    taken = select_play_settings(load_object(spec), play)
    taken |= {name: value for name, value in play.items() if name not in PLAY_SETTINGS}
    for name in ("choose", "template"):
        if play.get(name) and name not in taken:
            warn_once(f"`{name}` has no effect: the agent {spec} has no parameter of that name")
    if is_program(spec):
        agent: Any = open_agent(spec, model=model, kwargs={**taken, **kwargs})
        agent.proxy.sampling = sampling
        return agent
    if spec in _RECORD_THEMSELVES or not records:
        return load(spec, model=model, kwargs={**taken, **kwargs})
    if taken.get("choose") != "whole":  # there the agent itself draws the command
        taken.pop("temperature", None)  # the model sets it; best-of-n would refuse a greedy one
    recorder: Any = _RecordingModel(model, sampling)
    before = _foreign_threads()
    agent = load(spec, model=recorder, kwargs={**taken, **kwargs})
    recorder.scheduler.has_threads = bool(_foreign_threads() - before)
    return RecordedAgent(agent, model, recorder.scheduler)


def is_in_strand() -> bool:
    """Return whether this thread acts in one turn for a ``RecordedAgent``."""
    return _current.get() is not None


def _foreign_threads() -> set[threading.Thread]:
    """Return the live threads but those of pz's episode loops."""
    return {thread for thread in threading.enumerate() if not thread.name.startswith("pz-")}


class RecordedAgent:
    """Plays as ``agent`` does, whose model is a ``_RecordingModel`` of ``model``."""

    _interleaves, _schedules, _wraps = True, True, "_agent"

    def __init__(self, agent: Any, model: LanguageModel, scheduler: _Scheduler) -> None:
        self.model = model
        self._agent, self._scheduler = agent, scheduler
        scheduler.may_start_threads = not declares_interleaving(list_wrapped(agent)[-1])
        for name in _CAPABILITIES:
            if hasattr(agent, name):
                setattr(self, name, getattr(agent, name))
        if isinstance(agent, PlaysEpisodes):
            self.play_episodes = self._play_episodes

    def act(self, turns: Sequence[Turn]) -> list[Any]:
        """Return each turn's action with all its calls, or its error."""
        strands = [_Strand(partial(act_alone, self._agent, turn), turn.seed) for turn in turns]
        self._scheduler.run(strands)
        actions = [Action(s.outcome) if isinstance(s.outcome, str) else s.outcome for s in strands]
        return [
            _add_calls(action, strand.calls) if isinstance(action, Action) else action
            for action, strand in zip(actions, strands, strict=True)
        ]

    def _play_episodes(
        self, specs: Iterable[EpisodeSpec], *, seed: int, concurrency: int, **options: Any
    ) -> Iterator[Any]:
        """Let the agent play each episode alone; calls outside its turns go to the last step."""

        def play(spec: EpisodeSpec) -> Any:
            (episode,) = self._agent.play_episodes([spec], seed=seed, concurrency=1, **options)
            return episode

        waiting = iter(specs)
        while batch := list(islice(waiting, concurrency)):
            strands = [_Strand(partial(play, s), derive_seed(seed, s.key)) for s in batch]
            self._scheduler.run(strands)
            for strand in strands:
                if isinstance(strand.outcome, Exception):
                    raise strand.outcome
                yield replace(
                    strand.outcome, steps=_add_to_steps(strand.outcome.steps, strand.calls)
                )


def act_alone(agent: Any, turn: Turn) -> Any:
    """Return the agent's action for one turn."""
    actions = list(agent.act([turn]))
    if len(actions) != 1:
        raise AgentError(f"act() was given 1 turn and returned {len(actions)} actions")
    return actions[0]


_Calls = Sequence[tuple[GenerateRequest, Completion]]


def _add_to_steps(steps: Sequence[Step], calls: _Calls) -> tuple[Step, ...]:
    """Return ``steps``, each with the calls up to its own; the last has all that remain."""
    numbers = {id(completion.token_ids): number for number, (_, completion) in enumerate(calls)}
    recorded, start = [], 0
    for step in steps:
        own = numbers.get(id(step.sample.token_ids), -1) if step.sample else -1
        end = len(calls) if step is steps[-1] else max(own + 1, start)
        recorded.append(_add_calls(step, calls[start:end], counts=False))
        start = end
    return tuple(recorded)


def _add_calls(action: Any, calls: _Calls, *, counts: bool = True) -> Any:
    """Return an ``Action`` or a ``Step`` with the samples of ``calls``, as they were drawn.

    A sample of the agent's own stays the action's. If it has none, the last call is.
    """
    if not calls:
        return action
    samples = [
        training_sample(request.prompt_ids, completion, request.temperature, request.choices)
        for request, completion in calls
    ]
    own = action.sample and action.sample.token_ids.tobytes()
    matches = [n for n, (_, done) in enumerate(calls) if done.token_ids.tobytes() == own]
    main = matches[-1] if matches else len(calls) - 1
    if action.sample and (action.sample.choices or action.sample.quoted):  # no call generated it
        main = len(samples)
        samples.append(action.sample)
    notes = action.notes
    if counts and "other_replies" not in notes:
        for number, (request, completion) in enumerate(calls):
            if number != main or samples[main] is None:
                notes = counted(notes, request.prompt_ids, completion)
    sample = samples.pop(main)
    if sample is not None and matches:
        sample = replace(sample, observation_span=action.sample.observation_span)
    return replace(action, sample=sample, notes=notes, other_samples=tuple(filter(None, samples)))


class _RecordingModel(Chatting):
    """``model`` with the trainer's sampling; in a strand, ``generate`` waits for the batch."""

    concurrent_requests = 0
    """An episode loop that the agent runs itself must stay in the strand's thread."""

    def __init__(self, model: LanguageModel, sampling: Sampling) -> None:
        self._model, self._sampling = model, sampling
        self.scheduler = _Scheduler(model)

    def __getattr__(self, name: str) -> Any:
        if name in ("_model", "generate_async"):
            raise AttributeError(name)
        return getattr(self._model, name)

    def generate(self, requests: Sequence[GenerateRequest]) -> list[Completion]:
        own = _current.get()
        strand = own or self.scheduler.running
        if strand is None:
            return self.scheduler.batcher.generate(list(map(self._sampling.apply, requests)))
        requests = [self._sampling.apply(request, strand.seed) for request in requests]
        if own:
            return strand.generate(requests)
        self.scheduler.has_threads = True
        completions = self.scheduler.batcher.generate(requests)
        strand.calls.extend(zip(requests, completions, strict=True))
        return completions


class _Abandoned(BaseException):
    """Ends a strand whose outcome nobody wants any more. No ``except Exception`` catches it."""


class _Strand:
    """A function in a thread that runs only during ``advance``.

    Attributes:
        requests: what it waits for; None once it has ended.
        calls: all requests that were answered, with their completions.
        outcome: what the function returned or raised.
    """

    def __init__(self, function: Callable[[], Any], seed: int) -> None:
        self.seed = seed
        self.requests: Sequence[GenerateRequest] | None = ()
        self.calls: list[tuple[GenerateRequest, Completion]] = []
        self.outcome: Any = None
        self._answer: list[Completion] | BaseException = []
        self._resumed, self._paused = threading.Semaphore(0), threading.Semaphore(0)
        self._asking = threading.Lock()  # the agent may call its model from further threads
        threading.Thread(target=self._run, args=(function,), name="pz-strand", daemon=True).start()

    def advance(self, answer: list[Completion] | BaseException) -> None:
        """Give the strand its ``answer``, and wait until it asks again or ends."""
        self._answer = answer
        self._resumed.release()
        if not isinstance(answer, _Abandoned):
            self._paused.acquire()

    def generate(self, requests: Sequence[GenerateRequest]) -> list[Completion]:
        with self._asking:
            self.requests = requests
            self._paused.release()
            completions = self._await_answer()
            self.calls += zip(requests, completions, strict=True)
        return completions

    def _await_answer(self) -> list[Completion]:
        self._resumed.acquire()
        if isinstance(self._answer, BaseException):
            raise self._answer
        return self._answer

    def _run(self, function: Callable[[], Any]) -> None:
        _current.set(self)
        try:
            self._await_answer()
            with seed_chats(self.seed):
                self.outcome = function()
        except BaseException as error:  # the caller's thread deals with it
            self.outcome = error
        self.requests = None
        self._paused.release()


class _Scheduler:
    """Advances strands in turn; the requests of those that run together make one batch a round.

    Attributes:
        batcher: lets the agent's threads share the model.
        running: the strand that was advanced last; None outside ``run``.
        has_threads: the agent was made with a thread of its own, or has called its model from one.
        may_start_threads: the agent runs code of the user's in its turns.
    """

    def __init__(self, model: LanguageModel) -> None:
        self.batcher = Batcher(model)
        self._model = model
        self.may_start_threads = True
        self.running: _Strand | None = None
        self.has_threads = False

    def run(self, strands: Sequence[_Strand]) -> None:
        """Return when all strands have ended."""
        live = list(strands)
        answers: Sequence[list[Completion] | Exception] = [[] for _ in live]
        try:
            while live:
                for strand, answer in zip(live, answers, strict=True):
                    self._advance(strand, answer)
                live = [strand for strand in live if strand.requests is not None]
                answers = self._generate([strand.requests or () for strand in live])
        finally:
            self.running = None
            for strand in live:
                strand.advance(_Abandoned())

    def _generate(self, groups: Sequence[Sequence[GenerateRequest]]) -> list[Any]:
        """Return each group's completions, or its error."""
        # Other turns run while this one waits for an engine, so it must not hold their batcher.
        is_shared = not getattr(self._model, "concurrent_requests", 0)
        return (self.batcher if is_shared else Batcher(self._model)).generate_each(groups)

    def _advance(self, strand: _Strand, answer: list[Completion] | Exception) -> None:
        self.running = strand
        before = _foreign_threads()
        strand.advance(answer)
        has_started = bool(_foreign_threads() - before)
        runs_alone = self.may_start_threads and (self.has_threads or has_started)
        with keep_others_waiting():
            while runs_alone and strand.requests is not None:
                strand.advance(self.batcher.generate_each([strand.requests])[0])
        if isinstance(strand.outcome, InfraError | KeyboardInterrupt | SystemExit):
            raise strand.outcome
