"""The files that may decide a cell's score although Python did not open them.

Code may only ask whether a file is there, list its folder, or leave it to a program or a compiled
library. No audit hook sees that, so here the names in the source still count.
"""

from __future__ import annotations

import glob
import os
import re
from collections.abc import Collection, Iterable
from pathlib import Path

from pz_agents.sdk.computed_paths import matching_files
from pz_agents.sdk.sources import find_mentions, imports_beside
from pz_envs._file_journal import is_below

_COMPILED_FORMATS = ("*.safetensors", "*.faiss", "*.onnx", "*.gguf", "tokenizer.json")
_FOLDER_HEADS = ("config.json", "adapter_config.json", "tokenizer_config.json", "index.pkl")
"""Python reads these in the folder of a model or an index, and compiled code the formats above."""

_CONFIGS = (".yaml", ".yml", ".toml", ".json", ".ini", ".cfg")
_MAX_CONFIG_BYTES = 2**16
_STAMP = re.compile(r"[0-9a-f-]{8,}|\d+")
"""The time, number or UUID in a log's name."""


def find_unopened(
    read: Collection[str], logs: Collection[str], listed: Collection[str], cwd: str
) -> set[str]:
    """Return the other files that those in ``read`` name, or that ``listed`` folders have.

    ``logs`` were only written. They are left out, and so are the logs of other processes.
    """
    paths: set[str] = set()
    for file in map(Path, filter(os.path.isfile, read)):
        if file.suffix == ".py":
            paths |= _find_named(file, read, logs, listed, cwd)
        elif file.suffix in _CONFIGS:
            paths |= _find_weights(file, cwd)
        if file.name in _FOLDER_HEADS and str(file.parent) != cwd:
            paths.update(*(_match(pattern, file.parent) for pattern in _COMPILED_FORMATS))
    in_folders = (path for folder in listed for path in _find_listed(folder, read, cwd))
    paths |= drop_logs(in_folders, logs)
    return set(filter(os.path.isfile, paths.difference(read, logs)))


def drop_logs(paths: Iterable[str], logs: Iterable[str]) -> set[str]:
    """Return the paths that differ from each of ``logs`` in more than a time or a number."""
    stems = {_STAMP.sub("", path) for path in logs}
    return {path for path in paths if _STAMP.sub("", path) not in stems}


def list_files(folder: str) -> set[str]:
    """Return the files that lie directly in a folder, but for hidden ones."""
    return _match("*", Path(folder))


def _find_listed(folder: str, read: Collection[str], cwd: str) -> set[str]:
    """Return a folder's files with the suffix of one that was read; all if none was."""
    inside = [Path(path).relative_to(folder) for path in read if is_below(path, folder)]
    inside = [path for path in inside if folder != cwd or path.suffix != ".py"]
    patterns = set() if inside or folder == cwd else {"*"}
    for path in inside:
        # The whole project is too large to search.
        subfolders = "*/" * (len(path.parts) - 1) if is_below(cwd, folder) else "**/"
        patterns.add(f"{subfolders}*{glob.escape(path.suffix)}")
    return {path for pattern in patterns for path in _match(pattern, Path(folder))}


def _find_weights(config: Path, cwd: str) -> set[str]:
    """Return the paths of compiled formats in a configuration file.

    Their loaders raise no audit event, so nothing else ties retrained weights to a score.
    """
    if config.stat().st_size > _MAX_CONFIG_BYTES or not os.access(config, os.R_OK):
        return set()
    words = re.findall(r"[\w./~+-]+", config.read_text("utf-8", "replace"))
    endings = tuple(pattern.lstrip("*") for pattern in _COMPILED_FORMATS)
    names = [os.path.expanduser(word) for word in words if word.endswith(endings)]
    return {os.path.normpath(Path(base, name)) for name in names for base in (config.parent, cwd)}


def _find_named(
    source: Path, read: Collection[str], logs: Collection[str], listed: Collection[str], cwd: str
) -> set[str]:
    mentions = find_mentions(source.read_bytes(), source.name)
    paths = set(map(str, imports_beside(source)))
    for folder in {source.parent, Path(cwd)}:
        literal = {os.path.normpath(folder / name) for name in mentions.names}
        paths |= literal
        for pattern in mentions.patterns:
            # If Python opened a match, the hook has seen which file the computed name meant.
            # But a glob means all its matches, and a literal name may be the fallback.
            matches = _match(pattern, folder)
            full = os.path.normpath(Path(glob.escape(str(folder)), os.path.expanduser(pattern)))
            opened = {path for path in logs if Path(path).match(full)}
            opened |= {p for p in matches.intersection(read) if os.path.dirname(p) not in listed}
            suffixes = {Path(path).suffix for path in opened - literal}
            paths.update(path for path in matches if Path(path).suffix not in suffixes)
    return paths


def _match(pattern: str, folder: Path) -> set[str]:
    return {os.path.normpath(folder / name) for name in matching_files(pattern, folder)}
