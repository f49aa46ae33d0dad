"""Up to release 0.4.0, `distill` had only the loss `divergence=sampled`."""

from __future__ import annotations

import inspect
from typing import Any


def keep_sampled_divergence(defaults: Any) -> Any:
    """Return the defaults of a user's algorithm; one built on `distill` keeps the sampled loss.

    The exact losses leave the advantages at 0, so a loss of the user's would learn nothing.
    """
    owners = (
        kind for kind in type(defaults).__mro__ if "divergence" in inspect.get_annotations(kind)
    )
    is_inherited = next(owners, object).__module__ == "pz_agents.algorithms.distill"
    if not is_inherited or "divergence" in defaults.model_fields_set:
        return defaults
    return defaults.model_copy(update={"divergence": "sampled"})
