"""The ``ServerSettings`` of release 85e0d64, which also said which model is served where."""

from __future__ import annotations

from pz_agents.models.openai import ServerSettings


class AddressedSettings(ServerSettings):
    """Where a model is served, and how to talk to it."""

    model: str
    """The name that the server knows the model by."""

    url: str
    """Base of the API, e.g. `http://localhost:8000/v1`."""

    template: str = "chat"
    """Name of the prompt template."""
