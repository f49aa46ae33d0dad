"""A program that owns its loop: it gets a task and an address, and returns an answer or a reward.

``program:COMMAND`` is started once for each turn; a question has one. It reads the task from its
standard input, or from ``{task}`` in its command line, and its model is behind ``OPENAI_BASE_URL``.
What it prints is its answer. ``PZ_TASK_FILE`` names a JSON file with the task's details, and a
number that it writes to ``PZ_REWARD_FILE`` is its reward. A function with a parameter ``base_url``
is a program too. Neither imports pz. One that fails or hangs costs its episode and no other.
"""

import json
import math
import shutil
import weakref
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path
from typing import Any, ClassVar

from pz_agents._interleave import let_others_run
from pz_agents.errors import AgentError, RequestFailedError, WrongAgentError
from pz_agents.models.protocol import LanguageModel
from pz_agents.rollout.overlap import allows_concurrent_calls
from pz_agents.sdk._external import PROGRAM, command_words
from pz_agents.sdk.calling import CallableAgent
from pz_agents.sdk.exchanges import policy_calls
from pz_agents.sdk.folder_files import check_files
from pz_agents.sdk.launchers import CommandLauncher, CrashError, FunctionLauncher, Job
from pz_agents.sdk.proxy import Recording, RecordingProxy, TooManyCallsError
from pz_agents.sdk.recording import Sampling, row_of
from pz_agents.serving.conversations import Call
from pz_agents.types import Action, Turn

_SHARED_CLIENT = (
    "other episodes made no call of their own, and used this one's client. Make a new client "
    "from `base_url` in each call of the function"
)


class ProgramAgent(CallableAgent):
    """Plays through a program that calls ``model`` by OpenAI's or Anthropic's API.

    Args:
        program: a command line, or a function. With a server, a function's turns wait for each
            other unless it has ``concurrent_calls = True``.
        model: what the proxy serves to it.
        temperature: replaces that of the program's requests; None leaves it.
        max_new_tokens: most tokens of one reply; None leaves it to the program.
        max_calls: most requests of a turn. One more stops the program, with an empty answer.
        seconds: how long it may work without a request or an answer; then its episode fails.
        fork: on Linux, fork ``python SCRIPT.py`` from a process that has imported ``openai``.
        models: for a name or a glob, the spec of the model that answers, such as a judge. It is
            not trained. ``model`` answers for the spec ``policy``, or else for one name.
        preload: more modules that are imported once, before the script is forked.
        score_crashes: a crash after a reply of the policy is a wrong answer, not a failed episode.
        files: those that a command reads. A table then watches these, and not its whole folder.

    Attributes:
        proxy: serves the model.

    Raises:
        AgentError: there is no such program, or a limit is not positive.
    """

    needs_admissible_commands: ClassVar[bool] = True
    _starts_processes = True

    def __init__(
        self,
        program: str | Callable[..., Any],
        model: LanguageModel,
        temperature: float | None = None,
        max_new_tokens: int | None = None,
        max_calls: int = 50,
        seconds: float = 120.0,
        fork: bool = True,
        models: Mapping[str, str] | None = None,
        preload: str | Sequence[str] = (),
        score_crashes: bool = False,
        files: str | Sequence[str] = (),
    ) -> None:
        check_files(files)
        if not (max_calls >= 1 and 0 < seconds < math.inf):
            raise WrongAgentError(f"max_calls={max_calls}, seconds={seconds}: both must be above 0")
        modules = preload.replace(",", " ").split() if isinstance(preload, str) else preload
        words = find_command(program) if isinstance(program, str) else []
        self._launcher: CommandLauncher | FunctionLauncher = (
            CommandLauncher(words, fork=fork, preload=modules)
            if isinstance(program, str)
            else FunctionLauncher(program)
        )
        # Functions may share a client, which only a whole batch shows (``_find_shared``).
        functions = (program, getattr(program, "func", None))  # a partial has its function's
        self._overlaps = isinstance(program, str) or any(map(allows_concurrent_calls, functions))
        self.model = model
        self._scores_crashes = score_crashes
        self._max_calls, self._seconds = int(max_calls), seconds
        self.proxy = RecordingProxy(model, in_rounds=True, models=models)
        self.proxy.sampling = Sampling(temperature, max_new_tokens)
        self._end = weakref.finalize(self, _close, self.proxy, self._launcher)

    @property
    def _interleaves(self) -> bool:
        return self._overlaps

    def act(self, turns: Sequence[Turn]) -> list[Any]:
        """Run the program for all turns at once; return each one's action, or its error."""
        with ExitStack() as stack:
            recordings = [self._start(turn, stack) for turn in turns]
            with let_others_run():
                self.proxy.wait(recordings, self._seconds)
            shared = self._find_shared(turns, recordings)
            return [
                RequestFailedError(_SHARED_CLIENT)
                if recording in shared
                else self._read_action(recording)
                for recording in recordings
            ]

    def close(self) -> None:
        """Stop the proxy and the launcher."""
        self._end()

    def _start(self, turn: Turn, stack: ExitStack) -> Recording:
        recording = self.proxy.open(self._max_calls)
        stack.callback(recording.close)
        recording.begin(turn.seed)
        task = {
            "task": turn.observation,
            "instruction": turn.info.get("instruction", ""),
            "row": row_of(turn),
            "info": dict(turn.info),
            "seed": turn.seed,
        }
        job = Job(task, recording.variables(self.model.name), recording.finish)
        stack.callback(self._launcher.start(job))
        return recording

    def _find_shared(
        self, turns: Sequence[Turn], recordings: Sequence[Recording]
    ) -> list[Recording]:
        """Return the sessions in which the task of an episode without requests was asked too."""
        pairs = zip(turns, recordings, strict=True)
        tasks = {json.dumps(turn.observation)[1:-1] for turn, own in pairs if not own.exchanges}
        if not (tasks and isinstance(self._launcher, FunctionLauncher)):
            return []

        def is_shared(recording: Recording) -> bool:
            chats = [call.messages for item in recording.exchanges for call in item.calls[:1]]
            openings = [json.dumps(chat) for chat in chats if len(chat) == len(chats[0])]
            return len(openings) > 1 and any(task in chat for chat in openings for task in tasks)

        return list(filter(is_shared, recordings))

    def _read_action(self, recording: Recording) -> Action | AgentError:
        if failure := recording.find_failure():
            return recording.attach_requests(failure)
        outcome = recording.outcome
        if isinstance(outcome, TooManyCallsError):
            return recording.take_action("", stopped="calls")  # the model's fault, so it counts
        if isinstance(outcome, CrashError):
            calls = policy_calls(recording.exchanges)
            if calls and self._scores_crashes:
                action = recording.take_action("", stopped="crash")
                return replace(action, notes={**action.notes, "crash": str(outcome)})
            outcome = AgentError(f"{outcome}{_advise_on_crash(calls)}")
        if isinstance(outcome, TimeoutError):
            outcome = AgentError(
                f"{self._launcher.name} neither called its model nor answered within "
                f"{self._seconds:g} s. If it needs longer, raise the agent's `seconds`"
            )
        if isinstance(outcome, AgentError):
            return recording.attach_requests(outcome)
        return recording.take_action(outcome.text, outcome.reward)


def _advise_on_crash(calls: Sequence[Call]) -> str:
    if not calls:
        return ""
    is_cut = calls[-1].completion.finish == "length"
    cut = "The model's last reply was cut at its token limit (`max_new_tokens`). " * is_cut
    return f"\n{cut}The agent's option score_crashes=true counts such a crash as a wrong answer"


def find_command(command: str) -> list[str]:
    """Return the words of a program's command line.

    Raises:
        AgentError: it cannot be read, or its program or its Python script does not exist.
    """
    words = command_words(command, PROGRAM)
    if shutil.which(words[0]) is None:
        advice = "Give one that is on PATH, or its path"
        if words[0].endswith(".py"):
            advice = f'Name its interpreter too: "{PROGRAM}python {command}"'
        raise WrongAgentError(f"No program `{words[0]}` for the agent {PROGRAM}{command}. {advice}")
    if len(words) > 1 and words[1].endswith(".py") and not Path(words[1]).is_file():
        raise WrongAgentError(
            f"No file {words[1]} in {Path.cwd()} for the agent {PROGRAM}{command}"
        )
    return words


def _close(proxy: RecordingProxy, launcher: CommandLauncher | FunctionLauncher) -> None:
    launcher.close()
    proxy.close()
