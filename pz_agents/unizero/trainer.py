"""One step of UniZero, from top to bottom. With a ``Guide`` it is one step of PriorZero.

- ``collect`` plays episodes. In each turn MCTS in the world model chooses the command
  (``actor.py``). With a guide, the language model's scores enter the prior at the root.
- ``learn`` stores the episodes and updates the world model. With a guide, it then updates the
  language model from what the searches found. The schedule says how many updates each takes.

UniZero is by Pu et al. (2024, arXiv 2406.10667), and PriorZero is arXiv 2605.12289 (2026).

Failed episodes are counted. The run ends only after several collections in a row without one whole
episode.
"""

import contextlib
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, ClassVar

import torch

from pz_agents.acting.actor import BaseActor, Mode
from pz_agents.acting.collector import Collector
from pz_agents.acting.evaluation import evaluate
from pz_agents.acting.root_prior import LearningPrior, learning_part
from pz_agents.acting.trainer import CollectingTrainer
from pz_agents.priors.training.replay_view import ReplayView
from pz_agents.types import Trajectory
from pz_agents.unizero.agent import LatentAgent
from pz_agents.unizero.learner import Alter, LatentLearner
from pz_agents.unizero.overlap import BackgroundCollection
from pz_agents.unizero.players import build_actor, build_prior
from pz_agents.unizero.root import load_root_class
from pz_agents.unizero.schedule import Schedule
from pz_agents.unizero.settings import LatentSettings
from pz_agents.unizero.warm_start import WarmPolicy, WarmStart, open_warm_start
from pz_agents.worldmodel.encoders import READERS, load_encoder_class
from pz_agents.worldmodel.network import device_names
from pz_agents.worldmodel.texts import Texts
from pz_envs.errors import ConfigError
from pz_envs.seeding import generator

if TYPE_CHECKING:  # UniZero imports no engines and no learner ranks
    from pz_agents.priors.guide import Guide


class LatentTrainer(CollectingTrainer):
    """Trains a latent world model on the episodes that its own search plays.

    Args:
        guide: the language model at the root of every search. The trainer closes it.
        schedule: says when each model learns; None: the world model learns in every step.
        alter: changes a step's episodes before they are stored, for control experiments.
    """

    Settings: ClassVar[Any] = LatentSettings

    settings: LatentSettings
    warm_start: WarmStart | None

    def __init__(
        self,
        settings: LatentSettings,
        folder: Path,
        resumed: Path | None,
        *,
        guide: Guide | None = None,
        schedule: Schedule | None = None,
        alter: Alter | None = None,
    ) -> None:
        super().__init__()
        self.settings, self.guide = settings, guide
        self.schedule = schedule or Schedule(settings)
        self._background: BackgroundCollection | None = None
        with contextlib.ExitStack() as stack:
            if guide is not None:
                stack.callback(guide.close)
                self.counters["failed_priors"] = 0
            if settings.warm_start:
                self.warm_start, self.phases = open_warm_start(
                    settings, resumed, self._build_search
                )
            latent = self.latent = LatentLearner(
                settings, self.schedule, is_resumed=resumed is not None, alter=alter
            )
            if self.schedule.overlaps:
                self._background = BackgroundCollection(settings, latent.world.player, latent.texts)
            if resumed:
                self._load(resumed)
            self.games = latent.open_games(self._build_collecting_actor, stack)
            if self._background is not None:
                stack.callback(self._background.close)  # it must end before the games and engines
            self._remember_order()
            if guide is not None:
                guide.publish()
            self._opened = stack.pop_all()

    def collect(self, step: int) -> None:
        """Play the step's episodes, unless it has none or ``learn`` plays them (`overlap`)."""
        self.played = []
        self._learning_prior.clear_caches()
        if self.settings.improves:
            self._clear_caches()
        if self.schedule.collects and self._background is None:
            self._play(step)

    def learn(self, step: int) -> dict[str, float]:
        """Take the updates that are due, and return the counters and the metrics.

        With `overlap`, another thread plays the step's episodes meanwhile. They are then stored
        last, and the updates read only those of earlier steps.
        """
        phase, latent, guide = self.phase, self.latent, self.guide
        if not phase.trainer_updates:  # the warm start has played, and only it learns
            _, metrics = self._count_collection(step)
            return {**self.counters, **metrics, **phase.learn(self._played_by_game, step)}

        # 1. Store the episodes in the replay buffer.
        background = self._background if self.schedule.collects else None
        if background is None:
            metrics = self._store(step)
        else:
            metrics = {}
            latent.release_delayed()
            background.start(partial(self._play, step))

        # 2. Update the world model.
        due = self.schedule.due(step)
        draw_examples = self._plan_examples(step, due.language)
        metrics |= latent.update(step, due.world)

        # 3. Update the language model, and publish its weights to the inference engines.
        if guide is not None and draw_examples is not None:
            metrics |= guide.learn(draw_examples(), before_publishing=self._wait_for_episodes)
        self._wait_for_episodes()
        self.schedule.record(due)

        # 4. A learned prior, or a user's own, learns from the episodes themselves.
        whole = [episode for episode in self._played if episode.choices]
        metrics |= self._learning_prior.observe(whole, generator(self.settings.seed, "prior", step))

        if background is None:
            latent.method.after_step(latent.replay)
        else:
            metrics |= self._store(step)
        self._remember_order()
        metrics |= phase.learn(self._played_by_game, step)  # compares the search with a warm start
        if guide is not None:
            self._check_language(guide, step, has_learned=draw_examples is not None)
            metrics |= guide.take_metrics()
            metrics["sampled_tokens"] += metrics.get("train/llm_sampled_tokens", 0.0)
        return {**self.counters, **metrics}

    def _play(self, step: int) -> None:
        if self.guide is not None:
            self.guide.begin_collection()
        super().collect(step)
        if self.guide is not None:
            self.guide.end_collection(self._played)

    def _store(self, step: int) -> dict[str, float]:
        """Count and store the step's episodes, if it has played any; return their metrics."""
        if not self.played:
            return {}
        whole, metrics = self._count_collection(step)
        if self.guide is not None:
            self.counters["failed_priors"] += sum(episode.failed_priors for episode in whole)
        return metrics | self.latent.store(self._played_by_game)

    def _plan_examples(self, step: int, updates: int) -> Callable[[], list[Any]] | None:
        """Return a function that draws the language model's examples; None if it rests this step.

        Their advantages may come from the world model. With `phase=parallel` they are drawn now,
        before that changes. The function returns only once the language model is free to learn.
        """
        latent, guide = self.latent, self.guide
        if guide is None or (trainer := guide.trainer) is None or not updates:
            return None
        if not latent.method.can_teach(has_begun=guide.ruin_check.has_begun):
            return None
        if not guide.ruin_check.has_begun:
            self._wait_for_episodes()
            starts = {segment.observations[0] for segment in latent.replay.segments}
            guide.ruin_check.begin(partial(self._score_alone, guide), len(starts))
        view = ReplayView(latent.replay, latent.texts, newest=self.schedule.example_turns)
        rng = generator(self.settings.seed, "language", step)
        draw = partial(trainer.draw_examples, view, updates, latent.world, rng)
        early = draw() if self.schedule.is_parallel else None

        def draw_examples() -> list[Any]:
            if not trainer.learns_beside_search:
                self._wait_for_episodes()
            return draw() if early is None else early

        return draw_examples

    def _wait_for_episodes(self) -> None:
        """With `overlap`, wait until the other thread has played the step's episodes."""
        if self._background is not None:
            self._background.wait()

    def _remember_order(self) -> None:
        """Note the texts and proposals of whole steps: an interrupted one must not change them."""
        self.latent.remember_order(self.games)
        if self.guide is not None:
            self.guide.keep_proposals()

    def _check_language(self, guide: Guide, step: int, *, has_learned: bool) -> None:
        """Warn where training has harmed the language model, or has never reached it."""
        is_last = step == self.settings.steps or self.find_stop() is not None
        play = partial(self._score_alone, guide)
        guide.ruin_check.after_step(play, learned=has_learned, is_last=is_last)
        if is_last and not guide.ruin_check.has_begun:
            self.schedule.warn_untrained()

    def _score_alone(self, guide: Guide, episodes: int) -> list[float]:
        return [played.score for played in guide.play_alone(self.games, episodes)]

    def undo_step(self) -> bool:
        """Return whether the step failed before it changed anything."""
        return self._background is None and super().undo_step()

    @property
    def _learning_prior(self) -> LearningPrior:
        """The prior if it learns from episodes by itself, and else a stand-in that does nothing."""
        return learning_part(self.guide and self.guide.prior)

    @property
    def _warm_policy(self) -> WarmPolicy | None:
        return None if self.warm_start is None else self.warm_start.policy

    def _clear_caches(self) -> None:
        if self.guide is not None:
            self.guide.clear_caches()

    def _build_collecting_actor(self, env: str, **kwargs: Any) -> BaseActor:
        build = self._background.actor if self._background else self.latent.build_collecting_actor
        actor = build(env, prior=build_prior("both", self.guide, self._warm_policy), **kwargs)
        if self.guide is not None and (proposer := self.guide.build_collecting_proposer()):
            actor.proposer = proposer
        return actor

    def _build_actor(self, mode: Mode, texts: Texts, commands: Sequence[int]) -> BaseActor:
        return build_actor(
            mode,
            self.latent.method,
            self.latent.world.player,
            texts,
            commands=commands,
            slots=self.settings.slots,
            guide=self.guide,
            warm_policy=self._warm_policy,
        )

    def _build_search(self, game: Collector) -> BaseActor:
        """Build the actor that searches without exploring. It changes nothing that is saved."""
        texts = self.latent.texts.blank()
        commands = [texts.intern(self.latent.texts.string(number)) for number in game.commands]
        return self._build_actor("both", texts, commands)

    def _build_evaluated(self, mode: Mode, game: Collector) -> BaseActor:
        return self.phase.choose_player(self._build_actor(mode, self.latent.texts, game.commands))

    def evaluate(self) -> tuple[dict[str, float], float]:
        """Play held-out episodes; with a guide, also with each model alone."""
        settings = self.settings
        modes: list[Mode] = ["both"]
        if self.guide is not None:
            modes = ["wm", "llm"] if settings.root.mode == "off" else ["both", "wm", "llm"]
            if settings.improves:  # this search starts at its prior
                modes.remove("wm")
        result = evaluate(
            self.games, self._build_evaluated, modes, eval_metrics=settings.eval_metrics
        )
        self._remember_order()
        return result

    def play_held_out(self, numbers: Sequence[int]) -> list[Trajectory]:
        """Play held-out episodes of each game; the run's texts stay as they are."""
        played = []
        try:
            for game in self.games:
                actor = self.phase.choose_player(self._build_search(game))
                played += game.play_held_out(actor, numbers)
        finally:
            self._clear_caches()  # scores of other batches are rounded differently
        return played

    def play_model_alone(self, numbers: Sequence[int]) -> list[Trajectory]:
        """Play held-out episodes without the search, where that is to improve on the model."""
        if self.guide is None or not self.settings.improves:
            return []
        try:
            return self.guide.play_alone(self.games, numbers)
        finally:
            self._clear_caches()

    def has_frozen_model(self) -> bool:
        """Return whether neither the language model nor a head on it learns."""
        return self.guide is not None and self.guide.is_frozen

    def list_caveats(self) -> list[str]:
        """Say which parts of the agent do not play."""
        return super().list_caveats() or self.latent.method.list_caveats()

    def save(self, folder: Path) -> None:
        """Write the world model with its replay buffer, and the prior."""
        self.latent.save(folder, self.counters)
        self._record_turn_limit(self.settings, folder / "policy")
        for part in (self.warm_start, self._learning_prior, self.guide):
            if part is not None:
                part.save(folder)

    def _load(self, resumed: Path) -> None:
        self.latent.load(resumed, self.counters)
        self._learning_prior.load(resumed)
        if self.guide is not None:
            self.guide.load(resumed)

    def close(self) -> None:
        """End the environments, and the guide's engines and ranks."""
        self._opened.close()

    @staticmethod
    def check(settings: Any, *, plays: bool = True) -> None:
        """Raise where an environment, the device or a part from a user's file does not exist."""
        CollectingTrainer.check(settings, plays=plays)
        if settings.root_policy:
            load_root_class(settings.root_policy)
        if settings.reader not in READERS:
            load_encoder_class(settings.reader)
        # `device_names` starts CUDA, which must wait until a run on Ray knows its own GPU.
        known = ("auto", "cpu", "cuda") if torch.cuda.device_count() else ("auto", "cpu")
        if settings.device not in known and settings.device not in device_names():
            raise ConfigError(
                f"`device` is {settings.device}, and this machine has {', '.join(device_names())}. "
                "Set one of these; `pz-agents doctor gpu` says why a GPU is not seen"
            )

    @staticmethod
    def player(folder: Path, **kwargs: Any) -> Any:
        """Return the agent that plays what was learned, from a run's or a policy's folder."""
        return LatentAgent(folder=str(folder), **kwargs)
