"""Notices that the copies of a learning agent share a memory, such as a global or a vector store.

A fresh copy of one saved state must be the same before and after other copies have played. Two
things are compared: the files that it saves, and its answers to the first turns. The answers come
from a dry run, which sends no request. Dates and times of day are left out of both, and what
also varies from one look to the next does not count.
"""

import contextlib
import hashlib
import os
import random
import re
import tempfile
import time
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, NoReturn

import numpy as np

from pz_agents._user_code import is_pz_module
from pz_agents.sdk.agent_state import inspect_state, seed_global_generators
from pz_agents.sdk.dry_run import Finish, dry_run
from pz_agents.sdk.frozen import FrozenAgent
from pz_agents.sdk.learning import call_method
from pz_agents.sdk.trainee import act_alone
from pz_agents.types import Turn
from pz_envs.datasets import hash_content

SHARED = (
    "the agent's copies share a memory outside the object, such as a global variable, a file or a "
    "library's store. So one test episode can teach another. Keep the memory in the object, and "
    "give each object a store of its own"
)

_MAX_TURNS = 16
_DRY_RUN_SECONDS = 5.0
_CONFIRMATIONS = 6
_CLOCK_SECONDS = 2.0
"""After this time, a saved timestamp has changed; ZIP files count in steps of two seconds."""

_MAX_TEXT_BYTES = 2**22
"""A larger file is not searched for dates: it would take seconds."""

_DATE_OR_TIME = re.compile(
    rb"""\d\d?:\d\d (:\d\d)? (\s?[AaPp][Mm])?                         # 9:05 PM
    | (?<!\d)                                                        # not within a Unix time
      20\d\d ([-/._]?\d\d){2} ([-T_\ ]?\d\d ([-_:]?\d\d){0,2})?      # 2026-12-31, 20261231_2105
    | \d\d?[-/.]\d\d?[-/.](20)?\d\d                                  # 31.12.2026
    | (\d\d?\ )? (Jan|Feb|Mar|Apr|May|Jun|Jul|Aug|Sep|Oct|Nov|Dec)[a-z]* (,?\ +\d+\b(?!:))+
    | (Mon|Tues?|Wed(nes)?|Thu(rs)?|Fri|Sat(ur)?|Sun)(day)?\b""",
    re.VERBOSE,
)


def _hash_undated(content: bytes) -> str:
    return hashlib.sha256(_DATE_OR_TIME.sub(b"", content)).hexdigest()


def _hash_file(path: Path) -> str:
    is_large = path.stat().st_size > _MAX_TEXT_BYTES
    content = hash_content(path).encode() if is_large else path.read_bytes()
    return _hash_undated(os.fsencode(path.name) + b"\0" + content)


class _Request(BaseException):
    """Ends a turn of a dry run at its first request to the model, and holds the prompts."""


class SharingWatch:
    """Remembers a fresh copy of ``agent``, which has not played yet."""

    def __init__(self, agent: FrozenAgent) -> None:
        self._learner, self._state = agent.learner, agent.state
        self._turns: Sequence[Turn] = ()
        self._files: set[str] | None = None
        self._answers: object = None
        if not is_pz_module(type(self._learner.blank).__module__):
            self._files = self._hash_saved_files()
            agent.watch = self

    def observe(self, turns: Sequence[Turn]) -> None:
        """Keep the first turns of all, before they are played."""
        if not self._turns:
            first = turns[:_MAX_TURNS]
            self._turns = [replace(turn, episode=replace(turn.episode, env=None)) for turn in first]
            self._answers = self._collect_answers()

    def finds_sharing(self) -> bool:
        """Return whether a fresh copy now differs from the first one."""
        return self._answers_differ() or self._files_differ()

    def _answers_differ(self) -> bool:
        if self._answers is None or (answers := self._collect_answers()) in (None, self._answers):
            return False
        return all(self._collect_answers() == answers for _ in range(_CONFIRMATIONS))

    def _files_differ(self) -> bool:
        if self._files is None:
            return False
        changed = (self._hash_saved_files() or set()) - self._files
        if not changed:
            return False
        time.sleep(_CLOCK_SECONDS)
        return not changed.isdisjoint(self._hash_saved_files() or ())

    def _hash_saved_files(self) -> set[str] | None:
        with (
            contextlib.suppress(Exception),  # foreign code: a check must not end the evaluation
            self._learner.restore(self._state, training=True) as agent,
            tempfile.TemporaryDirectory(prefix="pz-agent-") as folder,
        ):
            call_method(agent, "save", Path(folder), self._learner.name)
            files = (path for path in Path(folder).rglob("*") if path.is_file())
            return set(map(_hash_file, files))
        return None

    def _collect_answers(self) -> object:
        with (
            contextlib.suppress(Exception),  # foreign code, as above
            seed_global_generators("dry run"),
            self._learner.restore(self._state, training=False) as agent,
        ):
            state = inspect_state(agent, self._learner.batched_model)
            if not state.outlets:
                return dry_run(partial(self._answer, agent, state.generators), _DRY_RUN_SECONDS)
        return None

    def _answer(self, agent: Any, generators: Sequence[Any], finish: Finish) -> str:
        """Hash each turn's action or first prompts, with all random generators reset."""

        def generate(requests: Sequence[Any]) -> NoReturn:
            decode = self._learner.batched_model.decode
            raise _Request(*(decode(request.prompt_ids) for request in requests))

        if self._learner.batched_model is not None:
            self._learner.batched_model.generate = generate
        for rng in (random, *generators):
            if isinstance(rng, np.random.BitGenerator):
                rng.state = type(rng)(0).state
            else:
                rng.seed(0)
        answers: list[object] = []
        for turn in self._turns:
            try:
                if hasattr(agent, "start"):
                    agent.start([turn.episode])
                action = act_alone(agent, turn)
                answers.append(str(getattr(action, "text", action)))
            except _Request as request:
                answers.append(request.args)
        return _hash_undated(ascii(answers).encode())
