"""The prices of API models: how they are written, which model has which, and what tokens cost."""

from __future__ import annotations

import math
import re
from collections.abc import Iterable, Mapping, Sequence

import pydantic

from pz_agents.config import Settings
from pz_agents.models.globs import best_glob
from pz_agents.models.metering import Spending
from pz_envs.errors import ConfigError

_CACHE_WRITE_FACTOR = 1.25
"""OpenAI and Anthropic bill a token that they write to their cache at this times its price."""


class Price(Settings):
    """Dollars for a million tokens of a model behind a server."""

    read: float = pydantic.Field(ge=0)
    """Dollars for a million tokens of prompts, which are counted anew in every request."""

    write: float = pydantic.Field(ge=0)
    """Dollars for a million tokens of replies, reasoning included."""

    cached: float | None = pydantic.Field(default=None, ge=0)
    """Dollars for a million prompt tokens that the server has cached; None: as `read`."""

    cache_write: float | None = pydantic.Field(default=None, ge=0)
    """Dollars for a million prompt tokens that the server writes to its cache; None: 1.25 times
    `read`."""

    def usd(self, spending: Spending) -> float:
        """Return what ``spending`` costs, in dollars."""
        hits, writes = spending.cached_tokens, spending.cache_write_tokens
        cached = self.read if self.cached is None else self.cached
        written = self.read * _CACHE_WRITE_FACTOR if self.cache_write is None else self.cache_write
        prompts = (spending.prompt_tokens - hits - writes) * self.read + hits * cached
        return (prompts + writes * written + spending.sampled_tokens * self.write) / 1e6

    def describe(self) -> str:
        """Return each price with its name."""
        names = {
            "read": "prompt",
            "write": "reply",
            "cached": "cache read",
            "cache_write": "cache write",
        }
        given = self.model_dump(exclude_none=True)
        return ", ".join(f"{names[name]} ${dollars:g}" for name, dollars in given.items())


def price_of(model: str | None, prices: Mapping[str, Price]) -> Price | None:
    """Return the price of the most specific glob that names ``model``, None without one.

    A model behind a server is matched as ``NAME`` and as ``openai:NAME``, without its address.
    """
    glob = None if model is None else _glob_of(model, prices)
    return None if glob is None else prices[glob]


def sum_usd(costs: Sequence[tuple[Spending, Price | None]]) -> float | None:
    """Return the dollars of each spending at its price, in all; None if one has no price."""
    dollars = [price.usd(spending) for spending, price in costs if price]
    return math.fsum(dollars) if len(dollars) == len(costs) else None


def without_address(model: str) -> str:
    """Return a model's spec without its URL. The name may have ``@`` and ``:`` itself."""
    return (
        re.split(r"@https?://", model)[0]
        if model.startswith("openai:")
        else model.partition("@")[0]
    )


def _glob_of(model: str, globs: Iterable[str]) -> str | None:
    whole = without_address(model)
    kind, _, name = whole.partition(":")
    bare: dict[str, str] = {}
    for glob in globs:
        bare.setdefault(glob.removeprefix(f"{kind}:"), glob)
    # A name also counts without its version after `@`, and by its part after the last colon.
    short = whole.partition("@")[0].rpartition(":")[2]
    best = best_glob(name or kind, bare)
    if best in (None, "*"):
        best = best_glob(short, bare) or best_glob(whole, bare)
    return bare.get(best or "")


def find_unused(prices: Mapping[str, Price], models: Iterable[str]) -> list[str]:
    """Return the globs that give none of ``models`` its price."""
    used = {_glob_of(model, prices) for model in models}
    return [glob for glob in prices if glob not in used]


def override_prices(prices: Mapping[str, Price], given: Mapping[str, Price]) -> dict[str, Price]:
    """Return the ``given`` prices, and those of ``prices`` whose globs they do not cover."""
    left = {
        glob: price
        for glob, price in prices.items()
        if glob not in given and not _glob_of(f"openai:{glob.removeprefix('openai:')}", given)
    }
    return {**given, **left}


def parse_price(text: str) -> tuple[str, Price]:
    """Read ``MODEL=READ,WRITE[,CACHED[,CACHE_WRITE]]``, dollars for a million tokens.

    Raises:
        ConfigError: it is not written so.
    """
    model, _, written = text.rpartition("=")
    try:
        read, write, *cached = numbers = [float(number) for number in written.split(",")]
        if not model or len(cached) > 2 or not all(0 <= number < math.inf for number in numbers):
            raise ValueError
    except ValueError:
        raise ConfigError(
            f"--price {text}: write it as MODEL=READ,WRITE[,CACHED[,CACHE_WRITE]] in dollars "
            "for a million tokens, e.g. --price 'gpt-*=2.5,10'"
        ) from None
    of_cache = dict(zip(("cached", "cache_write"), cached, strict=False))
    return model, Price(read=read, write=write, **of_cache)
