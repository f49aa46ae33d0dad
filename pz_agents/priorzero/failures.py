"""Warns of a prior that keeps failing, which makes a run UniZero under another name."""

import logging
from collections.abc import Sequence

from pz_agents.acting.collector import Played, mean
from pz_agents.errors import ModelError
from pz_agents.priorzero.served import is_served
from pz_agents.priorzero.settings import GuidedSettings

_WARNING_SHARE, _FAILED_SHARE = 0.5, 0.9

_logger = logging.getLogger(__name__)


class PriorFailures:
    """Counts the collections in a row in which the prior failed in nearly all turns."""

    def __init__(self, settings: GuidedSettings) -> None:
        self._settings, self._streak, self._has_warned = settings, 0, False

    def observe(self, episodes: Sequence[Played]) -> None:
        """Warn once where half of a collection's priors failed.

        Raises:
            ModelError: `max_failed_collections` in a row failed.
        """
        asked = sum("llm_success" in turn.statistics for one in episodes for turn in one.choices)
        failed = sum(episode.failed_priors for episode in episodes)
        self._streak = self._streak + 1 if failed >= _FAILED_SHARE * asked > 0 else 0
        if failed <= _WARNING_SHARE * asked:
            return
        settings = self._settings
        text = f"the prior of {settings.guide.model} failed in {failed} of {asked} turns"
        advice = "The first warning about the prior names the cause"
        if settings.guide.ranks:
            advice = "If it writes no ranked list, raise language.max_new_tokens, or take a larger "
            advice += "model" if is_served(settings.guide.model) else "model or language.kind=score"
        elif any("llm_sampled" in episode.statistics for episode in episodes):
            cut = mean([episode.statistics.get("llm_cut", 0.0) for episode in episodes])
            advice = (
                f"No sample had a command there, and {cut:.0%} of all were cut. Raise "
                "language.max_new_tokens, or take a larger model"
            )
        limit = settings.max_failed_collections
        if limit is not None and self._streak >= limit:
            raise ModelError(f"{text}, in {self._streak} collections in a row. {advice}")
        if limit is None:
            advice += ". To end such a run, set max_failed_collections=3"
        if not self._has_warned:
            self._has_warned = True
            _logger.warning("%s, where the world model searched alone. %s", text, advice)
