"""Decides whether the turns of an agent's episodes may overlap, from what the agent declares.

By default an agent gets batches in a fixed order, so each turn waits for the slowest reply. A
user's agent lifts that with ``concurrent_calls = True``. pz's own classes have private attributes:

- ``_interleaves``: it keeps each episode's state apart, so other turns may run while one waits for
  the model (``_interleave.py``). A subclass inherits this only if it adds no code to a turn.
- ``_wraps``: the name of the attribute with the agent to which it passes its turns.
- ``_schedules``: it decides itself when that agent's code runs (``sdk/trainee.py``).
- ``_fits_context``: see ``TurnRequests``.
- ``_starts_processes``: each episode takes a process, so their number does not grow by itself.
- ``_gets_speed_hint``: False if ``concurrent_calls`` is no advice for it.
"""

import contextlib
import inspect
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any

from pz_agents._interleave import let_others_run
from pz_agents.models.throttle import FIRST_LIMIT, OVERLOADED, Throttle, read_concurrency
from pz_agents.protocols import PlaysEpisodes
from pz_envs._records.splits import warn_once

SLOW_AGENT = (
    "the agent is called for one turn after another, and mostly waits. If its calls share no "
    "memory, give it the attribute concurrent_calls = True: then many run at once"
)

_HINT_SECONDS, _SLOW_CALL_SECONDS = 2.0, 0.1
"""The hint comes once an agent has waited so long in all, and so long in its average call."""
_RETRY_PAUSES = (0.5, 1.0, 2.0, 4.0, 8.0, 8.0, 8.0, 8.0, 30.0)
"""Seconds between the calls of an agent whose own client is refused. They outlast a minute."""
_OPTIONAL_METHODS = ("start", "end", "play_episodes")

GPU_CONCURRENCY = 64
"""Episodes that are evaluated at once by a model on a GPU, where a pass over few rows takes as
long as one over many. Each has an open environment in the host's memory."""


@dataclass(frozen=True, slots=True)
class Overlap:
    """How an agent is asked.

    model: its language model, or None.
    throttle: that model's, if it is an API.
    in_threads: each turn is asked alone, in a thread of an ``Interleaver``.
    in_parallel: these threads need not wait for each other, even outside the model.
    adapts: the number of its episodes may follow an adaptive limit of requests.
    fits_context: see ``TurnRequests``.
    gets_hint: ``SLOW_AGENT`` is good advice for it.
    """

    model: Any
    throttle: Throttle | None
    in_threads: bool
    in_parallel: bool
    adapts: bool
    fits_context: bool
    gets_hint: bool


def find_overlap(agent: Any) -> Overlap:
    """Return how ``agent`` may be asked."""
    *wrappers, inner = agents = list_wrapped(agent)
    model = next((item.model for item in agents if hasattr(item, "model")), None)
    is_scheduled = any(getattr(type(item), "_schedules", False) for item in wrappers)
    passes_on = all(map(declares_interleaving, wrappers))
    is_concurrent = passes_on and allows_concurrent_calls(inner)
    interleaves = passes_on and declares_interleaving(inner)
    policy = find_policy(inner, model) if is_concurrent else model
    has_server = bool(getattr(policy, "concurrent_requests", 0))
    # A model in this process needs whole batches, and is not thread-safe.
    in_parallel = is_concurrent and not is_scheduled and (has_server or policy is None)
    in_threads = in_parallel or (has_server and (interleaves or is_concurrent))
    throttle = getattr(policy, "throttle", None)
    throttle = throttle if isinstance(throttle, Throttle) else None
    adapts = in_threads and (policy is None or (throttle is not None and throttle.given is None))
    if isinstance(agent, PlaysEpisodes):
        adapts = adapts and declares_interleaving(agent) and not is_scheduled
    may_hint = getattr(inner, "_gets_speed_hint", True) and not allows_concurrent_calls(inner)
    return Overlap(
        model=policy,
        throttle=throttle,
        in_threads=in_threads,
        in_parallel=in_parallel,
        adapts=adapts and not getattr(inner, "_starts_processes", False),
        fits_context=interleaves and not is_scheduled and getattr(inner, "_fits_context", False),
        gets_hint=may_hint and (has_server or find_policy(inner, model) is None),
    )


def choose_concurrency(agent: Any, default: int | None = None) -> int | None:
    """Return the ``concurrency`` of ``run_episodes``: ``--concurrency``, else None to adapt it.

    An agent that cannot adapt gets ``default``, or more if its API model was given a higher limit.
    Without a default, the device of its model decides.
    """
    if given := read_concurrency():
        return given
    overlap = find_overlap(agent)
    if overlap.adapts:
        return None
    if default is None:
        default = GPU_CONCURRENCY if getattr(overlap.model, "is_on_gpu", False) else FIRST_LIMIT
    return default if overlap.throttle is None else max(default, overlap.throttle.given or 0)


def list_wrapped(agent: Any) -> list[Any]:
    """Return ``agent``, and the agents within pz's wrappers from the outermost to the innermost."""
    name = getattr(type(agent), "_wraps", None)
    return [agent, *list_wrapped(getattr(agent, name))] if isinstance(name, str) else [agent]


def plays_one_at_a_time(agent: Any) -> bool:
    """Return whether an agent, or one in pz's wrappers, must not get mixed episodes."""
    declared = (getattr(item, "one_episode_at_a_time", None) for item in list_wrapped(agent))
    return next((value for value in declared if value is not None), False) is True


def allows_concurrent_calls(agent: Any) -> bool:
    """Return whether the agent lets several threads call it at once."""
    return getattr(agent, "concurrent_calls", False) is True


def declares_interleaving(agent: Any) -> bool:
    """Return whether the agent plays only with the methods of a class that has ``_interleaves``."""
    base = next((kind for kind in type(agent).__mro__ if "_interleaves" in vars(kind)), None)
    if base is None or not agent._interleaves:
        return False
    if base is type(agent):
        return True
    methods = (name for name, _ in inspect.getmembers(base, inspect.isfunction))
    names = {*methods, *_OPTIONAL_METHODS} - {"__init__"}
    read = inspect.getattr_static
    model = getattr(agent, "model", None)  # a subclass may wrap it in an object with a memory
    is_wrapped = hasattr(model, "concurrent_requests") and (
        read(model, "concurrent_requests", None) is None
    )
    return not is_wrapped and all(read(agent, n, None) is read(base, n, None) for n in names)


def find_policy(agent: Any, model: Any) -> Any:
    """Return ``model`` if it is a language model, else one that the agent holds, else None."""
    candidates = (model, *getattr(agent, "__dict__", {}).values())
    return next((item for item in candidates if hasattr(type(item), "generate")), None)


def call_throttled[Result](act: Callable[[], Result], throttle: Throttle) -> Result:
    """Return the result of ``act``, which asks a server with its own client.

    ``throttle`` learns from the call. If the server is overloaded, the call is repeated.
    """
    pauses = iter(_RETRY_PAUSES)
    while True:
        with let_others_run(), throttle.request() as ticket:
            try:
                result = act()
            except Exception as error:
                ticket.is_overloaded = _read_status(error) in OVERLOADED
                if not ticket.is_overloaded or (pause := next(pauses, None)) is None:
                    raise
            else:
                ticket.latency = time.monotonic() - ticket.sent
                return result
        with let_others_run():
            time.sleep(pause)


def _read_status(error: Exception) -> int | None:
    """Return the HTTP status of an error of urllib, requests, httpx, aiohttp or a vendor's SDK."""
    holders = (error, getattr(error, "response", None))
    values = (getattr(item, name, None) for item in holders for name in ("status_code", "status"))
    return next((value for value in values if isinstance(value, int)), None)


class WaitWatch:
    """Says ``SLOW_AGENT`` once if the calls of an agent take much time, and little CPU."""

    def __init__(self) -> None:
        self._calls = 0
        self._seconds = 0.0
        self._cpu_seconds = 0.0

    @contextlib.contextmanager
    def measure(self) -> Iterator[None]:
        """Count the block as one call."""
        began, cpu_began = time.monotonic(), time.process_time()
        yield
        self._calls += 1
        self._seconds += time.monotonic() - began
        self._cpu_seconds += time.process_time() - cpu_began
        is_slow = self._seconds > max(_HINT_SECONDS, self._calls * _SLOW_CALL_SECONDS)
        if is_slow and self._cpu_seconds < self._seconds / 4:
            warn_once(SLOW_AGENT)
