"""The files that may decide a cell's score although Python did not open them.

Code may only ask whether a file is there, list its folder, or leave it to a program or a compiled
library. No audit hook sees that, so here the names in the source still count.
"""

from __future__ import annotations

import glob
import os
from collections.abc import Collection, Iterable
from pathlib import Path

from pz_agents.sdk.computed_paths import matching_files
from pz_agents.sdk.sources import find_mentions, imports_beside
from pz_envs._file_journal import is_below

_COMPILED_FORMATS = ("*.safetensors", "*.faiss", "*.onnx", "*.gguf", "tokenizer.json")
_FOLDER_HEADS = ("config.json", "adapter_config.json", "tokenizer_config.json", "index.pkl")
"""Python reads these in the folder of a model or an index, and compiled code the formats above."""


def find_unopened(read: Collection[str], listed: Iterable[str], cwd: str) -> set[str]:
    """Return the other files that the sources in ``read`` name, or that ``listed`` folders have.

    Of a listed folder, only files with the depth and the suffix of one that was read count.
    """
    paths: set[str] = set()
    for file in map(Path, filter(os.path.isfile, read)):
        if file.suffix == ".py":
            paths |= _find_named(file, read, cwd)
        elif file.name in _FOLDER_HEADS and str(file.parent) != cwd:
            paths.update(*(_match(pattern, file.parent) for pattern in _COMPILED_FORMATS))
    for folder in listed:
        inside = [Path(path).relative_to(folder) for path in read if is_below(path, folder)]
        inside = [path for path in inside if folder != cwd or path.suffix != ".py"]
        patterns = {f"{'*/' * (len(p.parts) - 1)}*{glob.escape(p.suffix)}" for p in inside}
        if not patterns and folder != cwd:
            patterns = {"*"}
        paths.update(*(_match(pattern, Path(folder)) for pattern in patterns))
    return {path for path in paths.difference(read) if os.path.isfile(path)}


def _find_named(source: Path, read: Collection[str], cwd: str) -> set[str]:
    mentions = find_mentions(source.read_bytes(), source.name)
    paths = set(map(str, imports_beside(source)))
    for folder in {source.parent, Path(cwd)}:
        paths.update(os.path.normpath(folder / name) for name in mentions.names)
        for pattern in mentions.patterns:
            # If Python read one match, the hook has seen which file the computed name meant.
            matches = _match(pattern, folder)
            suffixes = {Path(path).suffix for path in matches.intersection(read)}
            paths.update(path for path in matches if Path(path).suffix not in suffixes)
    return paths


def _match(pattern: str, folder: Path) -> set[str]:
    return {os.path.normpath(folder / name) for name in matching_files(pattern, folder)}
