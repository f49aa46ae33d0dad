"""Collects a step's episodes in a thread while the models learn (`overlap`).

With `off_policy` of 1 or more, a step's updates do not read its own episodes. So both can run at
once and give the same results, if the search plays with a copy of the world model. No collection is
under way between two steps, so evaluations and checkpoints need not know of the thread.
"""

import copy
from collections.abc import Callable
from concurrent.futures import CancelledError, Future, ThreadPoolExecutor
from typing import Any

import torch

from pz_agents.acting.actor import BaseActor
from pz_agents.rollout import activity
from pz_agents.unizero.base_method import make_method
from pz_agents.unizero.settings import LatentSettings
from pz_agents.worldmodel.network import WorldModel
from pz_agents.worldmodel.texts import Texts


class BackgroundCollection:
    """The thread that collects, and its copy of the trained ``model``."""

    def __init__(self, settings: LatentSettings, model: WorldModel, texts: Texts) -> None:
        self._settings, self._trained, self._texts = settings, model, texts
        self._copy = copy.deepcopy(model).eval().requires_grad_(False)
        self._method = make_method(settings)
        # One thread for the whole run: processes that it starts may end with it.
        self._thread = ThreadPoolExecutor(1, "pz-collector", self._prepare_thread)
        self._running: Future[None] | None = None
        self._is_closed = False

    def actor(self, env: str, **kwargs: Any) -> BaseActor:
        """Return who plays the training episodes of ``env`` with the copy."""
        slots = self._settings.slots
        return self._method.collecting_actor(self._copy, self._texts, env, slots=slots, **kwargs)

    def start(self, collect: Callable[[], None]) -> None:
        """Copy the trained weights, and begin to ``collect`` with them."""
        self._texts.intern("")  # the learner's padding: only one thread may number new texts
        self._copy.load_state_dict(self._trained.state_dict())
        self._method.after_updates()
        self._running = self._thread.submit(collect)

    def wait(self) -> None:
        """Wait until no collection is under way; raises what it raised."""
        if self._running is not None:
            self._running.result()

    def close(self) -> None:
        """End the thread; a collection stops at its next turn."""
        self._is_closed = True
        self._thread.shutdown()

    def _prepare_thread(self) -> None:
        torch.set_num_threads(self._settings.threads)
        activity.current.set(activity.Activity(on_turn=self._stop_if_closed))

    def _stop_if_closed(self, _: activity.Activity) -> None:
        if self._is_closed:
            raise CancelledError
