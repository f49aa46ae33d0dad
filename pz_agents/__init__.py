"""Agents for text environments: language models, rollouts, algorithms, trainers, and an SDK."""

from pz_agents import _legacy

_legacy.forward_old_names(__name__)
