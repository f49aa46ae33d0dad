"""Says what a request to an API model may cost at its worst, and bills what it did cost."""

from pz_agents.models.metering import Meter
from pz_agents.models.prices import KnownModel, Price, Spending
from pz_agents.models.protocol import Usage
from pz_agents.models.records import Record
from pz_agents.models.reservations import Amount

_FIRST_MARKUP = 10.0
"""Until its first answer, a server may turn out to state so many times the model's price."""
_NOMINAL_PRICE = Price(read=1, write=1)
"""Stands for a price of 0 in the ratio to a stated cost."""


class Billing:
    """The bills of one model, which is listed as ``known``; for several threads."""

    def __init__(self, known: KnownModel) -> None:
        self._known = known
        self._markup: float | None = None  # the highest ratio of a request's cost to its price
        self._excess = Usage(0, 0)

    def note_excess(self, bound: Usage, spending: Spending) -> None:
        """Learn of tokens beyond a request's ``bound``, such as those of a server's own text."""
        self._excess = Usage(
            max(self._excess.prompt_tokens, spending.prompt_tokens - bound.prompt_tokens),
            max(self._excess.sampled_tokens, spending.sampled_tokens - bound.sampled_tokens),
        )

    def find_worst(self, meter: Meter, bound: Usage) -> Amount:
        """Return the most that a request may take whose tokens stay within ``bound``."""
        prompt_tokens = bound.prompt_tokens + self._excess.prompt_tokens
        sampled_tokens = bound.sampled_tokens + self._excess.sampled_tokens
        price = self._find_rates(meter, prompt_tokens)
        markup = self._markup
        if markup is None:
            markup = 0.0 if price is _NOMINAL_PRICE else _FIRST_MARKUP
        uncached = Spending(prompt_tokens, sampled_tokens)
        written = uncached._replace(cache_write_tokens=prompt_tokens)
        usd = markup * max(price.usd(uncached), price.usd(written))
        return Amount(usd, prompt_tokens + sampled_tokens)

    def bill(self, meter: Meter, record: Record, spending: Spending, stated: float | None) -> None:
        """Count a try in the meter and in the request's record; ``stated`` is the server's cost."""
        price = self._find_rates(meter, spending.prompt_tokens)
        listed = price.usd(spending)
        if listed:
            least = 0.0 if price is _NOMINAL_PRICE else 1.0
            self._markup = max(self._markup or least, (stated or 0.0) / listed)
        if stated is not None:
            spending = spending.with_cost(stated)
        elif price is self._known.long_price:
            spending = spending.with_cost(listed)
        meter.add(spending)
        if (usd := meter.usd(spending)) is not None:
            record.usd = round((record.usd or 0.0) + usd, 9)

    def _find_rates(self, meter: Meter, prompt_tokens: int) -> Price:
        known = self._known
        if meter.price is None or meter.price.is_free:
            return _NOMINAL_PRICE
        if known.long_price and meter.price == known.price and prompt_tokens > known.long_from:
            return known.long_price
        return meter.price
