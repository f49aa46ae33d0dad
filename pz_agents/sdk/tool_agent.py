"""The agent ``tools``: the model calls tools until it answers.

Each episode is one conversation that grows by the sampled ids and the ids of the results, as in
TRL's ``GRPOTrainer``. A tool's error is a result too. A game is offered as the tool ``act``, and
each call of it is one turn of the game.
"""

import inspect
import json
import logging
from collections import deque
from collections.abc import Awaitable, Generator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any

from pz_agents._event_loop import gather
from pz_agents._interleave import await_in_owner, call_in_owner
from pz_agents.errors import AgentError, ModelError, WrongAgentError
from pz_agents.models.chat.message import Message, ToolCall
from pz_agents.models.protocol import (
    GenerateRequest,
    LanguageModel,
    choose_reply_limit,
    find_tool_calls,
    render_with_tools,
)
from pz_agents.models.remote import Batcher
from pz_agents.sdk.calling import CallableAgent
from pz_agents.sdk.exchanges import RequestLog
from pz_agents.sdk.recording import row_of
from pz_agents.sdk.tools import (
    ENVIRONMENT,
    Tool,
    describe_tools,
    load_tools,
    methods_of,
    read_state,
)
from pz_agents.serving.conversations import Call, Memory
from pz_agents.serving.sessions import Exchange
from pz_agents.types import Trajectory, Truncation, Turn
from pz_envs._arguments import read_signature
from pz_envs.errors import InfraError
from pz_envs.seeding import derive_seed

_Waiting = Generator[GenerateRequest | Awaitable[Any], Any, Any]
"""Code that yields what it waits for, a completion or a coroutine's result, and is sent that."""

_NO_CALL = "Call the tool `act` to play."

_logger = logging.getLogger(__name__)


def act(command: str) -> str:
    """Do something in the game and return what happens.

    Args:
        command: What to do, in the words that the game understands.
    """
    raise NotImplementedError("the episode loop plays this call; only the schema is read")


@dataclass(slots=True, eq=False)
class _Chat:
    """One episode's conversation.

    calls: the tool calls of the last reply that have no result yet; a game plays the first.
    """

    messages: list[Message]
    tools: dict[str, Tool]
    schemas: list[dict[str, Any]]
    environments: list[Any]
    is_game: bool
    memory: Memory = field(default_factory=Memory)
    log: RequestLog = field(default_factory=RequestLog)
    calls: deque[ToolCall] = field(default_factory=deque)

    def add_result(self, result: object) -> None:
        """Answer the oldest open call."""
        call = self.calls.popleft()
        message = {"role": "tool", "tool_call_id": call.id, "name": call.name}
        self.messages.append({**message, "content": str(result)})


class ToolAgent(CallableAgent):
    """Lets the model call tools. To a question, its first reply without a call is the answer.

    Args:
        model: the policy; its chat template must render tools.
        tools: functions and environment classes, or their names; see ``load_tools``.
        system: the system message; None takes the environment's instruction.
        temperature: 0 is greedy.
        max_new_tokens: most tokens of one reply; None takes 32,768 for an API model, else 256.
        max_calls: most replies in a turn. After them, or with a full context, the answer is empty.
            An API model's oldest calls are dropped to fit its context.

    Raises:
        WrongAgentError: a tool cannot be loaded or described, an argument is out of range, or the
            model's chat template would leave out the tools.
    """

    needs_admissible_commands = True
    notes_environments = False
    """Whether steps keep the environments' attributes; a run with a reward function sets it."""
    _interleaves = _gets_speed_hint = True

    def __init__(
        self,
        model: LanguageModel,
        tools: str | Tool | Sequence[str | Tool] = (),
        system: str | None = None,
        temperature: float = 1.0,
        max_new_tokens: int | None = None,
        max_calls: int = 10,
    ) -> None:
        if max_new_tokens is None:
            max_new_tokens = choose_reply_limit(model, 256)
        if temperature < 0 or min(max_new_tokens, max_calls) < 1:
            raise WrongAgentError(
                f"temperature={temperature}, max_new_tokens={max_new_tokens}, "
                f"max_calls={max_calls}: the first must be 0 or more, the others 1 or more"
            )
        self.model = model
        self._functions, self._classes = load_tools(tools)
        self._system, self._temperature = system, float(temperature)
        self._max_new_tokens, self._max_calls = max_new_tokens, max_calls
        self._chats: dict[str, _Chat] = {}
        self._idle: list[list[Any]] = [[make() for make in self._classes]]
        self._schemas = describe_tools(self._tools_of(self._idle[0]))
        self.tool_names = [schema["function"]["name"] for schema in self._schemas]
        _logger.info("tools: %s", ", ".join(self.tool_names))
        self._is_api = not getattr(model, "tells_ids", True)
        try:
            render_with_tools(model, [{"role": "user", "content": "?"}], describe_tools([act]))
        except ModelError as error:
            raise WrongAgentError(str(error)) from error

    def act(self, turns: Sequence[Turn]) -> list[Any]:
        """Return each turn's action, or its error; the model is asked for all turns at once."""
        outcomes: dict[int, Any] = {}
        running = dict(enumerate(map(self._take_turn, turns)))
        results: dict[int, Any] = dict.fromkeys(running)
        while results:
            # The user's tools stay in the thread that plays the episodes.
            results = self._wait(call_in_owner(partial(_resume, running, results, outcomes)))
        return [outcomes[number] for number in running]

    def end(self, trajectory: Trajectory) -> None:
        """Forget the episode; its environments are reset for another one."""
        chat = self._chats.pop(trajectory.key, None)
        if chat is not None and trajectory.status != "failed":
            self._idle.append(chat.environments)

    def _wait(self, waits: dict[int, Any]) -> dict[int, Any]:
        """Return the result or the error of each coroutine and each request."""
        requests = {n: wait for n, wait in waits.items() if isinstance(wait, GenerateRequest)}
        coroutines = {n: wait for n, wait in waits.items() if n not in requests}
        awaited = await_in_owner(gather(coroutines.values())) if coroutines else ()
        results = dict(zip(coroutines, awaited, strict=True))
        batches = self._generate([[request] for request in requests.values()])
        for number, batch in zip(requests, batches, strict=True):
            results[number] = batch if isinstance(batch, Exception) else batch[0]
        return dict(sorted(results.items()))

    def _generate(self, groups: Sequence[Sequence[GenerateRequest]]) -> Sequence[Any]:
        """Return each group's completions, or its error."""
        if not self._is_api or len(groups) < 2:
            return Batcher(self.model).generate_each(groups)
        # A batch with one failure would be asked again, and paid twice.
        with ThreadPoolExecutor(len(groups)) as pool:
            futures = [pool.submit(self.model.generate, group) for group in groups]
        return [future.exception() or future.result() for future in futures]

    def _tools_of(self, environments: Sequence[Any]) -> list[Tool]:
        return [*self._functions, *(tool for env in environments for tool in methods_of(env))]

    def _begin(self, turn: Turn) -> _Waiting:
        environments = self._idle.pop() if self._idle else [make() for make in self._classes]
        tools = self._tools_of(environments)
        is_game = getattr(turn.episode.env, "reply_tag", "action") != "answer"
        if not (tools or is_game):
            raise AgentError("the agent `tools` has no tools. Name them: tools=./my_tools.py")
        schemas = describe_tools([*tools, act]) if is_game else self._schemas
        text = _describe_turn(turn)
        for environment in environments:
            row = row_of(turn) or {"seed": turn.episode.env_seed}
            text += (yield from _resolve(environment.reset(**row))) or ""
        system = turn.info.get("instruction", "") if self._system is None else self._system
        messages: list[Message] = [{"role": "system", "content": system}] if system else []
        messages.append({"role": "user", "content": text})
        names = (schema["function"]["name"] for schema in schemas)
        return _Chat(
            messages, dict(zip(names, tools, strict=False)), schemas, environments, is_game
        )

    def _take_turn(self, turn: Turn) -> _Waiting:
        key = turn.episode.key
        if turn.index == 0 or key not in self._chats:
            self._chats[key] = yield from self._begin(turn)
        elif self._chats[key].calls:
            self._chats[key].add_result(_describe_turn(turn))
        else:
            self._chats[key].messages.append({"role": "user", "content": _NO_CALL})
        chat = self._chats[key]
        replies: list[Call] = []
        text, errors = "", 0
        stopped: Truncation = ""
        while True:
            if chat.calls:
                try:
                    if (command := (yield from _run_tool(chat))) is not None:
                        text = command
                        break
                except Exception as error:  # the model's to deal with
                    errors += 1
                    chat.add_result({"error": str(error)})
            elif len(replies) == self._max_calls or not (yield from self._ask(chat, turn, replies)):
                stopped = "calls" if len(replies) == self._max_calls else "context"
                break
            elif not chat.calls:
                text = "" if chat.is_game else replies[-1].reply.content
                break
        reward = None
        for environment in chat.environments:
            if hasattr(environment, "get_reward"):
                reward = (reward or 0.0) + float((yield from _resolve(environment.get_reward())))
        action = chat.log.make_action(text, list(map(self._as_exchange, replies)), reward, stopped)
        notes = {**action.notes, "tool_errors": errors}
        if self.notes_environments and chat.environments:
            notes[ENVIRONMENT] = read_state(chat.environments)
        return replace(action, notes=notes)

    def _as_exchange(self, call: Call) -> Exchange:
        sampling = {"temperature": call.temperature, "max_tokens": self._max_new_tokens}
        body = {"messages": list(call.messages), "tools": call.tools, **sampling}
        return Exchange("/chat/completions", body=body, calls=[call])

    def _ask(self, chat: _Chat, turn: Turn, replies: list[Call]) -> _Waiting:
        """Add the model's next reply to the chat and to ``replies``; False: the context is full."""
        prompt = chat.memory.render(self.model, chat.messages, chat.schemas)
        room = self._max_new_tokens
        if not self._is_api:
            room = min(room, self.model.max_context - len(prompt))
        if room < 1 and (replies or turn.index):
            return False
        seed = derive_seed(turn.seed, "request", len(replies))
        completion = yield GenerateRequest(
            prompt, max(room, 1), seed, self._temperature, goes_on=True
        )
        parsed = find_tool_calls(self.model, prompt, completion, chat.schemas)
        asked = (self._temperature, tuple(chat.messages), chat.schemas)
        replies.append(call := Call("chat", prompt, completion, *asked, parsed))
        chat.memory.add(self.model, call)
        chat.messages.append(call.message)
        chat.calls += call.reply.tool_calls
        return True


def _resume(
    running: dict[int, _Waiting], results: dict[int, Any], outcomes: dict[int, Any]
) -> dict[int, Any]:
    """Send each turn its result, and return what it waits for next. An end goes to ``outcomes``."""
    waits = {}
    for number, result in results.items():
        resume = running[number].throw if isinstance(result, Exception) else None
        try:
            waits[number] = (resume or running[number].send)(result)
        except StopIteration as end:
            outcomes[number] = end.value
        except InfraError:
            raise
        except Exception as error:  # foreign code: its fault is this episode's alone
            outcomes[number] = error
    return waits


def _run_tool(chat: _Chat) -> _Waiting:
    """Run the oldest open call and add its result; return the command if it is a game's move."""
    call = chat.calls[0]
    arguments = json.loads(call.arguments or "{}")
    if chat.is_game and call.name == act.__name__:
        return str(read_signature(act).bind(**arguments).arguments["command"])
    if call.name not in chat.tools:
        raise ValueError(f"Tool {call.name} not found.")
    chat.add_result((yield from _resolve(chat.tools[call.name](**arguments))))
    return None


def _resolve(result: Any) -> _Waiting:
    """Return a function's result, for which an asynchronous function must be awaited."""
    if not inspect.isawaitable(result):
        return result
    return (yield result)


def _describe_turn(turn: Turn) -> str:
    commands = turn.info.get("admissible_commands")
    return turn.observation + (f"\n\nCommands: {', '.join(commands)}" if commands else "")
