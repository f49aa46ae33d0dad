"""The model ``recipe:NAME``: built from a recipe when it is first needed, and kept in pz's cache.

Its identity follows from the recipe, from the user's files that the recipe or its code names, and
from ``REVISION``, not from the weights. So a plan needs no model, and two machines give a cell the
same id. Importing this loads no torch.
"""

import hashlib
import json
import logging
import os
from pathlib import Path
from typing import Any

from pz_agents.policy_records.play import PlayRecord
from pz_agents.pretraining._recipe import make_record, read_recipe
from pz_agents.sdk.sources import named_paths, source_hash
from pz_envs._caching import build_once
from pz_envs.datasets import cache_dir, hash_content
from pz_envs.files import write_atomic

REVISION = 0
"""Raise it when a new default or new code gives a recipe other weights; a test notices."""


_logger = logging.getLogger(__name__)


class KeptModel:
    """The model of a built-in recipe or of a recipe file, whether it is built or not.

    Raises:
        ConfigError: there is no such recipe, or a setting in it is wrong.
    """

    def __init__(self, name: str) -> None:
        self.name = Path(name).stem
        self.recipe = read_recipe(name)
        changed = self.recipe.model_dump(
            mode="json", exclude_defaults=True, exclude={"trial_episodes"}
        )
        values = _hash_files(changed)
        text = json.dumps(values | ({"revision": REVISION} if REVISION else {}), sort_keys=True)
        self.identity = hashlib.sha256(f"recipe {text}".encode()).hexdigest()[:16]

    @property
    def folder(self) -> Path:
        """Where the model is kept. It exists only when the model is complete."""
        return cache_dir() / "recipes" / self.identity / self.name

    @property
    def record(self) -> PlayRecord:
        """How the model plays, as far as the recipe says."""
        return make_record(self.recipe)

    @property
    def parameters(self) -> int:
        """About how many weights the model has."""
        recipe = self.recipe
        phrases = recipe.phrases if isinstance(recipe.phrases, int) else len(recipe.phrases)
        layer = 4 * recipe.width + 3 * (recipe.width * 5 // 2)
        return recipe.width * (recipe.vocabulary + phrases + recipe.layers * layer)

    def build(self) -> Path:
        """Return the model's folder. One process builds it, and any other waits for that one."""
        build_once(self.folder, Path.is_dir, self._make)
        return self.folder

    def _make(self, folder: Path) -> None:
        from pz_agents.pretraining._make import make_model

        _logger.warning("building the model of the recipe %s, once", self.name)
        before = self._hash_named_files()
        make_model(self.recipe.model_copy(update={"trial_episodes": 0}), folder, _logger.info)
        for (place, path), digest in self._hash_named_files().items():
            if before.get((place, path)) != digest:  # such as a game's log
                write_atomic(_output_note(place, path), "")

    def _hash_named_files(self) -> dict[tuple[str, str], str]:
        """Return the hash of each file that the code of a game or a teacher names."""
        names = (name for part in self.recipe.demonstrations for name in (part.env, part.teacher))
        places = filter(None, map(_users_code, names))
        named = (
            (place, path) for place in places for path in named_paths(place, with_folders=True)
        )
        return {key: hash_content(Path(key[1])) for key in named if os.path.isfile(key[1])}


def _users_code(name: str) -> str:
    """Return the file or module of a game or a teacher that is not pz's; else an empty text."""
    place = name.rpartition(":")[0]
    return "" if place.startswith(("pz_envs.", "pz_agents.")) else place


def _output_note(place: str, path: str) -> Path:
    """Return the file in the cache which says that the code at ``place`` writes ``path``."""
    key = f"recipe {os.path.realpath(place)}\n{os.path.realpath(path)}"
    return cache_dir() / "written" / hashlib.sha256(key.encode()).hexdigest()


def _hash_files(value: Any, key: str = "") -> Any:
    """Return a recipe's values with a hash in place of each file of data or code."""
    if isinstance(value, dict):
        return {name: _hash_files(item, name) for name, item in value.items()}
    if isinstance(value, list) and key not in ("phrases", "omit"):
        return [_hash_files(item, key) for item in value]
    if not isinstance(value, str):
        return value
    if key in ("env", "teacher") and (place := _users_code(value)):
        digest = source_hash(
            place, lambda path: _output_note(place, path).exists(), with_folders=True
        )
        return f"{digest or place}:{value.rpartition(':')[2]}"
    path = os.path.expanduser(value)
    is_path = key == "data" or "/" in value or os.path.isfile(path)
    return hash_content(Path(path)) if is_path and os.path.exists(path) else value
