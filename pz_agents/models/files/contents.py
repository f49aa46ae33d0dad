"""Decides which model a folder holds, where it has both weights and an adapter, or several.

All other code knows two kinds of folder: a whole model, and an adapter that names its base. Any
other becomes a folder of links in pz's cache, which is one of the two. Checkpoints below a folder
are no part of its model, and neither are the further adapters that peft saves below the first.
Only file names and JSON files are read here.
"""

import contextlib
import hashlib
import json
import re
import tempfile
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from pz_agents.errors import WrongModelError
from pz_agents.models.files.adapter_base import BASE_KEY
from pz_agents.models.files.folders import (
    ADAPTER_CONFIG,
    VERL_ADAPTER,
    is_adapter,
    read_config,
)
from pz_envs._caching import build_once
from pz_envs.datasets import cache_dir

_CHECKPOINT = re.compile(r"(?:tmp-)?checkpoint-\d+")
_OTHER_POLICY = ("config.json", "manifest.json", "language")
"""What the policy of a world model has; the adapter below it is only its prior."""

_WHOLE_MODEL = re.compile(r"config\.json|(?:pytorch_)?model\b.*\.(?:safetensors|bin|index\.json)")


def find_model(folder: Path) -> Path:
    """Return a whole model or an adapter that is all of the model in ``folder``; often ``folder``.

    An adapter that names another base may still have whole weights beside it. ``read_network``
    checks that these are needless.

    Raises:
        WrongModelError: it is unclear which adapter is meant, or the adapter has no effect.
    """
    adapter = folder if is_adapter(folder) else _find_adapter_below(folder)
    if adapter is None:
        return folder
    config = read_config(adapter / ADAPTER_CONFIG)
    if config.get("lora_alpha") == 0 and not config.get("alpha_pattern"):
        raise WrongModelError(
            f"{adapter / ADAPTER_CONFIG} has `lora_alpha` 0, which switches the adapter off. "
            "verl's model merger writes that. Set the value that it was trained with"
        )
    base = str(config.get(BASE_KEY) or "")
    parent = folder.resolve().parent
    if folder.resolve().name == VERL_ADAPTER and (not base or _is_same(base, parent)):
        folder = parent
    if not _has_whole_model(folder):
        return adapter
    if not base or _is_same(base, folder):
        return _link(folder, adapter, config, is_base=True)
    return adapter if adapter == folder else _link(folder, adapter, config, is_base=False)


def _find_adapter_below(folder: Path) -> Path | None:
    """Return the adapter in a subfolder that belongs to the model in ``folder``, if one does."""
    if not _has_whole_model(folder) and any((folder / name).exists() for name in _OTHER_POLICY):
        return None
    adapters = []
    for file in sorted(folder.glob(f"[!.]*/{ADAPTER_CONFIG}")):
        name, base = file.parent.name, str(read_config(file).get(BASE_KEY) or "")
        # Else it is a model of its own, and `folder` is only its base.
        if name == VERL_ADAPTER or not (_CHECKPOINT.fullmatch(name) or _is_same(base, folder)):
            adapters.append(file.parent)
    if len(adapters) > 1:
        advice = "Name one, or move them out" if _has_whole_model(folder) else "Name one"
        names = ", ".join(map(str, adapters))
        raise WrongModelError(f"{folder} holds several adapters: {names}. {advice}")
    return adapters[0] if adapters else None


def _has_whole_model(folder: Path) -> bool:
    file = folder / "config.json"
    with contextlib.suppress(WrongModelError):  # loading reports it
        return file.is_file() and "model_type" in read_config(file)
    return False


def _is_same(base: str, folder: Path) -> bool:
    return bool(base) and Path(base).expanduser().resolve() == folder.resolve()


def _link(folder: Path, adapter: Path, config: Mapping[str, Any], *, is_base: bool) -> Path:
    """Return an adapter's folder with the files of both. ``is_base``: it belongs to ``folder``."""
    folder, adapter = folder.resolve(), adapter.resolve()
    whole = {name: path for name, path in _list_files(folder).items() if "adapter_" not in name}
    files = whole | _list_files(adapter)
    del files[ADAPTER_CONFIG]
    key = repr((sorted(files.items()), config, is_base))
    home = cache_dir() / "models" / f"parts-{hashlib.sha256(key.encode()).hexdigest()[:16]}"
    parts = {Path("adapter", folder.name): files}
    if is_base:
        files = {name: path for name, path in files.items() if not _WHOLE_MODEL.fullmatch(name)}
        parts = {Path("adapter", folder.name): files, Path("base"): whole}
        config = {**config, BASE_KEY: str(home.resolve() / "base"), "revision": None}

    def build(target: Path) -> None:
        with tempfile.TemporaryDirectory(dir=target.parent) as scratch:
            unfinished = Path(scratch, "parts")
            for part, links in parts.items():
                (unfinished / part).mkdir(parents=True)
                for name, path in links.items():
                    (unfinished / part / name).symlink_to(path)
            text = json.dumps(config, indent=2)
            (unfinished / "adapter" / folder.name / ADAPTER_CONFIG).write_text(text, "utf-8")
            unfinished.rename(target)

    build_once(home, Path.is_dir, build)
    return home / "adapter" / folder.name


def _list_files(folder: Path) -> dict[str, Path]:
    """Return a folder's files by name, and its folder of chat templates."""
    paths = folder.glob("[!.]*")
    return {path.name: path for path in paths if path.is_file() or "chat_template" in path.name}
