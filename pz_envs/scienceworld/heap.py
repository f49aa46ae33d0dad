"""How much Java heap the open houses of one process need."""

DEFAULT_HEAP_MB = 1024

HOUSE_MB = 13
"""What one environment takes of the heap."""

_ROOMY_HOUSE_MB = 16  # with room for the garbage collector


def heap_for(houses: int) -> int:
    """Return a heap limit in MiB that holds so many environments."""
    return DEFAULT_HEAP_MB if houses * HOUSE_MB <= DEFAULT_HEAP_MB else houses * _ROOMY_HOUSE_MB
