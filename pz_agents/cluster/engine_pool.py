"""Starts a run's engines, sends them weights, and replaces those that die, hang or fail.

Weights go as files, or from a ``Sender``: through shared memory where all are on one machine, else
by broadcast. A process group that broke or lost an engine is aborted, and the next weights open a
new one. Until then, a new engine reads the shared memory. An engine that shares its GPU with a
learner sleeps from the end of a batch until its next weights.
"""

import contextlib
import logging
import time
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any

from pz_agents.cluster.engine import engine_model
from pz_agents.cluster.placement import resources_of
from pz_agents.cluster.weights import Sender, Weights
from pz_agents.errors import EngineFailureError, EngineMemoryError
from pz_agents.models import starting_model
from pz_agents.models.remote import MAX_CALLS
from pz_agents.runtime import Call, Handle, LostError, Runtime
from pz_agents.training.settings import TrainSettings
from pz_envs.errors import InfraError, PzError
from pz_envs.platforms import SHARED_MEMORY

if TYPE_CHECKING:
    from pz_agents.cluster.shared_weights import SharedWeights

ENGINE = "pz_agents.cluster.engine:Engine"

MOST_DEATHS = 6
"""How often in a row an engine may die without an answer; each time it is given a second more."""

MOST_BREAKDOWNS = 3
"""How often an engine may break down with the same weights; then a new one would do so too."""

_CALL_SECONDS = 600.0

CHECK_SECONDS = 2.0

POLL_SECONDS = 0.005


_logger = logging.getLogger(__name__)


@dataclass(slots=True)
class _Member:
    """An engine: the weights it was sent, and the one call under way that tells how it is.

    That call brings weights (``by_group``: not as files), or asks, now and then, for how long its
    oldest request has been served. ``failures`` counts deaths since its last answer, and
    ``breakdowns`` its failed steps since the weights were published.
    """

    handle: Handle
    sent: Weights | None = None
    call: Call | None = None
    by_group: bool = False
    asked: float = 0.0
    failures: int = 0
    breakdowns: int = 0


class Engines:
    """The engines of a fleet, as many as the settings ask for; there may be none.

    ``replaced`` counts those that were replaced. ``take_turns`` says that they share GPUs with the
    learner and never work while it does. ``context`` is as for ``engine_model``. An engine
    counts as hung when a request takes longer than ``seconds``.
    """

    def __init__(
        self, settings: TrainSettings, runtime: Runtime, context: int = 0, seconds: float = 0.0
    ) -> None:
        self._seconds = seconds
        self._runtime = runtime
        self.take_broadcasts = settings.weights == "group" and settings.engines > 0
        self._sender: Sender | None = None  # the one whose groups or memory the engines are in
        self._memory: SharedWeights | None = None
        self._in_memory: Weights | None = None
        self._weights: Weights | None = None
        self.replaced = 0
        self.take_turns = settings.colocate_all and not settings.batches_ahead
        resources = resources_of(settings, "engine", runtime)
        source = starting_model(settings.model)
        model = engine_model(settings, source, resources, context) if settings.engines else ""
        spawned = runtime.spawn(
            ENGINE,
            settings.engines,
            resources,
            {
                "model": model,
                "threads": settings.threads,
                "sleeps": self.take_turns,
                "lora_rank": settings.model_dump(mode="json")["lora_rank"],
            },
            # The turns of all workers, new weights, and some that did not arrive.
            concurrency=MAX_CALLS + max(settings.workers, 1) + 2,
        )
        self._members = [_Member(handle) for handle in spawned]

    @property
    def handles(self) -> list[Handle]:
        """Return the engines' handles; a replacement keeps its predecessor's."""
        return [member.handle for member in self._members]

    def publish(self, weights: Weights, sender: Sender | None) -> None:
        """Begin to bring new weights to all engines; see ``Fleet.publish``."""
        if self.take_turns:
            import torch

            torch.cuda.empty_cache()  # an engine wakes into what the learner no longer uses
        for member in self._members:
            member.breakdowns = 0
        if self.take_broadcasts and sender is not None:
            self._send(weights, sender)
        else:
            weights.pack(self._runtime)
        self._weights = weights
        self.poll()

    def poll(self) -> None:
        """Replace engines that are dead, hung or broken, and begin what each needs next.

        Raises:
            InfraError: an engine dies again and again, or cannot load the weights.
        """
        for member in self._members:
            if member.call is not None:
                if not member.call.done():
                    continue
                self._check(member, member.call)
            weights = self._weights
            if weights is not None and member.sent is not weights:
                member.sent, member.call = weights, self._bring(member, weights)
            elif time.monotonic() - member.asked > CHECK_SECONDS:
                member.asked = time.monotonic()
                member.call = self._runtime.busy(member.handle, _CALL_SECONDS)

    def pause(self) -> None:
        """Wait until no engine answers before its next weights; those that take turns sleep."""
        self._settle()
        while True:
            replaced = self.replaced
            self._call_all("pause", [[]] * len(self._members))
            self._settle()
            # A new engine must have started before its learner takes the GPU's memory.
            if self.replaced == replaced or not self.take_turns:
                return

    def leave_group(self) -> None:
        """Abort the process group after a member died."""
        if self._sender is not None:
            self._sender.leave()
            self._sender = None

    def _bring(self, member: _Member, weights: Weights) -> Call:
        """Give one engine weights: from the shared memory if they are there, else as files."""
        if self._memory is not None and self._in_memory is weights:
            with contextlib.suppress(OSError):
                address = self._memory.address()
                member.by_group = True
                return self._call(member, "take_shared", *address, weights.version)
        return self._call(member, "load", weights.pack(self._runtime), weights.version)

    def _check(self, member: _Member, call: Call) -> None:
        """Hear how a call went, and replace an engine that is lost or hung."""
        by_group, member.by_group, member.call = member.by_group, False, None
        try:
            answer = call.result()
            # `busy` answers with seconds or with what broke, new weights with their version.
            if isinstance(answer, str):
                member.breakdowns += 1
                if member.breakdowns >= MOST_BREAKDOWNS:
                    raise EngineFailureError(
                        f"an engine broke down {MOST_BREAKDOWNS} times with the same weights: "
                        f"{answer}"
                    )
                raise LostError(f"{member.handle.name} broke down: {answer}")
            limit = self._seconds or _CALL_SECONDS
            if isinstance(answer, float) and answer > limit:
                raise LostError(f"{member.handle.name} did not answer a request within {limit:g} s")
            member.failures = 0
        except LostError as error:
            member.failures += 1
            if member.failures >= MOST_DEATHS:
                raise EngineFailureError(
                    f"an engine died {MOST_DEATHS} times without an answer: {error}"
                ) from error
            _logger.warning("%s; it is replaced", error)
            # A cluster takes a while to notice that a node has gone.
            time.sleep(member.failures - 1)
            self.leave_group()
            self._runtime.restart(member.handle)
            self.replaced += 1
            member.sent, member.asked = None, 0.0
        except InfraError as error:
            if not by_group or isinstance(error, EngineMemoryError):
                raise
            _logger.warning("%s; %s gets files", error, member.handle.name)
            self.leave_group()
            member.sent = self._in_memory = None

    def _settle(self) -> None:
        """Wait for the calls under way; an engine that is started anew gets no weights yet."""
        self._weights = None
        while any(member.call is not None for member in self._members):
            self.poll()
            time.sleep(POLL_SECONDS)

    def _send(self, weights: Weights, sender: Sender) -> None:
        """Send weights to all engines; if that fails, they get files later."""
        self._settle()
        self._in_memory = None
        try:
            if self._sender is not sender:
                self._join(sender)
            if self._memory is not None:
                sender.write()
                self._in_memory = weights
            self._call_all("receive", [[sender.layout(), weights.version]] * len(self._members))
            if self._memory is None:
                sender.send(self._watch)
            for member in self._members:
                member.sent, member.by_group = weights, True
            return
        except (PzError, RuntimeError) as error:
            reason = str(error)
        # Only now nothing holds the group any more; those that are left hear that it has gone.
        self.leave_group()
        for member in self._members:
            with contextlib.suppress(PzError):
                self._answer(member)
        _logger.warning(
            "the engines did not get weights through a group: %s; they get files", reason
        )

    def _join(self, sender: Sender) -> None:
        """Let all engines share memory with ``sender``, or put them into its process groups."""
        self.leave_group()
        self._call_all("device", [[]] * len(self._members))
        devices = [self._answer(member) for member in self._members]
        self._sender = sender
        self._memory = None  # frees the old copy before the new one is made
        self._memory = self._share_memory(sender)
        if self._memory is not None:
            return
        invite = partial(self._call_all, "join")
        sender.join(devices, self._runtime.host(), _CALL_SECONDS, invite, self._watch)
        for member in self._members:
            self._answer(member)

    def _share_memory(self, sender: Sender) -> SharedWeights | None:
        """Give ``sender`` and all engines room for one copy of the weights, if that can be."""
        from pz_agents.cluster import shared_weights

        slots = sender.slots()
        try:
            with shared_weights.empty_file() as path:
                memory = shared_weights.SharedWeights(path, slots)
                self._call_all("attach", [[path, slots]] * len(self._members))
                attached = [self._answer(member) for member in self._members]
                if not (sender.attach(path) and all(attached)):
                    return None
        except OSError:
            return None
        try:
            memory.allocate()
        except OSError as error:
            _logger.warning(
                "%s cannot hold %.0f MB of weights (%s), so they are broadcast, which is slower. "
                "Make it larger (docker run --shm-size=%dg, or --ipc=host)",
                SHARED_MEMORY,
                memory.size / 2**20,
                error.strerror,
                (2 * memory.size >> 30) + 1,
            )
            return None
        return memory

    def _call(self, member: _Member, method: str, *arguments: Any) -> Call:
        return self._runtime.call(member.handle, method, *arguments, timeout=_CALL_SECONDS)

    def _call_all(self, method: str, arguments: Sequence[Sequence[Any]]) -> None:
        for member, values in zip(self._members, arguments, strict=True):
            member.call = self._call(member, method, *values)

    def _answer(self, member: _Member) -> Any:
        """Wait for the answer of a call that `_call_all` began."""
        call, member.call = member.call, None
        return call and call.result()

    def _watch(self, broken: RuntimeError | None) -> None:
        """Raise what an engine failed with, if one has; see ``Group``."""
        for member in self._members:
            if member.call is not None and member.call.done():
                member.call.result()
