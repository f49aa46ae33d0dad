"""The test by which runs before format 8 were judged. Their stored advice follows from it."""

from __future__ import annotations

import math
import statistics
from collections.abc import Sequence

FIRST_EXACT_FORMAT = 8


def approximate_p(gaps: Sequence[float]) -> float:
    """Return the sign-flip test's p-value by its normal approximation, corrected for continuity."""
    z = (abs(math.fsum(gaps)) - max(map(abs, gaps))) / math.hypot(*gaps)
    return 2 * statistics.NormalDist().cdf(-z)
