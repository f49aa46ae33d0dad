"""The prices of API models: how they are written, which model has which, and what tokens cost.

A cost that the server states wins, then the user's price, and then the list price from the bundled
data of ``genai-prices``. There a vendor is known by its URL. At any other URL, only a model without
open weights is known: such a server must be a gateway to its vendor.
"""

import contextlib
import functools
import math
import re
from collections.abc import Iterable, Mapping, Sequence
from datetime import UTC, datetime
from typing import Any, NamedTuple

import pydantic

from pz_agents.config import Settings
from pz_agents.config.keys import split_address
from pz_agents.models.globs import best_glob
from pz_envs.errors import ConfigError

TIER = "service_tier"
"""What answers and the list of prices call a tier of service."""

_CLOSED_WEIGHTS = re.compile(r"gpt-\d|o\d\b|chatgpt-|claude-|gemini-|grok-", re.IGNORECASE)
_RATES = {
    "read": "input_mtok",
    "write": "output_mtok",
    "cached": "cache_read_mtok",
    "cache_write": "cache_write_mtok",
}
_CACHE_WRITE_FACTOR = 1.25
"""OpenAI and Anthropic bill a token that they write to their cache at this times its price."""


class Spending(NamedTuple):
    """Tokens as a server bills them, and the number of billed requests.

    ``cached_tokens`` were read from the server's cache, and ``cache_write_tokens`` written to it.
    Both are part of ``prompt_tokens``, and ``reasoning_tokens`` are part of ``sampled_tokens``.
    ``stated_nanodollars`` is the cost of the requests that have their own, as when a server states
    it. The other two ``stated`` counts are those requests' parts of the tokens.
    """

    prompt_tokens: int = 0
    sampled_tokens: int = 0
    cached_tokens: int = 0
    reasoning_tokens: int = 0
    requests: int = 0
    cache_write_tokens: int = 0
    stated_nanodollars: int = 0
    stated_prompt_tokens: int = 0
    stated_sampled_tokens: int = 0

    def with_cost(self, usd: float) -> Spending:
        """Return this spending with ``usd`` as the cost of all its tokens."""
        return self._replace(
            stated_nanodollars=round(usd * 1e9),
            stated_prompt_tokens=self.prompt_tokens,
            stated_sampled_tokens=self.sampled_tokens,
        )

    def usd(self, price: Price | None) -> float | None:
        """Return the dollars at ``price``; None without one, unless some cost is stated."""
        if price is not None:
            return price.usd(self)
        return self.stated_nanodollars / 1e9 if self.stated_prompt_tokens else None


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
        unstated_share = 1 - spending.stated_prompt_tokens / max(spending.prompt_tokens, 1)
        replies = (spending.sampled_tokens - spending.stated_sampled_tokens) * self.write
        unstated = (prompts + writes * written) * unstated_share + replies
        return unstated / 1e6 + spending.stated_nanodollars / 1e9

    @property
    def is_free(self) -> bool:
        """Whether prompts and replies cost nothing."""
        return not (self.read or self.write)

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


def find_given_price(model: str | None, prices: Mapping[str, Price]) -> Price | None:
    """Return the price of the most specific glob that names ``model``, None without one.

    A model behind a server is matched as ``NAME`` and as ``openai:NAME``, without its address.
    """
    glob = None if model is None else _glob_of(model, prices)
    return None if glob is None else prices[glob]


class KnownModel(NamedTuple):
    """A model's context in tokens and its price; None for what is not listed.

    A request whose prompt has over ``long_from`` tokens is billed at ``long_price``.
    ``tiers`` has the prices of other tiers of service, such as `priority`.
    """

    context: int | None = None
    price: Price | None = None
    long_from: int = 0
    long_price: Price | None = None
    tiers: Mapping[str, KnownModel] = {}


@functools.cache
def find_known_model(name: str, url: str) -> KnownModel:
    """Return what is listed of the model ``name`` at ``url``."""
    model = _find_listing(name, url)
    if model is None:
        return KnownModel()
    names = {variant.when.get(TIER) for variant in model.price_variants or ()} - {None}
    tiers = {name: _find_prices(model, {TIER: name}) for name in names}
    return _find_prices(model, {})._replace(context=model.context_window, tiers=tiers)


def _find_prices(model: Any, context: Mapping[str, str]) -> KnownModel:
    """Return a listed model's prices. If they follow the time of day, these are the highest."""
    now = datetime.now(UTC)
    hourly = (model.get_prices(now.replace(hour=hour), context) for hour in range(24))
    return max(map(_read_prices, hourly), key=lambda k: k.price.write if k.price else 0.0)


def _find_listing(name: str, url: str) -> Any:
    bare_name = name.rpartition("/")[2]
    lookups: list[tuple[str, str | None]] = []
    if url.startswith("https://"):
        lookups.append((name, url))
    if _CLOSED_WEIGHTS.match(bare_name):
        lookups.append((bare_name, None))
    for reference, vendor_url in lookups:
        from genai_prices.data_snapshot import get_snapshot  # its data take a while to load

        with contextlib.suppress(LookupError):
            return get_snapshot().find_provider_model(reference, None, None, vendor_url)[1]
    return None


def _read_prices(listed: Any) -> KnownModel:
    """Return the prices of tokens in one of the package's ``ModelPrice``."""
    rates = {
        name: rate for name, key in _RATES.items() if (rate := getattr(listed, key)) is not None
    }
    if not rates.keys() >= {"read", "write"}:
        return KnownModel()
    base = {name: float(getattr(rate, "base", rate)) for name, rate in rates.items()}
    tiers = {name: rate.tiers for name, rate in rates.items() if getattr(rate, "tiers", None)}
    if not tiers:
        return KnownModel(price=Price(**base))
    highest = {name: float(steps[-1].price) for name, steps in tiers.items()}
    start = min(steps[0].start for steps in tiers.values())
    return KnownModel(price=Price(**base), long_from=start, long_price=Price(**base | highest))


def price_of(model: str | None, prices: Mapping[str, Price]) -> Price | None:
    """Return the price that ``prices`` give the spec ``model``, else its list price, else None."""
    given = find_given_price(model, prices)
    if given is not None or not (model and model.startswith("openai:")):
        return given
    address = model.removeprefix("openai:").partition("?")[0]
    return find_known_model(*split_address(address)).price


def sum_usd(costs: Sequence[tuple[Spending, Price | None]]) -> float | None:
    """Return the dollars of each spending at its price, in all; None if one has no price."""
    dollars = [usd for spending, price in costs if (usd := spending.usd(price)) is not None]
    return math.fsum(dollars) if len(dollars) == len(costs) else None


def without_address(model: str) -> str:
    """Return a model's spec without URL and options. The name may have ``@`` and ``:`` itself."""
    return (
        re.split(r"@https?://|\?", model)[0]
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
