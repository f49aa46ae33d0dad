"""The runtime of a Ray cluster: an actor an object. Only this folder imports ray.

A Ray of our own begins with the first runtime, listens on the loopback alone, has no dashboard,
contacts nobody outside, and ends with the runtime that started it. Actors are named, so that any
process of the cluster reaches them; bytes that are shared lie in the object store.

Where a cluster is and whether its head answers is found out without joining it. Ray itself takes
minutes to say that nobody is there, and its own ``auto`` joins whatever Ray runs on this machine,
also one that another command started for itself alone and takes along when it ends. Here ``auto``
is the cluster that ``RAY_ADDRESS`` names, else the one that was last started with ``ray start`` on
this machine. A head is asked over TCP whether it speaks HTTP/2, as every server of Ray's protocol
does from the first byte on.
"""

import contextlib
import itertools
import os
import signal
import socket
import threading
import time
import uuid
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from pz_agents.runtime._gpus import restrict_gpus
from pz_agents.runtime._interface import (
    CALL_SECONDS,
    Event,
    Handle,
    NodeCheck,
    Resources,
    Runtime,
    Served,
)
from pz_agents.runtime._logs import log_path, name_log, redirect_output
from pz_agents.runtime._ray_nodes import NodeChecker, describe_driver, follow_driver, name_node
from pz_agents.runtime._ray_start import INSTALL, import_local_ray, start_local_ray
from pz_agents.runtime._variables import build_runtime_env
from pz_envs.errors import ConfigError, InfraError, LostError, require
from pz_envs.process import result_of
from pz_envs.process_child import outcome

_FREE_SECONDS = 30.0
_LOOK_SECONDS = 2.0
_PLACE_SECONDS = 120.0
_RELEASE_SECONDS = 10.0

_CUDA = "CUDA_VISIBLE_DEVICES"
_PATIENCE = "RAY_gcs_rpc_server_reconnect_timeout_s"
"""Seconds after which Ray ends a process, as it stands, whose cluster's head is silent. We look
ourselves and stop in order; a step may take longer than Ray's minute."""

ANSWER_SECONDS = 5.0
"""How long a head may take to answer."""
LOST_SECONDS = 20.0
"""How long a head may be silent before the cluster is lost; Ray's own limit is a minute, after
which its processes end, the one that joined among them."""

_EACH_SECONDS = 2.0
_RETRY_SECONDS = 0.5
_END_SECONDS = 10.0
_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + bytes((0, 0, 0, 4, 0, 0, 0, 0, 0))
_SETTINGS = 4
_ADVICE = (
    "Start a cluster (ray start --head), name one (RAY_ADDRESS, or ray:HOST:PORT), or use the "
    "runtime `ray`, which starts a Ray of its own"
)


class Actor:
    """What runs in an actor's process: the object, or why there is none.

    The driver's ``path`` of modules is added behind this process's own, and its working ``folder``
    is this process's too, where there is such a folder. Its output goes to the file ``log``, if one
    is named. Unless it ``has_gpus``, it sees none. It gets the environment ``variables``.
    """

    def __init__(
        self,
        factory: str,
        kwargs: dict[str, Any],
        path: list[str],
        folder: str,
        log: str = "",
        has_gpus: bool = True,
        variables: dict[str, str] | None = None,
    ) -> None:
        follow_driver(path, folder, variables)
        if not has_gpus:
            os.environ[_CUDA] = ""  # newer versions of Ray leave all GPUs visible
        self._served = Served(factory, kwargs, log if log and redirect_output(log) else "")

    def call(self, method: str, *args: Any) -> list[Any]:
        """Serve one call; the object store has put bytes where references were."""
        return outcome(self._served.call, method, args)

    def busy(self) -> list[Any]:
        """Answer ``Served.busy``."""
        return [True, self._served.busy()]

    def pid(self) -> int:
        """Return this process's id."""
        return os.getpid()

    def stay(self) -> None:
        """Never answer: the reference to this answer is ready when the actor has died."""
        while True:
            time.sleep(3600)


class Seat:
    """Keeps a GPU, or a share of one, for the driver, which is no actor itself."""

    def __init__(self, number: int) -> None:
        pass

    def devices(self) -> str:
        """Return the GPU's name for CUDA."""
        return os.environ.get(_CUDA, "")


class _LiveActor:
    """An actor and what it was started with.

    With ``needs_check``, ``node`` refers to the id of its node, until that node has passed.
    """

    def __init__(self, start: Callable[[], Any], needs_check: bool) -> None:
        self.start = start
        self.actor = start()
        self.life = self.actor.stay.options(concurrency_group="stay").remote()
        self.wanted = True
        self.node = None
        if needs_check:
            # Ray sends a lambda's code along, so this also works with another version of pz.
            context = require("ray", INSTALL).get_runtime_context
            self.node = self.actor.__ray_call__.remote(lambda actor: context().get_node_id())


@dataclass(slots=True)
class RayCall:
    """A call to an actor, whose answer Ray has under ``ref``."""

    runtime: RayRuntime
    handle: Handle
    method: str
    ref: Any
    timeout: float
    until: float

    def done(self) -> bool:
        """Return whether ``result`` would answer at once."""
        self.runtime.check_head()
        ready, _ = self.runtime.ray.wait([self.ref], timeout=0)
        return bool(ready) or time.monotonic() > self.until

    def result(self) -> Any:
        """Wait for the answer."""
        call = f"`{self.method}` of {self.handle.name}"
        try:
            self.runtime.wait(self.ref, self.until)
            left = max(self.until - time.monotonic(), 0.0)
            reply = _get(self.runtime.ray, self.ref, left, call)
        except LostError as error:
            self.runtime.check_head(now=True)
            raise LostError(f"{error}{self.runtime.name_log(self.handle)}") from None
        except TimeoutError:
            self.runtime.end(self.handle)
            raise LostError(
                f"{self.handle.name} did not answer `{self.method}` within {self.timeout:g} s "
                f"and was killed{self.runtime.name_log(self.handle)}"
            ) from None
        self.runtime.check_node_of(self.handle)
        return result_of(reply, f"{call} failed")


class RayRuntime(Runtime):
    """Actors on a Ray cluster.

    Args:
        address: ``local`` starts a Ray of this process's own, unless it is connected to one; else
            that of a cluster, as ``ray.init`` takes it.
        cpus: of a Ray that is started here.
        logs: the folder of the actors' logs, on each actor's machine; None: Ray keeps their output.

    Raises:
        ConfigError: ray is not installed, or the cluster does not answer.

    Once it is open, every method raises InfraError where the head of a cluster that was joined has
    been silent for a while; ``close`` is safe even then.
    """

    def __init__(
        self, address: str = "local", *, cpus: int | None = None, logs: Path | None = None
    ) -> None:
        self._logs = logs and logs.absolute()
        os.environ.setdefault("RAY_USAGE_STATS_ENABLED", "0")
        with _patient(address != "local"):
            self.ray = import_local_ray() if address == "local" else require("ray", INSTALL)
            self._owns = not self.ray.is_initialized()
            if self._owns:
                _init(self.ray, address, cpus)
        self._head = (
            None if address == "local" else Head(str(self.ray.get_runtime_context().gcs_address))
        )
        self._space = f"pz-{uuid.uuid4().hex[:12]}"
        self._actors: dict[Handle, _LiveActor] = {}
        self._numbers = itertools.count()
        self._places: Any = None
        self._checker: NodeChecker | None = None
        self._cuda_before: list[str | None] = []
        # In groups of their own are the methods that must answer while a call is served.
        self._actor_class = self.ray.remote(
            concurrency_groups={"side": 1, "stay": 1}, max_restarts=0, max_task_retries=0
        )(Actor)

    def _launch(
        self, name: str, served: dict[str, Any], resources: Resources, concurrency: int
    ) -> Handle:
        self.check_head()
        strategy = None
        if resources.place is not None:
            strategies = require("ray.util.scheduling_strategies", INSTALL)
            strategy = strategies.PlacementGroupSchedulingStrategy(
                self._places, resources.place + served["kwargs"]["number"]
            )
        options = self._actor_class.options(
            name=name,
            namespace=self._space,
            num_cpus=resources.cpus,
            num_gpus=resources.gpus,
            resources=dict(resources.custom) or None,
            max_concurrency=concurrency,
            scheduling_strategy=strategy,
        )
        setting = {
            **describe_driver(),
            "log": str(log_path(self._logs, name) or ""),
            "has_gpus": resources.gpus > 0,
        }
        handle = Handle(name, f"ray:{self._space}/{name}")
        self._start(handle, lambda: options.remote(**served, **setting))
        return handle

    def _start(self, handle: Handle, start: Callable[[], Any]) -> None:
        self._actors[handle] = _LiveActor(start, needs_check=self._checker is not None)

    def check_nodes(
        self, checks: Sequence[NodeCheck], folder: Path | None, *, needs_folder: bool = False
    ) -> None:
        """Check the nodes that are there now, and keep the checks for those that join."""
        if self._head is None and len(self.ray.nodes()) == 1:
            return  # a Ray that this process has started
        self._checker = NodeChecker(self.wait, checks, folder, needs_folder)
        self._checker.check()

    def check_node_of(self, handle: Handle) -> None:
        """Check the node of an actor that has answered, unless it has passed before.

        Raises:
            ConfigError: it differs from this machine.
            LostError: it has died.
        """
        actor = self._actors.get(handle)
        if self._checker is None or actor is None or actor.node is None:
            return
        node_id = _get(self.ray, actor.node, CALL_SECONDS, f"the start of {handle.name}")
        self._checker.check(node_id)
        if node_id not in self._checker.passed:
            raise LostError(f"the node of {handle.name} died before it was checked")
        actor.node = None

    def name_log(self, handle: Handle) -> str:
        """Return the line that names an actor's log in a message; empty without logs."""
        return name_log(log_path(self._logs, handle.name))

    def call(
        self, handle: Handle, method: str, *args: Any, timeout: float = CALL_SECONDS
    ) -> RayCall:
        """Begin a call."""
        self.check_head()
        ref = self._actors[handle].actor.call.remote(method, *args)
        return RayCall(self, handle, method, ref, timeout, time.monotonic() + timeout)

    def busy(self, handle: Handle, timeout: float = CALL_SECONDS) -> RayCall:
        """Ask for the age of the oldest call."""
        self.check_head()
        ref = self._actors[handle].actor.busy.options(concurrency_group="side").remote()
        return RayCall(self, handle, "busy", ref, timeout, time.monotonic() + timeout)

    def share(self, data: bytes) -> Any:
        """Put ``data`` into the object store."""
        # Where this machine's part of the cluster has gone too, Ray ends this process here.
        self.check_head(now=True)
        return self.ray.put(data)

    def kill(self, handle: Handle) -> None:
        """End an actor and wait until it has ended: Ray lets it answer calls in between."""
        self._actors[handle].wanted = False
        self.end(handle)
        with contextlib.suppress(InfraError):  # a lost head tells of no end
            self.check_head(now=True)
            self.ray.wait([self._actors[handle].life], timeout=_END_SECONDS)

    def end(self, handle: Handle) -> None:
        """End an actor; ``watch`` tells of it unless ``kill`` asked for it."""
        self.ray.kill(self._actors[handle].actor, no_restart=True)

    def restart(self, handle: Handle) -> None:
        """Start an actor anew under its name."""
        self.check_head(now=True)
        self.kill(handle)
        until = time.monotonic() + _FREE_SECONDS
        while True:
            try:
                self._start(handle, self._actors[handle].start)
                return
            except ValueError:  # Ray forgets a dead actor's name a little later
                if time.monotonic() > until:
                    raise
                time.sleep(0.05)

    def watch(self) -> list[Event]:
        """Return whose actors have ended."""
        self.check_head()
        events = []
        for handle, actor in self._actors.items():
            if actor.wanted and self.ray.wait([actor.life], timeout=0)[0]:
                actor.wanted = False
                events.append(Event(handle, f"died{self.name_log(handle)}"))
        return events

    def check_head(self, *, now: bool = False) -> None:
        """Raise InfraError where the cluster is lost; ``now``: though it was well a moment ago."""
        if self._head is not None:
            self._head.check(now=now)

    def wait(self, ref: Any, until: float) -> None:
        """Look at the head, where there is one, while an answer is waited for."""
        while self._head is not None and time.monotonic() < until:
            self.check_head()
            if self.ray.wait([ref], timeout=_LOOK_SECONDS)[0]:
                return

    def pid(self, handle: Handle) -> int:
        """Return the process id of the actor, on its node."""
        ref = self._actors[handle].actor.pid.options(concurrency_group="side").remote()
        return int(self.ray.get(ref, timeout=CALL_SECONDS))

    def reserve(self, count: int, resources: Resources, own_gpus: float) -> None:
        """Hold a placement group."""
        if resources.gpus:
            self._require_own_gpu()
        amounts = {"CPU": resources.cpus, "GPU": resources.gpus, **resources.custom}
        bundles = [{name: amount for name, amount in amounts.items() if amount}] * count
        # Every node has a resource of its own name.
        bundles[0] = {**bundles[0], f"node:{self.host()}": 0.001}
        self._places = self.ray.util.placement_group(bundles)
        if not self._places.wait(_PLACE_SECONDS):
            there = self.total()
            raise ConfigError(
                f"the cluster has no room for {count} places with {amounts} each, the first of "
                f"them on this machine; it has {there.cpus:g} CPUs and {there.gpus:g} GPUs in all. "
                "Ask for less in `resources`, or set fewer `engines` and `learner_ranks`"
            )
        if own_gpus:
            asked = Resources(cpus=0.0, gpus=own_gpus, place=0)
            (seat,) = self.spawn("pz_agents.runtime.ray:Seat", 1, asked)
            self._cuda_before = [os.environ.get(_CUDA)]
            restrict_gpus(self.call(seat, "devices").result())

    def _require_own_gpu(self) -> None:
        """Raise ConfigError if only other machines have GPUs; Ray would wait in silence."""
        nodes = [node for node in self.ray.nodes() if node["Alive"] and "GPU" in node["Resources"]]
        if nodes and self.host() not in (node["NodeManagerAddress"] for node in nodes):
            raise ConfigError(
                "the run's main process shares the first learner's GPU, and Ray has no GPU on this "
                f"machine ({self.host()}). Start the same command on a node with GPUs: "
                f"{', '.join(map(name_node, nodes))}"
            )

    def free_gpus(self, wanted: float) -> float:
        """Return how many GPUs no actor and no placement group holds."""
        until = time.monotonic() + _RELEASE_SECONDS
        while True:
            free = float(self.ray.available_resources().get("GPU", 0.0))
            if not free < wanted <= self.total().gpus or time.monotonic() > until:
                return free
            time.sleep(_RETRY_SECONDS)

    def host(self) -> str:
        """Return this node's address as the cluster knows it."""
        return str(self.ray.util.get_node_ip_address())

    def total(self) -> Resources:
        """Return what the cluster's nodes have."""
        amounts = dict(self.ray.cluster_resources())
        return Resources(amounts.pop("CPU", 0.0), amounts.pop("GPU", 0.0), amounts)

    def most_gpus(self) -> int:
        """Return the GPUs of the node that has the most."""
        nodes = [node["Resources"] for node in self.ray.nodes() if node["Alive"]]
        return int(max(node.get("GPU", 0) for node in nodes))

    def close(self) -> None:
        """End every actor, and Ray if this runtime started it."""
        for handle, actor in self._actors.items():
            actor.wanted = False
            self.end(handle)
        self._actors.clear()
        if self._places is not None:
            self.ray.util.remove_placement_group(self._places)
            self._places = None
        for before in self._cuda_before:
            os.environ.pop(_CUDA, None)
            if before is not None:
                os.environ[_CUDA] = before
        self._cuda_before = []
        if self._owns:
            self._owns = False
            self.ray.shutdown()


class RayRemote:
    """An actor at a ``ray:`` address."""

    def __init__(self, address: str) -> None:
        self._ray = require("ray", INSTALL)
        self._space, _, self._name = address.removeprefix("ray:").partition("/")

    def call(self, method: str, *args: Any, timeout: float = CALL_SECONDS) -> Any:
        """Call a method and wait."""
        call = f"`{method}` of {self._name}"
        try:
            actor = self._ray.get_actor(self._name, self._space)
        except ValueError:
            raise LostError(f"there is no actor {self._name}") from None
        try:
            reply = _get(self._ray, actor.call.remote(method, *args), timeout, call)
        except TimeoutError:
            message = f"{self._name} did not answer `{method}` within {timeout:g} s"
            raise LostError(message) from None
        return result_of(reply, f"{call} failed")


def _get(ray: Any, ref: Any, timeout: float, call: str) -> Any:
    """Return what is under ``ref``; Ray raises TimeoutError where it is late."""
    try:
        return ray.get(ref, timeout=timeout)
    except ray.exceptions.RayActorError as error:
        raise LostError(f"the actor died during {call}: {str(error).splitlines()[0]}") from None


def _init(ray: Any, address: str, cpus: int | None) -> None:
    if address != "local":
        noted = require("ray._private.utils", INSTALL).read_ray_address()
        address = find_cluster(address, noted)  # with `auto`, Ray joins any that runs here
        check_cluster(_as_ray_says(ray, address))
    at_sigterm = signal.getsignal(signal.SIGTERM)
    try:
        if address == "local":
            start_local_ray(num_cpus=cpus)
        else:
            ray.init(
                address=address,
                runtime_env=build_runtime_env(),
                log_to_driver=False,
                logging_level="ERROR",
            )
    except (ConnectionError, ValueError, RuntimeError) as error:
        state = "started" if address == "local" else f"joined at {address}"
        raise ConfigError(
            f"no Ray could be {state} ({error}). A cluster that demands a token needs "
            "RAY_AUTH_MODE=token here; the runtime `ray` starts a Ray of its own"
        ) from error
    finally:
        # Ray leaves a handler that exits at once, without a checkpoint.
        if threading.current_thread() is threading.main_thread():
            signal.signal(signal.SIGTERM, at_sigterm)


@contextlib.contextmanager
def _patient(wanted: bool) -> Iterator[None]:
    """Let Ray, as it is set up here, wait for a silent head as long as we do; and no other Ray."""
    if not wanted or _PATIENCE in os.environ:
        yield
        return
    os.environ[_PATIENCE] = "86400"
    try:
        yield
    finally:
        del os.environ[_PATIENCE]


def _as_ray_says(ray: Any, address: str) -> str:
    """Return the address that Ray will ask: this machine's for the loopback's."""
    host, _, port = address.rpartition(":")
    loopback = host in ("localhost", "127.0.0.1", "[::1]")
    return f"{ray.util.get_node_ip_address()}:{port}" if loopback else address


def find_cluster(address: str, started: str | None) -> str:
    """Return ``HOST:PORT`` of the cluster that ``address`` names.

    Args:
        address: as the user gave it; ``auto`` is looked up.
        started: what ``ray start`` noted on this machine; None: nothing.

    Raises:
        ConfigError: ``auto`` finds nothing, or an address has no host or port.
    """
    cluster, source = address, f"`ray:{address}`"
    if address == "auto":
        cluster, source = os.environ.get("RAY_ADDRESS", ""), "RAY_ADDRESS"
        if cluster in ("", "auto"):
            cluster, source = started or "", "what `ray start` noted on this machine"
        if not cluster:
            raise ConfigError(
                "`ray:auto` finds no cluster: RAY_ADDRESS names none, and `ray start` was not "
                f"called on this machine. {_ADVICE}"
            )
    host, port = _parts(cluster)
    if not host or not port:
        raise ConfigError(f"{source} says `{cluster}`, which is not HOST:PORT. {_ADVICE}")
    return cluster


def check_cluster(address: str) -> None:
    """Make sure that the head of a cluster answers.

    Raises:
        ConfigError: it does not.
    """
    problem = find_silence(address, ANSWER_SECONDS)
    if problem:
        raise ConfigError(f"no Ray answers at {address} ({problem}). {_ADVICE}")


def find_silence(address: str, seconds: float) -> str:
    """Return why the head at ``HOST:PORT`` does not answer; empty: it does."""
    host, port = _parts(address)
    try:
        with socket.create_connection((host, port), seconds) as connection:
            if os.environ.get("RAY_USE_TLS", "0").lower() in ("1", "true"):
                return ""  # whoever does not begin with a handshake is not answered
            connection.sendall(_PREFACE)
            connection.settimeout(seconds)
            frame = connection.recv(4)
            # Three bytes of length, then the kind; a server's first frame is its settings.
            return "" if frame[3:] == bytes((_SETTINGS,)) else "something else listens there"
    except TimeoutError:
        return f"silent for {seconds:g} s"
    except OSError as error:
        return error.strerror or str(error)


class Head:
    """Watches the head of a cluster that was joined, at ``HOST:PORT``."""

    def __init__(self, address: str) -> None:
        self._address = address
        self._asked = time.monotonic()
        self._lost = ""

    def check(self, *, now: bool = False) -> None:
        """Ask the head, at most every two seconds unless ``now``; wait a while where it is silent.

        Raises:
            InfraError: it stays silent.
        """
        if self._lost:
            raise InfraError(self._lost)
        if not now and time.monotonic() - self._asked < _EACH_SECONDS:
            return
        until = time.monotonic() + LOST_SECONDS
        while problem := find_silence(self._address, _EACH_SECONDS):
            if time.monotonic() > until:
                self._lost = (
                    f"the Ray cluster at {self._address} is lost: its head has not answered for "
                    f"{LOST_SECONDS:g} s ({problem}). The same command goes on when a cluster is "
                    "there again"
                )
                raise InfraError(self._lost)
            time.sleep(_RETRY_SECONDS)
        self._asked = time.monotonic()


def _parts(address: str) -> tuple[str, int]:
    """Return host and port; an empty host or 0 where there is none."""
    host, _, port = address.rpartition("://")[2].rpartition(":")
    return host.strip("[]"), int(port) if port.isdecimal() else 0
