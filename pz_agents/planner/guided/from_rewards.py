"""The agent of PriorZero from rewards: the world model of text, with the warm start as its prior.

The warm start counts as a language model's zero-shot scores do in ``on_planner.py``.
"""

from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np

from pz_agents.acting.actor import Choice, Position
from pz_agents.acting.choice_notes import WARM_START_NOTE, describe_parts
from pz_agents.acting.root_prior import ActionScores
from pz_agents.planner.guided.actor import GuidedPlannerActor, GuidedPlannerAgent
from pz_agents.planner.guided.settings import GuidedPlannerSettings
from pz_agents.planner.policy import Policy
from pz_agents.planner.warm_start.actor import WarmActor, WarmPrior, warn_of_mode
from pz_agents.planner.warm_start.policy import WarmPolicy


class NotingActor(GuidedPlannerActor):
    """Also notes the warm start's probabilities for a replay, even where its weight is 0."""

    def __init__(self, *args: Any, warm_policy: WarmPolicy, slots: int) -> None:
        super().__init__(*args, slots=slots, explore=False, prior=WarmPrior(warm_policy))
        self._noted_prior = WarmPrior(warm_policy)

    def choose(
        self, positions: Sequence[Position], rngs: Sequence[np.random.Generator]
    ) -> list[Choice]:
        """Search from all positions at once."""
        return list(map(self._add_note, positions, super().choose(positions, rngs)))

    def _add_note(self, position: Position, choice: Choice) -> Choice:
        state = position.prior_input
        probs = {WARM_START_NOTE: self._noted_prior.predict(state)}
        shown = [n for n, name in enumerate(state.commands) if name in choice.notes["values"]]
        note = describe_parts(state, ActionScores(), probs, shown)
        return replace(choice, notes={**choice.notes, **note})


class WarmPlannerAgent(GuidedPlannerAgent):
    """Plays such a run. It takes the arguments of ``GuidedPlannerAgent`` and ``PriorZeroAgent``.

    The search plays even if it has not beaten the warm start where an argument asks for one: its
    kind, its size, a ``prior_weight``, or ``mode=wm``, which is the weight 0.
    """

    def __init__(self, **kwargs: Any) -> None:
        self._must_search = (
            kwargs.get("search") not in (None, "none")
            or kwargs.get("simulations") not in (None, 1)
            or kwargs.get("expansions") is not None
            or kwargs.get("prior_weight") is not None
            or kwargs.get("mode") == "wm"
        )
        super().__init__(**kwargs)

    def _load_prior(self, stored: GuidedPlannerSettings, place: Path, state: Any) -> None:
        self._warm_policy = WarmPolicy.load(place)
        if stored.language is None:
            warn_of_mode(self._mode)

    def _new_actor(self, policy: Policy, settings: Any, slots: int) -> Any:
        if self._mode != "both" or (self._warm_policy.plays_alone and not self._must_search):
            return WarmActor(self._warm_policy, self._texts, settings, slots)
        parts = policy, self._texts, settings, self._weights
        return NotingActor(*parts, warm_policy=self._warm_policy, slots=slots)
