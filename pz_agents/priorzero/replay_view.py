"""Shows the replay's turns as the language model saw them.

A turn becomes a ``Decision`` when it is drawn. Its prompt is written again from the segment's
texts, unless the model reasoned before the turn; then the sampled ids are used.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import cycle, islice

import numpy as np

from pz_agents._legacy.priorzero import observation_of_state
from pz_agents.acting.root_prior import PriorInput
from pz_agents.errors import ModelError
from pz_agents.priorzero.advantages import estimate_advantages
from pz_agents.priorzero.prior import Decision, LanguagePrior
from pz_agents.search.tree import Floats
from pz_agents.worldmodel.learner import WorldModelLearner
from pz_agents.worldmodel.replay import Replay, Segment
from pz_agents.worldmodel.texts import Texts


class ReplayView:
    """A replay's turns as a language model sees them; its segments have an ``Origin``.

    With ``read_instruction`` the states' texts begin with the instruction. ``newest`` limits draws
    to so many of the latest turns; 0: all can be drawn.
    """

    def __init__(
        self, replay: Replay, texts: Texts, *, read_instruction: bool, newest: int = 0
    ) -> None:
        self._newest = newest
        self._replay, self._texts, self._read_instruction = replay, texts, read_instruction

    def draw(self, count: int, random: np.random.Generator) -> list[tuple[Segment, int]]:
        """Return drawn turns, each with its segment and at most once if there are enough."""
        total, segments = len(self._replay), self._replay.segments
        if not total:
            return []
        pool = min(self._newest or total, total)
        chosen = total - pool + random.choice(pool, size=count, replace=count > pool)
        return [(segments[owner], turn) for owner, turn in self._replay.locate(chosen)]

    def draw_episodes(self, count: int, random: np.random.Generator) -> list[tuple[Segment, int]]:
        """Return ``count`` turns of drawn episodes, in their order; the last episode is cut."""
        total, segments = len(self._replay), self._replay.segments
        if not total:
            return []
        [(first, _)] = self._replay.locate(np.array([total - min(self._newest or total, total)]))
        order = first + random.permutation(len(segments) - first)
        turns = ((segments[n], turn) for n in order for turn in range(len(segments[n].actions)))
        return list(islice(cycle(turns), count))

    def decisions(
        self,
        drawn: Sequence[tuple[Segment, int]],
        prior: LanguagePrior,
        world: WorldModelLearner | None,
    ) -> list[Decision]:
        """Return drawn turns as the language learner takes them; what fits no prompt is left out.

        Their advantages are the world model's or, where there is none, the rewards.
        """
        advantages: dict[Segment, Floats] = {}
        decisions = []
        for segment, turn in drawn:
            if segment not in advantages:
                advantages[segment] = (
                    np.array(segment.rewards)
                    if world is None
                    else estimate_advantages(world, segment, self._texts)
                )
            moment = self.moment(segment, turn, prior.settings.history)
            prefix = segment.origin.prefixes[turn] if segment.origin.prefixes else None
            try:
                decision = prior.decision(
                    prior.prefix(moment) if prefix is None else prefix,
                    prior.replies(moment),
                    segment.visits[turn],
                    segment.lists[turn].index(segment.actions[turn]),
                    float(advantages[segment][turn]),
                )
                thinks = prior.settings.reasoning
                decisions.append(prior._mark_thought(decision, moment) if thinks else decision)
            except ModelError:
                # No prompt fits, which was counted when the turn was played.
                continue
        return decisions

    def moment(self, segment: Segment, turn: int, history: int) -> PriorInput:
        """Return a turn as a language model sees it, with up to ``history`` past turns."""
        shown = range(max(turn - history, 0), turn)
        return PriorInput(
            self._observation(segment, turn),
            segment.origin.instruction,
            self.strings(segment.lists[turn]),
            tuple(
                (
                    self._observation(segment, past),
                    self._texts.string(segment.actions[past]),
                    segment.rewards[past],
                )
                for past in shown
            ),
            turn=turn,
            past_lists=tuple(self.strings(segment.lists[past]) for past in shown),
            game=segment.origin.game,
        )

    def strings(self, numbers: Sequence[int]) -> tuple[str, ...]:
        """Return the texts of these numbers."""
        return tuple(map(self._texts.string, numbers))

    def _observation(self, segment: Segment, turn: int) -> str:
        """Return what the environment said before a turn."""
        if segment.origin.observations:
            return str(segment.origin.observations[turn])
        return observation_of_state(
            self._texts.string(segment.observations[turn]),
            self.strings(segment.lists[turn]),
            segment.origin.instruction if self._read_instruction else None,
        )
