"""Builds the actors of held-out episodes, for the trainer and for the agent of a stored run.

    mode   who chooses the command
    both   the search, with the prior at its root if the run has one
    wm     the search, without the prior
    llm    the prior, without a search

A language model that proposes commands does so in every mode.
"""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from pz_agents.acting.actor import BaseActor, Mode
from pz_agents.unizero.base_method import LatentMethod
from pz_agents.unizero.warm_start import WarmPolicy, WarmPrior
from pz_agents.worldmodel.network import WorldModel
from pz_agents.worldmodel.texts import Texts

if TYPE_CHECKING:
    from pz_agents.acting.root_prior import RootPrior
    from pz_agents.priors.guide import Guide


def build_prior(
    mode: Mode, guide: Guide | None, warm_policy: WarmPolicy | None
) -> RootPrior | None:
    """Build the prior of an actor that plays in ``mode``; None if it asks none."""
    if warm_policy is not None and mode != "wm":
        return WarmPrior(warm_policy)
    return None if guide is None else guide.build_prior(mode)


def build_actor(
    mode: Mode,
    method: LatentMethod,
    model: WorldModel,
    texts: Texts,
    *,
    commands: Sequence[int],
    slots: int,
    guide: Guide | None,
    warm_policy: WarmPolicy | None,
) -> BaseActor:
    """Build the actor that plays in ``mode``, and does not explore.

    ``commands`` are those that a search may offer below its root, by their numbers in ``texts``.
    """
    actor = method.actor(
        model,
        texts,
        slots=slots,
        explore=False,
        commands=commands,
        prior=build_prior(mode, guide, warm_policy),
        alone=mode == "llm",
    )
    if guide is not None:
        actor.proposer = guide.build_proposer(mode)
    return actor
