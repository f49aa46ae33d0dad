"""Which environments a matrix's patterns name, and which cells its `adjust` and `exclude` cover."""

import fnmatch
from collections.abc import Sequence

from pz_agents.models import change_folder
from pz_bench.cell import short_model
from pz_bench.cell.contents import full_path, locate
from pz_bench.matrix.schema import Exclude, Matrix, Row
from pz_envs import catalog
from pz_envs.errors import ConfigError, did_you_mean
from pz_envs.families import short_name


def is_glob(name: str) -> bool:
    """Return whether ``name`` may stand for several names."""
    return name.startswith("family:") or any(sign in name for sign in "*?[")


def match_environments(patterns: Sequence[str], where: str) -> dict[str, int]:
    """Return id -> the catalogue's turns of every environment that a pattern names."""
    turns: dict[str, int] = {}
    for pattern in dict.fromkeys(patterns):
        family = pattern.removeprefix("family:")
        if family != pattern:
            known = catalog.families()
            if family not in known:
                hint = did_you_mean(family, known)
                raise ConfigError(f"{where}: no family `{family}`.{hint} Known: {', '.join(known)}")
            rows = known[family].rows
        elif is_glob(pattern):
            rows = tuple(row for row in catalog.rows() if fnmatch.fnmatchcase(row.id, pattern))
            if not rows:
                raise ConfigError(f"{where}: no environment matches `{pattern}`; try pz-envs list")
        else:
            rows = (catalog.find(pattern),)
        turns |= {row.id: row.max_turns for row in rows}
    return turns


def covers(entry: Exclude, algorithm: str, env: str, model: str | None) -> bool:
    """Return whether every glob of ``entry`` but its `row_label` matches.

    A name may also be spelled as a table shows it, in any case, and a user's file by any path.
    """
    return (
        _is_named(algorithm, entry.algorithm)
        and covers_env(entry.env, env)
        and (_is_named(model or "", entry.model) or _is_same_model(model, entry.model))
    )


def covers_row(entry: Exclude, row: Row) -> bool:
    """Return whether the `row_label` of ``entry`` matches."""
    return fnmatch.fnmatchcase(row.label, entry.row_label)


def excludes_env(matrix: Matrix, row: Row, env: str) -> bool:
    """Return whether an entry of `exclude` leaves out all cells of a row in ``env``."""
    return any(
        entry.algorithm == entry.model == "*" and covers_env(entry.env, env)
        for entry in matrix.exclude
        if covers_row(entry, row)
    )


def covers_env(pattern: str, env: str) -> bool:
    """Return whether ``pattern`` is a glob over ``env``, its id, its heading or its family."""
    if _is_named(env, pattern):
        return True
    row = catalog.find(env)
    spellings = (row.title, f"{row.title}-v0", f"pz/{row.title}", f"family:{row.family}")
    return pattern.lower() in map(str.lower, spellings)


def _is_named(name: str, pattern: str) -> bool:
    if fnmatch.fnmatchcase(name, pattern):
        return True
    if ".py:" not in name:
        return name.lower() == pattern.lower()
    if pattern.endswith(".py"):
        pattern += f":{name.rpartition(':')[2]}"
    return ".py:" in pattern and (pattern == short_name(name) or locate(pattern) == locate(name))


def _is_same_model(model: str | None, pattern: str) -> bool:
    if not model or not pattern or is_glob(pattern):
        return False
    is_same_folder = change_folder(model, full_path) == change_folder(pattern, full_path)
    return is_same_folder or short_model(model).lower() == pattern.lower()
