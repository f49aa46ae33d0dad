"""The prices of API models: how they are written, which model has which, and what tokens cost."""

from __future__ import annotations

import fnmatch
import math
from collections.abc import Mapping

import pydantic

from pz_agents.config import Settings
from pz_agents.models.metering import Spending
from pz_envs.errors import ConfigError


class Price(Settings):
    """Dollars for a million tokens of a model behind a server."""

    read: float = pydantic.Field(ge=0)
    """Dollars for a million tokens of prompts, which are counted anew in every request."""

    write: float = pydantic.Field(ge=0)
    """Dollars for a million tokens of replies, reasoning included."""

    cached: float | None = pydantic.Field(default=None, ge=0)
    """Dollars for a million prompt tokens that the server has cached; None: as `read`."""

    def usd(self, spending: Spending) -> float:
        """Return what ``spending`` costs, in dollars."""
        cached = self.read if self.cached is None else self.cached
        prompts = (spending.prompt_tokens - spending.cached_tokens) * self.read
        replies = spending.sampled_tokens * self.write
        return (prompts + spending.cached_tokens * cached + replies) / 1e6


def price_of(model: str | None, prices: Mapping[str, Price]) -> Price | None:
    """Return the price of the first glob of ``prices`` that names ``model``, None without one.

    A model behind a server is matched as ``openai:NAME``, without its address, and as ``NAME``.
    """
    if model is None:
        return None
    name = model.partition("@")[0]
    names = (name, name.rpartition(":")[2])
    for glob, price in prices.items():
        if any(fnmatch.fnmatchcase(name, glob) for name in names):
            return price
    return None


def parse_price(text: str) -> tuple[str, Price]:
    """Read ``MODEL=READ,WRITE`` or ``MODEL=READ,WRITE,CACHED``, dollars for a million tokens.

    Raises:
        ConfigError: it is not written so.
    """
    model, _, written = text.rpartition("=")
    try:
        read, write, *cached = numbers = [float(number) for number in written.split(",")]
        if not model or len(cached) > 1 or not all(0 <= number < math.inf for number in numbers):
            raise ValueError
    except ValueError:
        raise ConfigError(
            f"--price {text}: write it as MODEL=READ,WRITE or MODEL=READ,WRITE,CACHED in dollars "
            "for a million tokens, e.g. --price 'gpt-*=2.5,10'"
        ) from None
    return model, Price(read=read, write=write, cached=cached[0] if cached else None)
