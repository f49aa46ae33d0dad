"""How likely a blind guess is to solve a Countdown puzzle."""

import functools
import math
from collections import defaultdict
from collections.abc import Sequence
from itertools import combinations

_TOLERANCE = 1e-9


def blind_chance(numbers: Sequence[int], target: int) -> float:
    """Return the probability that a random expression over all ``numbers`` equals ``target``.

    The expression joins two random terms by a random operator until one is left. The left side of
    its last operator then has 1 to n - 1 numbers, each count as likely as the next.
    """

    @functools.cache
    def chances(part: tuple[int, ...]) -> dict[float, float]:
        if len(part) == 1:
            return {float(numbers[part[0]]): 1.0}
        values: dict[float, float] = defaultdict(float)
        for size in range(1, len(part)):
            weight = 1 / (4 * (len(part) - 1) * math.comb(len(part), size))
            for left in combinations(part, size):
                right = chances(tuple(place for place in part if place not in left))
                for a, a_chance in chances(left).items():
                    for b, b_chance in right.items():
                        chance = weight * a_chance * b_chance
                        values[a + b] += chance
                        values[a - b] += chance
                        values[a * b] += chance
                        if abs(b) > _TOLERANCE:
                            values[a / b] += chance
        return values

    results = chances(tuple(range(len(numbers))))
    return sum(chance for value, chance in results.items() if abs(value - target) < _TOLERANCE)
