"""How long a run of several cells will still take.

A running cell is judged by its own speed. Any other takes the mean time of its sisters (the same
cell but for the seed) in this run. Without these, a training takes that of the other trainings,
and an evaluation that of the other evaluations, or none before the first of them has a speed.
"""

import statistics
from collections.abc import Sequence

from pz_bench.runner.estimates import sister_key
from pz_bench.runner.job import Job
from pz_bench.store.progress import RATE_LIMITED, phase_seconds_left


class TimeLeft:
    """Estimates the seconds until the last of a run's jobs ends."""

    def __init__(self) -> None:
        self._sister_keys: dict[str, str] = {}
        self._most_running = 1

    def __call__(self, jobs: Sequence[Job]) -> float | None:
        """Return the seconds.

        None until a job has a speed, which must be a training if one is left to do. Also None
        under a rate limit, and at the end.
        """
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

        by_sisters: dict[str, list[float]] = {}
        by_kind: dict[bool, list[float]] = {}
        for job in jobs:
            if job.id in known:
                total = job.seconds + known[job.id]
                by_sisters.setdefault(self._sister_key(job), []).append(total)
                by_kind.setdefault(job.spec.trains, []).append(total)
        left = []
        for job in (*running, *pending):
            totals = by_sisters.get(self._sister_key(job)) or by_kind.get(job.spec.trains)
            if totals:
                left.append(known.get(job.id, max(statistics.fmean(totals) - job.seconds, 0.0)))
            elif job.spec.trains:
                return None
        return max(sum(left) / self._most_running, *left) if left else None

    def _sister_key(self, job: Job) -> str:
        if job.id not in self._sister_keys:
            self._sister_keys[job.id] = sister_key(job.spec)
        return self._sister_keys[job.id]
