"""Decides which of PriorZero's two models learns in a step, and how many updates each takes."""

import logging
import math

from pz_agents.priorzero.settings import GuidedSettings
from pz_agents.unizero.schedule import Schedule, Updates, round_updates

_ROUNDING = 1e-6
"""Tolerance for rounding errors, in rollouts."""

_FORECAST_STEPS = 20_000

_logger = logging.getLogger(__name__)


class PriorZeroSchedule(Schedule):
    """The schedule of a world model and a language model, in the order that `phase` names.

    Attributes:
        llm_owed: updates by which the language model is behind its share. Counted only where it
            takes several at once (the rollouts of ``priorzero-ppo``), so that over many steps the
            share is what was asked for.
        llm_stretch: the language model's updates in this phase of ``alternating_online``.
    """

    _STORED = (*Schedule._STORED, "llm_owed", "llm_stretch")

    _settings: GuidedSettings

    def __init__(self, settings: GuidedSettings) -> None:
        super().__init__(settings, overlaps=settings.overlap)
        self.is_parallel = settings.phase == "parallel"
        self.llm_owed, self.llm_stretch = 0.0, 0
        # The language model's updates for each of the world model's.
        self._odds = (1 - settings.wm_llm_ratio) / settings.wm_llm_ratio
        self._at_once = settings.updates_per_rollout
        self._per_phase = round_updates(settings.phase_updates * self._odds)
        self._is_online = settings.trains_language and settings.phase == "alternating_online"

    @property
    def collects(self) -> bool:
        """Whether the next step plays; otherwise it is the language model's alone."""
        settings = self._settings
        if not settings.trains_language or settings.phase != "alternating":
            return True
        if self.stretch < settings.phase_updates:
            return True
        return self._at_once > 0 and self._whole_rollouts(self.llm_owed) == 0

    @property
    def example_turns(self) -> int:
        """The newest turns from which the language model's examples are drawn; 0: all."""
        settings = self._settings
        is_on_policy = settings.tasks or settings.improves or self._is_online
        return self.llm_turns if is_on_policy else 0

    def warn_untrained(self) -> None:
        """Warn at the end of a run whose language model never learned, if it was meant to."""
        settings = self._settings
        if settings.trains_language:
            waits = " It waits until the search plays clearly better." if settings.tasks else ""
            more = advise_more_updates(settings)
            _logger.warning("the language model was not trained.%s %s", waits, more)

    def due(self, step: int) -> Updates:
        """Return the updates of ``step``, whose turns are counted already.

        A model is due every `wm_every` or `llm_every` steps. It then learns at least once if there
        are turns to learn from. A language model that takes several updates at once waits until it
        is behind by so many.
        """
        settings, world = self._settings, super().due(step).world
        if not settings.trains_language:
            return Updates(world, 0)
        if self._is_online:
            if self.stretch < settings.phase_updates:
                return Updates(world, 0)
            size = self._at_once or 1
            left = math.ceil((self._per_phase - self.llm_stretch) / size)
            return Updates(0, size * min(self.llm_turns // settings.turns_per_update, left))
        if not self.collects:
            if self._at_once:
                return Updates(0, self._whole_rollouts(self.llm_owed))
            return Updates(0, self._per_phase)
        if settings.phase == "alternating" or step % settings.llm_every:
            return Updates(world, 0)
        if self._at_once:
            return Updates(world, self._whole_rollouts(self.llm_owed + self._odds * world))
        language = self._world_updates(self.llm_turns, settings.llm_every) * self._odds
        return Updates(world, round_updates(language))

    def record(self, done: Updates) -> None:
        """Count updates that were taken."""
        if self._is_online:
            self._record_online(done)
        elif self.collects:
            super().record(done)
        else:
            self.stretch = self.llm_turns = 0
        if self._at_once:
            self.llm_owed = self.llm_owed + self._odds * done.world - done.language

    def _record_online(self, done: Updates) -> None:
        """Count updates; a turn is owed only to the model in whose phase it was played."""
        if self.stretch < self._settings.phase_updates:
            self.llm_turns = 0
        else:
            self.wm_turns = 0
        super().record(done)
        self.llm_stretch += done.language
        if self.llm_stretch >= self._per_phase:
            self.stretch = self.llm_stretch = 0

    def _whole_rollouts(self, updates: float) -> int:
        """Return as many of ``updates`` as make up whole rollouts."""
        return self._at_once * max(math.floor(updates / self._at_once + _ROUNDING), 0)


def _describe_other_kind(settings: GuidedSettings) -> str:
    """Return how a chat API is asked, if that is not as the settings have it."""
    asked = settings.prior_settings
    if not asked.ranks or asked == settings.language:
        return ""
    return (
        f". A chat API cannot score, so it gets language.kind={asked.kind} and "
        f"language.max_new_tokens={asked.max_new_tokens}"
    )


def plan_updates(settings: GuidedSettings) -> list[Updates]:
    """Return the updates of each step, if every episode reaches its turn limit."""
    turns = settings.turns_per_step or settings.episodes_per_step * settings.max_turns
    turns *= len(settings.games)
    schedule, collections, updates = PriorZeroSchedule(settings), 0, []
    for step in range(1, min(settings.steps, _FORECAST_STEPS) + 1):
        if schedule.collects:
            collections += 1
            schedule.add_turns(turns * (collections > settings.off_policy))
        updates.append(schedule.due(step))
        schedule.record(updates[-1])
        if collections * turns >= settings.max_env_steps > 0:
            break
    return updates


def forecast_updates(settings: GuidedSettings) -> str:
    """Return how often each model will be trained, and what an improved root's values read."""
    text = _describe_updates(settings, plan_updates(settings))
    return (
        f"{text}. Values are learned on {settings.encoder.describe()}"
        if settings.improves
        else text
    )


def _describe_updates(settings: GuidedSettings, updates: list[Updates]) -> str:
    world, language = map(sum, zip(*updates, strict=True))
    if settings.exploring:
        further = settings.exploring.new_best_updates + settings.exploring.fit_updates
        world += further * sum(due.world > 0 for due in updates)
    steps = "1 step" if len(updates) == 1 else f"{len(updates):,} steps"
    text = f"in {steps} the world model takes up to {world:,} updates, and the "
    if not settings.trains_language:
        return f"{text}language model is frozen{_describe_other_kind(settings)}"
    if not language:
        return f"{text}language model is never trained. {advise_more_updates(settings)}"
    first = next(step for step, due in enumerate(updates, 1) if due.language)
    text += f"language model up to {language:,}, from step {first} on"
    return text if settings.turns_per_step else f"{text}. Episodes that end early mean fewer"


def advise_more_updates(settings: GuidedSettings) -> str:
    """Return what to change where the language model's turn never comes."""
    alternates = settings.phase.startswith("alternating")
    names = "`phase_updates`" if alternates else "`llm_every` or `wm_llm_ratio`"
    return f"Train for more steps, or lower {names}"
