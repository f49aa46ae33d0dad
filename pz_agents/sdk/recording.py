"""An episode's model calls: how the trainer samples them, and how they become its actions."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any

from pz_agents.models.openai.responses import TOKEN_LIMITS, read_token_limit
from pz_agents.models.protocol import GenerateRequest, counted, training_sample
from pz_agents.types import Action, Sample, Trajectory, Turn
from pz_envs.seeding import derive_seed

if TYPE_CHECKING:  # else every cell's process would import the web server
    from pz_agents.serving.conversations import Call


@dataclass(frozen=True, slots=True)
class Sampling:
    """Sampling settings that replace an agent's own; None leaves the agent's.

    With a ``temperature``, top-p and top-k are off: they would bias the policy ratio.
    ``max_new_tokens`` only ever shortens a reply.
    """

    temperature: float | None = None
    max_new_tokens: int | None = None

    def apply(self, request: GenerateRequest, turn_seed: int | None = None) -> GenerateRequest:
        """Return ``request`` with these settings.

        Its seed is mixed with ``turn_seed``. A constant one would make a group's rollouts equal.
        """
        if self.max_new_tokens is not None and not request.choices:
            limit = min(request.max_new_tokens, self.max_new_tokens)
            request = replace(request, max_new_tokens=limit)
        if self.temperature is None:
            return request
        seed = request.seed
        if turn_seed is not None and seed != turn_seed:
            seed = derive_seed(turn_seed, "request", seed)
        return replace(request, temperature=self.temperature, top_p=1.0, top_k=0, seed=seed)

    def apply_to_body(self, body: Mapping[str, Any]) -> Mapping[str, Any]:
        """Return the JSON of a request with these settings."""
        changed = dict(body)
        if self.temperature is not None:
            changed = {name: body[name] for name in body if name not in ("top_p", "top_k")}
            changed["temperature"] = self.temperature
        is_unlimited_text = "prompt" in body and read_token_limit(body) is None  # it has a default
        if (limit := self.max_new_tokens) is not None and not is_unlimited_text:
            given = (name for name in TOKEN_LIMITS if isinstance(body.get(name), int))
            changed |= {name: min(body[name], limit) for name in given} or {"max_tokens": limit}
        return changed


def recorded_action(text: str, calls: Sequence[Call], reward: float | None = None) -> Action:
    """Return the action ``text`` with the calls that led to it.

    The last call is the action's ``sample``, and the earlier ones are its ``other_samples``.
    ``notes`` count the calls (``calls``) and their tokens, and list the ``tool_calls``.
    """
    samples = list(map(sample_of, calls))
    sample = samples[-1] if samples else None
    notes: dict[str, Any] = {"calls": len(calls)} if len(calls) > 1 else {}
    for call in calls if sample is None else calls[:-1]:
        notes = counted(notes, call.prompt_ids, call.completion)
    if any(call.tools for call in calls):
        made = (tool_call for call in calls for tool_call in call.reply.tool_calls)
        notes["tool_calls"] = [f"{call.name}({call.arguments})" for call in made]
    return Action(text, sample, notes, tuple(filter(None, samples[:-1])), reward)


def sample_of(call: Call) -> Sample | None:
    """Return the record of a call for training; None where the model tells no token ids."""
    return training_sample(call.prompt_ids, call.completion, call.temperature)


def all_samples(trajectory: Trajectory) -> list[Sample]:
    """Return every call of an episode that was recorded, in order."""
    return [sample for step in trajectory.steps for sample in step.samples]


def row_of(turn: Turn) -> dict[str, Any]:
    """Return all columns of the row that an episode asks; empty for a game."""
    env: Any = turn.episode.env
    is_question = getattr(env, "family", "") == "data" and hasattr(env, "row")
    return dict(env.row(turn.episode.env_seed)) if is_question else {}
