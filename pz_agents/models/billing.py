"""Says what a request to an API model may cost at its worst, and what it did cost."""

from pz_agents.models.metering import Meter
from pz_agents.models.prices import KnownModel, Price, Spending
from pz_agents.models.protocol import Usage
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
        most = self._add_excess(bound)
        price = self._find_rates(meter, most.prompt_tokens)
        markup = self._markup
        if markup is None:
            markup = 0.0 if price is _NOMINAL_PRICE else _FIRST_MARKUP
        written = most._replace(cache_write_tokens=most.prompt_tokens)
        usd = markup * max(price.usd(most), price.usd(written))
        return Amount(usd, most.prompt_tokens + most.sampled_tokens)

    def find_unanswered(self, meter: Meter, bound: Usage) -> Spending:
        """Return what a request within ``bound`` counts if its answer never comes."""
        return self.price_estimate(meter, self._add_excess(bound))

    def _add_excess(self, bound: Usage) -> Spending:
        prompt_tokens = bound.prompt_tokens + self._excess.prompt_tokens
        sampled_tokens = bound.sampled_tokens + self._excess.sampled_tokens
        return Spending(prompt_tokens, sampled_tokens, requests=1)

    def price_estimate(self, meter: Meter, spending: Spending) -> Spending:
        """Return a spending that the server has not told, at the highest rates of any answer."""
        price = self._find_rates(meter, spending.prompt_tokens)
        markup = self._markup or (0.0 if price is _NOMINAL_PRICE else 1.0)
        if not markup or (markup == 1 and price == meter.price):
            return spending
        return spending.with_cost(markup * price.usd(spending))

    def price_answer(
        self, meter: Meter, spending: Spending, stated: float | None = None, tier: str = ""
    ) -> Spending:
        """Return the spending of an answer, with its own cost unless the meter's price holds.

        ``stated`` is the cost that the answer names, and ``tier`` its tier of service.
        """
        price = self._find_rates(meter, spending.prompt_tokens, tier)
        if stated is None and price is not _NOMINAL_PRICE and price != meter.price:
            stated = price.usd(spending)
        if listed := self._find_rates(meter, spending.prompt_tokens).usd(spending):
            least = 0.0 if price is _NOMINAL_PRICE else 1.0
            self._markup = max(self._markup or least, (stated or 0.0) / listed)
        return spending if stated is None else spending.with_cost(stated)

    def _find_rates(self, meter: Meter, prompt_tokens: int, tier: str = "") -> Price:
        if meter.price is None or meter.price.is_free:
            return _NOMINAL_PRICE
        if meter.price != self._known.price:  # the user's price
            return meter.price
        known = self._known.tiers.get(tier, self._known)
        is_long = prompt_tokens > known.long_from
        return (known.long_price if is_long else None) or known.price or meter.price
