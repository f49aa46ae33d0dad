"""One shopper's way through the shop: the original server's pages and page logic, without a server.

A page is what the original's templates leave when their markup is taken away: nodes in document
order, each plain text, a button, an option or a product link, and the mapping of what can be
clicked. Blank nodes follow Beautiful Soup: an empty one is absent, one that holds a newline is
dropped, any other is one space.

A session's state is small and plain (page kind, query, product, options), and every page is rebuilt
from it, so saving it saves the episode. Which page a click leads to depends on the current URL
exactly as in the original, substring tests included.
"""

import functools
import json
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, field
from typing import Any, Literal, NamedTuple

import numpy as np
from numpy.typing import NDArray

from pz_envs.webshop.goals import Goal, Verdict, score_purchase
from pz_envs.webshop.products import Product
from pz_envs.webshop.shop import Shop

ObservationMode = Literal["text_rich", "text", "url"]
Node = tuple[Literal["text", "button", "option", "link"], str]

BACK_TO_SEARCH = "Back to Search"
NEXT = "Next >"
PREVIOUS = "< Prev"
BUY = "Buy Now"
SUB_PAGES: tuple[str, ...] = ("Description", "Features", "Reviews", "Attributes")
PER_PAGE = 10

_SUB_PAGE_OF = {sub.lower(): sub for sub in SUB_PAGES}
_URL = "http://127.0.0.1:3000"
_ACTION = re.compile(r"(.+)\[(.+)\]")
_BLANK = " \n\t\f\r"
_INDENT = {"button": "", "link": "\n", "option": "  "}
_UNSAFE = {"<": "\\u003c", ">": "\\u003e", "&": "\\u0026", "'": "\\u0027"}


class Page(NamedTuple):
    """One page.

    ``clickables`` maps the text to click to what it is: ``"button"``, ``"link"``, or an option's
    name behind a colon. ``clicks`` are the commands that click something here. ``lines`` are the
    nodes as rich text, with nothing marked as clicked.
    """

    nodes: tuple[Node, ...]
    clickables: Mapping[str, str]
    clicks: tuple[str, ...]
    lines: tuple[str, ...]
    has_search_bar: bool


@dataclass(slots=True)
class State:
    """Where a shopper is.

    ``keywords`` are those of the last search, ``page`` the page of its results looked at last, from
    1. ``asin`` is the product looked at, ``options`` what is chosen of it, by name. ``visited`` are
    the ASINs opened since the last return to the search bar.
    """

    kind: Literal["index", "results", "item", "sub", "done"] = "index"
    url: str = ""
    keywords: list[str] = field(default_factory=list)
    page: int = 1
    asin: str = ""
    visited: list[str] = field(default_factory=list)
    options: dict[str, str] = field(default_factory=dict)
    sub: str = ""
    reward: float = 0.0


class Session:
    """A shopper with one goal in one shop.

    Args:
        shop: where to shop.
        goal: what to buy.
        name: the session's name in URLs; the original uses the goal's index.
        prices: ``[N]`` purchase price of each product of the shop, in dollars.
        show_attributes: whether product pages have the Attributes sub-page.

    Attributes:
        state: where the shopper is.
        page: the current page.
        verdict: what the purchase was worth; None before it.
    """

    def __init__(
        self,
        shop: Shop,
        goal: Goal,
        name: str,
        prices: NDArray[np.float64],
        *,
        show_attributes: bool = False,
    ) -> None:
        self._shop = shop
        self._goal = goal
        self._name = name
        self._prices = prices
        self._sub_pages = SUB_PAGES if show_attributes else SUB_PAGES[:3]
        self.restart()

    def restart(self) -> None:
        """Go back to the beginning: the search bar, nothing looked at, nothing chosen."""
        self.verdict: Verdict | None = None
        self._go_to(State(url=f"{_URL}/{self._name}"))

    def act(self, action: str) -> bool:
        """Apply ``search[...]`` or ``click[...]``; anything else changes nothing.

        Returns:
            Whether the action was one that the page allows.
        """
        match = _ACTION.match(action)
        if match is None:
            return False
        name, argument = match[1], match[2].lower()
        before = self.state.kind
        if name == "search":
            self._search(argument.split(" "), 1)
        elif name == "click" and argument != "search" and argument in self.page.clickables:
            self._click(argument)
        else:
            return False
        if not before == self.state.kind == "item":  # to choose an option leaves the page as it is
            self._go_to(self.state)
        return True

    def save(self) -> dict[str, Any]:
        """Return the state as plain data."""
        return asdict(self.state)

    def load(self, data: Mapping[str, Any]) -> None:
        """Take up a saved state."""
        self._go_to(State(**data))

    def observe(self, mode: ObservationMode) -> str:
        """Return the current page as an observation."""
        url = self.state.url
        if mode == "url":
            return url
        if mode == "text":
            return " [SEP] ".join(text.strip() for _, text in self.page.nodes)
        lines = list(self.page.lines)
        clicked = []
        if self.state.kind == "results" or '"' in url:  # else no link or option is marked
            for number, (kind, text) in enumerate(self.page.nodes):
                if kind == "link" and text in self.state.visited:
                    lines[number] = f"\n[clicked button] {text} [clicked button_]"
                elif kind == "option" and f'"{text}"' in url:
                    lines[number] = f"  [clicked button] {text} [clicked button_]"
                    clicked.append(f"You have clicked {text}.")
        return "\n".join((*reversed(clicked), *lines, ""))

    def _go_to(self, state: State) -> None:
        self.state = state
        self.page = self._build_page()

    def _click(self, name: str) -> None:
        state = self.state
        sub = _SUB_PAGE_OF.get(name)
        if name == BUY.lower():
            self._buy()
        elif name == BACK_TO_SEARCH.lower():
            self.state = State(url=f"{_URL}/{self._name}")
        elif name == NEXT.lower() and "search_results" in state.url:
            self._search(state.keywords, state.page + 1)
        elif name == PREVIOUS.lower() and "search_results" in state.url:
            self._search(state.keywords, state.page - 1)
        elif name == PREVIOUS.lower() and "item_page" in state.url:
            self._search(state.keywords, state.page)
        elif sub is not None:
            state.kind, state.sub = "sub", sub
            state.url = self._item_url("item_sub_page", f"{sub}/{state.options}")
        else:
            self._open_item(name)

    def _search(self, keywords: list[str], page: int) -> None:
        state = self.state
        state.kind, state.keywords, state.page = "results", keywords, page
        state.asin, state.options = "", {}
        state.url = f"{_URL}/search_results/{self._name}/{'+'.join(keywords)}/{page}"

    def _open_item(self, name: str) -> None:
        """Open a product, choose an option, or go back from a sub-page."""
        state = self.state
        target = self.page.clickables[name]
        if target == "link":
            # As shown: an ASIN need not be upper-case (the original fails there).
            state.asin = name.upper()
            if state.asin not in self._shop.products:
                links = (text for kind, text in self.page.nodes if kind == "link")
                state.asin = next(text for text in links if text.lower() == name)
            if state.asin not in state.visited:
                state.visited.append(state.asin)
        elif target.startswith(":"):
            state.options[target[1:]] = name
        state.kind = "item"
        state.url = self._item_url(
            "item_page", json.dumps(state.options) if state.options else "{}"
        )

    def _buy(self) -> None:
        state = self.state
        product = self._shop.products[state.asin]
        price = float(self._prices[self._shop.products.number(state.asin)])
        self.verdict = score_purchase(product, self._goal, price, state.options)
        state.kind, state.reward = "done", self.verdict.reward
        state.url = f"{_URL}/done/{self._name}/{state.asin}/{state.options}"

    def _item_url(self, kind: str, tail: str) -> str:
        state = self.state
        query = "+".join(state.keywords)
        return f"{_URL}/{kind}/{self._name}/{state.asin}/{query}/{state.page}/{tail}"

    def _build_page(self) -> Page:
        state = self.state
        if state.kind == "index":
            return _index_page(self._goal.instruction_text)
        if state.kind == "done":
            return _page(_texts(_receipt(state)))
        if state.kind == "results":
            asins = self._shop.search(" ".join(state.keywords))
            return _results_page(self._shop, self._goal.instruction_text, asins, state.page)
        sub = state.sub if state.kind == "sub" else ""
        instruction = self._goal.instruction_text
        return _product_page(self._shop, instruction, state.asin, sub, self._sub_pages)


@functools.lru_cache(maxsize=64)
def _index_page(instruction: str) -> Page:
    """Return the page with the search bar."""
    texts = _texts(("WebShop", "Instruction: ", instruction))
    return _page([*texts, ("button", "Search")], has_search_bar=True)


@functools.lru_cache(maxsize=64)
def _results_page(shop: Shop, instruction: str, asins: tuple[str, ...], number: int) -> Page:
    """Return a page of search results; the shoppers of a group come back to it many times."""
    nodes = _header(instruction)
    nodes.append(("text", f"Page {number} (Total results: {len(asins)})"))
    if number > 1:
        nodes.append(("button", PREVIOUS))
    nodes.append(("button", NEXT))
    for asin in asins[(number - 1) * PER_PAGE : number * PER_PAGE]:
        product = shop.products[asin]
        nodes.append(("link", asin))
        nodes += _texts((product.title, product.price_text))
    return _page(nodes)


@functools.lru_cache(maxsize=256)
def _product_page(
    shop: Shop, instruction: str, asin: str, sub: str, sub_pages: tuple[str, ...]
) -> Page:
    """Return a product's page, or the one of its ``sub_pages`` that ``sub`` names."""
    nodes: list[Node] = [*_header(instruction), ("button", PREVIOUS)]
    product = shop.products[asin]
    if sub:
        return _page(nodes + _texts(_details(product, sub)))
    for name, values in product.options.items():
        nodes.append(("text", name))
        nodes += [("option", value) for value in values]
    nodes += _texts((product.title, f"Price: {product.price_text}", "Rating: N.A."))
    nodes += [("button", text) for text in (*sub_pages, BUY)]
    return _page(nodes, options=product.options)


def _header(instruction: str) -> list[Node]:
    return [*_texts(("Instruction:", instruction)), ("button", BACK_TO_SEARCH)]


def _texts(texts: Iterable[str]) -> list[Node]:
    return [("text", text) for text in texts]


def _details(product: Product, sub: str) -> Iterator[str]:
    """Yield the texts of one of ``SUB_PAGES``."""
    if sub == "Description":
        yield product.description
    elif sub == "Features":
        yield from (f" {bullet}" for bullet in product.bullets)
    elif sub == "Attributes":
        yield from (f" {attribute}" for attribute in product.attributes)
        yield from (product.category, product.query, product.product_category)


def _receipt(state: State) -> Iterator[str]:
    """Yield the texts after a purchase, with the empty fields of the original's form."""
    options = json.dumps(state.options, sort_keys=True)
    for char, escape in _UNSAFE.items():
        options = options.replace(char, escape)
    yield from ("Thank you for shopping with us!", "Your code: ", "None")
    yield from (" (Paste it in your MTurk interface.)", "Purchased", "asin", state.asin)
    yield from ("options", options, "attrs", "None", "category", "None", "query", "None")
    yield from ("product category", "None")
    yield from ("Target", "asin", "options", "attrs", "price upper", "instuction text", "category")
    yield from ("product category", "query", "Goal ", "None")
    yield from ("Reward", "Your score (min 0.0, max 1.0)", str(state.reward))
    yield from ("Reward Details ", "None")


def _page(
    nodes: Iterable[Node],
    *,
    options: Mapping[str, Sequence[str]] | None = None,
    has_search_bar: bool = False,
) -> Page:
    """Drop blank nodes and collect clickables: buttons, then links, then options."""
    visible, lines = [], []
    clickables: dict[str, str] = {}
    links: dict[str, str] = {}
    for kind, text in nodes:
        if not text.strip(_BLANK):
            if not text or "\n" in text:
                continue
            text = " "
        visible.append((kind, text))
        lines.append(text if kind == "text" else f"{_INDENT[kind]}[button] {text} [button_]")
        if kind == "button":
            clickables[text.lower()] = kind
        elif kind == "link":
            links[text.lower()] = kind
    clickables |= links
    for name, values in (options or {}).items():
        clickables |= dict.fromkeys(values, f":{name}")
    clicks = [f"click[{text}]" for text in clickables if text and text != "search"]
    return Page(tuple(visible), clickables, tuple(clicks), tuple(lines), has_search_bar)
