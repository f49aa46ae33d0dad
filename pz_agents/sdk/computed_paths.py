"""Finds the files whose names a piece of code computes, without running the code.

An expression such as ``f"prompts/{name}.txt"``, ``HERE / "prompts" / name`` or
``os.listdir("prompts")`` becomes a glob pattern. A variable that is assigned once stands for its
value; any other part stands for ``*``. A pattern that could match nearly anything is left out, and
so is a file that the code only writes.
"""

from __future__ import annotations

import ast
import glob
import os
import re
import tempfile
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

_UNKNOWN = "\0"
"""Stands for a part of a path that only running the code would tell."""
_ANY_FOLDERS = "\1"
"""Stands for any number of folders."""
_MAX_PATH_CHARS = 1000

_JOINS = frozenset({"Path", "PurePath", "PosixPath", "join", "joinpath"})
_KEEPS = frozenset({"str", "fspath", "abspath", "realpath", "normpath", "resolve", "absolute"})
_LISTS = {"listdir": _UNKNOWN, "scandir": _UNKNOWN, "iterdir": _UNKNOWN}
_LISTS |= {"walk": f"{_ANY_FOLDERS}/{_UNKNOWN}"}
_OPENS = frozenset({"open", "read_text", "read_bytes"})
_WRITES = frozenset({"write_text", "write_bytes", "mkdir", "makedirs"})
_OUTPUT_FOLDERS = frozenset({"runs", "leaderboards", "__pycache__"})
"""What is written during a benchmark; a wildcard does not lead into these folders."""
_SYSTEM_FOLDERS = ("/proc/", "/sys/", "/dev/")


def path_patterns(tree: ast.Module, file_name: str) -> list[str]:
    """Return the glob patterns of the files that the code may read.

    Args:
        tree: the code.
        file_name: the name of its file, without the folder.

    Returns:
        Patterns that are absolute, or start at the code's folder or at the working folder.
    """
    reader = _Reader(tree, file_name)
    try:
        paths = [full for path in reader.paths(tree) for full in reader.with_first_folder(path)]
    except RecursionError:
        return []
    escaped = (glob.escape(os.path.normpath(path)) for path in paths)
    patterns = (re.sub(f"{_UNKNOWN}+", "*", text).replace(_ANY_FOLDERS, "**") for text in escaped)
    return sorted(pattern for pattern in set(patterns) if not _is_system(pattern))


def matching_files(pattern: str, folder: Path) -> Iterator[str]:
    """Yield the names of the files that a pattern matches, as seen from ``folder``."""
    skipped = _OUTPUT_FOLDERS.difference(pattern.split("/"))
    for name in sorted(glob.glob(os.path.expanduser(pattern), root_dir=folder, recursive=True)):
        if skipped.isdisjoint(name.split("/")) and os.path.isfile(folder / name):
            yield name


def _is_system(pattern: str) -> bool:
    folder, name = os.path.split(pattern)
    return pattern.startswith(_SYSTEM_FOLDERS) or (folder == tempfile.gettempdir() and "*" in name)


def _called(node: ast.Call) -> str:
    return getattr(node.func, "attr", getattr(node.func, "id", ""))


def _variable(node: ast.AST) -> str | None:
    """Return the name of a variable, or of an attribute of ``self``."""
    if isinstance(node, ast.Attribute) and getattr(node.value, "id", "") == "self":
        return node.attr
    return node.id if isinstance(node, ast.Name) else None


def _operands(node: ast.Call) -> list[ast.expr]:
    """Return a call's arguments, after the object whose method it is, unless that is a module."""
    if not isinstance(node.func, ast.Attribute):
        return node.args
    owner = node.func.value
    last_name = getattr(owner, "attr", getattr(owner, "id", ""))
    is_module = last_name in ("os", "pathlib", "glob", "gzip", "io", "importlib")
    is_os_path = last_name == "path" and _called(node) in ("join", "dirname", *_KEEPS) and node.args
    return node.args if is_module or is_os_path else [owner, *node.args]


def _only_writes(node: ast.Call) -> bool:
    modes = [*_operands(node)[1:2], *(item.value for item in node.keywords if item.arg == "mode")]
    texts = [mode.value for mode in modes if isinstance(mode, ast.Constant)]
    writes = any(re.fullmatch("[wax][bt]?", str(text)) for text in texts)
    return _called(node) in _WRITES or (_called(node) == "open" and writes)


def _wildcards(pattern: str) -> str:
    return re.sub(r"[*?]|\[[^]]*]", _UNKNOWN, pattern.replace("**", _ANY_FOLDERS))


class _Reader:
    """Turns the expressions of one file into paths with unknown parts."""

    def __init__(self, tree: ast.Module, file_name: str) -> None:
        bindings: Counter[str | None] = Counter()
        values: dict[str | None, ast.expr] = {}
        self._texts: set[str] = set()
        for node in ast.walk(tree):
            if isinstance(node, ast.arg):
                bindings[node.arg] += 1
            elif isinstance(getattr(node, "ctx", None), ast.Store):
                bindings[_variable(node)] += 1
            elif isinstance(node, ast.Assign | ast.AnnAssign) and node.value is not None:
                target = node.targets[0] if isinstance(node, ast.Assign) else node.target
                values[_variable(target)] = node.value
            elif isinstance(node, ast.Constant) and isinstance(node.value, str):
                self._texts.add(node.value)
        self._values = {name: values[name] for name in values if name and bindings[name] == 1}
        self._known = {"__file__": f"./{file_name}"}

    def paths(self, node: ast.AST) -> Iterator[str]:
        """Yield what the whole expressions below ``node`` may name."""
        children = list(ast.iter_child_nodes(node))
        if isinstance(node, ast.Call) and _only_writes(node):
            children = list(_operands(node)[1:])
        elif isinstance(node, ast.Call) and (read := self._read_by(node)) is not None:
            if re.search(r"\w", read) or _called(node) in _LISTS:
                yield read
            children = []
        elif isinstance(node, ast.BinOp | ast.JoinedStr | ast.Call):
            text = self._text(node)
            if re.search(r"\w/|\.\w{1,12}$", text):  # it names a folder or a kind of file
                yield text
                children = [call for call in ast.walk(node) if self._reads(call)]
        for child in children:
            yield from self.paths(child)

    def with_first_folder(self, path: str) -> list[str]:
        """Return ``path``; where its first folder is unknown, with each that the code names."""
        first, slash, rest = path.partition("/")
        if not slash or first.strip(_UNKNOWN) or not first:
            return [path]
        if not re.search(r"\w", rest):
            return []
        folders = (text for text in self._texts if re.fullmatch(r"\w[\w./-]{0,200}", text))
        return [rest, *(f"{folder}/{rest}" for folder in folders)]

    def _reads(self, node: ast.AST) -> bool:
        return isinstance(node, ast.Call) and self._read_by(node) is not None

    def _read_by(self, node: ast.Call) -> str | None:
        """Return the path that a call opens, lists or imports; None for any other call."""
        name, parts = _called(node), [self._text(part) for part in _operands(node)]
        if not parts or not "".join(parts).strip(_UNKNOWN):
            return None
        if name in _OPENS:
            return parts[0] if parts[0].strip(_UNKNOWN) else None
        if name in _LISTS:
            return f"{parts[0]}/{_LISTS[name]}"
        if name in ("glob", "iglob", "rglob"):
            between = [_ANY_FOLDERS] if name == "rglob" else []
            return os.path.join(*parts[:-1], *between, _wildcards(parts[-1]))
        return f"{parts[0].replace('.', '/')}.py" if name == "import_module" else None

    def _text(self, node: ast.expr) -> str:
        text = self._evaluate(node)
        return text if len(text) <= _MAX_PATH_CHARS and "\n" not in text else _UNKNOWN

    def _evaluate(self, node: ast.expr) -> str:
        if (name := _variable(node)) is not None:
            if name not in self._known and name in self._values:
                self._known[name] = _UNKNOWN  # its value may mention it
                self._known[name] = self._text(self._values[name])
            return self._known.get(name, _UNKNOWN)
        match node:
            case ast.Constant(value=str() as text):
                return text
            case ast.JoinedStr(values=parts):
                return "".join(map(self._text, parts))
            case ast.FormattedValue(value=value, format_spec=None):
                return self._text(value)
            case ast.Attribute(value=value, attr="parent"):
                return self._parent(value)
            case ast.BinOp(left=left, op=ast.Add(), right=right):
                return self._text(left) + self._text(right)
            case ast.BinOp(left=left, op=ast.Div(), right=right):
                return os.path.join(self._text(left), self._text(right))
            case ast.BinOp(left=left, op=ast.Mod()):
                return re.sub(r"%(\(\w+\))?[-+ #0-9.]*[a-z]", _UNKNOWN, self._text(left))
            case ast.Call():
                return self._evaluate_call(node)
        return _UNKNOWN

    def _evaluate_call(self, node: ast.Call) -> str:
        name, operands = _called(node), _operands(node)
        if not operands:
            return _UNKNOWN
        first = self._text(operands[0])
        if name == "join" and operands is not node.args:  # of a text, not of os.path
            items = getattr(operands[-1], "elts", None)
            return first.join(map(self._text, items)) if items else _UNKNOWN
        if name in _JOINS:
            return os.path.join(first, *map(self._text, operands[1:]))
        if name in _KEEPS or name == "expanduser":
            return first
        if name == "dirname":
            return self._parent(operands[0])
        if name == "with_name":
            return os.path.join(self._parent(operands[0]), self._text(operands[-1]))
        if name == "with_suffix":
            return os.path.splitext(first)[0] + self._text(operands[-1])
        return re.sub(r"\{[^{}]*}", _UNKNOWN, first) if name == "format" else _UNKNOWN

    def _parent(self, node: ast.expr) -> str:
        path = self._text(node)
        return os.path.normpath(f"{path}/..") if path.strip(_UNKNOWN) else _UNKNOWN
