"""Times the steps of ``pz_agents.train``, through its reward function and ``on_progress``.

A run saves a checkpoint however it ends, so its process is killed after the last timed step. A job
of pz therefore has one work.
"""

import importlib
from collections.abc import Mapping, Sequence
from typing import Any

from gpu_step_parts.profiles import Profile
from gpu_step_parts.works import (
    BETA,
    TEMPLATE,
    Episode,
    Job,
    Report,
    Step,
    hash_replies,
    read_clock,
    read_memory,
)
from pz_agents import train
from pz_agents.types import Trajectory

# pz imports these when a run starts. Here that happens before this process has the card.
for _module in ("trl.trainer.grpo_trainer", "transformers.modeling_utils"):
    importlib.import_module(_module)

_NEVER = 1_000_000


class Watch:
    """Notes the two ends of a step's phases: its episodes are rewarded, and it is complete."""

    current: Watch
    """The one of this process. pz takes a reward function by its name, so that has no state."""

    def __init__(self, job: Job, report: Report) -> None:
        self._job, self._report = job, report
        (self._work,) = job.works
        self._trajectories: Sequence[Trajectory] = ()
        self._began = self._sampled = 0.0
        self._memory = 0
        self._profile: Profile | None = None

    def end_sampling(self, trajectories: Sequence[Trajectory]) -> None:
        """Note that a step's episodes are played."""
        self._sampled, self._trajectories = read_clock(), trajectories
        self._memory = max(self._memory, read_memory())
        if self._profile is not None:
            self._report(self._profile.finish(self._name_profile("sampling")))
            self._profile = Profile()

    def end_step(self, step: int, _: int, metrics: Mapping[str, float]) -> None:
        """Report a step; this is ``on_progress``."""
        ended = read_clock()
        if self._profile is not None:
            self._report(self._profile.finish(self._name_profile("learning")))
            self._report(None)
        rows = self._work.groups * self._work.group_size
        if metrics["rows"] != rows or metrics["failed"] or metrics.get("skipped_updates"):
            raise RuntimeError(f"pz has not learned from {rows} whole rows: {metrics}")
        began = self._began or ended - metrics["seconds"]
        self._memory = max(self._memory, read_memory())
        shown = ("micro_batches", "out_of_memory", "engine_gap")
        self._report(
            Step(
                work=self._work.name,
                began=began,
                sampling=self._sampled - began,
                learning=ended - self._sampled,
                memory=self._memory,
                episodes=[measure_episode(trajectory) for trajectory in self._trajectories],
                remark=" ".join(f"{name}={metrics[name]:.3g}" for name in shown if name in metrics),
            )
        )
        if step == self._job.steps and self._job.profile:
            self._profile = Profile()
        elif step == self._job.steps:
            self._report(None)
        self._began = read_clock()

    def _name_profile(self, phase: str) -> str:
        return f"{self._job.contender}, {self._work.name}, {phase}"


def reward(
    completion_ids: Sequence[Sequence[int]], trajectories: Sequence[Trajectory]
) -> list[float]:
    """Return the rewards of a step's episodes, and note that its sampling has ended."""
    Watch.current.end_sampling(trajectories)
    return hash_replies(completion_ids)


def measure_episode(trajectory: Trajectory) -> Episode:
    """Return the task and the sizes of an episode."""
    samples = [step.sample for step in trajectory.steps if step.sample is not None]
    return Episode(
        seed=trajectory.env_seed,
        prompt=tuple(samples[0].prompt_ids.tolist()),
        replies=tuple(len(sample.token_ids) for sample in samples),
        length=len(samples[-1].prompt_ids) + len(samples[-1].token_ids),
    )


def run(job: Job, report: Report) -> None:
    """Train until the job's steps are reported."""
    (work,) = job.works
    settings: dict[str, Any] = {
        "algorithm": "grpo",
        "preset": "none",
        "options": {"beta": BETA},
        "template": TEMPLATE,
        "groups_per_step": work.groups,
        "group_size": work.group_size,
        "max_turns": work.turns,
        "max_new_tokens": work.tokens,
        "max_invalid_streak": _NEVER,
        "max_repeats": _NEVER,
        "reward_function": f"{__name__}:reward",
        "steps": job.steps + 2,
        "save_every": _NEVER,
        "eval_episodes": 0,
        "verdict_episodes": 0,
        "engines": 0,
    }
    if job.contender == "pz-vllm":
        settings |= {"engines": 1, "colocate_all": True, "vllm_required": True}
    Watch.current = Watch(job, report)
    train(
        model=job.unequal_model if work.is_unequal else job.model,
        env=work.env,
        out=job.folder,
        on_progress=Watch.current.end_step,
        **settings | dict(job.settings),
    )
