"""Asks an agent for its actions, and keeps the records of its requests for their turns.

A program's proxy and the agent ``tools`` write their own log. For every other agent the episode
loop writes it here, from the records that its API models hand over (``models/records.py``).
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Any

from pz_agents.errors import AgentError, Failure, ModelError
from pz_agents.models.chat_seeds import seed_chats
from pz_agents.models.records import Noted, collect_records
from pz_agents.rollout.failures import find_request_error
from pz_agents.rollout.overlap import find_policy
from pz_agents.rollout.request_log import REQUEST_LOG, add_requests
from pz_agents.types import Action, Turn


class TurnRequests:
    """Calls ``agent.act``. ``model`` is its policy, if it shows one.

    Args:
        fits_context: the agent writes each prompt for the context that its model has then, and
            starts no threads. It is asked again if a refusal shows that the context is shorter.
    """

    def __init__(self, agent: Any, model: Any, *, fits_context: bool) -> None:
        self._agent, self._fits_context = agent, fits_context
        self._fit = getattr(model, "fit_context", None) if fits_context else None
        self._policy = getattr(find_policy(agent, model), "name", None)
        self._noted: dict[str, list[Noted]] = {}

    def act(self, turns: Sequence[Turn]) -> Sequence[Any]:
        """Return what the agent answers. Several threads may call this, each for its own turns."""
        act = partial(self._agent.act, turns)
        with (
            collect_records(from_threads=not self._fits_context) as noted,
            seed_chats(turns[0].seed if turns else 0),
        ):
            try:
                return list(self._fit(act) if self._fit and len(turns) == 1 else act())
            except Exception:
                if len(turns) > 1:  # each turn is asked again, and then has its own refusal
                    noted[:] = [item for item in noted if "error" not in item.record]
                raise
            finally:
                self._assign(noted, turns)

    def add_to_action(self, key: str, action: Action) -> Action:
        """Return the action of the episode ``key`` with the records of its turn."""
        noted = self._noted.pop(key, None)
        if not noted or REQUEST_LOG in action.notes:
            return action
        return replace(action, notes=add_requests(action.notes, list(map(self._entry, noted))))

    def explain(self, key: str, error: Exception) -> tuple[Failure, Mapping[str, Any] | None]:
        """Return the failure of the episode ``key``, and the notes of the turn that failed."""
        noted, cause = self._noted.pop(key, []), find_request_error(error)
        failure = cause.failure if cause else "agent"
        if isinstance(error, AgentError) and error._turn_notes:
            return failure, error._turn_notes
        record = cause.record if isinstance(cause, ModelError) else None
        own = [self._entry(item) for item in noted if item.record is record]
        if own and "other_model" in own[0]:
            failure = "second_model"
        answered = [self._entry(item) for item in noted if "error" not in item.record]
        entries = [*answered, *(own or filter(None, [record]))]
        return failure, add_requests({}, entries) if entries else None

    def _assign(self, noted: Sequence[Noted], turns: Sequence[Turn]) -> None:
        """Give each record to the turn with its seed, or else share them out in order."""
        by_seed = {turn.seed: turn for turn in turns} if noted else {}
        for number, item in enumerate(noted):
            turn = by_seed.get(item.seed) or turns[number * len(turns) // len(noted)]
            self._noted.setdefault(turn.episode.key, []).append(item)

    def _entry(self, item: Noted) -> Mapping[str, Any]:
        if self._policy in (None, item.model):
            return item.record
        return {**item.record, "other_model": item.model}
