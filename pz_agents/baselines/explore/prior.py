"""PriorZero's prior as the explorer's adviser; it goes on learning from what the explorer finds."""

from collections.abc import Sequence

import numpy as np

from pz_agents.acting.root_prior import PriorInput
from pz_agents.errors import AgentError
from pz_agents.models import open_model
from pz_agents.models.transformers import TransformersModel
from pz_agents.priors.language import Decision, LanguagePrior, LanguageSettings
from pz_agents.priors.training.loss import LanguageLearner
from pz_agents.priors.training.settings import LanguageLearnerSettings
from pz_agents.search.mcts import softmax

_BATCH = 8
"""Finds for one update."""
_RATE = 1e-4


class Adviser:
    """A language model that scores commands, and imitates those that led to something new.

    Args:
        model: ``tiny``, ``smollm2``, a folder, a name of the hub. It is loaded for this adviser
            alone, and its files stay as they are.

    Raises:
        AgentError: the model is behind a server, and so cannot learn.
    """

    def __init__(self, model: str) -> None:
        loaded = open_model(model)
        if not isinstance(loaded, TransformersModel):
            raise AgentError(f"explore teaches its prior, and cannot teach {model}; give a folder")
        self._prior = LanguagePrior(loaded, LanguageSettings(model=model))
        imitation = LanguageLearnerSettings(
            sft_weight=1.0,
            rft_weight=0.0,
            kl=0.0,
            learning_rate=_RATE,
            microbatch=1,
            accumulate=_BATCH,
        )
        self._learner = LanguageLearner(loaded, imitation, seed=0)
        self._finds: list[Decision] = []

    def advise(self, observation: str, commands: Sequence[str]) -> list[float]:
        """Return each command's probability; all alike where the model fails (it is logged)."""
        (prior_output,) = self._prior.score_actions([PriorInput(observation, "", tuple(commands))])
        scores = np.zeros(len(commands)) if prior_output.scores is None else prior_output.scores
        return [float(share) for share in softmax(scores)]

    def teach(self, observation: str, commands: Sequence[str], found: str) -> None:
        """Learn that of these commands ``found`` led to something new."""
        (prior_output,) = self._prior.score_actions([PriorInput(observation, "", tuple(commands))])
        if prior_output.scores is not None:
            played = commands.index(found)
            target = np.eye(len(commands))[played]
            self._finds.append(
                self._prior.decision(prior_output.prefix_ids, commands, target, played, 0.0)
            )
        if len(self._finds) == _BATCH:
            self._learner.learn(self._finds)
            self._finds = []
