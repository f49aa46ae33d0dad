"""Shows the replay's turns as the language model saw them."""

from collections.abc import Sequence
from functools import cached_property
from itertools import cycle, islice

import numpy as np

from pz_agents.acting.root_prior import PriorInput
from pz_agents.worldmodel.replay import Replay, Segment
from pz_agents.worldmodel.texts import Texts


class ReplayView:
    """A replay's turns as a language model sees them; its segments have an ``Origin``.

    ``newest`` limits draws to so many of the latest turns; 0: all can be drawn.
    """

    def __init__(self, replay: Replay, texts: Texts, *, newest: int = 0) -> None:
        self._newest = newest
        self._replay, self.texts = replay, texts

    def draw(self, count: int, random: np.random.Generator) -> list[tuple[Segment, int]]:
        """Return drawn turns, each with its segment and at most once if there are enough."""
        total, segments = len(self._replay), self._replay.segments
        if not total:
            return []
        pool = min(self._newest or total, total)
        chosen = total - pool + random.choice(pool, size=count, replace=count > pool)
        return [(segments[owner], turn) for owner, turn in self._replay.locate(chosen)]

    def episodes(self) -> list[Segment]:
        """Return the episodes that can be drawn, oldest first."""
        total = len(self._replay)
        if not total:
            return []
        [(first, _)] = self._replay.locate(np.array([total - min(self._newest or total, total)]))
        return list(self._replay.segments)[first:]

    def draw_episodes(self, count: int, random: np.random.Generator) -> list[tuple[Segment, int]]:
        """Return ``count`` turns of drawn episodes, in their order; the last episode is cut."""
        segments = self.episodes()
        order = random.permutation(len(segments))
        turns = ((segments[n], turn) for n in order for turn in range(len(segments[n].actions)))
        return list(islice(cycle(turns), count))

    @cached_property
    def best_returns(self) -> dict[str, float]:
        """The highest return of a stored episode, by its game's id."""
        returns = sorted((sum(one.rewards), one.origin.env) for one in self._replay.segments)
        return {env: total for total, env in returns}

    def prior_input(self, segment: Segment, turn: int, history: int) -> PriorInput:
        """Return a turn as a language model sees it, with up to ``history`` past turns."""
        shown = range(max(turn - history, 0), turn)
        return PriorInput(
            segment.origin.observations[turn],
            segment.origin.instruction,
            self._listed(segment, turn),
            tuple(
                (
                    segment.origin.observations[past],
                    self.texts.string(segment.actions[past]),
                    segment.rewards[past],
                )
                for past in shown
            ),
            turn=turn,
            past_lists=tuple(self._listed(segment, past) for past in shown),
            game=segment.origin.game,
        )

    def strings(self, numbers: Sequence[int]) -> tuple[str, ...]:
        """Return the texts of these numbers."""
        return tuple(map(self.texts.string, numbers))

    def _listed(self, segment: Segment, turn: int) -> tuple[str, ...]:
        """Return the commands that the model was shown: none where it sampled them."""
        is_sampled = segment.search_at(turn).is_sampled.any()
        return () if is_sampled else self.strings(segment.lists[turn])
