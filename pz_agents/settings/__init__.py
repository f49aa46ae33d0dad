"""Resolves the settings of a run, for the command line, Python and a matrix alike.

Sources are laid over each other, and later ones win: the presets, a stored run or the run in
``--from``, and what the user gave. The rules in ``rules/`` then fill in what is still missing. No
rule can ask who set a value, so typing a value that pz chose changes nothing. What is left has the
method's default (``tables/``) or its field's. The settings classes only validate the result.
"""

from collections.abc import Mapping
from pathlib import Path
from typing import Any

from pz_agents.config.origins import USER, Source
from pz_agents.policy_records.play import PlayRecord
from pz_agents.settings.draft import Draft
from pz_agents.settings.method import choose_method
from pz_agents.settings.presets import list_presets
from pz_agents.settings.rules import list_rules
from pz_agents.settings.sources import name_objects, read_start


def resolve(
    given: Mapping[str, Any],
    source: str = "settings",
    *,
    from_run: Path | None = None,
    record: PlayRecord | None = None,
) -> Any:
    """Return the settings of a new run, of the class that its method has.

    Args:
        given: all that the user set: a file's values, and the flags over them.
        source: names ``given`` in errors.
        from_run: a finished run whose policy this one begins with.
        record: in a matrix, how the starting model plays. A matrix chooses the tasks itself.

    Raises:
        ConfigError: a setting does not exist or has a wrong value, or there is no environment.
    """
    kind, given, selection = choose_method(name_objects(given), from_run)
    presets = list_presets(given, kind.own_algorithm or given["algorithm"])
    start = read_start(from_run, given, kind) if from_run else ()
    run = Draft(kind, (*presets, *start, Source(USER, given), *selection), record)
    try:
        for rule in list_rules(run):
            run.apply(rule)
    except TypeError, ValueError, LookupError, AttributeError:
        run.with_values(steps=1).validate(source)  # names a setting whose wrong type is the cause
        raise
    return run.validate(source)
