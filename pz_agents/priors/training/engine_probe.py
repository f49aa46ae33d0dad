"""Checks that a prior's engines have taken up the learner's weights.

The rows of PriorZero hold no log-probs of an engine, so an update cannot notice a mismatch.
Instead, the learner and each engine score the end of one recent decision.
"""

import numpy as np

from pz_agents.learner.engine_gap import check_sampler
from pz_agents.models._scoring import score_batch
from pz_agents.models.protocol import LanguageModel
from pz_agents.priors.training.loss import LanguageLearner
from pz_agents.priors.training.rows import plain_row
from pz_agents.types import Ids

_READ_TOKENS, _SCORED_TOKENS = 256, 8


class EngineProbe:
    """The learner's log-probs of the last tokens of ``ids``, to compare with those of ``engines``.

    Make it before the weights are published: an engine on the learner's GPU is still asleep then.
    """

    def __init__(self, learner: LanguageLearner, ids: Ids, engines: int) -> None:
        self._settings = learner.settings
        # Different prompts go to different engines. None begins as a game's does, so what an
        # engine caches of them changes no later score.
        ids = np.tile(ids, 1 + (_SCORED_TOKENS + engines) // len(ids))[-_READ_TOKENS - engines :]
        self._rows = [
            plain_row(ids[start:], len(ids) - start - _SCORED_TOKENS)
            for start in range(1, engines + 1)
        ]
        self._expected = [values[-_SCORED_TOKENS:] for values in learner.per_token(self._rows)]

    def check(self, engines: LanguageModel) -> float:
        """Return the mean absolute gap in nats, of the engine that is farthest from the learner.

        Raises:
            EngineFailureError: the gap is too large to be rounding.
        """
        asked = [(row.ids[: row.prompt_length], [row.ids[row.mask]]) for row in self._rows]
        pairs = zip(score_batch(engines, asked), self._expected, strict=True)
        gap = max(float(np.abs(scored - expected).mean()) for (scored,), expected in pairs)
        # An absolute gap is far above a KL, so it has the wide limit.
        check_sampler(self._settings, gap, _SCORED_TOKENS, is_exact=False, is_expected=True)
        return gap
