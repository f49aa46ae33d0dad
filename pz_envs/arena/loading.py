"""Makes TextArena's games without its side effects: downloads, API calls, global random numbers."""

import contextlib
import functools
import importlib.util
import pkgutil
import random
import sys
import threading
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from types import ModuleType
from typing import Any, NamedTuple

from pz_envs._caching import locked_cache
from pz_envs.arena.rules import Rules, find_rules
from pz_envs.errors import ConfigError, DataError, did_you_mean, require

_WORD_LISTS = "textarena.envs.utils.word_lists"
_NLTK_DATA = {"words": "corpora", "averaged_perceptron_tagger_eng": "taggers"}
_lock = threading.RLock()


@contextlib.contextmanager
def seeded(seed: int) -> Iterator[None]:
    """Lend the global generator, which the games draw from, to one of them; then put it back."""
    with _lock:
        before = random.getstate()
        try:
            random.seed(seed)
            yield
        finally:
            random.setstate(before)


class Game(NamedTuple):
    """``make`` returns the game without TextArena's wrappers."""

    make: Callable[[], Any]
    players: int
    rules: Rules


def find_game(name: str, settings: Mapping[str, Any]) -> Game:
    """Return the game of one of TextArena's ids; ``players`` is 2 for any number above 1.

    Raises:
        ConfigError: there is no such game, or pz cannot play it.
        DataError: it needs a word list that is not here.
    """
    registry = _package().envs.registration.ENV_REGISTRY
    if name not in registry:
        plain = [key for key in registry if not key.endswith(("-raw", "-train"))]
        raise ConfigError(f"TextArena has no game `{name}`.{did_you_mean(name, plain)}")
    spec = registry[name]
    source = _source(spec.entry_point) if isinstance(spec.entry_point, str) else ""
    if not source:
        raise ConfigError(f"the code of {name} is not found at {spec.entry_point}")
    if "OpenRouter" in source:
        raise ConfigError(f"{name} asks a model at OpenRouter to judge; pz does not play it")

    def make() -> Any:
        with _no_downloads(name, source):
            kind = pkgutil.resolve_name(spec.entry_point)
            # Some games print as they go, which would break a command's JSON.
            vars(sys.modules[kind.__module__]).setdefault("print", lambda *words, **named: None)
            return kind(**{**spec.kwargs, **settings})

    return Game(make, 1 if "SinglePlayerState" in source else 2, find_rules(spec.entry_point))


def count_most_turns(name: str, settings: Mapping[str, Any]) -> int:
    """Return the turns within which a game ends by its own rules; 0 where that is not known.

    A game allows one more move than it states, and does not count an invalid one before each.
    """
    with contextlib.suppress(ConfigError, KeyError, TypeError):  # making the game says why
        spec = _package().envs.registration.ENV_REGISTRY[name]
        return 2 * int(find_rules(spec.entry_point).moves({**spec.kwargs, **settings}) + 1)
    return 0


@locked_cache(1)
def _package() -> ModuleType:
    """Import TextArena without its word lists, which load NLTK and SciPy: seconds per process."""
    if "textarena" in sys.modules:
        return require("textarena", "pz-envs[textarena]")
    sys.modules[_WORD_LISTS] = ModuleType(_WORD_LISTS)
    try:
        return require("textarena", "pz-envs[textarena]")
    finally:
        del sys.modules[_WORD_LISTS]  # the games that need it import it


@functools.cache
def _source(entry_point: str) -> str:
    """Return a game's code without running it: importing some of them starts a download."""
    package, *parts = entry_point.partition(":")[0].split(".")
    spec = importlib.util.find_spec(package)
    folder = Path(spec.origin).parent if spec and spec.origin else Path()
    file = folder.joinpath(*parts or [package]).with_suffix(".py")
    return file.read_text("utf-8") if file.is_file() else ""


@contextlib.contextmanager
def _no_downloads(name: str, source: str) -> Iterator[None]:
    """Demand the NLTK data that a game names, and switch NLTK's downloader off meanwhile."""
    if "nltk" not in source and _WORD_LISTS not in source:
        yield
        return
    nltk: Any = require("nltk", "pz-envs[textarena]")
    needed = [data for data in _NLTK_DATA if data in source]
    for data in needed:
        try:
            nltk.data.find(f"{_NLTK_DATA[data]}/{data}")
        except LookupError:
            command = f"python -m nltk.downloader {' '.join(needed)}"
            raise DataError(f"{name} needs NLTK's `{data}`. Get it: {command}") from None
    download, nltk.download = nltk.download, lambda *arguments, **named: True
    try:
        yield
    finally:
        nltk.download = download
