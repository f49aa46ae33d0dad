"""Builds the planner's actors, for the trainer and for the agent of a stored run."""

from typing import Any

from pz_agents.acting.actor import BaseActor, PriorActor
from pz_agents.acting.root_prior import RootPrior
from pz_agents.planner.actor import PlannerActor
from pz_agents.planner.guided.actor import GuidedPlannerActor, LearnedPriorActor, NotingActor
from pz_agents.planner.guided.learned_prior import as_text_prior
from pz_agents.planner.guided.weights import PriorWeights
from pz_agents.planner.policy import Policy
from pz_agents.planner.warm_start.actor import WarmActor, WarmPrior
from pz_agents.worldmodel.texts import Texts


def build_search(
    policy: Policy,
    texts: Texts,
    settings: Any,
    prior: RootPrior | None,
    weights: PriorWeights | None,
    *,
    slots: int,
    explore: bool = False,
) -> PlannerActor:
    """Build the actor that searches with ``policy``, and adds the scores of ``prior``.

    ``weights`` say how much these count. They are None in a run without any prior.
    """
    if weights is None:
        return PlannerActor(policy, texts, settings, slots=slots, explore=explore)
    parts = policy, texts, settings, weights
    if learned := as_text_prior(prior):
        return LearnedPriorActor(*parts, slots=slots, explore=explore, learned=learned)
    if isinstance(prior, WarmPrior) and not explore:
        return NotingActor(*parts, warm_policy=prior.policy, slots=slots)
    return GuidedPlannerActor(*parts, slots=slots, explore=explore, prior=prior)


def build_lone_prior(
    policy: Policy, texts: Texts, settings: Any, prior: RootPrior, *, slots: int
) -> BaseActor:
    """Build the actor that plays the command which ``prior`` scores highest."""
    if isinstance(prior, WarmPrior):
        return WarmActor(prior.policy, texts, settings, slots)
    if learned := as_text_prior(prior):  # it reads the planner's states
        parts = policy, texts, settings, PriorWeights((1.0,))
        return LearnedPriorActor(*parts, slots=slots, explore=False, learned=learned, alone=True)
    return PriorActor(texts, settings, slots, prior)
