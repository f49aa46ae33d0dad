"""The options of an API model that say how requests are sent, and cannot change a reply.

Specs that differ only in these name the same model: for stored cells, for a resumed run, and in a
table. Ids and stored settings keep a spec as it was written, so they are compared through here.
"""

import contextlib
import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

NEUTRAL_OPTIONS = frozenset({"timeout", "retries", "concurrency", "key_env"})

# In a cell's identity, the model's hash follows its spec.
_SPEC = re.compile(r"((?:supervised:)*openai:[^?]*)\?(.*?)( [0-9a-f]{16}|)", re.DOTALL)

_preferred: dict[str, str] = {}


def drop_transport(value: Any) -> Any:
    """Return a spec without its transport options, and with the others sorted by name.

    In mappings and sequences, this is done to every spec. Other values stay as they are.
    """
    if isinstance(value, Mapping):
        return {key: drop_transport(item) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [drop_transport(item) for item in value]
    if not (isinstance(value, str) and (match := _SPEC.fullmatch(value))):
        return value
    address, query, digest = match.groups()
    options = {option.partition("=")[0]: option for option in query.split("&") if option}
    query = "&".join(options[name] for name in sorted(options.keys() - NEUTRAL_OPTIONS))
    return f"{address}?{query}{digest}" if query else address + digest


def is_equivalent(old: Any, new: Any) -> bool:
    """Return whether two values are equal but for the transport options of their API models."""
    return bool(drop_transport(old) == drop_transport(new))


@contextlib.contextmanager
def prefer_transport(specs: Iterable[str]) -> Iterator[None]:
    """Load these models as they are written here, where a stored policy has older options."""
    specs = list(specs)
    _preferred.update({drop_transport(spec): spec for spec in specs})
    _preferred.update({spec: spec for spec in specs})
    try:
        yield
    finally:
        _preferred.clear()


def choose_transport(spec: str) -> str:
    """Return ``spec`` with the options that ``prefer_transport`` has for its model, if any."""
    return _preferred.get(spec) or _preferred.get(drop_transport(spec), spec)
