"""The rates at which cards have sampled and learned, kept in pz's cache for ``plan``.

``doctor speed`` and ``benchmarks/speed/gpu_step.py`` measure them. pz comes with none. Each
measurement is a JSON file in the folder ``rates``, which may be copied to another machine's cache.
"""

import logging
import math
import re
from collections import defaultdict

import pydantic

from pz_envs.datasets import cache_dir
from pz_envs.errors import InfraError
from pz_envs.files import write_atomic

_MEMORY_TOLERANCE = 0.1
"""A card reports less than it is sold with: an L4 of 24 GB has 22.5 GiB."""

_MOST_SCALING = 20
"""The largest factor between a model and a measured one. The doctor's 0.5B still serves a 7B."""

_logger = logging.getLogger(__name__)


class Rates(pydantic.BaseModel, frozen=True, allow_inf_nan=False):
    """One measurement.

    Attributes:
        card: the GPU's name; empty for a CPU.
        gpu_bytes: its memory; 0 for a CPU.
        parameters: of the model.
        sampler: `pz` or `vLLM`.
        source: what has measured, and in which work.
        replies: how many were sampled side by side.
        sampling: sampled tokens a second.
        learning: tokens of training rows a second, prompts included.
    """

    card: str
    gpu_bytes: pydantic.NonNegativeInt
    parameters: pydantic.PositiveInt
    sampler: str
    source: str
    replies: pydantic.PositiveInt
    sampling: pydantic.PositiveFloat
    learning: pydantic.PositiveFloat


def record_rates(rates: Rates) -> None:
    """Store a measurement, in place of an earlier one of the same card, model size and work."""
    name = f"{rates.card or 'cpu'} {rates.parameters} {rates.sampler} {rates.source}"
    folder = cache_dir() / "rates"
    folder.mkdir(exist_ok=True)
    write_atomic(folder / f"{re.sub(r'\W+', '-', name)}.json", rates.model_dump_json(indent=1))


def find_rates(gpu_bytes: int, parameters: int, sampler: str) -> dict[str, list[Rates]]:
    """Return, by card, the measurements that are nearest to a run on a card with this memory.

    They are of the nearest model size, and of ``sampler`` if that was measured at this size.
    """

    def distance(rates: Rates) -> tuple[float, bool]:
        factor = max(rates.parameters / parameters, parameters / rates.parameters)
        return round(factor, 1), rates.sampler != sampler

    cards = defaultdict(list)
    for rates in _read_rates():
        is_alike = math.isclose(rates.gpu_bytes, gpu_bytes, rel_tol=_MEMORY_TOLERANCE)
        if is_alike and distance(rates)[0] <= _MOST_SCALING:
            cards[rates.card].append(rates)
    return {
        card: [rates for rates in measured if distance(rates) == min(map(distance, measured))]
        for card, measured in cards.items()
    }


def _read_rates() -> list[Rates]:
    try:
        paths = sorted((cache_dir() / "rates").glob("*.json"))
    except InfraError:  # there is no cache, and none can be made
        return []
    measured = []
    for path in paths:
        try:
            measured.append(Rates.model_validate_json(path.read_bytes()))
        except OSError, ValueError:
            _logger.warning("%s holds no rates that can be read. Delete it", path)
    return measured
