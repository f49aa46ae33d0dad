"""The phases of a run from rewards with a language model, whose passes are spent where they count.

1. The run of ``from_rewards.py`` learns without the model. Its agent is the teacher.
2. If the model plays worse (``trial.py``), it imitates (``imitation.py``) a tutor that was fitted
   to hindsight labels (``hindsight.py``), in episodes with mistakes (``recovery.py``). Without a
   tutor it imitates the teacher's best episodes, without their loops (``shortening.py``).
3. The model is frozen, and is the prior of the search.

A trial decides whether the teacher or the model alone is the run's agent: the one before the
teaching or, with `fair_trial`, the last one (``fair_trial.py``). The search with the model takes
over if it clearly leads on that trial's tasks. The counters include trials and replays too.
"""

from __future__ import annotations

import contextlib
import logging
import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any, Literal

from pz_agents.acting.actor import BaseActor, PriorActor
from pz_agents.acting.collector import Collector, Played, mean
from pz_agents.acting.policy_files import policy_folder, read_part
from pz_agents.acting.warm_start.policy import WarmPolicy
from pz_agents.acting.warm_start.validation import MIN_LEAD_Z, Validation, is_clear_lead
from pz_agents.algorithms.rows import TrainRow
from pz_agents.models import starting_model
from pz_agents.planner.policy import Policy
from pz_agents.priorzero.model_files import FOLDER, first_model, trained_model
from pz_agents.priorzero.prior import OwnPromptPrior
from pz_agents.priorzero.prior_trainer import (
    PriorTrainer,
    start_engines,
    start_ranks,
)
from pz_agents.priorzero.text.fair_trial import FairTrial, find_words, play_fair_trial
from pz_agents.priorzero.text.hindsight import fit_tutor
from pz_agents.priorzero.text.imitation import ImitationTrainer, write_random_model
from pz_agents.priorzero.text.on_planner import GuidedPlannerActor, GuidedPlannerSettings
from pz_agents.priorzero.text.prior_weights import PriorWeights
from pz_agents.priorzero.text.recovery import Lesson, play_lessons
from pz_agents.priorzero.text.shortening import read_best, shorten_best
from pz_agents.priorzero.text.teaching import load_own_prior
from pz_agents.priorzero.text.trial import (
    STOP_Z,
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
from pz_agents.training._run_files import read_json, write_json
from pz_agents.training.progress import Stage, announce
from pz_agents.training.weights_once import clone_tree
from pz_agents.types import Trajectory
from pz_agents.worldmodel.texts import Texts
from pz_envs.seeding import derive_seed

_STATE_FILE = "teaching.json"
_WORDS_FILE = "known_words.json"
_TUTOR_FOLDER = "tutor"
_RANDOM_START = "random-start"

_FEW_LOST = 2
"""A leader that has lost no more of the trial's tasks leaves hardly any room for a clear lead."""

_LOW_LOSS = 1.0
"""Nats an episode. Above this the model seldom repeats a lesson, and gets no early trial."""

_logger = logging.getLogger(__name__)


@dataclass(slots=True)
class _State:
    """Where a run is.

    began: the last step before this phase. trial: its result, in words.
    leader: the better player of the trial, as a ``mode`` of the agent.
    outcomes: of the leader as ``prior``, and of the search with the model as ``search``.
    seeds: of the tasks of these outcomes, after a fair trial.
    has_caught_up: a trial has ended the teaching, as the model plays as well as its teacher.
    """

    phase: Literal["without model", "teaching", "guided"] = "without model"
    began: int = 0
    done: int = 0
    trial: str = ""
    is_taught: bool = False
    leader: Literal["teacher", "llm"] = "teacher"
    outcomes: Validation = field(default_factory=Validation)
    seeds: list[int] = field(default_factory=list)
    has_caught_up: bool = False
    has_tutor: bool = False

    @classmethod
    def read(cls, policy: Path) -> _State:
        stored = read_part(policy, _STATE_FILE)
        return cls(**stored | {"outcomes": Validation.of(stored["outcomes"])})

    @property
    def player(self) -> str:
        """The ``mode`` that plays best."""
        # The networks may have memorised the few tasks that a model has lost in a tie.
        z = STOP_Z if self.seeds and self.leader == "llm" else MIN_LEAD_Z
        return "guided" if is_clear_lead(find_leads(self.outcomes), z) else self.leader


def read_player(policy: Path) -> str:
    """Return the ``mode`` that the run of a stored policy has found best."""
    return _State.read(policy).player


class Teaching:
    """Plays the steps that have the language model, trains it, and knows the best player.

    ``collect`` changes nothing that is saved.

    Args:
        policy: the planner's networks, for the search with the model.
        warm_policy: the warm start, whose features the tutor has.
        build_teacher: builds the actor that plays best without the model.
        stack: ends the engines and the learner ranks, which live on ``runtime``.

    Attributes:
        extra: the step's episodes beside its collection, which only the counters include.
        explorer: has played the step's collection, if the planner is to learn from that.
    """

    def __init__(
        self,
        settings: GuidedPlannerSettings,
        folder: Path,
        resumed: Path | None,
        *,
        game: Collector,
        policy: Policy,
        warm_policy: WarmPolicy,
        build_teacher: Callable[[], BaseActor],
        runtime: Runtime | None,
        stack: contextlib.ExitStack,
    ) -> None:
        self.settings, self._game, self._policy = settings, game, policy
        self._warm_policy, self._build_teacher = warm_policy, build_teacher
        self._state = _State.read(resumed / "policy") if resumed else _State()
        self._known_words: set[str] = set()
        if resumed and settings.teaching.fair_trial:
            self._known_words.update(read_json(resumed / _WORDS_FILE)["words"])
        self._tutor: WarmPolicy | None = None
        if resumed and self._state.has_tutor:
            self._tutor = WarmPolicy.load(resumed / _TUTOR_FOLDER)
        self._trial: Trial | None = None
        self._rows: list[TrainRow] = []
        self.extra: list[Played] = []
        self.explorer: GuidedPlannerActor | None = None
        self._start_model(folder, resumed, runtime, stack)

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

    @property
    def has_begun(self) -> bool:
        """Whether the next step has the language model."""
        return self._state.phase != "without model"

    def next_stage(self, stage: Stage | None, *, stops_early: bool) -> Stage:
        """Return the phase of the next step; ``stage`` is that of the run without the model."""
        state, phases = self._state, self.settings.teaching
        if state.phase == "teaching":
            then = "the search with the model" if phases.guided_steps else ""
            return Stage("teaching", state.began + phases.steps, then)
        if state.phase == "guided":
            last = state.began + phases.guided_steps if stops_early else self.settings.steps
            return Stage("run", last, episodes=phases.guided_episodes)
        if stage:
            return Stage(stage.name, stage.last_step, f"{stage.then} and the language model")
        return Stage("search", self.settings.steps_without_model, "the language model")

    def collect(self, step: int) -> list[Played]:
        """Play the episodes of the step's phase."""
        self._game.collected_tasks.clear()
        self.prior_trainer.prior.clear_caches()
        self._trial, self.extra, self._rows = None, [], []
        play = self._play_teacher if self._state.phase == "teaching" else self._play_guided
        return play(step)

    def note_words(self, episodes: Sequence[Played]) -> None:
        """Record the words of episodes that a player learns from."""
        if self.settings.teaching.fair_trial:
            self._known_words |= find_words(p for episode in episodes for p in episode.positions)

    def learn(self, step: int) -> dict[str, float]:
        """Teach the model or, after that, judge the search with it; return the metrics."""
        if self._state.phase == "teaching":
            return self._teach(step)
        outcomes = self._state.outcomes
        outcomes.add(0, (), self.extra)
        return {"teaching/guides": 1.0, "validation/guided_lead": mean(find_leads(outcomes))}

    def advance(self, step: int, *, is_teacher_done: bool) -> None:
        """Begin the next phase if it is due after ``step``."""
        state, settings = self._state, self.settings
        state.done = step
        if state.phase == "without model":
            if is_teacher_done or step >= settings.steps_without_model:
                state.phase, state.began = "teaching", step
        elif state.phase == "teaching":
            is_over = step >= state.began + settings.teaching.steps
            if is_over or state.has_caught_up or not settings.trains_language:
                state.phase, state.began = "guided", step

    def _teaches(self) -> bool:
        """Return whether the model can learn, and has not held its own in this step's trial."""
        return self.settings.trains_language and not (self._trial and self._trial.has_caught_up)

    def _play_teacher(self, step: int) -> list[Played]:
        """Play the trial if it is due, and the teacher's episodes; write the rows to learn from."""
        game, settings, trainer = self._game, self.settings, self.prior_trainer
        teacher = self._build_teacher()
        if step == self._state.began + 1:
            if settings.teaching.fair_trial and settings.teaching.trial:
                self._trial = self._play_fair_trial(step)
            else:
                prior = trainer.prior if settings.teaching.trial else None
                self._trial = play_trial(game, settings, teacher, prior)
            self.extra += self._trial.by_model
            if not self._teaches():
                return self._trial.by_teacher
            self.extra += self._trial.by_teacher
            if settings.teaching.hindsight_episodes:
                self._tutor = fit_tutor(self._play_extra, teacher, self._warm_policy, settings)
        assert isinstance(trainer, ImitationTrainer)
        numbers = range(settings.episodes_per_step)
        seeds = [derive_seed(settings.seed, "teach", step, n) % 2**31 for n in numbers]
        played = game.play_tasks(teacher, seeds)
        lessons: Iterable[Lesson] = ()
        if self._tutor:
            solutions = list(read_best(played, teacher.texts)) if trainer.writes_unlisted else []
            lessons = play_lessons(self._play_extra, self._tutor, settings, seeds, solutions)
        if not lessons:
            lessons = map(Lesson, shorten_best(self._play_extra, settings, played, teacher.texts))
        for lesson in lessons:
            self._rows += trainer.write_rows(lesson, teacher.game)
            if sum(len(row.ids) for row in self._rows) >= settings.teaching.tokens_per_step:
                break
        return played

    def _play_fair_trial(self, step: int) -> FairTrial:
        players = self._build_teacher(), self.prior_trainer.prior
        key = f"{step}/{self._state.is_taught}"  # the first step may have two trials
        return play_fair_trial(
            self._game,
            self.settings,
            *players,
            known_words=self._known_words,
            key=key,
            is_pretrained=not self.settings.teaching.random_weights,
        )

    def _play_extra(self, actor: BaseActor, seeds: Sequence[int]) -> list[Played]:
        played = self._game.play_tasks(actor, seeds)
        self.extra += played
        return played

    def _teach(self, step: int) -> dict[str, float]:
        state, steps = self._state, self.settings.teaching.steps
        if self._trial:
            self._record_trial(self._trial, step)
        state.has_tutor = self._tutor is not None
        metrics = {"teaching/tokens": float(sum(len(row.ids) for row in self._rows))}
        if state.has_tutor:
            metrics["teaching/has_tutor"] = 1.0
        if self._rows:
            assert isinstance(self.prior_trainer, ImitationTrainer)
            steps_left = state.began + steps - step + 1
            # The rate falls to 0 over the second half.
            metrics |= self.prior_trainer.imitate(self._rows, min(2 * steps_left / (steps + 1), 1))
            state.is_taught = True
        elif step == state.began + steps and self._teaches() and not state.is_taught:
            _logger.warning("the language model was not taught: its teacher earned no reward")
        return metrics

    def try_taught_model(self, step: int, metrics: Mapping[str, float]) -> list[Played]:
        """Play a fair trial if ``learn`` and its ``metrics`` make one due; return its episodes."""
        if not self._is_trial_due(step, metrics.get("train/llm_sft_loss", math.inf)):
            return []
        trial = self._play_fair_trial(step)
        self._record_trial(trial, step)
        return trial.by_teacher + trial.by_model

    def _is_trial_due(self, step: int, token_loss: float) -> bool:
        """Return whether the teaching has had its steps, or may have nothing left to teach."""
        state, phases = self._state, self.settings.teaching
        if not (phases.fair_trial and state.is_taught and state.phase == "teaching"):
            return False
        if step >= min(state.began + phases.steps, self.settings.steps):
            return True
        if not (phases.stop_early and self._rows):
            return False
        return token_loss * mean([row.mask.sum() for row in self._rows]) < _LOW_LOSS

    def _record_trial(self, trial: Trial, step: int) -> None:
        state, phases = self._state, self.settings.teaching
        state.has_caught_up = trial.has_caught_up and (phases.stop_early or not state.is_taught)
        state.leader = "llm" if trial.prefers_model else "teacher"
        by_leader = trial.by_model if trial.prefers_model else trial.by_teacher
        state.outcomes = Validation()
        state.outcomes.add(0, by_leader[:TASKS], ())
        if phases.fair_trial:
            state.seeds = [one.env_seed for one in by_leader[:TASKS] if one.error is None]
        if trial.by_model:
            state.trial = trial.describe("taught" if state.is_taught else "initial")
            if self.settings.trains_language and not self._teaches():
                state.trial += (
                    " So it is not taught. With warm_start=none it learns from its own search."
                )
            announce(f"step {step}: {state.trial}")

    def _play_guided(self, step: int) -> list[Played]:
        """Let the search with the model play some of the trial's tasks, and training episodes."""
        game, episodes = self._game, self.settings.teaching.guided_episodes
        seeds = self._state.seeds or list_seeds(self.settings.seed)
        count = min(episodes // 2, len(seeds))
        tasks = [seeds[number % len(seeds)] for number in range(step * count, (step + 1) * count)]
        self.extra = game.play_tasks(self._build_guided(explore=False), tasks)
        self.explorer = self._build_guided(explore=True)
        return game.collect(step, self.explorer, self.extra, episodes)

    def _build_guided(self, *, explore: bool) -> GuidedPlannerActor:
        settings, prior = self.settings, self.prior_trainer.prior
        parts = self._policy, Texts(), settings, PriorWeights(settings.prior_weights[:1])
        return GuidedPlannerActor(*parts, slots=settings.slots, explore=explore, prior=prior)

    def build_player(self) -> BaseActor | None:
        """Build the actor of held-out episodes; None if the teacher plays them."""
        if self._state.player == "teacher":
            return None
        self.prior_trainer.prior.clear_caches()
        if self._state.player == "guided":
            return self._build_guided(explore=False)
        return PriorActor(Texts(), self.settings, self.settings.slots, self.prior_trainer.prior)

    def has_converged(self) -> bool:
        """Return whether the search with the model has had its steps, or is unlikely to lead."""
        state = self._state
        if state.phase != "guided":
            return False
        leads = find_leads(state.outcomes)
        lost = sum(not outcome.won for outcome in state.outcomes.prior.values())
        # Without a fair trial, the search with the model takes one step in any case.
        is_hopeless = bool(leads or state.seeds) and (is_behind(leads) or lost <= _FEW_LOST)
        return is_hopeless or state.done >= state.began + self.settings.teaching.guided_steps

    def play_model_alone(self, numbers: Sequence[int]) -> list[Trajectory]:
        """Let a taught model write its commands in held-out episodes."""
        if not self._state.is_taught:
            return []
        game, settings, prior = self._game, self.settings, self.prior_trainer.prior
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

    def list_caveats(self, of_teacher: Sequence[str]) -> list[str]:
        """Return the trial's result, and which player the run's agent is."""
        state = self._state
        caveats = [state.trial] if state.trial else []
        if state.player == "llm":
            reason = ": the search with it had no lead" if state.outcomes.search else ""
            caveats.append(f"The language model plays alone{reason}.")
        elif state.player == "teacher":
            caveats.append("The run's agent plays without the language model, which gave no lead.")
            caveats += of_teacher
        return caveats

    def save(self, folder: Path) -> None:
        """Write the phase, and a model that differs from `language.model`."""
        write_json(folder / "policy" / _STATE_FILE, asdict(self._state))
        if self.settings.teaching.fair_trial:
            write_json(folder / _WORDS_FILE, {"words": sorted(self._known_words)})
        if self._tutor and self._state.has_tutor:
            (folder / _TUTOR_FOLDER).mkdir()
            self._tutor.save(folder / _TUTOR_FOLDER)
        if self._state.is_taught:
            self.prior_trainer.save(folder)
        elif self._inherited:
            clone_tree(self._inherited, folder / FOLDER / "model")
