"""Text environments of LLM-agent research behind Gymnasium; importing registers ``pz/...`` ids.

``gymnasium.make("pz/Zork1-v0")`` works once this package is imported, and
``gymnasium.make("pz_envs:pz/Zork1-v0")`` imports it by itself. Importing starts nothing, downloads
nothing and loads no engine.
"""

from pz_envs.imports import pause_gc

with pause_gc():
    from pz_envs.catalog import families, find, make_env, register_all, rows
    from pz_envs.errors import ConfigError, DataError, EnvError, InfraError, PzError
    from pz_envs.families import EnvRow, Family
    from pz_envs.textenv import INFO_KEYS, Info, Outcome, Snapshot, TextEnv, TextSpace, text_env

    register_all()


def missing(row: EnvRow) -> str | None:
    """Return None when ``row`` can be played now, else a sentence and the command that fixes it."""
    from pz_envs._fetching import missing_for  # slow to import

    return missing_for(row)


__all__ = [
    "INFO_KEYS",
    "ConfigError",
    "DataError",
    "EnvError",
    "EnvRow",
    "Family",
    "Info",
    "InfraError",
    "Outcome",
    "PzError",
    "Snapshot",
    "TextEnv",
    "TextSpace",
    "families",
    "find",
    "make_env",
    "missing",
    "register_all",
    "rows",
    "text_env",
]
