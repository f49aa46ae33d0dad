"""The phases of a run that has both a warm start and a language model.

The model's passes are expensive, so it joins last:

1. ``WithoutModel``: the two phases of ``warm_start/phases.py``. The agent that results is the
teacher. 2. ``Teaching``: if the model plays worse than its teacher, it is distilled from the
teacher. 3. ``GuidedSearch``: the model is frozen, and is the prior of the search.

They share a ``Student``, which holds the model and all of their state that is saved.
"""

import logging
import math
from collections.abc import Callable, Iterable, Sequence

from pz_agents.acting.actor import BaseActor
from pz_agents.acting.collector import Collector, Played, count_episodes, mean
from pz_agents.acting.comparison import Comparison
from pz_agents.acting.phases import Phase
from pz_agents.algorithms.rows import TrainRow
from pz_agents.planner.actor import PlannerActor
from pz_agents.planner.distill.hindsight import fit_tutor
from pz_agents.planner.distill.imitation import ImitationTrainer
from pz_agents.planner.distill.recovery import Lesson, play_lessons
from pz_agents.planner.distill.shortening import read_best, shorten_best
from pz_agents.planner.distill.state import GUIDED, LEADER
from pz_agents.planner.distill.student import Student
from pz_agents.planner.distill.trial import (
    STOP_Z,
    TASKS,
    Trial,
    list_seeds,
    play_trial,
)
from pz_agents.planner.learner import PlannerLearner
from pz_agents.training.progress import Stage, announce
from pz_agents.types import Stop, Trajectory
from pz_envs.seeding import derive_seed

_FEW_LOST = 2
"""A leader that has lost no more of the trial's tasks leaves hardly any room for a clear lead."""

_LOW_LOSS = 1.0
"""Nats an episode. Above this the model seldom repeats a lesson, and gets no early trial."""

_logger = logging.getLogger(__name__)


def list_phases(
    student: Student,
    without_model: Sequence[Phase],
    planner: PlannerLearner,
    build_search: Callable[[Collector], BaseActor],
    counters: dict[str, int],
) -> list[Phase]:
    """Return all phases of the run; the last two arguments are those of ``Teaching``."""
    return [
        *(WithoutModel(phase, student) for phase in without_model),
        Teaching(student, build_search, counters),
        GuidedSearch(student, planner),
    ]


class _StudentPhase(Phase):
    """A phase in which the ``student`` knows the best player."""

    def __init__(self, student: Student) -> None:
        self._student, self._settings = student, student.settings

    def choose_player(self, search: BaseActor) -> BaseActor:
        """Return the actor of the teacher, of the model, or of the search with the model."""
        return self._student.choose_player(search)

    def list_caveats(self) -> list[str]:
        """Return the last trial's result, and which player the run's agent is."""
        return self._student.list_caveats()

    def play_model_alone(self, numbers: Sequence[int]) -> list[Trajectory]:
        """Let a taught model write its commands in held-out episodes."""
        return self._student.play_model_alone(numbers)


class WithoutModel(_StudentPhase):
    """Takes the steps of another ``phase``. Where that would end the run, the teaching begins."""

    def __init__(self, phase: Phase, student: Student) -> None:
        super().__init__(student)
        self._phase, self.trainer_updates = phase, phase.trainer_updates

    @property
    def has_begun(self) -> bool:
        """Whether the other phase has begun."""
        return self._phase.has_begun

    @property
    def extra_episodes(self) -> list[Played]:
        """Those of the other phase."""
        return self._phase.extra_episodes

    def collect(self, games: Sequence[Collector], step: int) -> list[list[Played]]:
        """Let the other phase play."""
        return self._phase.collect(games, step)

    def learn(self, collected: Sequence[Sequence[Played]], step: int) -> dict[str, float]:
        """Let the other phase learn, and begin the teaching if the teacher is ready."""
        metrics = self._phase.learn(collected, step)
        self._student.note_words(collected[0])
        is_ready = self._phase.find_stop() or step >= self._settings.steps_without_model
        self._student.state.end_step(step, next_phase="teaching" if is_ready else None)
        return metrics

    def next_stage(self) -> Stage:
        """Return the other phase's stage, with the language model as what follows."""
        if stage := self._phase.next_stage():
            return Stage(stage.name, stage.last_step, f"{stage.then} and the language model")
        return Stage("search", self._settings.steps_without_model, "the language model")


class Teaching(_StudentPhase):
    """The teacher plays, and the language model imitates it (``imitation.py``).

    The first step has a trial (``trial.py``), and a model that holds its own is not taught. A
    lesson is an episode to imitate. With `hindsight_episodes`, lessons come from a tutor
    (``hindsight.py``), in episodes with mistakes (``recovery.py``). Otherwise they are the
    teacher's best episodes, without their loops (``shortening.py``).

    Args:
        build_search: builds the actor that searches with the warm start as its prior.
        counters: the run's counters, which also include the trials that follow an update.
    """

    def __init__(
        self,
        student: Student,
        build_search: Callable[[Collector], BaseActor],
        counters: dict[str, int],
    ) -> None:
        super().__init__(student)
        self._build_search, self._counters = build_search, counters
        self._first_trial: Trial | None = None
        self._rows: list[TrainRow] = []
        self._extra: list[Played] = []

    @property
    def has_begun(self) -> bool:
        """Whether the teacher is ready."""
        return self._student.state.phase != "without model"

    @property
    def extra_episodes(self) -> list[Played]:
        """The episodes of the first trial, of the tutor, and of the lessons."""
        return self._extra

    def collect(self, games: Sequence[Collector], step: int) -> list[list[Played]]:
        """Play the trial if it is due, and the teacher's episodes; write the rows to learn from."""
        student, settings = self._student, self._settings
        student.prior_trainer.prior.clear_caches()
        self._first_trial, self._extra, self._rows = None, [], []
        teacher = self._build_teacher()
        if step == student.state.began + 1:
            trial = self._first_trial = self._play_first_trial(teacher, step)
            self._extra += trial.by_model
            if not self._teaches():
                return [trial.by_teacher]
            self._extra += trial.by_teacher
            if settings.teaching.hindsight_episodes:
                warm_policy = student.warm_start.policy
                student.tutor = fit_tutor(self._play_extra, teacher, warm_policy, settings)
        numbers = range(settings.episodes_per_step)
        seeds = [derive_seed(settings.seed, "teach", step, n) % 2**31 for n in numbers]
        played = student.game.play_tasks(teacher, seeds)
        self._write_rows(teacher, played, seeds)
        return [played]

    def learn(self, collected: Sequence[Sequence[Played]], step: int) -> dict[str, float]:
        """Update the model, try it against its teacher if that is due, and maybe end the phase."""
        state, settings = self._student.state, self._settings
        self._student.note_words([episode for episode in collected[0] if episode.error is None])
        if self._first_trial:
            self._record_trial(self._first_trial, step)
        metrics = self._imitate(step)
        if self._is_trial_due(step, metrics.get("train/llm_sft_loss", math.inf)):
            trial = self._play_trial(step)
            self._record_trial(trial, step)
            count_episodes(self._counters, trial.by_teacher + trial.by_model, step)
        is_over = step >= self._last_step or state.has_caught_up or not settings.trains_language
        state.end_step(step, next_phase="guided" if is_over else None)
        return metrics

    def next_stage(self) -> Stage:
        """Return the stage "teaching"."""
        then = "the search with the model" if self._settings.teaching.guided_steps else ""
        return Stage("teaching", self._last_step, then)

    @property
    def _last_step(self) -> int:
        return self._student.state.began + self._settings.teaching.steps

    def _build_teacher(self) -> BaseActor:
        return self._student.warm_start.choose_player(self._build_search(self._student.game))

    def _teaches(self) -> bool:
        """Return whether the model can learn, and has not held its own in the first trial."""
        has_caught_up = self._first_trial is not None and self._first_trial.has_caught_up
        return self._settings.trains_language and not has_caught_up

    def _write_rows(self, teacher: BaseActor, played: list[Played], seeds: list[int]) -> None:
        """Make lessons of the tasks that the teacher has played, up to `tokens_per_step`."""
        settings, trainer, tutor = self._settings, self._student.prior_trainer, self._student.tutor
        assert isinstance(trainer, ImitationTrainer)
        lessons: Iterable[Lesson] = ()
        if tutor:
            solutions = list(read_best(played, teacher.texts)) if trainer.writes_unlisted else []
            lessons = play_lessons(self._play_extra, tutor, settings, seeds, solutions)
        if not lessons:
            lessons = map(Lesson, shorten_best(self._play_extra, settings, played, teacher.texts))
        for lesson in lessons:
            self._rows += trainer.write_rows(lesson, teacher.game)
            if sum(len(row.ids) for row in self._rows) >= settings.teaching.tokens_per_step:
                break

    def _play_extra(self, actor: BaseActor, seeds: Sequence[int]) -> list[Played]:
        played = self._student.game.play_tasks(actor, seeds)
        self._extra += played
        return played

    def _imitate(self, step: int) -> dict[str, float]:
        """Take the step's updates on the rows that ``collect`` wrote."""
        state, trainer = self._student.state, self._student.prior_trainer
        state.has_tutor = self._student.tutor is not None
        metrics = {"teaching/tokens": float(sum(len(row.ids) for row in self._rows))}
        if state.has_tutor:
            metrics["teaching/has_tutor"] = 1.0
        if self._rows:
            assert isinstance(trainer, ImitationTrainer)
            steps, steps_left = self._settings.teaching.steps, self._last_step - step + 1
            # The rate falls to 0 over the second half.
            metrics |= trainer.imitate(self._rows, min(2 * steps_left / (steps + 1), 1))
            state.is_taught = True
        elif step == self._last_step and self._teaches() and not state.is_taught:
            _logger.warning("the language model was not taught: its teacher earned no reward")
        return metrics

    def _play_first_trial(self, teacher: BaseActor, step: int) -> Trial:
        """Compare the untaught model with its teacher; without `trial`, only the teacher plays."""
        if self._settings.teaching.trial:
            return self._play_trial(step)
        return Trial(self._student.game.play_tasks(teacher, list_seeds(self._settings.seed)), [])

    def _play_trial(self, step: int) -> Trial:
        players = self._build_teacher(), self._student.prior_trainer.prior
        key = f"{step}/{self._student.state.is_taught}"  # the first step may have two trials
        return play_trial(
            self._student.game,
            self._settings,
            *players,
            known_words=self._student.known_words,
            key=key,
            is_pretrained=not self._settings.teaching.random_weights,
        )

    def _is_trial_due(self, step: int, token_loss: float) -> bool:
        """Return whether the teaching has had its steps, or may have nothing left to teach."""
        state, options = self._student.state, self._settings.teaching
        if self._settings.smoke_run or not state.is_taught:
            return False
        if step >= min(self._last_step, self._settings.steps):
            return True
        if not (options.stop_early and self._rows):
            return False
        return token_loss * mean([int(row.mask.sum()) for row in self._rows]) < _LOW_LOSS

    def _record_trial(self, trial: Trial, step: int) -> None:
        state, options = self._student.state, self._settings.teaching
        state.has_caught_up = trial.has_caught_up and (options.stop_early or not state.is_taught)
        state.leader = "llm" if trial.prefers_model else "teacher"
        by_leader = trial.by_model if trial.prefers_model else trial.by_teacher
        state.outcomes = Comparison((LEADER, GUIDED))
        state.outcomes.add(LEADER, 0, by_leader[:TASKS])
        state.seeds = [one.env_seed for one in by_leader[:TASKS] if one.error is None]
        if trial.by_model:
            state.trial = trial.describe("taught" if state.is_taught else "initial")
            if self._settings.trains_language and not self._teaches():
                state.trial += (
                    " So it is not taught. With warm_start=none it learns from its own search."
                )
            announce(f"step {step}: {state.trial}")


class GuidedSearch(_StudentPhase):
    """The search plays with the frozen model as its prior, and the ``planner`` learns from it.

    Half of a step's episodes are the last trial's tasks, to compare it with that trial's leader.
    """

    def __init__(self, student: Student, planner: PlannerLearner) -> None:
        super().__init__(student)
        self._planner = planner
        self._explorers: list[PlannerActor] = []
        self._compared: list[Played] = []

    @property
    def has_begun(self) -> bool:
        """Whether the teaching is over."""
        return self._student.state.phase == "guided"

    @property
    def extra_episodes(self) -> list[Played]:
        """The episodes on the trial's tasks."""
        return self._compared

    def collect(self, games: Sequence[Collector], step: int) -> list[list[Played]]:
        """Play some of the trial's tasks, and then training episodes."""
        student, episodes = self._student, self._settings.teaching.guided_episodes
        student.prior_trainer.prior.clear_caches()
        seeds = student.state.seeds or list_seeds(self._settings.seed)
        count = min(episodes // 2, len(seeds))
        tasks = [seeds[number % len(seeds)] for number in range(step * count, (step + 1) * count)]
        self._compared = student.game.play_tasks(student.build_guided(explore=False), tasks)
        explorer = student.build_guided(explore=True)
        self._explorers = [explorer]
        return [student.game.collect(step, explorer, self._compared, episodes)]

    def learn(self, collected: Sequence[Sequence[Played]], step: int) -> dict[str, float]:
        """Update the planner, and record how the search did on the trial's tasks."""
        state = self._student.state
        whole = [episode for episode in collected[0] if episode.error is None]
        metrics = self._planner.learn(self._explorers, whole, step)
        self._student.note_words(whole)
        state.outcomes.add(GUIDED, 0, self._compared)
        state.end_step(step)
        lead = mean(state.outcomes.find_leads(GUIDED, over=LEADER))
        return metrics | {"teaching/guides": 1.0, "validation/guided_lead": lead}

    def next_stage(self) -> Stage:
        """Return the last stage of the run."""
        last_step = self._last_step if self._settings.stop_early else self._settings.steps
        return Stage("run", last_step, episodes=self._settings.teaching.guided_episodes)

    def find_stop(self) -> Stop | None:
        """End the run once the search with the model has had its steps, or is unlikely to lead."""
        if not self._settings.stop_early:
            return None
        state = self._student.state
        is_behind = state.outcomes.leader(ties_to=GUIDED, z=STOP_Z) == LEADER
        lost = sum(not outcome.won for outcome in state.outcomes[LEADER].values())
        if is_behind or lost <= _FEW_LOST:
            return Stop("plateau", "a gain has become unlikely: the guided search cannot lead")
        if state.done >= self._last_step:
            return Stop("plateau", "the guided search has taken its `teaching.guided_steps`")
        return None

    @property
    def _last_step(self) -> int:
        return self._student.state.began + self._settings.teaching.guided_steps
