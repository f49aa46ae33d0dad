"""PriorZero from rewards with a language model, whose passes are spent where they count.

1. The run of ``from_rewards.py`` learns without the model. Its agent is the teacher.
2. If the model plays worse (``trial.py``), it imitates the teacher's best episodes
   (``imitation.py``), without their loops (``shortening.py``).
3. The model is frozen, and is the prior of the search.

The run's agent is the teacher, unless the model alone or the search with it clearly leads on the
trial's tasks. The counters include every episode, also those of the trial and the replays.
"""

from __future__ import annotations

import contextlib
import logging
import statistics
from collections.abc import Iterator, Sequence
from dataclasses import asdict, dataclass, field
from functools import partial
from pathlib import Path
from typing import Any, Literal

from pz_agents.acting.actor import BaseActor, PriorActor
from pz_agents.acting.collector import Played, mean
from pz_agents.acting.policy_files import policy_folder, read_part, read_settings
from pz_agents.acting.warm_start.validation import Validation, is_clear_lead
from pz_agents.algorithms.rows import TrainRow
from pz_agents.errors import WrongModelError
from pz_agents.learner.memory import Machine, plan_memory
from pz_agents.learner.training_time import estimate_run
from pz_agents.models import load_model, starting_model
from pz_agents.planner.policy import Policy
from pz_agents.planner.replay import Episode
from pz_agents.planner.trainer import PlannerTrainer
from pz_agents.policy_records.play import read_play_record
from pz_agents.policy_records.trained_tasks import write_trained
from pz_agents.priorzero.model_files import FOLDER, copy_policy, first_model, trained_model
from pz_agents.priorzero.prior import OwnPromptPrior
from pz_agents.priorzero.prior_trainer import (
    PriorTrainer,
    reserve_runtime,
    start_engines,
    start_ranks,
)
from pz_agents.priorzero.text.from_rewards import WarmPlannerAgent, WarmPlannerTrainer
from pz_agents.priorzero.text.imitation import ImitationTrainer, write_random_model
from pz_agents.priorzero.text.on_planner import GuidedPlannerActor, GuidedPlannerSettings
from pz_agents.priorzero.text.prior_weights import PriorWeights
from pz_agents.priorzero.text.shortening import (
    ReplayActor,
    find_revealing,
    read_episode,
    select_best,
    shorten,
)
from pz_agents.priorzero.text.teaching import load_own_prior
from pz_agents.priorzero.text.trial import (
    TASKS,
    Trial,
    find_leads,
    is_behind,
    list_seeds,
    play_trial,
)
from pz_agents.prompting.agents import ZeroShot
from pz_agents.rollout import Limits
from pz_agents.rollout.evaluate import play_held_out
from pz_agents.runtime import Runtime
from pz_agents.training._run_files import write_json
from pz_agents.training.progress import Stage, announce, format_seconds
from pz_agents.training.weights_once import clone_tree
from pz_agents.types import Trajectory
from pz_agents.worldmodel.texts import Texts
from pz_envs.errors import ConfigError
from pz_envs.seeding import derive_seed

_STATE_FILE = "teaching.json"
_RANDOM_START = "random-start"
_MODES = ("both", "guided", "teacher", "zeroshot", "llm", "prior", "wm")

_MAX_LENGTH = 2.0
"""A shortened episode is left out if it has over so many times the median turns."""

_FEW_LOST = 2
"""A leader that has lost no more of the trial's tasks leaves hardly any room for a clear lead."""

_logger = logging.getLogger(__name__)


@dataclass(slots=True)
class _State:
    """Where a run is.

    began: the last step before this phase. trial: its result, in words.
    leader: the better player of the trial, as a ``mode`` of the agent.
    outcomes: of the leader as ``prior``, and of the search with the model as ``search``.
    """

    phase: Literal["without model", "teaching", "guided"] = "without model"
    began: int = 0
    done: int = 0
    trial: str = ""
    is_taught: bool = False
    leader: Literal["teacher", "llm"] = "teacher"
    outcomes: Validation = field(default_factory=Validation)

    @classmethod
    def read(cls, policy: Path) -> _State:
        stored = read_part(policy, _STATE_FILE)
        return cls(**stored | {"outcomes": Validation.of(stored["outcomes"])})

    @property
    def player(self) -> str:
        """The ``mode`` that plays best."""
        return "guided" if is_clear_lead(find_leads(self.outcomes)) else self.leader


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
            mode = _State.read(policy).player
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
        self._state = _State.read(resumed / "policy") if resumed else _State()
        self._trial: Trial | None = None
        self._extra: list[Played] = []
        self._rows: list[TrainRow] = []
        with contextlib.ExitStack() as stack:
            runtime = reserve_runtime(settings, folder, runtime, stack)
            super().__init__(settings, folder, resumed)
            stack.callback(super().close)
            self._start_model(folder, resumed, runtime, stack)
            self._opened = stack.pop_all()
        if not resumed:
            self._advance(0)

    def _start_model(
        self,
        folder: Path,
        resumed: Path | None,
        runtime: Runtime | None,
        stack: contextlib.ExitStack,
    ) -> None:
        settings: Any = self.settings
        start = policy_folder(Path(settings.start_from)) if settings.start_from else None
        spec = settings.language.model
        source = starting_model(spec) if settings.trains_language else spec
        source = first_model(source, start, folder, resumed=resumed is not None)
        self._inherited = trained_model(start) if start else None
        if settings.teaching.random_weights:
            if not resumed:
                write_random_model(source, folder / _RANDOM_START, settings.seed)
            source = str(folder / _RANDOM_START)
        engines = start_engines(settings, source, runtime, stack)  # vLLM measures the free memory
        kind = ImitationTrainer if settings.trains_language else PriorTrainer
        trainer = self.prior_trainer = kind(settings, source, engines)
        trainer.connect(start_ranks(settings, folder, runtime, stack))
        if self._inherited:
            trainer.prior = load_own_prior(str(self._inherited), trainer.model)
        if resumed and self._state.is_taught:
            trainer.load(resumed)
        trainer.publish()

    @staticmethod
    def player(folder: Path, **kwargs: Any) -> Any:
        """Return the run's agent; with ``mode=zeroshot``, that agent with the language model."""
        if kwargs.get("mode") != "zeroshot":
            return TaughtPlannerAgent(folder=str(folder), **kwargs)
        kwargs = {name: value for name, value in kwargs.items() if name not in ("mode", "slots")}
        policy = policy_folder(folder)
        language = read_settings(policy).language
        spec = str(trained_model(policy) or language.model)
        recorded = read_play_record(spec).agent_kwargs(evaluation=True)
        return ZeroShot(load_model(spec), **{"template": language.template, **recorded, **kwargs})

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
                text += f", and then needs roughly {format_seconds(seconds)}"
        return text

    @staticmethod
    def may_restart(settings: Any, **parts: Any) -> bool:
        """Return whether there are learner ranks, which a run replaces when one is lost."""
        return bool(settings.sharded)

    def next_stage(self) -> Stage | None:
        """Return the phase of the next step."""
        state, phases = self._state, self.settings.teaching
        if state.phase == "teaching":
            then = "the search with the model" if phases.guided_steps else ""
            return Stage("teaching", state.began + phases.steps, then)
        if state.phase == "guided":
            last = state.began + phases.guided_steps if self._stops_early else self.settings.steps
            return Stage("run", last, episodes=phases.guided_episodes)
        if stage := super().next_stage():
            return Stage(stage.name, stage.last_step, f"{stage.then} and the language model")
        return Stage("search", self.settings.steps_without_model, "the language model")

    def collect(self, step: int) -> None:
        """Play the episodes of the step's phase."""
        if self._state.phase == "without model":
            super().collect(step)
            return
        [game] = self.games
        game.collected_tasks.clear()
        self.prior_trainer.prior.clear_caches()
        self._trial, self._extra, self._rows = None, [], []
        play = self._play_teacher if self._state.phase == "teaching" else self._play_guided
        self.played = [(game, play(step))]

    def learn(self, step: int) -> dict[str, float]:
        """Train what the step's phase trains, and begin the next phase if it is due."""
        if self._state.phase == "without model":
            metrics = super().learn(step)
        else:
            whole, metrics = self._count_collection(step)
            if self._state.phase == "teaching":
                metrics |= self._teach(step)
            else:
                metrics |= self._learn_guided(whole, step)
        self._advance(step)
        return {**self.counters, **metrics}

    def _advance(self, step: int) -> None:
        state, settings = self._state, self.settings
        state.done = step
        if state.phase == "without model":
            if super().has_converged() or step >= settings.steps_without_model:
                state.phase, state.began = "teaching", step
        elif state.phase == "teaching":
            is_over = step >= state.began + settings.teaching.steps
            if is_over or not self._teaches():
                state.phase, state.began = "guided", step

    def _teaches(self) -> bool:
        """Return whether the model can learn, and has not held its own in this step's trial."""
        leads = find_leads(self._trial.compare()) if self._trial else []
        return self.settings.trains_language and (not leads or sum(leads) < 0)

    def _play_teacher(self, step: int) -> list[Played]:
        """Play the trial if it is due, and the teacher's episodes; write the rows to learn from."""
        [game], settings, trainer = self.games, self.settings, self.prior_trainer
        teacher = super()._choose_player(self._build_search(game))
        if step == self._state.began + 1:
            prior = trainer.prior if settings.teaching.trial else None
            self._trial = play_trial(game, settings, teacher, prior)
            self._extra += self._trial.by_model
            if not self._teaches():
                return self._trial.by_teacher
            self._extra += self._trial.by_teacher
        assert isinstance(trainer, ImitationTrainer)
        numbers = range(settings.episodes_per_step)
        played = game.play_tasks(
            teacher, [derive_seed(settings.seed, "teach", step, n) % 2**31 for n in numbers]
        )
        for episode in self._shorten_best(played, teacher.texts):
            self._rows += trainer.write_rows(episode, teacher.game)
            if sum(len(row.ids) for row in self._rows) >= settings.teaching.tokens_per_step:
                break
        return played

    def _shorten_best(self, played: Sequence[Played], texts: Texts) -> Iterator[Episode]:
        """Yield the won episodes without their loops; if there is none, those that earned most."""
        seeds = {read_episode(one, texts): one.env_seed for one in played if one.error is None}
        best, revealing = select_best(list(seeds)), find_revealing(seeds)
        lengths = [len(episode.commands) for episode in best]
        for episode in best:
            shorter = shorten(episode, revealing, partial(self._replay, seeds[episode]))
            if len(shorter.commands) <= _MAX_LENGTH * statistics.median(lengths):
                yield shorter

    def _replay(self, seed: int, commands: list[str]) -> Episode | None:
        actor = ReplayActor(commands, self.settings)
        [played] = self.games[0].play_tasks(actor, [seed])
        self._extra.append(played)
        return None if played.error else read_episode(played, actor.texts)

    def _teach(self, step: int) -> dict[str, float]:
        state, steps = self._state, self.settings.teaching.steps
        if self._trial:
            self._record_trial(self._trial, step)
        metrics = {"teaching/tokens": float(sum(len(row.ids) for row in self._rows))}
        if self._rows:
            assert isinstance(self.prior_trainer, ImitationTrainer)
            steps_left = state.began + steps - step + 1
            # The rate falls to 0 over the second half.
            metrics |= self.prior_trainer.imitate(self._rows, min(2 * steps_left / (steps + 1), 1))
            state.is_taught = True
        elif step == state.began + steps and self._teaches() and not state.is_taught:
            _logger.warning("the language model was not taught: its teacher earned no reward")
        return metrics

    def _record_trial(self, trial: Trial, step: int) -> None:
        state, outcomes = self._state, trial.compare()
        if is_clear_lead(find_leads(outcomes)):
            state.leader = "llm"
        state.outcomes = Validation(outcomes.search if state.leader == "llm" else outcomes.prior)
        if trial.by_model:
            state.trial = trial.describe()
            if self.settings.trains_language and not self._teaches():
                state.trial += (
                    " So it is not taught. With warm_start=none it learns from its own search."
                )
            announce(f"step {step}: {state.trial}")

    def _play_guided(self, step: int) -> list[Played]:
        """Let the search with the model play some of the trial's tasks, and training episodes."""
        [game], episodes = self.games, self.settings.teaching.guided_episodes
        count, seeds = min(episodes // 2, TASKS), list_seeds(self.settings.seed)
        tasks = [seeds[number % TASKS] for number in range(step * count, (step + 1) * count)]
        self._extra = game.play_tasks(self._build_guided(explore=False), tasks)
        self._collecting = [self._build_guided(explore=True)]
        return game.collect(step, self._collecting[0], self._extra, episodes)

    def _learn_guided(self, episodes: list[Played], step: int) -> dict[str, float]:
        outcomes = self._state.outcomes
        outcomes.add(0, (), self._extra)
        # Not the base's: it would count these returns for the warm start's weights.
        metrics = PlannerTrainer._learn_from(self, episodes, step)
        return metrics | {
            "teaching/guides": 1.0,
            "validation/guided_lead": mean(find_leads(outcomes)),
        }

    def _build_guided(self, *, explore: bool) -> GuidedPlannerActor:
        settings, prior = self.settings, self.prior_trainer.prior
        parts = self.policy, Texts(), settings, PriorWeights(settings.prior_weights[:1])
        return GuidedPlannerActor(*parts, slots=settings.slots, explore=explore, prior=prior)

    def _choose_player(self, search: BaseActor) -> BaseActor:
        if self._state.player == "teacher":
            return super()._choose_player(search)
        self.prior_trainer.prior.clear_caches()
        if self._state.player == "guided":
            return self._build_guided(explore=False)
        return PriorActor(Texts(), self.settings, self.settings.slots, self.prior_trainer.prior)

    @property
    def _extra_episodes(self) -> list[Played]:
        return super()._extra_episodes if self._state.phase == "without model" else self._extra

    @property
    def _stops_early(self) -> bool:
        return self.settings.stop_early and self.warm_start.may_stop_run

    def has_converged(self) -> bool:
        """Return whether the search with the model has had its steps, or is unlikely to lead."""
        state = self._state
        if state.phase != "guided" or not self._stops_early:
            return False
        leads = find_leads(state.outcomes)
        lost = sum(not outcome.won for outcome in state.outcomes.prior.values())
        is_hopeless = bool(leads) and (is_behind(leads) or lost <= _FEW_LOST)
        return is_hopeless or state.done >= state.began + self.settings.teaching.guided_steps

    def play_model_alone(self, numbers: Sequence[int]) -> list[Trajectory]:
        """Let a taught model write its commands in held-out episodes."""
        if not self._state.is_taught:
            return []
        [game], settings, prior = self.games, self.settings, self.prior_trainer.prior
        assert isinstance(prior, OwnPromptPrior)
        agent = ZeroShot(prior.model, **prior.writer.record.agent_kwargs(evaluation=True))
        played = play_held_out(
            agent,
            game.env,
            numbers,
            env_kwargs=settings.env_kwargs,
            limits=Limits(turns=settings.max_turns),
            seed=settings.seed,
            concurrency=settings.slots,
            kept=game.held_out,
        )
        return list(played)

    def list_caveats(self) -> list[str]:
        """Return the trial's result, and which player the run's agent is."""
        state = self._state
        caveats = [state.trial] if state.trial else []
        if state.player == "llm":
            caveats.append("The language model plays alone: the search with it had no lead.")
        elif state.player == "teacher":
            caveats.append("The run's agent plays without the language model, which gave no lead.")
            caveats += super().list_caveats()
        return caveats

    def save(self, folder: Path) -> None:
        """Also write the phase, and a model that differs from `language.model`."""
        super().save(folder)
        write_json(folder / "policy" / _STATE_FILE, asdict(self._state))
        if self._state.is_taught:
            self.prior_trainer.save(folder)
        elif self._inherited:
            clone_tree(self._inherited, folder / FOLDER / "model")

    def close(self) -> None:
        """End the environments, the engines and the ranks."""
        self._opened.close()
