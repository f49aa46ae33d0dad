"""A run's ``Evaluation``, from its settings. Whatever plays as the run does begins with it."""

from collections.abc import Mapping
from typing import Any

from pz_agents.algorithms import TRAINERS
from pz_agents.policy_records.play import record_of_settings
from pz_agents.rollout.evaluation import Evaluation


def evaluation_of_settings(settings: Mapping[str, Any], **game: Any) -> Evaluation:
    """Return how a run plays its held-out episodes.

    Args:
        settings: as in ``config.json``, of any release.
        **game: ``env``, ``env_kwargs`` and ``turns``, where they are not the settings' own.
    """
    values = {
        "env": settings.get("env"),
        "env_kwargs": settings.get("env_kwargs"),
        "turns": settings.get("max_turns"),
        "agent_kwargs": settings.get("agent_kwargs"),
        "seed": settings.get("seed"),
    }
    if settings.get("algorithm") not in TRAINERS:
        record = record_of_settings(settings)
        values |= {
            "decoding": record.agent_kwargs(on_file=bool(record.files), evaluation=True),
            "reward_function": settings.get("reward_function") or settings.get("reward_model"),
        }
    values |= game
    return Evaluation(**{name: value for name, value in values.items() if value is not None})
