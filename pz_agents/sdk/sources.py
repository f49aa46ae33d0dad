"""Which files a piece of Python code is made of: its own, those that it imports, those it names.

Imports and literal file names are read from the source; nothing is run. Of a module in a
package, every file of the package counts. What is installed counts no further, and neither does pz:
their versions say what they are.
"""

import ast
import hashlib
import importlib.util
import os
import re
from collections.abc import Callable, Iterable, Iterator
from functools import lru_cache
from pathlib import Path

from pz_agents._user_code import is_pz_module
from pz_agents.sdk.folder_files import list_folder_files
from pz_envs.datasets import hash_file
from pz_envs.user_modules import library_folders

_FILE_NAME = re.compile(r"[^\n]{0,200}\w\.\w{1,12}")
_FIRST_FOLDER = re.compile(r"(?:\./)?([\w-]{1,60})(?:/|$)")

_CACHED_SOURCES = 4096
"""What is found in a source is kept by its bytes, so a package is parsed once and edits count."""


def source_hash(
    place: str, is_written: Callable[[str], bool] | None = None, *, with_folders: bool = False
) -> str | None:
    """Return a hash of the code at ``path/file.py`` or in ``package.module``, wherever it lies.

    Args:
        place: of the code.
        is_written: tells of each file that the code names whether the code writes it; the others
            are part of the hash. None: no such file is.
        with_folders: see ``named_paths``.

    Returns:
        None: there is no such file or module.
    """
    root, files = _files(place)
    if not files:
        return None
    lines = [f"{file.relative_to(root).as_posix()} {hash_file(file)}\n" for file in files]
    if is_written is not None:
        lines += sorted(
            f"{name} {hash_file(Path(path))}\n"
            for path, name in _named(root, files, with_folders).items()
            if os.path.isfile(path) and not is_written(path)
        )
    return hashlib.sha256("".join(lines).encode()).hexdigest()


def named_paths(place: str, *, with_folders: bool = False) -> list[str]:
    """Return the paths that the code at ``place`` may read or write, there or not.

    These are the texts in it that look like a file's name, from the code's folder and from the
    working folder. ``with_folders`` adds the files in each subfolder that a text names, for code
    that runs without a journal.
    """
    return list(_named(*_files(place), with_folders))


def source_files(place: str) -> list[Path]:
    """Return the user's files that the code at ``place`` is made of."""
    return _users_files(*_files(place))


def entry_file(place: str) -> Path | None:
    """Return the file of ``path/file.py`` or of ``package.module``; None if there is none."""
    path = Path(place).expanduser().resolve() if place.endswith(".py") else _module_file(place)
    return path if path is not None and path.is_file() else None


def file_names(values: Iterable[object]) -> list[str]:
    """Return the texts among ``values`` that look like the name of a file."""
    return [text for text in values if isinstance(text, str) and _FILE_NAME.fullmatch(text)]


@lru_cache(_CACHED_SOURCES)
def find_file_names(source: bytes) -> tuple[str, ...]:
    """Return the texts in ``source`` that look like the name of a file."""
    return tuple(file_names(_list_constants(source)))


def _find_folder_names(source: bytes) -> list[str]:
    """Return the first part of each text in ``source`` that may be a relative path."""
    texts = (text for text in _list_constants(source) if isinstance(text, str))
    return [match[1] for text in texts if (match := _FIRST_FOLDER.match(text))]


def _list_constants(source: bytes) -> list[object]:
    return [node.value for node in ast.walk(_parse(source)) if isinstance(node, ast.Constant)]


def _files(place: str) -> tuple[Path, list[Path]]:
    """Return the folder that the code's names begin in, and its files in order."""
    if (path := entry_file(place)) is None:
        return Path(), []
    root, files = path.parent, [path]
    if not place.endswith(".py"):
        top, *inner = place.split(".")
        root = path.parents[len(inner) + (path.name == "__init__.py")]
        if (root / top).is_dir() and not is_pz_module(top):
            files = sorted((root / top).rglob("*.py"))
    if root not in library_folders():
        files = _with_imports(files, root)
    return root, sorted(files)


def _users_files(root: Path, files: list[Path]) -> list[Path]:
    """Return the files that are neither installed nor pz's own."""
    if root in library_folders():
        return []
    return [file for file in files if not is_pz_module(file.relative_to(root).parts[0])]


def _named(root: Path, files: list[Path], with_folders: bool) -> dict[str, str]:
    """Return path -> name of each file that a text in the code names."""
    names: dict[str, str] = {}
    for file in _users_files(root, files):
        source = file.read_bytes()
        for home in (file.parent, Path.cwd()):
            texts = list(find_file_names(source))
            if with_folders:
                folders = filter(Path.is_dir, (home / name for name in _find_folder_names(source)))
                texts += (os.path.relpath(path, home) for path in list_folder_files(folders))
            for text in texts:
                names.setdefault(os.path.normpath(home / text), text)
    return {path: name for path, name in names.items() if Path(path) not in files}


def _module_file(name: str) -> Path | None:
    try:
        found = importlib.util.find_spec(name)
    except ImportError, ValueError:
        return None
    return None if found is None or not found.has_location else Path(str(found.origin)).resolve()


def _with_imports(files: list[Path], root: Path) -> list[Path]:
    """Return ``files`` and what they import from ``root``, directly or not."""
    found = dict.fromkeys(files)
    pending = list(found)
    while pending:
        new = [path for path in _imported(pending.pop(), root) if path not in found]
        found |= dict.fromkeys(new)
        pending += new
    return list(found)


def _imported(file: Path, root: Path) -> Iterator[Path]:
    for level, name in _imports(file.read_bytes()):
        base, parts = file.parents[level - 1] if level else root, name.split(".")
        if base == root and is_pz_module(parts[0]):
            continue
        for count in range(1, len(parts) + 1):
            place = base.joinpath(*parts[:count])
            for path in (place.with_suffix(".py"), place / "__init__.py"):
                if path.is_file():
                    yield path


@lru_cache(_CACHED_SOURCES)
def _imports(source: bytes) -> tuple[tuple[int, str], ...]:
    """Return the level and the dotted name of each import."""
    found: list[tuple[int, str]] = []
    for node in ast.walk(_parse(source)):
        if isinstance(node, ast.Import):
            found += [(0, alias.name) for alias in node.names]
        elif isinstance(node, ast.ImportFrom):
            prefix = f"{node.module}." if node.module else ""
            found += [(node.level, prefix + alias.name) for alias in node.names]
    return tuple(found)


def _parse(source: bytes) -> ast.Module:
    try:
        return ast.parse(source)
    except SyntaxError, ValueError:
        return ast.Module([], [])  # whoever runs it is told
