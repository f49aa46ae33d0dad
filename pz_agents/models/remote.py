"""A language model in another process: who serves it there, and who asks it from here.

A ``ModelHost`` is an object of a runtime (``pz_agents.runtime``) and serves any model that
``load_model`` knows. Its callers share batches. New weights wait until the requests under way are
answered, so every answer is wholly of one version and says which. A ``RemoteModel`` asks a host and
is a ``LanguageModel`` itself: a ``SharedModel`` asks one that somebody else looks after, a
``SupervisedModel`` one of its own, which it replaces when that dies or hangs.

Samples depend on their seeds alone, so a request that is repeated gives what the lost one would
have given. Weights travel as the files of a ``save_pretrained`` folder.
"""

import contextlib
import io
import logging
import math
import queue
import tempfile
import threading
import time
import zipfile
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future
from pathlib import Path
from pkgutil import resolve_name
from typing import TYPE_CHECKING, Any, ClassVar

import numpy as np

from pz_agents._interleave import let_others_run
from pz_agents.errors import EngineMemoryError, ModelError, is_out_of_memory
from pz_agents.models._scoring import ScoreRequest, score_batch
from pz_agents.models._token_masks import read_masks, write_masks
from pz_agents.models.chat.message import ParsedReply, ToolCall, Tools
from pz_agents.models.grammar import Grammar, GrammarError, can_constrain, check_grammar
from pz_agents.models.protocol import (
    Chatting,
    Completion,
    GenerateRequest,
    LanguageModel,
    Message,
    Usage,
    begin_reply,
    render_with_tools,
)
from pz_agents.runtime import LostError, Remote, open_runtime
from pz_agents.types import Ids, LogProbs
from pz_envs.errors import InfraError, PzError

if TYPE_CHECKING:
    from pz_agents.models.chat.tokenizer import ChatTokenizer

HOST = "pz_agents.models.remote:ModelHost"

_CAPACITIES = ("concurrent_requests", "cache_tokens")
_BATCH = 256
_SCORED_PREFIXES = 128
"""The most prefixes in one call to a host, so that the call ends within its time limit."""
_LINGER_SECONDS = 0.002
_CALL_SECONDS = 600.0
_AWAY_SECONDS = 600.0
_LONGEST_SHARED_PAUSE = 2.0
_LONGEST_SUPERVISED_PAUSE = 30.0

MAX_CALLS = 256
"""The most calls of ``generate`` that the callers of one host keep under way together."""

_logger = logging.getLogger(__name__)


class Batcher:
    """Lets several threads share one model: all requests that wait are its next batch.

    Whoever waits asks the model for everybody. One with ``shares_batches`` joins requests itself,
    so each thread asks it at once. Samples depend on their seeds alone, so who shares a batch with
    whom changes nothing in them.
    """

    def __init__(self, model: LanguageModel) -> None:
        self._model = model
        self._shares = getattr(model, "shares_batches", False)
        self._waiting: queue.Queue[tuple[GenerateRequest, Future[Completion]]] = queue.Queue()
        self._condition = threading.Condition()
        self._asking = False
        self._closed = False

    def generate(self, requests: Sequence[GenerateRequest]) -> list[Completion]:
        """Return the completions of ``requests``, sampled beside those of other threads."""
        if self._shares:
            return self._model.generate(requests)
        futures = self.submit(requests)
        self.finish(futures)
        return [future.result() for future in futures]

    def generate_each(
        self, groups: Sequence[Sequence[GenerateRequest]]
    ) -> list[list[Completion] | Exception]:
        """Sample all groups of requests together; return each one's completions, or its error."""
        batch = [self.submit(requests) for requests in groups]
        self.finish([future for futures in batch for future in futures], alone=True)
        errors = [next(filter(None, map(Future.exception, futures)), None) for futures in batch]
        return [
            error if isinstance(error, Exception) else [future.result() for future in futures]
            for error, futures in zip(errors, batch, strict=True)
        ]

    def submit(self, requests: Sequence[GenerateRequest]) -> list[Future[Completion]]:
        """Put requests into the next batch; somebody has to ``finish`` what is returned."""
        futures: list[Future[Completion]] = [Future() for _ in requests]
        for pair in zip(requests, futures, strict=True):
            self._waiting.put(pair)
        return futures

    def finish(self, futures: Sequence[Future[Completion]], *, alone: bool = False) -> None:
        """Sample all that waits, in this thread or in another one, until ``futures`` are done.

        Args:
            futures: of ``submit``.
            alone: nobody else can ask now, so no batch waits for more requests.
        """

        def answered() -> bool:
            return all(future.done() for future in futures)

        while not answered():
            with self._turn(answered) as mine:
                if mine:
                    self._answer(self._batch(0.0 if alone else _LINGER_SECONDS))

    def score_batch(self, requests: Sequence[ScoreRequest]) -> list[list[LogProbs]]:
        """Return ``score`` of each prefix and its candidates, in no batch of other threads."""
        with contextlib.nullcontext() if self._shares else self._turn(lambda: False):
            return score_batch(self._model, requests)

    def close(self) -> None:
        """Answer nothing after the present batch."""
        self._closed = True

    @contextlib.contextmanager
    def _turn(self, answered: Callable[[], bool]) -> Iterator[bool]:
        """Wait until nobody asks the model, which is this thread's then, or for an answer."""
        with self._condition:
            self._condition.wait_for(lambda: answered() or not self._asking)
            if self._closed and not answered():
                raise InfraError("the model is no longer served")
            mine = not answered()
            self._asking = self._asking or mine
        try:
            yield mine
        finally:
            if mine:
                with self._condition:
                    self._asking = False
                    self._condition.notify_all()

    def _batch(self, linger: float) -> list[tuple[GenerateRequest, Future[Completion]]]:
        """Take what waits and was not cancelled, and what comes a moment later."""
        batch: list[tuple[GenerateRequest, Future[Completion]]] = []
        while len(batch) < _BATCH:
            try:
                batch.append(self._waiting.get(timeout=linger))
            except queue.Empty:
                break
        return [pair for pair in batch if pair[1].set_running_or_notify_cancel()]

    def _answer(self, batch: list[tuple[GenerateRequest, Future[Completion]]]) -> None:
        try:
            completions = self._model.generate([request for request, _ in batch])
            answers = list(zip(batch, completions, strict=True))
        except Exception as error:  # the waiting thread raises it
            if len(batch) == 1:
                batch[0][1].set_exception(error)
                return
            for pair in batch:  # one request may have spoilt the others' batch
                self._answer([pair])
            return
        for (_, future), completion in answers:
            future.set_result(completion)


class Gate:
    """Lets many threads use something, or one change it.

    Who changes it waits until nobody uses it, and those who come later wait for the change, so that
    no change waits for ever.
    """

    def __init__(self) -> None:
        self._condition = threading.Condition()
        self._users = 0
        self._changes = 0
        self._changing = False

    @contextlib.contextmanager
    def using(self) -> Iterator[None]:
        """Keep everybody from changing it; those who wait to change it go first."""
        with self._condition:
            self._condition.wait_for(lambda: not self._changes)
            self._users += 1
        try:
            yield
        finally:
            with self._condition:
                self._users -= 1
                self._condition.notify_all()

    @contextlib.contextmanager
    def changing(self) -> Iterator[None]:
        """Wait until nobody uses or changes it, and keep everybody out."""
        with self._condition:
            self._changes += 1
            self._condition.wait_for(lambda: not self._users and not self._changing)
            self._changing = True
        try:
            yield
        finally:
            with self._condition:
                self._changes -= 1
                self._changing = False
                self._condition.notify_all()


class ModelHost:
    """Holds a language model and serves it to other processes, one version at a time.

    Args:
        model: see ``load_model``.
        number: of the process, which every runtime tells.
        threads: torch's, on a CPU; 0 leaves them as they are.
        device: see ``load_model``.
        factory: import path of what loads the model.
        sleeps: the model gives up its memory, if it can, until ``awake`` or new weights.
        forgets: whole weights follow every sleep, so the model need not keep its own.

    Attributes:
        model: the model, for whoever is in this process.
        version: of the weights; -1: those it began with; -2: none to answer with.
    """

    def __init__(
        self,
        model: str,
        number: int = 0,
        threads: int = 0,
        device: str | None = None,
        factory: str = "pz_agents.models:load_model",
        sleeps: bool = False,
        forgets: bool = False,
    ) -> None:
        if threads:
            limit_threads(threads)
        self.model: Any = resolve_name(factory)(model, device=device)
        self.version = -1
        self._batcher = Batcher(self.model)
        self._gate = Gate()
        self._sleeps = sleeps and hasattr(self.model, "sleep")
        self._forgets = forgets
        self._asleep = False
        self._cuda_error = ""
        self._sleep()

    @property
    def breakdown(self) -> str:
        """Why this process must be replaced; empty while all is well.

        Its calls raise ``LostError`` from then on, so that they are repeated on its successor.
        """
        return self._cuda_error or str(getattr(self.model, "breakdown", ""))

    def describe(self) -> dict[str, Any]:
        """Return the attributes that a ``LanguageModel`` has."""
        names = ("name", "max_context", "end_of_turn_id", "closing_ids", "template")
        about = {name: getattr(self.model, name) for name in names}
        about["keeps_end"] = getattr(self.model, "keeps_end", True)
        about["is_api"] = getattr(self.model, "is_api", False)
        about["can_choose"] = getattr(self.model, "can_choose", False)
        about["can_constrain"] = can_constrain(self.model)
        about["report_form"] = getattr(self.model, "report_form", "json")
        about |= {name: getattr(self.model, name, 0) for name in _CAPACITIES}
        return {**about, "vocabulary": getattr(self.model, "vocabulary", 2**31)}

    def begin_reply(self, text: str) -> bytes:
        """Return the ids of a reply that says ``text`` without a thought."""
        return _to_bytes(begin_reply(self.model, text))

    def encode(self, text: str, marks: bool) -> bytes:
        """Return the ids of text; see ``LanguageModel``."""
        return _to_bytes(self.model.encode(text, marks=marks))

    def decode(self, ids: bytes) -> str:
        """Return the text of ids; see ``LanguageModel``."""
        return str(self.model.decode(_to_ids(ids)))

    def render(self, messages: list[Message], continuation: bool, tools: Tools = None) -> bytes:
        """Return the ids of messages; see ``LanguageModel``."""
        if tools:
            return _to_bytes(render_with_tools(self.model, messages, tools))
        return _to_bytes(self.model.render(messages, continuation=continuation))

    def parse_tool_calls(self, prompt_ids: bytes, token_ids: bytes, tools: Tools) -> Any:
        """Return the text and the tool calls of a reply as lists; None if it has no call."""
        parsed = self.model.parse_tool_calls(_to_ids(prompt_ids), _to_ids(token_ids), tools)
        return parsed and [parsed.content, list(map(list, parsed.tool_calls))]

    def grammar_problem(self, source: str) -> str:
        """Return why the model cannot sample under a grammar; empty if it can."""
        try:
            check_grammar(self.model, Grammar(source))
        except GrammarError as error:
            return str(error)
        return ""

    def generate(self, requests: list[list[Any]], wanted: int) -> list[list[Any]]:
        """Sample a completion for each request; both are lists of their fields.

        Raises:
            LostError: the weights are older than version ``wanted``; new ones are on their way.
        """
        asked = [_read_request(fields) for fields in requests]
        with self._gate.using(), self._watched():
            self.require(wanted)
            return [_write_completion(done) for done in self._batcher.generate(asked)]

    def score(self, requests: list[tuple[bytes, list[bytes]]], wanted: int) -> list[list[bytes]]:
        """Return the log-probs of the candidates' tokens, for each prefix and its candidates.

        Raises:
            LostError: as in ``generate``.
        """
        asked = [(_to_ids(prefix), [_to_ids(ids) for ids in rest]) for prefix, rest in requests]
        with self._gate.using(), self._watched():
            self.require(wanted)
            scored = self._batcher.score_batch(asked)
        return [[np.asarray(row, np.float32).tobytes() for row in rows] for rows in scored]

    def load(self, files: bytes, version: int) -> int:
        """Load what ``pack_files`` returned, and serve it as ``version``.

        After a load that fails there are no weights, and so no answers, until others come.
        """
        with self.new_weights(version):
            load_files(self.model, files)
        return version

    def pause(self) -> None:
        """Answer nobody until new weights come, of whatever version; a model that sleeps does."""
        with self._gate.changing(), self._watched():
            self.version = -2
            self._sleep()

    def require(self, version: int) -> None:
        """Check that the weights are not older than ``version``.

        Raises:
            LostError: they are.
        """
        if self.version < version:
            raise LostError(
                f"version {version} of the weights was asked for; this process has {self.version}"
            )

    @contextlib.contextmanager
    def new_weights(self, version: int) -> Iterator[None]:
        """Change the weights in here, while nobody is answered, into those of ``version``."""
        with self._gate.changing(), self._watched():
            self.version = -2
            self._wake()
            yield
            self.model.version = self.version = version

    @contextlib.contextmanager
    def awake(self) -> Iterator[None]:
        """Keep a model that sleeps awake for as long as this lasts."""
        with self._watched():
            self._wake()
            try:
                yield
            finally:
                self._sleep()

    @contextlib.contextmanager
    def _watched(self) -> Iterator[None]:
        """Raise ``LostError`` if the model has broken down, before or in this block."""
        if not self.breakdown:
            try:
                yield
            except EngineMemoryError:
                raise  # a successor would find the same GPU
            except Exception as error:
                # After such an error every later call to CUDA in this process fails too.
                if "cuda error" in str(error).lower() and not self.breakdown:
                    _logger.exception("CUDA failed")
                    self._cuda_error = str(error).partition("\n")[0]
                if not self.breakdown:
                    raise
        if self.breakdown:
            raise LostError(f"the model's process broke down: {self.breakdown}")

    def _sleep(self) -> None:
        if self._sleeps and not self._asleep:
            if self._forgets:
                self.model.sleep(level=2)
            else:
                self.model.sleep()
            self._asleep = True

    def _wake(self) -> None:
        if self._asleep:
            try:
                self.model.wake()
            except RuntimeError as error:
                if not is_out_of_memory(error):
                    raise
                cause = str(error).partition("\n")[0][:200]
                raise EngineMemoryError(
                    f"an engine cannot wake up, because its GPU is full ({cause}). Lower "
                    "`engine_memory`, its share of the GPU. Or make room with `offload=true`, or "
                    "give it a GPU of its own with `colocate_all=false`"
                ) from error
            self._asleep = False


class RemoteModel(Chatting):
    """A ``LanguageModel`` that a ``ModelHost`` serves; subclasses say how the host is reached.

    Args:
        chat: turns text into tokens in this process; None: the host does.
        callers: how many processes share the host. Each gets an equal part of its capacity.

    Attributes:
        wanted: the oldest version of the weights that may answer; -1: any.
        concurrent_requests: how many calls of ``generate`` this process may have under way; 0 if
            the host's model samples whole batches.
        cache_tokens: this process's part of the host's prefix cache; 0 if there is none.
    """

    shares_batches: ClassVar[bool] = True
    """Threads may ask side by side; the host joins their requests."""

    def __init__(self, chat: ChatTokenizer | None = None, callers: int = 1) -> None:
        self._chat = chat
        about = self._ask("describe")
        self.name = str(about["name"])
        self.max_context = int(about["max_context"])
        self.end_of_turn_id = int(about["end_of_turn_id"])
        self.closing_ids: tuple[int, ...] = tuple(about["closing_ids"])
        self.template = str(about["template"])
        self.vocabulary = int(about["vocabulary"])
        self.keeps_end = bool(about.get("keeps_end", True))
        self.is_api = bool(about.get("is_api", False))
        self.can_choose = bool(about.get("can_choose", False))
        self.can_constrain = bool(about.get("can_constrain", False))
        self.report_form = str(about.get("report_form", "json"))
        concurrent = min(int(about.get("concurrent_requests", 0)), MAX_CALLS)
        self.concurrent_requests = math.ceil(concurrent / callers)
        self.cache_tokens = int(about.get("cache_tokens", 0)) // callers
        self.version = 0
        self.wanted = -1

    def begin_reply(self, text: str) -> Ids:
        """Return the ids of a reply that says ``text`` without a thought."""
        if self._chat is not None:
            return self._chat.begin_reply(text)
        return _to_ids(self._ask("begin_reply", text))

    def encode(self, text: str, *, marks: bool = False) -> Ids:
        """Return the ids of text, no special tokens added; see ``LanguageModel``."""
        if self._chat is not None:
            return self._chat.encode(text, marks=marks)
        return _to_ids(self._ask("encode", text, marks))

    def decode(self, ids: Ids) -> str:
        """Return the text of ``ids`` without special tokens."""
        if self._chat is not None:
            return self._chat.decode(ids)
        return str(self._ask("decode", _to_bytes(ids)))

    def render(
        self, messages: Sequence[Message], *, continuation: bool = False, tools: Tools = None
    ) -> Ids:
        """Return the ids of ``messages`` with the generation prompt; see ``LanguageModel``."""
        if self._chat is not None:
            return self._chat.render(messages, continuation=continuation, tools=tools)
        return _to_ids(self._ask("render", list(map(dict, messages)), continuation, tools))

    def parse_tool_calls(self, prompt_ids: Ids, token_ids: Ids, tools: Tools) -> ParsedReply | None:
        """Return the tool calls in the sampled ``token_ids``; None if there are none."""
        if self._chat is not None:
            return self._chat.tool_format.parse(prompt_ids, token_ids, tools)
        parsed = self._ask("parse_tool_calls", _to_bytes(prompt_ids), _to_bytes(token_ids), tools)
        return ParsedReply(parsed[0], tuple(map(ToolCall._make, parsed[1]))) if parsed else None

    def check_grammar(self, grammar: Grammar) -> None:
        """Raise a ``GrammarError`` unless ``grammar`` compiles for the host's tokenizer."""
        if problem := self._ask("grammar_problem", grammar.source):
            raise GrammarError(problem)

    def generate(self, requests: Sequence[GenerateRequest]) -> list[Completion]:
        """Sample one completion a request, in order; see ``LanguageModel``."""
        asked = [_write_request(request) for request in requests]
        with let_others_run():
            answers = self._ask("generate", asked, self.wanted)
        done = [_read_completion(fields) for fields in answers]
        self.version = max([self.version, *(completion.version for completion in done)])
        return done

    def score(self, prefix_ids: Ids, candidates: Sequence[Ids]) -> list[LogProbs]:
        """Return log-probs [N_k] of each candidate's tokens after ``prefix_ids``, computed once."""
        return self.score_batch([(prefix_ids, candidates)])[0]

    def score_batch(self, requests: Sequence[ScoreRequest]) -> list[list[LogProbs]]:
        """Return ``score`` of each prefix and its candidates, with few calls to the host."""
        packed = [[_to_bytes(ids), [_to_bytes(each) for each in rest]] for ids, rest in requests]
        scored = []
        with let_others_run():
            for start in range(0, len(packed), _SCORED_PREFIXES):
                scored += self._ask("score", packed[start : start + _SCORED_PREFIXES], self.wanted)
        return [[np.frombuffer(row, np.float32) for row in rows] for rows in scored]

    def _ask(self, method: str, *arguments: Any) -> Any:
        """Call a method of the host and wait for its answer, whatever happens to its process."""
        raise NotImplementedError


class SharedModel(RemoteModel):
    """A model whose process and weights somebody else looks after, such as a fleet.

    While its process is away, or has no weights yet, it is asked again with growing pauses.

    Args:
        remote: the ``ModelHost``; see ``pz_agents.runtime.connect``.
        chat: turns text into tokens in this process; None: the host does.
        callers: how many processes share the host.
    """

    def __init__(self, remote: Remote, chat: ChatTokenizer | None = None, callers: int = 1) -> None:
        self._remote = remote
        super().__init__(chat, callers)

    def load_weights(self, source: Path) -> int:
        """Refuse: the weights are not this caller's to change."""
        raise InfraError(f"a model that several processes share cannot load {source} for one")

    def _ask(self, method: str, *arguments: Any) -> Any:
        until, pause = time.monotonic() + _AWAY_SECONDS, 0.05
        while True:
            try:
                return self._remote.call(method, *arguments, timeout=_CALL_SECONDS)
            except LostError:
                if time.monotonic() + pause > until:
                    raise
            time.sleep(pause)
            pause = min(2 * pause, _LONGEST_SHARED_PAUSE)


class SupervisedModel(RemoteModel):
    """A model in a child process of its own, with a time limit, restarts, and its weights kept.

    A call that dies or hangs is repeated, after pauses that double, on a fresh process that first
    loads the weights of the last ``load_weights`` that succeeded. What the model refuses is refused
    at once.

    Args:
        spec: what ``load_model`` takes.
        device: see ``load_model``.
        timeout_s: seconds that one call may take before the process is killed.
        start_timeout_s: seconds that a start may take, the loading of weights included.
        retries: how often a call is repeated after its process was lost.
        backoff_s: the first pause; the next are twice as long each, up to half a minute.
        factory: import path of what loads the model in the child.

    Attributes:
        restarts: how often a lost process was replaced.

    Raises:
        ModelError: the model cannot be loaded.
    """

    def __init__(
        self,
        spec: str,
        *,
        device: str | None = None,
        timeout_s: float = 600.0,
        start_timeout_s: float = 600.0,
        retries: int = 4,
        backoff_s: float = 0.5,
        factory: str = "pz_agents.models:load_model",
    ) -> None:
        self._timeout_s = timeout_s
        self._start_timeout_s = start_timeout_s
        self._retries = retries
        self._backoff_s = backoff_s
        self._files: Any = None  # of the weights of version `wanted`
        self._lock = threading.RLock()
        self.restarts = 0
        self._runtime = open_runtime("local")
        given = {"model": spec, "device": device, "factory": factory}
        (self._handle,) = self._runtime.spawn(HOST, 1, None, given, concurrency=MAX_CALLS)
        try:
            self._call("describe", timeout=start_timeout_s)
            super().__init__()
        except PzError as error:
            self.close()
            raise _as_model_error(error) from error

    def __enter__(self) -> SupervisedModel:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    @property
    def pid(self) -> int:
        """The child's process id."""
        return self._runtime.pid(self._handle)

    def load_weights(self, source: Path) -> int:
        """Load weights in the child and keep them for its successors; see ``LanguageModel``.

        Raises:
            ModelError: they could not be loaded; the old version answers on, wholly.
        """
        if not Path(source).is_dir():
            raise ModelError(f"No weights in {source}: save_pretrained writes a folder")
        with self._lock:
            version = max(self.wanted, 0) + 1
            files = self._runtime.share(pack_folder(Path(source)))
            try:
                self._ask("load", files, version)
            except ModelError:
                # It may hold a mixture now; its successor loads the old version.
                self._runtime.kill(self._handle)
                raise
            self._files = files
            self.version = self.wanted = version
            return version

    def close(self) -> None:
        """End the child and forget its weights."""
        self._runtime.close()

    def _ask(self, method: str, *arguments: Any) -> Any:
        process = self.restarts
        for attempt in range(self._retries + 1):
            try:
                if attempt:
                    self._replace(process)
                process = self.restarts
                return self._call(method, *arguments, timeout=self._timeout_s)
            except LostError as error:
                if attempt == self._retries:
                    raise ModelError(
                        f"the model's process was lost {attempt + 1} times in `{method}`: {error}"
                    ) from error
                pause = min(self._backoff_s * 2**attempt, _LONGEST_SUPERVISED_PAUSE)
                _logger.warning("%s; starting another in %.1f s", error, pause)
                time.sleep(pause)
            except PzError as error:
                raise _as_model_error(error) from error
        raise AssertionError("the last attempt returns or raises")

    def _replace(self, process: int) -> None:
        """Start another process, unless another thread has replaced number ``process`` already."""
        with self._lock:
            if self.restarts != process:
                return
            self._runtime.restart(self._handle)
            self._call("describe", timeout=self._start_timeout_s)
            if self._files is not None:
                self._call("load", self._files, self.wanted, timeout=self._start_timeout_s)
            self.restarts += 1

    def _call(self, method: str, *arguments: Any, timeout: float) -> Any:
        with self._lock:
            call = self._runtime.call(self._handle, method, *arguments, timeout=timeout)
        return call.result()


def supervised_model(spec: str, *, device: str | None = None) -> SupervisedModel:
    """Return the model behind ``supervised:`` in a process of its own."""
    from pz_agents.models import fetch_model

    fetch_model(spec)  # a download may take longer than a process has to start
    return SupervisedModel(spec.partition(":")[2], device=device)


def pack_files(save: Callable[[Path], None]) -> bytes:
    """Return the files that ``save`` writes into the folder it is given, as one string of bytes."""
    with tempfile.TemporaryDirectory(prefix="pz-weights-") as folder:
        save(Path(folder))
        return pack_folder(Path(folder))


def pack_folder(folder: Path) -> bytes:
    """Return the files of a ``save_pretrained`` folder as one string of bytes."""
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w", zipfile.ZIP_STORED) as archive:
        for path in sorted(folder.iterdir()):
            if path.is_file():
                archive.write(path, path.name)
    return buffer.getvalue()


def load_files(model: Any, files: bytes) -> None:
    """Load what ``pack_files`` returned into ``model``."""
    with tempfile.TemporaryDirectory(prefix="pz-weights-") as folder:
        with zipfile.ZipFile(io.BytesIO(files)) as archive:
            archive.extractall(folder)
        model.load_weights(Path(folder))


def limit_threads(threads: int) -> None:
    """Give this process so many of torch's threads, and no progress bars."""
    import torch
    from transformers.utils.logging import disable_progress_bar

    torch.set_num_threads(threads)
    disable_progress_bar()


def _as_model_error(error: PzError) -> ModelError:
    return error if isinstance(error, ModelError) else ModelError(str(error))


def _write_request(request: GenerateRequest) -> list[Any]:
    sampling = (request.seed, request.temperature, request.top_p, request.top_k)
    stop_ids = [int(token) for token in request.stop_ids]
    prompt = _to_bytes(request.prompt_ids)
    ends = [stop_ids, list(request.stops), request.goes_on]
    added = (request.grammar and request.grammar.source, request.stops_anywhere)
    return [prompt, request.max_new_tokens, *sampling, *ends, request.choices, *added]


def _read_request(fields: list[Any]) -> GenerateRequest:
    prompt, new, seed, temperature, top_p, top_k, stop_ids, stops, goes_on, choices, *added = fields
    source, anywhere = added
    sampling = (new, seed, temperature, top_p, top_k)
    ends = (tuple(stop_ids), tuple(stops), goes_on)
    limits = (tuple(map(tuple, choices)), Grammar(source) if source else None)
    return GenerateRequest(_to_ids(prompt), *sampling, *ends, *limits, anywhere)


def _write_completion(done: Completion) -> list[Any]:
    log_probs = np.asarray(done.log_probs, np.float32).tobytes()
    usage = done.usage and list(done.usage)
    ids = _to_bytes(done.token_ids)
    rest = [
        done.thought,
        done.cached_tokens,
        list(map(list, done.tool_calls)),
        write_masks(done.masks),
    ]
    return [ids, log_probs, done.text, done.finish, done.version, usage, *rest]


def _read_completion(fields: list[Any]) -> Completion:
    ids, log_probs, text, finish, version, usage, thought, cached, calls, masks = fields
    rest = (thought, cached, tuple(map(ToolCall._make, calls)), read_masks(masks))
    found = np.frombuffer(log_probs, np.float32)
    return Completion(_to_ids(ids), found, text, finish, version, usage and Usage(*usage), *rest)


def _to_bytes(ids: Ids) -> bytes:
    return np.asarray(ids, np.int32).tobytes()


def _to_ids(data: bytes) -> Ids:
    return np.frombuffer(data, np.int32)
