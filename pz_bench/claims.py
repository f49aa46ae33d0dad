"""What a matrix claims about its rows before it is run, and when an interval bears a claim out."""

from __future__ import annotations

from typing import Literal

import pydantic

from pz_agents.config import Settings

Verdict = Literal["holds", "does not hold", "cannot tell"]
Size = Literal["smaller than published", "larger than published", "fits the published gap"]


class Claim(Settings):
    """One claim about two rows; the leaderboard tests it in its replication table."""

    row: str
    """A row's label, or its algorithm where only one row has it."""

    relation: Literal["above", "at least", "near", "differs from"] = "above"
    """How the row stands to the other."""

    against: str
    """The other row, named in the same way."""

    columns: tuple[str, ...] = ()
    """Headings, environment ids or globs over them; none: each column that both rows played."""

    margin: float = pydantic.Field(default=3.0, gt=0, le=100)
    """Percentage points that count as no difference, for `at least` and `near`."""

    published: float | None = pydantic.Field(default=None, ge=-100, le=100)
    """The published gap between the two, in percentage points."""

    source: str = ""
    """Where the claim and its gap are published."""

    def judge(self, low: float | None, high: float | None) -> Verdict:
        """Return what the interval of row minus against, in shares of one, says of the claim."""
        if low is None or high is None:
            return "cannot tell"
        margin = self.margin / 100
        holds, fails = {
            "above": (low > 0, high <= 0),
            "at least": (low > -margin, high < -margin),
            "near": (-margin < low and high < margin, low > margin or high < -margin),
            "differs from": (low > 0 or high < 0, low == high == 0),
        }[self.relation]
        return "holds" if holds else "does not hold" if fails else "cannot tell"

    def _judge_size(self, low: float, high: float) -> Size | None:
        """Return how the interval stands to the published gap; None without one."""
        if self.published is None:
            return None
        published = self.published / 100
        if low <= published <= high:
            return "fits the published gap"
        is_smaller = high < published if published > 0 else low > published and published < 0
        return "smaller than published" if is_smaller else "larger than published"
