"""Programs that exchange JSON lines with the episode loop.

``external:COMMAND``, e.g. ``external:python my_agent.py``, is an agent that is a program of its
own, in any language, with one process an episode. Each turn the program reads one line of JSON on
its standard input, ``{"observation", "info", "reward", "turn", "seed", "done"}``, and answers with
one line on its standard output, ``{"action": "go north"}``; other lines are taken for its log. What
it writes to standard error is passed on. After the last turn comes a line with ``"done": true``,
then the end of the input. Its language model is behind the proxy (``OPENAI_MODEL`` is the name). A
program that does not answer in time is killed with all that it started, and its episode fails.
The line ``{"stop": true}``, without an action, ends the episode.
"""

import collections
import contextlib
import json
import shlex
import shutil
import subprocess
import threading
import weakref
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import IO, Any, ClassVar

from pz_agents._interleave import let_others_run
from pz_agents.errors import AgentError
from pz_agents.models.protocol import LanguageModel
from pz_agents.sdk._external import PREFIX, command_words
from pz_agents.sdk.calling import CallableAgent
from pz_agents.sdk.folder_files import check_files
from pz_agents.sdk.proxy import Recording, RecordingProxy
from pz_agents.sdk.recording import Sampling
from pz_agents.types import Action, Trajectory, Turn
from pz_envs.errors import InfraError
from pz_envs.process import Process

_LINES_KEPT = 5


class ExternalAgent(CallableAgent):
    """Plays through a program, one process an episode; the top of this file has its protocol.

    Args:
        command: its words, as in a shell but without one.
        model: what the proxy serves to it.
        turn_seconds: how long the program may work without an answer or a call of its model.
        exit_seconds: how long the program may take to end after its episode.
        models: who answers for which name; see ``RecordingProxy``.

    Attributes:
        proxy: serves the model.

    Raises:
        AgentError: there is no such program.
    """

    needs_admissible_commands: ClassVar[bool] = True
    _interleaves = _starts_processes = True

    def __init__(
        self,
        command: str,
        model: LanguageModel,
        turn_seconds: float = 120.0,
        exit_seconds: float = 5.0,
        temperature: float | None = None,
        max_new_tokens: int | None = None,
        models: Mapping[str, str] | None = None,
        files: str | Sequence[str] = (),
    ) -> None:
        check_files(files)
        self._words = command_words(command)
        if shutil.which(self._words[0]) is None:
            raise AgentError(
                f"No program `{self._words[0]}` for the agent {PREFIX}{command}. Give one that is "
                "on PATH, or its path"
            )
        self._turn_seconds = turn_seconds
        self._exit_seconds = exit_seconds
        self._model_name = model.name
        self._programs: dict[str, _Program] = {}
        self.proxy = RecordingProxy(model, in_rounds=True, models=models)
        self.proxy.sampling = Sampling(temperature, max_new_tokens)
        self._end = weakref.finalize(self, _close, self.proxy, self._programs)

    def act(self, turns: Sequence[Turn]) -> list[Action]:
        """Return each program's answer; all think at once.

        Raises:
            AgentError: a program ended, or did not answer in time. The others' answers are kept
                for when they are asked again.
        """
        for turn in turns:
            self._program(turn).tell(turn)
        recordings = [self._program(turn).recording for turn in turns]
        with let_others_run():
            self.proxy.wait(recordings, self._turn_seconds)
        failures: list[AgentError] = []
        actions: list[Action] = []
        for turn in turns:
            try:
                actions.append(self._program(turn).answer(turn))
            except AgentError as error:
                failures.append(error)
        if failures:
            raise failures[0]
        return actions

    def end(self, trajectory: Trajectory) -> None:
        """Tell the program how the episode ended, and end it."""
        program = self._programs.pop(trajectory.key, None)
        if program is not None:
            last = {
                "observation": trajectory.final_observation,
                "reward": trajectory.steps[-1].reward if trajectory.steps else 0.0,
                "score": trajectory.score,
                "success": trajectory.success,
                "done": True,
            }
            program.end(last, self._exit_seconds)

    def close(self) -> None:
        """Kill the programs that are left and stop the proxy."""
        self._end()

    def _program(self, turn: Turn) -> _Program:
        key = turn.episode.key
        if key not in self._programs:
            self._programs[key] = _Program(
                self._words, self.proxy.open(), self._model_name, self._turn_seconds
            )
        return self._programs[key]


class _Program:
    """One process, and the session of the proxy that belongs to it."""

    def __init__(
        self, words: Sequence[str], recording: Recording, model: str, seconds: float
    ) -> None:
        self.recording = recording
        self._seconds = seconds
        self._turn = -1
        self._action: Action | None = None
        self._failed: AgentError | None = None
        self._ignored: collections.deque[str] = collections.deque(maxlen=_LINES_KEPT)
        self._answers: collections.deque[Action | EOFError] = collections.deque()
        self._lock = threading.Lock()
        variables = recording.variables(model)
        self._command = f"`{shlex.join(words)}`"
        try:
            self._process = Process(
                words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, environment=variables
            )
        except InfraError as error:
            raise AgentError(f"{self._command} cannot be started: {error}") from error
        threading.Thread(target=self._listen, args=(self._process.stdout,), daemon=True).start()

    def tell(self, turn: Turn) -> None:
        """Send the turn, once however often it is asked."""
        if turn.index == self._turn or self._failed is not None:
            return
        with self._lock:
            self._turn, self._action = turn.index, None
            self.recording.begin(turn.seed)
            self._pass_answer()
        self._send(
            {
                "observation": turn.observation,
                "info": dict(turn.info),
                "reward": turn.reward,
                "turn": turn.index,
                "seed": turn.seed,
                "done": False,
            }
        )

    def answer(self, turn: Turn) -> Action:
        """Return the answer to ``turn``, for which the proxy has waited.

        Raises:
            AgentError: there is none; the program is gone then.
        """
        outcome = self.recording.outcome
        if self._action is None:
            self._failed = self._failed or self.recording.find_failure()
        if self._failed is None and isinstance(outcome, TimeoutError):
            self._fail(f"did not answer turn {turn.index} within {self._seconds:g} s")
        if self._failed is None and isinstance(outcome, EOFError):
            self._fail(f"ended in turn {turn.index} (exit code {self._process.wait(5)})")
        if self._failed is not None:
            raise self.recording.attach_requests(self._failed)
        if self._action is None:
            action = self.recording.take_action(outcome.text)
            self._action = replace(action, stop=outcome.stop)
        return self._action

    def end(self, last: Any, seconds: float) -> None:
        """Say good-bye, wait a moment, and kill what is still there."""
        self.recording.close()
        if self._failed is None:
            self._send(last)
            assert self._process.stdin is not None
            with contextlib.suppress(OSError):
                self._process.stdin.close()
            self._process.wait(seconds)
        self.kill()

    def kill(self) -> None:
        """End the program and everything that it started."""
        self._process.kill()

    def _send(self, message: Any) -> None:
        assert self._process.stdin is not None
        with contextlib.suppress(BrokenPipeError):  # the end of its output tells of its end
            self._process.stdin.write(
                json.dumps(message, default=str, skipkeys=True).encode() + b"\n"
            )
            self._process.stdin.flush()

    def _listen(self, stream: IO[bytes]) -> None:
        with stream:
            for line in (line.decode("utf-8", "replace") for line in stream):
                if (action := _action_in(line)) is None:
                    self._ignored.append(line.strip()[:200])
                else:
                    self._add_answer(action)
        self._add_answer(EOFError())

    def _add_answer(self, answer: Action | EOFError) -> None:
        with self._lock:
            self._answers.append(answer)
            self._pass_answer()

    def _pass_answer(self) -> None:
        """End an open turn with the oldest answer; a program may write ahead of its turns."""
        if self._answers and self._turn >= 0 and self.recording.outcome is None:
            self.recording.finish(self._answers.popleft())

    def _fail(self, reason: str) -> None:
        self.kill()
        self.recording.close()
        lines = " | ".join(self._ignored)
        self._failed = AgentError(
            f'{self._command} {reason}; it must write {{"action": "..."}} on one line'
            + (f". It wrote: {lines}" if lines else "")
            + self._process.last_words()
        )


def _action_in(line: str) -> Action | None:
    """Return the action that ``line`` says, or None for any other line."""
    try:
        message = json.loads(line)
    except ValueError:
        return None
    if message == {"stop": True}:
        return Action("", stop=True)
    text = message.get("action") if isinstance(message, dict) else None
    return Action(text) if isinstance(text, str) else None


def _close(proxy: RecordingProxy, programs: dict[str, _Program]) -> None:
    for program in programs.values():
        program.kill()
    programs.clear()
    proxy.close()
