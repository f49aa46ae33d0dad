"""The algorithm x environment x model matrix: cells, runner, store, statistics, leaderboards."""

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from pz_bench.results import Results, load, run

__all__ = ["Results", "load", "run"]


def __getattr__(name: str) -> Any:
    """Import the public names when they are first used, so that ``--help`` is quick."""
    if name not in __all__:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from pz_bench import results

    return getattr(results, name)


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
