"""The trainer and the agent of PriorZero from rewards with a language model.

The trainer is that of ``from_rewards.py`` until its ``Teaching`` (``phases.py``) takes over.
"""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from pz_agents.acting.actor import BaseActor, PriorActor
from pz_agents.acting.collector import Played, count_episodes
from pz_agents.acting.policy_files import policy_folder, read_settings
from pz_agents.errors import WrongModelError
from pz_agents.learner.memory import Machine, plan_memory
from pz_agents.learner.training_time import estimate_run
from pz_agents.models import load_model
from pz_agents.planner.policy import Policy
from pz_agents.policy_records.play import read_play_record
from pz_agents.policy_records.trained_tasks import write_trained
from pz_agents.priorzero.model_files import FOLDER, copy_policy, trained_model
from pz_agents.priorzero.prior_trainer import (
    reserve_runtime,
)
from pz_agents.priorzero.text.from_rewards import WarmPlannerAgent, WarmPlannerTrainer
from pz_agents.priorzero.text.on_planner import GuidedPlannerActor, GuidedPlannerSettings
from pz_agents.priorzero.text.phases import Teaching, read_player
from pz_agents.priorzero.text.teaching import load_own_prior
from pz_agents.prompting.agents import ZeroShot
from pz_agents.prompting.conversation import NATIVE
from pz_agents.runtime import Runtime
from pz_agents.training.progress import Stage, format_seconds
from pz_agents.types import Trajectory
from pz_envs.errors import ConfigError

_MODES = ("both", "guided", "teacher", "zeroshot", "llm", "prior", "wm")


class TaughtPlannerAgent(WarmPlannerAgent):
    """Plays such a run. It takes the arguments of ``WarmPlannerAgent``, and further modes.

    Args:
        mode: ``teacher``: the agent without the model; ``guided``: the search with the model as its
            prior; ``llm``: the listed command that the model scores highest; ``both``: the one of
            these three that the run has found best.
    """

    def __init__(self, *, folder: str, mode: str = "both", **kwargs: Any) -> None:
        if mode not in _MODES:
            raise ConfigError(f"mode is {', '.join(_MODES)}; got `{mode}`")
        policy = policy_folder(Path(folder))
        if mode == "both":
            mode = read_player(policy)
        self._model_prior = None
        if mode in ("guided", "llm"):
            settings = read_settings(policy)
            kwargs.setdefault("prior_weight", settings.prior_weights[0])
            if taught := trained_model(policy):
                self._model_prior = load_own_prior(str(taught))
            else:
                self._model_prior = settings.prior(load_model(settings.language.model))
        super().__init__(
            folder=folder, mode="both" if mode in ("guided", "teacher") else mode, **kwargs
        )

    def _new_actor(self, policy: Policy, settings: Any, slots: int) -> Any:
        if self._model_prior is None:
            return super()._new_actor(policy, settings, slots)
        if self._mode == "llm":
            return PriorActor(self._texts, settings, slots, self._model_prior)
        parts = policy, self._texts, settings, self._weights
        return GuidedPlannerActor(*parts, slots=slots, explore=False, prior=self._model_prior)


class TaughtPlannerTrainer(WarmPlannerTrainer):
    """Takes a run through the three phases. Engines and learner ranks live on ``runtime``."""

    def __init__(
        self,
        settings: GuidedPlannerSettings,
        folder: Path,
        resumed: Path | None,
        *,
        runtime: Runtime | None = None,
    ) -> None:
        with contextlib.ExitStack() as stack:
            runtime = reserve_runtime(settings, folder, runtime, stack)
            super().__init__(settings, folder, resumed)
            stack.callback(super().close)
            self.teaching = Teaching(
                settings,
                folder,
                resumed,
                game=self.games[0],
                policy=self.policy,
                warm_policy=self.warm_start.policy,
                build_teacher=self._build_teacher,
                runtime=runtime,
                stack=stack,
            )
            self._opened = stack.pop_all()
        if not resumed:
            self.teaching.advance(0, is_teacher_done=False)

    @staticmethod
    def player(folder: Path, **kwargs: Any) -> Any:
        """Return the run's agent; with ``mode=zeroshot``, that agent with the language model."""
        if kwargs.get("mode") != "zeroshot":
            return TaughtPlannerAgent(folder=str(folder), **kwargs)
        kwargs = {name: value for name, value in kwargs.items() if name not in ("mode", "slots")}
        policy = policy_folder(folder)
        settings = read_settings(policy)
        language, template = settings.language, settings.language.template
        if settings.teaching.fair_trial and template == "brief":
            template = NATIVE  # to write commands, an untaught model needs the rules and the list
        spec = str(trained_model(policy) or language.model)
        recorded = read_play_record(spec).agent_kwargs(evaluation=True)
        return ZeroShot(load_model(spec), **{"template": template, **recorded, **kwargs})

    @staticmethod
    def copy_policy(newest: Path, target: Path) -> None:
        """Also give the model's own folder the record of trained tasks, so that it travels."""
        copy_policy(newest, target)
        if (target / FOLDER).is_dir():
            write_trained(target / FOLDER, (), start=target)

    @staticmethod
    def describe_schedule(settings: Any) -> str:
        """Return when the language model's steps begin, and about how long they take."""
        text = f"the language model joins after at most {settings.steps_without_model} steps"
        with contextlib.suppress(WrongModelError):  # it has no plan
            seconds = estimate_run(plan_memory(settings, Machine.here()))
            if seconds >= 60:
                text += f", and then needs up to about {format_seconds(seconds)}"
        return text

    @staticmethod
    def may_restart(settings: Any, **parts: Any) -> bool:
        """Return whether there are learner ranks, which a run replaces when one is lost."""
        return bool(settings.sharded)

    def next_stage(self) -> Stage | None:
        """Return the phase of the next step."""
        return self.teaching.next_stage(super().next_stage(), stops_early=self._stops_early)

    def collect(self, step: int) -> None:
        """Play the episodes of the step's phase."""
        if self.teaching.has_begun:
            self.played = [(self.games[0], self.teaching.collect(step))]
        else:
            super().collect(step)

    def learn(self, step: int) -> dict[str, float]:
        """Train what the step's phase trains, and begin the next phase if it is due."""
        if self.teaching.has_begun:
            metrics = self._learn_with_model(step)
        else:
            metrics = super().learn(step)
            self.teaching.note_words(self._played)
        self.teaching.advance(step, is_teacher_done=super().has_converged())
        return {**self.counters, **metrics}

    def _learn_with_model(self, step: int) -> dict[str, float]:
        whole, metrics = self._count_collection(step)
        if explorer := self.teaching.explorer:
            self._collecting = [explorer]
            metrics |= self._train_networks(whole, step)
        self.teaching.note_words(whole)
        metrics |= self.teaching.learn(step)
        if played := self.teaching.try_taught_model(step, metrics):
            count_episodes(self.counters, played, step)
        return metrics

    def _build_teacher(self) -> BaseActor:
        return super()._choose_player(self._build_search(self.games[0]))

    def _choose_player(self, search: BaseActor) -> BaseActor:
        return self.teaching.build_player() or super()._choose_player(search)

    @property
    def _extra_episodes(self) -> list[Played]:
        return self.teaching.extra if self.teaching.has_begun else super()._extra_episodes

    @property
    def _stops_early(self) -> bool:
        return self.settings.stop_early and self.warm_start.may_stop_run

    def has_converged(self) -> bool:
        """Return whether the last phase has nothing more to gain."""
        return self._stops_early and self.teaching.has_converged()

    def play_model_alone(self, numbers: Sequence[int]) -> list[Trajectory]:
        """Let a taught model write its commands in held-out episodes."""
        return self.teaching.play_model_alone(numbers)

    def list_caveats(self) -> list[str]:
        """Return the trial's result, and which player the run's agent is."""
        return self.teaching.list_caveats(super().list_caveats())

    def save(self, folder: Path) -> None:
        """Also write the phase and the language model."""
        super().save(folder)
        self.teaching.save(folder)

    def close(self) -> None:
        """End the environments, the engines and the ranks."""
        self._opened.close()
