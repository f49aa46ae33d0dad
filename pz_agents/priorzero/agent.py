"""The agent that plays with the world model and the language model of a PriorZero run."""

from __future__ import annotations

from pathlib import Path

from pz_agents.acting.root_prior import RootPrior
from pz_agents.latent.agent import TrainedAgent
from pz_agents.latent.settings import LatentSettings
from pz_agents.models import load_model
from pz_agents.priorzero.learned_prior import LearnedPrior
from pz_agents.priorzero.model_files import trained_model
from pz_agents.priorzero.settings import GuidedSettings


class PriorZeroAgent(TrainedAgent):
    """Plays what a run learned: by the world model, by the language model, or by both.

    The arguments are ``folder``, ``mode``, ``simulations`` and ``slots``; see ``TrainedAgent``.
    """

    def _load_prior(self, settings: LatentSettings, policy: Path, mode: str) -> RootPrior | None:
        if not isinstance(settings, GuidedSettings) or settings.language is None:
            return None
        if mode == "wm" or (mode == "both" and settings.root.mode == "off"):
            return None
        if settings.language.is_learned:
            learned = LearnedPrior(settings.language)
            learned.load_policy(policy)
            return learned
        trained = None if mode == "both" and settings.has_frozen_copy else trained_model(policy)
        return settings.prior(load_model(str(trained or settings.language.model)))
