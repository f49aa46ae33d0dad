"""The shop for a person: pages in a browser over the same session that agents step through.

A server on the loopback address only, without scripts and without anything fetched from elsewhere.
Every button is a form that sends the action an agent would send; what is shown is the session's
own list of nodes. ``/`` begins with a goal of the split, ``/fixed_<i>`` with goal ``i``. The hooks
that agents of the original's pages parse are kept: ``#search_input``, ``.btn``, ``.product-link``
and ``#instruction-text``.
"""

import html
import random
import re
import secrets
import urllib.parse
from collections import OrderedDict

from starlette.applications import Starlette
from starlette.exceptions import HTTPException
from starlette.middleware import Middleware
from starlette.middleware.trustedhost import TrustedHostMiddleware
from starlette.requests import Request
from starlette.responses import HTMLResponse, RedirectResponse, Response
from starlette.routing import Route

from pz_envs.web import LOOPBACK, WebServer
from pz_envs.webshop.goals import GoalKind, Split
from pz_envs.webshop.session import Node, Session
from pz_envs.webshop.sources import PUBLISHED, open_shop, usual_goals

_MOST_SESSIONS = 256
_LONGEST_BODY = 65_536
_POLICY = "default-src 'none'; style-src 'unsafe-inline'; form-action 'self'; base-uri 'none'"
_STYLE = """
body{font:16px/1.5 system-ui,sans-serif;max-width:46rem;margin:2rem auto;padding:0 1rem;color:#222}
form{display:inline}button{font:inherit;cursor:pointer;margin:.15rem .3rem .15rem 0}
.btn{padding:.25rem .8rem;border:1px solid #777;border-radius:.3rem;background:#f4f4f4}
.btn[aria-pressed=true]{background:#225;color:#fff}
.product-link{border:0;background:none;color:#06c;padding:0;text-decoration:underline}
#instruction-text{padding:.6rem .9rem;background:#fff6d8;border-radius:.3rem}
#search_input{font:inherit;width:60%;padding:.25rem}.notice{color:#a00}p{margin:.35rem 0}
"""


class ShopServer(WebServer):
    """Serves the shop on loopback until it is closed.

    Args:
        port: 0 takes a free one.
        source: as for ``open_shop``.
        goals: as for the environment.
        split: the goals that ``/`` chooses among.
        seed: decides that choice.
        price_seed: as for the environment.

    Raises:
        InfraError: the port is taken.
    """

    def __init__(
        self,
        port: int = 0,
        *,
        source: str = PUBLISHED,
        goals: GoalKind | None = None,
        split: Split = "train",
        seed: int = 0,
        price_seed: int = 0,
    ) -> None:
        self._shop = open_shop(source, None)
        self._goals = self._shop.goals(goals or usual_goals(source), price_seed)
        self._range = self._goals.in_split(split)
        self._rng = random.Random(seed)
        self._sessions: OrderedDict[str, Session] = OrderedDict()
        # Without the check of the name, a page elsewhere could reach the shop by a name of its own.
        hosts = Middleware(TrustedHostMiddleware, allowed_hosts=[LOOPBACK, "localhost"])
        routes = [
            Route("/", self._begin),
            Route("/{name}", self._show),
            Route("/{name}", self._act, methods=["POST"]),
        ]
        app = Starlette(routes=routes, middleware=[hosts], max_body_size=_LONGEST_BODY)
        super().__init__(app, port=port)

    async def _begin(self, request: Request) -> Response:
        """Begin a session with a goal of the split."""
        name = secrets.token_hex(8)
        self._open(name, self._rng.choice(self._range))
        return RedirectResponse(f"/{name}", 303)

    async def _show(self, request: Request) -> Response:
        name, session = self._find(request)
        return _page(page_html(session, name))

    async def _act(self, request: Request) -> Response:
        """Apply an action and send the browser back to the page."""
        origin = request.headers.get("Origin")
        if origin not in (None, f"http://{request.headers['Host']}"):
            raise HTTPException(403)
        name, session = self._find(request)
        body = (await request.body()).decode("utf-8", "replace")
        fields = dict(urllib.parse.parse_qsl(body, keep_blank_values=True))
        action = fields.get("action") or f"search[{fields.get('query', '')}]"
        if action == "restart":
            session.restart()
        elif session.state.kind == "done" or not session.act(action):
            return _page(page_html(session, name, notice="That is not on this page (any more)."))
        return RedirectResponse(f"/{name}", 303)

    def _find(self, request: Request) -> tuple[str, Session]:
        """Return the session that a request names; ``fixed_<i>`` begins with goal ``i``."""
        name = request.path_params["name"]
        fixed = re.fullmatch(r"fixed_([0-9]{1,9})", name)
        if name not in self._sessions and fixed and int(fixed[1]) < len(self._goals):
            self._open(name, int(fixed[1]))
        if name not in self._sessions:
            raise HTTPException(404, "No such session. A new one begins at /")
        self._sessions.move_to_end(name)
        return name, self._sessions[name]

    def _open(self, name: str, index: int) -> None:
        goal, prices = self._goals[index], self._goals.prices
        self._sessions[name] = Session(self._shop, goal, str(index), prices)
        while len(self._sessions) > _MOST_SESSIONS:
            self._sessions.popitem(last=False)


def _page(text: str) -> Response:
    headers = {"Content-Security-Policy": _POLICY, "Cache-Control": "no-store"}
    return HTMLResponse(text.encode("utf-8", "replace"), headers=headers)


def page_html(session: Session, name: str, notice: str = "") -> str:
    """Return a session's current page as a whole HTML document, every text escaped."""
    parts = [f'<p class="notice" role="alert">{html.escape(notice)}</p>'] if notice else []
    before = ""
    for kind, text in session.page.nodes:
        if kind == "text" and before.startswith("Instruction:"):
            parts.append(f'<p id="instruction-text">{html.escape(text)}</p>')
        elif kind == "text":
            parts.append(f"<p>{html.escape(text)}</p>")
        elif session.page.has_search_bar:
            parts.append(_search_bar(name))
        else:
            parts.append(_button(session, name, (kind, text)))
        before = text
    if session.state.kind == "done":
        parts.append('<p><a class="btn" href="/">Another goal</a></p>')
    parts.append(f"<hr>{_form(name, 'restart', 'Start over')}")
    return _document("\n".join(parts))


def _search_bar(name: str) -> str:
    return (
        f'<form method="post" action="/{name}"><label for="search_input">Search</label> '
        '<input id="search_input" name="query" type="text" required autofocus> '
        '<button class="btn" type="submit">Search</button></form>'
    )


def _button(session: Session, name: str, node: Node) -> str:
    kind, text = node
    action = f"click[{text.lower() if kind != 'option' else text}]"
    if kind == "link":
        return f"<p>{_form(name, action, text, style='product-link')}</p>"
    if kind == "option":
        return _form(name, action, text, pressed=text in session.state.options.values())
    return _form(name, action, text)


def _form(
    name: str, action: str, text: str, *, style: str = "btn", pressed: bool | None = None
) -> str:
    state = "" if pressed is None else f' aria-pressed="{str(pressed).lower()}"'
    return (
        f'<form method="post" action="/{name}"><button class="{style}"{state} name="action" '
        f'value="{html.escape(action)}">{html.escape(text)}</button></form>'
    )


def _document(body: str) -> str:
    return (
        '<!doctype html><html lang="en"><head><meta charset="utf-8">'
        '<meta name="viewport" content="width=device-width"><title>WebShop</title>'
        f"<style>{_STYLE}</style></head><body>\n{body}\n</body></html>\n"
    )
