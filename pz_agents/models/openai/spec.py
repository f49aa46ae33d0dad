"""Reads the spec of an API model: ``openai:MODEL[@URL]?tokenizer=FOLDER&timeout=60``."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any, Literal

import pydantic

from pz_agents.config import Settings
from pz_agents.config.keys import split_address
from pz_agents.errors import ModelError
from pz_agents.models._specs import parse_name
from pz_agents.models.openai.connection import AZURE_ADVICE
from pz_agents.models.openai.context import Estimate
from pz_agents.models.prices import find_known_model

_OWN_FIELDS = frozenset({"model", "messages", "prompt", "stream", "n"})


class ServerSettings(Settings):
    """Where a model is served and how to talk to it."""

    tokenizer: Path | None = None
    """Folder of the model's tokenizer; with it, token ids are sent and received."""
    context: int | None = pydantic.Field(None, ge=64)
    """Most tokens of prompt and reply; None: what the server tells, or the vendor lists."""
    leave_out: str = ""
    """Fields that are not sent, with commas between: `seed,top_p`."""
    timeout: float = pydantic.Field(120.0, gt=0)
    """Seconds that one try of a request may take; unless given, more for a long reply."""
    retries: int = pydantic.Field(8, ge=0, le=20)
    """Retries of a failed request, with growing pauses; 8 last over half a minute."""
    concurrency: int = pydantic.Field(16, ge=1)
    """Most open requests. Unless it is given, it starts there and adapts to the server."""
    log_probs: Literal["raw", "processed"] = "raw"
    """`processed` if the server's log-probs include the temperature (vLLM:
    `--logprobs-mode processed_logprobs`). Raw ones are kept only at temperatures 0 and 1."""
    enable_thinking: bool | None = None
    """The chat template's switch for thoughts; None leaves it as the template has it."""
    reasoning_effort: str | None = pydantic.Field(None, min_length=1)
    """How long a reasoning model thinks, such as `low` or `high`; None: it is not sent."""
    extra_body: pydantic.Json[dict[str, Any]] | None = None
    """More fields of every request, as a JSON object. They replace pz's fields of their name."""
    api: Literal["chat", "responses"] = "chat"
    """Which API is called: Chat Completions, or Responses."""
    key_env: str | None = pydantic.Field(None, pattern=r"^[A-Za-z_]\w*$")
    """The environment variable that holds the API key. None: `OPENAI_API_KEY` at OpenAI and at
    `OPENAI_BASE_URL`, and no key at any other server."""

    @pydantic.field_validator("extra_body")
    @classmethod
    def _check_extra_body(cls, body: dict[str, Any] | None) -> dict[str, Any] | None:
        if taken := sorted(_OWN_FIELDS.intersection(body or ())):
            raise ValueError(f"`{taken[0]}` cannot be set: pz sends one request for each reply")
        return body


def parse_spec(spec: str) -> tuple[str, str, ServerSettings]:
    """Return model, URL and settings in ``openai:MODEL[@URL]?option=value``.

    Raises:
        ModelError: there is no model, a wrong URL, or an option that does not exist.
    """
    if "api-version=" in spec:
        raise ModelError(f"`{spec}` has no option api-version. {AZURE_ADVICE}")
    address, settings = parse_name(spec, ServerSettings)
    model, url = split_address(address)
    if not model or (model == address and re.search("@|://", model)):
        raise ModelError(
            f"`{spec}` names no served model. Write openai:MODEL for OpenAI's, or "
            "openai:MODEL@http://host:port/v1"
        )
    return model, url, settings


def estimate_context(spec: str) -> int:
    """Return the ``max_context`` of a spec's model, as far as it is known without its server."""
    name, url, settings = parse_spec(spec)
    return Estimate(settings.context or find_known_model(name, url).context).ids
