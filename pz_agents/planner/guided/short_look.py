"""Decides what ``language.kind=auto`` means: a model's zero-shot scores, or the learned prior."""

import contextlib

import numpy as np
import torch

from pz_agents.acting.actor import PriorActor
from pz_agents.acting.collector import Collector
from pz_agents.acting.root_prior import RootPrior
from pz_agents.acting.settings import PlaySettings
from pz_agents.models import open_model
from pz_agents.models.size import count_parameters
from pz_agents.priors.encoder import has_weights
from pz_agents.priors.language import LanguageSettings, make_prior
from pz_agents.priors.settings import LEARNED
from pz_agents.training.progress import announce
from pz_agents.worldmodel.texts import Texts

_LARGE = 1e9
"""Models with so many weights keep their zero-shot scores."""

_SLOW_ON_CPU = 2e7
"""From so many weights on, scoring every turn on a CPU costs far more than the planner."""

_EPISODES = 32


def choose_kind(language: LanguageSettings, settings: PlaySettings) -> str:
    """Return ``own`` or ``learned``, and log why."""
    kind, reason = _look(language.model_copy(update={"kind": "own"}), settings)
    taken = "a learned prior on its frozen vectors" if kind == LEARNED else "its zero-shot scores"
    announce(f"{language.model} {reason}: taking {taken} (language.kind={kind})")
    return kind


def _look(language: LanguageSettings, settings: PlaySettings) -> tuple[str, str]:
    if not has_weights(language.model):
        return "own", "has no weights here"
    parameters = count_parameters(language.model)
    if parameters >= _LARGE:
        return "own", "is large"
    if parameters >= _SLOW_ON_CPU and not torch.cuda.is_available():
        return LEARNED, "is too slow to score every turn on a CPU"
    gains = _play(make_prior(open_model(language.model), language), settings) - _play(
        None, settings
    )
    if gains.mean() > 2 * gains.std() / len(gains) ** 0.5:
        return "own", f"is ahead of random play in {len(gains)} episodes"
    return LEARNED, f"is not clearly ahead of random play in {len(gains)} episodes"


def _play(prior: RootPrior | None, settings: PlaySettings) -> np.ndarray:
    """Return the rewards of the prior's favourites, or of random commands, in training tasks."""
    short = settings.model_copy(update={"episodes_per_step": _EPISODES, "turns_per_step": 0})
    actor = PriorActor(Texts(), short, short.slots, prior)
    game = Collector(short.env, 0, short, lambda **_: actor, ())
    with contextlib.closing(game):
        return np.array([episode.reward for episode in game.collect(0)])
