"""Ends a run whose prior keeps failing, since that is UniZero under another name."""

import logging
from collections.abc import Sequence

from pz_agents.acting.collector import Played, mean
from pz_agents.errors import ModelError
from pz_agents.priors.served import is_served
from pz_agents.priors.settings import LanguageSettings

MAX_FAILED_COLLECTIONS = 3

_WARNING_SHARE, _FAILED_SHARE = 0.5, 0.9

_logger = logging.getLogger(__name__)


class PriorFailures:
    """Counts the collections in a row in which the prior failed in nearly all turns."""

    def __init__(
        self, settings: LanguageSettings, limit: int | None = MAX_FAILED_COLLECTIONS
    ) -> None:
        self._settings, self._limit, self._streak, self._has_warned = settings, limit, 0, False

    def observe(self, episodes: Sequence[Played]) -> None:
        """Warn once where half of a collection's priors failed.

        Raises:
            ModelError: ``limit`` collections in a row failed.
        """
        asked = sum("llm_success" in turn.statistics for one in episodes for turn in one.choices)
        failed = sum(episode.failed_priors for episode in episodes)
        if asked:
            self._streak = self._streak + 1 if failed >= _FAILED_SHARE * asked else 0
        if failed <= _WARNING_SHARE * asked:
            return
        text = f"the prior of {self._settings.model} failed in {failed} of {asked} turns"
        advice = "The first warning about the prior names the cause"
        if self._settings.ranks:
            advice = "If it writes no ranked list, raise language.max_new_tokens, or take a larger "
            advice += "model" if is_served(self._settings.model) else "model or language.kind=score"
        elif any("llm_sampled" in episode.statistics for episode in episodes):
            cut = mean([episode.statistics.get("llm_cut", 0.0) for episode in episodes])
            advice = (
                f"No sample had a command there, and {cut:.0%} of all were cut. Raise "
                "language.max_new_tokens, or take a larger model"
            )
        if self._limit is not None and self._streak >= self._limit:
            raise ModelError(f"{text}, in {self._streak} collections in a row. {advice}")
        if not self._has_warned:
            self._has_warned = True
            _logger.warning("%s, where the world model searched alone. %s", text, advice)
