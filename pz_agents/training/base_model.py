"""Keeps with a run its own copy of the model that it began with, where it needs one.

An adapter names its base by a path, and a run replaces its policy when it trains on. So a model of
another run is kept. So is a base model whose end token needs a new row; see
``models/weights/end_token.py``. Files are linked, or copied where there are no hard links.
"""

import functools
import shutil
import tempfile
from pathlib import Path
from typing import TYPE_CHECKING, Literal

from pz_agents.errors import WrongModelError
from pz_agents.models import KINDS, find_recipe_model, is_named, model_folder, starting_model
from pz_agents.models.chat.template_arguments import split_arguments
from pz_agents.models.files.adapter_base import BASE_MODEL
from pz_agents.models.files.folders import is_adapter, list_weight_files
from pz_agents.training import checkpoint
from pz_agents.training.progress import announce
from pz_agents.training.run_folder import is_run_folder
from pz_envs._caching import build_once
from pz_envs.files import link_file

if TYPE_CHECKING:
    from pz_agents.models.weights.end_token import EndRow

_LEVELS = 4
"""How far below its run a model may lie, as in ``checkpoints/step_N/language/model``."""

Lessons = Literal["own_replies", "any_replies"]
"""What an adapter learns from. Its own replies may end with any of the model's stop tokens."""


def keep_base_model(spec: str, run: Path, lessons: Lessons | None = None) -> str:
    """Return ``spec``, or the run's own copy of it; ``lessons`` is None without an adapter.

    Raises:
        WrongModelError: the adapter could not learn to end a turn.
    """
    name, mark, arguments = spec.partition("?")
    path, kept = Path(name).expanduser().resolve(), run.resolve() / BASE_MODEL
    if not _is_users(name) or path == kept:
        return spec
    is_outside = path.is_dir() and not path.is_relative_to(run.resolve())
    is_of_run = is_outside and any(map(is_run_folder, (path, *path.parents[:_LEVELS])))
    # A run that has begun on the model itself stays with it.
    is_new = not (kept.is_dir() or checkpoint.steps_in(run / "checkpoints"))
    row = find_untrained_end(spec, lessons) if is_new else None
    if not (row or is_of_run or kept.is_dir()):
        return spec

    def link(target: Path) -> None:
        from pz_agents.models.weights.end_token import write_end_row

        source, ignore = model_folder(starting_model(spec)), None if is_of_run else _list_unneeded
        with tempfile.TemporaryDirectory(prefix=".linking-", dir=run) as scratch:
            copy = Path(scratch, "model")
            shutil.copytree(source, copy, ignore=ignore, copy_function=link_file)
            copy.chmod(0o755)  # the source may be read-only
            if row:
                write_end_row(copy, row)
                announce(
                    f"{name} has not learned `{row.name}`, which ends a turn. The adapter is "
                    f"trained on a copy in which that token has a row of its own: {target}"
                )
            copy.rename(target)

    build_once(kept, Path.is_dir, link)
    return f"{kept}{mark}{arguments}"


def drop_unused_base_model(run: Path) -> None:
    """Delete the base model of a run without a checkpoint: it may begin with another one now."""
    if not checkpoint.steps_in(run / "checkpoints"):
        shutil.rmtree(run / BASE_MODEL, ignore_errors=True)


def find_untrained_end(spec: str, lessons: Lessons | None) -> EndRow | None:
    """Return the end token of the model ``spec``, if an adapter could not learn to write it.

    Raises:
        WrongModelError: it could not, and ``spec`` is itself an adapter that would be trained on.
    """
    if lessons is None or not _is_users(split_arguments(spec)[0]):
        return None
    folder = model_folder(starting_model(spec)).resolve()
    versions = tuple(file.stat().st_mtime_ns for file in list_weight_files(folder))
    return _find_end_row(spec, lessons, folder, versions)


def _is_users(name: str) -> bool:
    """Return whether ``name`` is a local model that pz has neither bundled nor built."""
    return not (is_named(name) or name.partition(":")[0] in KINDS or find_recipe_model(name))


@functools.lru_cache(maxsize=4)
def _find_end_row(
    spec: str, lessons: Lessons, folder: Path, versions: tuple[int, ...]
) -> EndRow | None:
    from pz_agents.models.weights.end_token import find_end_row

    row = find_end_row(folder, split_arguments(spec)[1], takes_any_end=lessons == "own_replies")
    if row and is_adapter(folder):
        raise WrongModelError(
            f"The adapter {spec} cannot learn to end a turn: its 4-bit base has not learned "
            f"`{row.name}`. Train a new adapter, with that base as `model`"
        )
    return row


def _list_unneeded(folder: str, names: list[str]) -> list[str]:
    """Return the subfolders of a user's model, which may hold checkpoints, or this very run."""
    return [name for name in names if Path(folder, name).is_dir() and "chat_template" not in name]
