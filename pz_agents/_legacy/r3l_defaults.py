"""R3L's defaults in releases 85e0d64 and bd5dc47, which `options.defaults=legacy` names.

Those releases put guidance into the first system message. `r3l` also took the weight of meta rows
and the temperature of reflections from a draft of the paper. Their runs resume with these values,
and their benchmark cells keep their ids under them.

Up to release 0.5.0 `r3l` believed a report's outcome. Its runs resume with `outcome=report`, and
its cells keep their ids under it.

`distill` had only the loss `divergence=sampled` up to release 0.4.0. Its runs resume with that
loss, and its cells keep their ids under it.
"""

from __future__ import annotations

import inspect
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from pz_envs.errors import PzError

_GUIDANCE = {"guidance": "system"}
_OUTCOME = {"outcome": "report"}

_LEGACY: Mapping[str, Mapping[str, Any]] = {
    "r3l": {**_GUIDANCE, "meta_weight": 0.1, "reflection_temperature": 0.7},
    "r3l-trinity-fork": _GUIDANCE,
    "r3l-trinity-release": _GUIDANCE,
}
"""By algorithm, the earlier defaults of the options whose defaults have changed."""


def fill_legacy_defaults(algorithm: str, options: Mapping[str, Any]) -> dict[str, Any]:
    """Return the options that a user gave, over the earlier defaults if they name those."""
    is_named = options.get("defaults") == "legacy"
    is_known = algorithm in _LEGACY
    return {**_LEGACY[algorithm], **_OUTCOME, **options} if is_named and is_known else dict(options)


def keep_stored_defaults(saved: Mapping[str, Any], options: Mapping[str, Any]) -> dict[str, Any]:
    """Return ``options`` with the defaults that a run began with; ``saved`` is its config.json."""
    stored = saved.get("options") or {}
    if "teacher_model" in stored and "divergence" not in stored and _default(saved, "divergence"):
        return {"divergence": "sampled", **options}
    is_legacy = saved.get("algorithm") in _LEGACY and stored.get("defaults", "legacy") == "legacy"
    if is_legacy:
        return {"defaults": "legacy", **options}
    believed = "reflection_tokens" in stored and stored.get("outcome", "report") == "report"
    has_changed = believed and _default(saved, "outcome") == "game"
    return {**_OUTCOME, **options} if has_changed else dict(options)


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


def _default(saved: Mapping[str, Any], name: str) -> Any:
    """Return today's default of an option of a stored run's algorithm; None if it has none."""
    from pz_agents.algorithms import load_algorithm

    with suppress(PzError):
        return getattr(load_algorithm(str(saved.get("algorithm"))).defaults, name, None)
    return None


def options_for_id(algorithm: str, options: Mapping[str, Any], max_turns: int) -> dict[str, Any]:
    """Return a user's options as a cell's id has them: as changes to the earlier defaults."""
    if algorithm == "distill" and options.get("divergence") != "reverse":
        # The exact loss is marked as a correction; see ``pz_bench.cell.changes``.
        return {name: value for name, value in options.items() if name != "divergence"}
    if algorithm not in _LEGACY:
        return dict(options)
    values = dict(options)
    if values.pop("defaults", None) != "legacy":
        from pz_agents.algorithms import load_algorithm

        changed = set(_LEGACY[algorithm])
        if values.get("reflector") == "expert":
            changed.discard("reflection_temperature")
        if "meta" in values:  # it decides the weight where none is given
            changed.discard("meta_weight")
        values = load_algorithm(algorithm).defaults.model_dump(include=changed) | values
    # In an episode of one turn every pivot is 0.
    if values.get("guidance") == "system" or max_turns == 1:
        values.pop("guidance", None)
    if values.get("report") == "auto":
        del values["report"]
    if values.get("outcome") == "report":  # `game` as a default is marked as a correction
        del values["outcome"]
    return values
