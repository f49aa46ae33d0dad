"""How long a run of several cells will still take.

A running cell is judged by its own speed. For a pending one the plan's estimate is taken, scaled by
how this run's cells so far compare with their estimates. Cells that train and cells that only
evaluate have a scale each, since a short evaluation is mostly start-up.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from pz_bench.runner.estimates import estimate
from pz_bench.runner.job import Job
from pz_bench.store.progress import RATE_LIMITED, phase_seconds_left

_START_SECONDS = 2.0
"""What even the smallest cell takes. It is also the estimate of a cell whose speed is unknown."""


class TimeLeft:
    """Estimates the seconds until the last of a run's jobs ends."""

    def __init__(self) -> None:
        self._planned: dict[str, float] = {}
        self._most_running = 1

    def __call__(self, jobs: Sequence[Job]) -> float | None:
        """Return the seconds; None until a job has a speed, under a rate limit, and at the end."""
        running = [job for job in jobs if job.state == "running"]
        pending = [job for job in jobs if job.state == "owed" and not job.reason]
        self._most_running = max(self._most_running, len(running))
        if any(RATE_LIMITED in job.progress for job in running):
            return None
        known = {job.id: 0.0 for job in jobs if job.state == "done" and job.seconds}
        for job in running:
            seconds = phase_seconds_left(job.progress)
            if seconds is not None and job.progress.keys().isdisjoint({"is_stage", "is_limit"}):
                known[job.id] = seconds
        if not known or not (running or pending):
            return None
        scales = {
            trains: self._scale([job for job in jobs if job.spec.trains == trains], known)
            for trains in (False, True)
        }
        left = [
            known.get(job.id, max(scales[job.spec.trains] * self._plan(job) - job.seconds, 0.0))
            for job in (*running, *pending)
        ]
        return max(sum(left) / self._most_running, *left)

    def _scale(self, jobs: Sequence[Job], seconds_left: Mapping[str, float]) -> float:
        """Return the ratio of real to planned time of the jobs that have a speed; 1 without any."""
        timed = [job for job in jobs if job.id in seconds_left]
        if not timed:
            return 1.0
        seconds = sum(job.seconds + seconds_left[job.id] for job in timed)
        return seconds / sum(map(self._plan, timed))

    def _plan(self, job: Job) -> float:
        if job.id not in self._planned:
            hours = estimate(job.spec, need=job.need).hours or 0.0
            self._planned[job.id] = 3600 * hours + _START_SECONDS
        return self._planned[job.id]
