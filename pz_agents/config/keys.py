"""Which server may get which API key. Only the user's own command or environment decides that.

``OPENAI_API_KEY`` may go to OpenAI and to ``OPENAI_BASE_URL``. Any other pair of a variable and a
server must be listed in ``PZ_KEYS``. While a command lasts, it adds the pairs that its arguments
name with ``?key_env=``, and its processes inherit them. A spec in a stored run, table or model
folder adds nothing, so it is refused unless its pair is listed.
"""

import contextlib
import os
import re
import shlex
from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple
from urllib.parse import parse_qsl

from pz_agents.errors import WrongModelError

KEYS_VARIABLE = "PZ_KEYS"
"""Has ``VARIABLE@URL`` for each allowed pair, with spaces between them."""

OPENAI_KEY = "OPENAI_API_KEY"
OPENAI_URL = "https://api.openai.com/v1"

_OPENAI_HOST = re.compile(r"https://(?:\w+\.)?api\.openai\.com(?::443)?(?:/|$)", re.IGNORECASE)
_SPEC = re.compile(r"(?:supervised:)*openai:([^?]*)\?(.*)", re.DOTALL)
_BEFORE_SPEC = re.compile(r"""[\s,="'\[](?=(?:supervised:)*openai:)""")
"""Where a spec begins inside an argument, such as a list of models or a value of ``--set``."""


class _Pair(NamedTuple):
    variable: str
    url: str


def split_address(address: str) -> tuple[str, str]:
    """Return model and URL in ``MODEL[@URL]``; without one, ``OPENAI_BASE_URL`` or OpenAI's."""
    if match := re.fullmatch(r"(.*?)@(https?://.*)", address):
        return match[1], match[2]
    return address, os.environ.get("OPENAI_BASE_URL") or OPENAI_URL


def find_default_variable(url: str) -> str | None:
    """Return the variable whose key ``url`` gets unless a spec names one."""
    is_base_url = url.rstrip("/") == os.environ.get("OPENAI_BASE_URL", "").rstrip("/")
    return OPENAI_KEY if is_base_url or _OPENAI_HOST.match(url) else None


def allow_keys(given: object) -> None:
    """Allow the pairs that the user's own ``given`` values name, for the rest of the command."""
    parts = (part for text in _list_texts(given) for part in _BEFORE_SPEC.split(text))
    pairs = dict.fromkeys(filter(None, map(_read_pair, parts)))
    if words := ["@".join(pair) for pair in pairs if pair not in _list_allowed()]:
        os.environ[KEYS_VARIABLE] = " ".join([*os.environ.get(KEYS_VARIABLE, "").split(), *words])


@contextlib.contextmanager
def keys_of_command(given: object) -> Iterator[None]:
    """Allow the pairs that a command's arguments name; all that it has allowed ends with it."""
    before = os.environ.get(KEYS_VARIABLE)
    allow_keys(given)
    try:
        yield
    finally:
        if before is None:
            os.environ.pop(KEYS_VARIABLE, None)
        else:
            os.environ[KEYS_VARIABLE] = before


def check_keys(values: object) -> None:
    """Refuse a spec, at any depth of ``values``, that sends a key where the user has not.

    Raises:
        WrongModelError: names the variable and the server.
    """
    for variable, url in filter(None, map(_read_pair, _list_texts(values))):
        if variable != find_default_variable(url) and (variable, url) not in _list_allowed():
            allowed = " ".join([*os.environ.get(KEYS_VARIABLE, "").split(), f"{variable}@{url}"])
            raise WrongModelError(
                f"a stored file would send your {variable} to {url}, and this command does not "
                f"name that server. If it may have the key: export {KEYS_VARIABLE}="
                + shlex.quote(allowed)
            )


def choose_key(spec: str) -> str:
    """Return a model's spec with the variable that the user has named for its server.

    Raises:
        WrongModelError: the spec names a variable, and the user has named none.
    """
    pair, allowed = _read_pair(spec), _list_allowed()
    if pair is not None and pair not in allowed:
        others = [variable for variable, url in allowed if url == pair.url]
        spec += f"&key_env={others[-1]}" if others else ""  # of two equal options the last holds
    check_keys(spec)
    return spec


def spell_with_keys(words: Iterable[str]) -> str:
    """Return a command line to paste, which allows the keys that the present command does."""
    allowed = os.environ.get(KEYS_VARIABLE)
    prefix = f"{KEYS_VARIABLE}={shlex.quote(allowed)} " if allowed else ""
    return prefix + shlex.join(words)


def _read_pair(spec: str) -> _Pair | None:
    """Return the variable that a spec names, with its server; None for any other text."""
    if (match := _SPEC.fullmatch(spec)) is None:
        return None
    variable = re.match(r"\w+", dict(parse_qsl(match[2])).get("key_env", ""))
    return _Pair(variable[0], split_address(match[1])[1].rstrip("/")) if variable else None


def _list_allowed() -> list[_Pair]:
    pairs = map(split_address, os.environ.get(KEYS_VARIABLE, "").split())
    return [_Pair(variable, url.rstrip("/")) for variable, url in pairs]


def _list_texts(value: object) -> Iterator[str]:
    if isinstance(value, str):
        yield value
    elif isinstance(value, Mapping | list | tuple):
        for part in value.values() if isinstance(value, Mapping) else value:
            yield from _list_texts(part)
