"""Tasksets of the ``verifiers`` package (``verifiers.v1``) by name: ``verifiers:textarena``.

What the taskset's own environment asks its agents, in a conversation or once, is the observation;
the action is the answer. The reward comes at the end, as the taskset's functions give it. All
episodes of a process share one event loop, as they do in verifiers. Tasksets that need tools, a
container or a judge's model are refused or scored without them.
"""

import asyncio
import contextlib
import functools
import queue
import threading
from collections.abc import AsyncIterator, Mapping
from typing import Any, ClassVar

from pz_envs.errors import ConfigError, EnvError, require
from pz_envs.textenv import Outcome, ReplyFormat, TextEnv, task_index


class Verifiers(TextEnv):
    """A taskset of verifiers; the score is the episode's reward.

    Args:
        name: the taskset's id, a package or module that exports it.
        config: settings of the taskset, e.g. ``{"game": "Hangman-v0"}``.
        num_tasks: tasks to take from an endless taskset.
        max_score: the highest score; ending with it is success. None means that it is unknown.
        timeout_s: seconds allowed for an answer.
        reply_format: see ``TextEnv``.
        render_mode: see ``TextEnv``.

    Raises:
        ConfigError: ``verifiers`` or the taskset is not installed, or the config is wrong.
    """

    family: ClassVar[str] = "verifiers"
    can_copy = False

    def __init__(
        self,
        name: str,
        *,
        config: Mapping[str, Any] | None = None,
        num_tasks: int = 100,
        max_score: float | None = None,
        timeout_s: float = 60.0,
        reply_format: ReplyFormat = "auto",
        render_mode: str | None = None,
    ) -> None:
        super().__init__(reply_format=reply_format, render_mode=render_mode)
        vf = require("verifiers.v1", "verifiers")
        try:
            settings = vf.resolve_env_config({"taskset": {**(config or {}), "id": name}})
            self._env = vf.load_environment(settings)
        except (ImportError, ValueError, TypeError) as error:
            raise ConfigError(
                f"verifiers has no taskset `{name}` with {config}: {error}"
            ) from error
        taskset = self._env.taskset
        self._tasks = tuple(taskset if taskset.bounded else taskset.take(num_tasks))
        self.task_range = range(len(self._tasks))
        self._name = name
        self._given_max = max_score or 0.0
        self._timeout_s = timeout_s
        self._episode: _Episode | None = None

    def close(self) -> None:
        """Leave the episode."""
        if self._episode is not None:
            self._episode.leave()
            self._episode = None
        super().close()

    def _start(self, seed: int, options: Mapping[str, Any]) -> Outcome:
        task = self._tasks[task_index(options, len(self._tasks))]
        if task.NEEDS_CONTAINER or task.toolsets(task.config):
            raise EnvError(f"{self._name} needs tools or a container; only text can be played here")
        if self._episode is not None:
            self._episode.leave()
        self._episode = _Episode(self._env, task)
        self._task_id = f"verifiers/{self._name}/{task.data.name or task.data.idx}"
        self._max_score = self._given_max
        self._instruction = task.data.system_prompt or "Answer what the text asks for."
        return self._next(self._episode)

    def _advance(self, command: str) -> Outcome:
        assert self._episode is not None
        self._episode.answer(command)
        return self._next(self._episode)

    def _next(self, episode: _Episode) -> Outcome:
        """Return what the taskset asks next, or the end."""
        try:
            event = episode.events.get(timeout=self._timeout_s)
        except queue.Empty:
            raise EnvError(f"{self._name} did not answer within {self._timeout_s:g} s") from None
        if isinstance(event, Exception):
            raise EnvError(f"{self._name} failed: {event!r}") from event
        if isinstance(event, str):
            return Outcome(event, score=0.0)
        success = 0 < self._max_score <= event
        return Outcome("The end.", event, event, terminated=True, success=success)


class _Episode:
    """One run of a task in the shared event loop, whose agents are asked through ``events``.

    An event is a text that wants an answer, the reward at the end, or the error that ended it.
    """

    def __init__(self, env: Any, task: Any) -> None:
        self.events: queue.Queue[str | float | Exception] = queue.Queue()
        self._loop = _event_loop()
        self._traces: list[Any] = []
        self._asked: asyncio.Future[str] | None = None
        self._run = asyncio.run_coroutine_threadsafe(self._play(env, task), self._loop)

    def answer(self, text: str) -> None:
        """Answer the last event."""
        assert self._asked is not None
        self._loop.call_soon_threadsafe(self._asked.set_result, text)

    def leave(self) -> None:
        """Give up the run, if it still goes on."""
        self._run.cancel()

    async def ask(self, text: str) -> str:
        """Return the player's answer to a text."""
        self._asked = self._loop.create_future()
        self.events.put(text)
        return await self._asked

    async def _play(self, env: Any, task: Any) -> None:
        agents = _Agents(self)
        try:
            await env.setup(agents)
            await env.run(task, agents)
            rewards = [float(trace.reward) for trace in self._traces]
            self.events.put(sum(rewards) / len(rewards))
        except Exception as error:  # foreign code: whatever it raises ends this episode alone
            self.events.put(error)

    @contextlib.asynccontextmanager
    async def interaction(self, task: Any, **ignored: Any) -> AsyncIterator[_Interaction]:
        """Open a conversation about a task; it is scored when it is left."""
        interaction = _Interaction(self, task)
        yield interaction
        interaction.trace.is_completed = interaction.trace.ok = True
        await task.score(interaction.trace)
        self._traces.append(interaction.trace)


class _Agents:
    """The agents of an environment, whatever their names: all of them are the player."""

    def __init__(self, episode: _Episode) -> None:
        self._agent = _Agent(episode)

    def __getattr__(self, name: str) -> _Agent:
        return self._agent


class _Agent:
    """What verifiers calls an agent: it answers once (``run``) or in a conversation."""

    def __init__(self, episode: _Episode) -> None:
        self.interaction = episode.interaction

    async def run(self, task: Any, **ignored: Any) -> Any:
        """Answer the task's prompt and return the scored trace."""
        async with self.interaction(task) as interaction:
            await interaction.turn()
        return interaction.trace


class _Interaction:
    """A conversation, recorded in a ``trace`` of verifiers."""

    def __init__(self, episode: _Episode, task: Any) -> None:
        import verifiers.v1 as vf
        from verifiers.v1.state import state_cls

        self._episode = episode
        self._task = task
        self._messages: list[Any] = []
        kind = type(task).__name__
        self.trace = vf.Trace(
            task=vf.TraceTask(type=kind, data=task.data, key=task.key, hash=task.hash),
            state=state_cls(type(task))(),
            agent=vf.AgentInfo(config=vf.AgentConfig()),
        )

    async def turn(self, message: str | list[Any] | None = None) -> Any:
        """Show a message, or the task's prompt, to the player; return the answer's segment."""
        import verifiers.v1 as vf
        from verifiers.v1.graph import prepare_turn

        shown = self._task.data.prompt if message is None else message
        added = [vf.UserMessage(content=shown)] if isinstance(shown, str) else list(shown)
        text = "\n\n".join(str(part.content) for part in added)
        self._messages += added
        turn = prepare_turn(self.trace, list(self._messages))
        reply = vf.AssistantMessage(content=await self._episode.ask(text))
        turn.commit(vf.Response(id="", created=0, model="pz", message=reply, finish_reason="stop"))
        self._messages.append(reply)
        return vf.Segment(messages=[reply])


@functools.cache
def _event_loop() -> asyncio.AbstractEventLoop:
    loop = asyncio.new_event_loop()
    threading.Thread(target=loop.run_forever, name="pz-verifiers", daemon=True).start()
    return loop
