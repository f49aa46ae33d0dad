"""Finds the files that a command reads or starts, by following the names in its scripts.

Python is read by ``sources``. In other scripts and in settings, every word that is the path of a
file counts. Nothing is run, so a path that comes from the environment is not found.
"""

from __future__ import annotations

import itertools
import os
import re
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

from pz_agents._user_code import is_library_file
from pz_agents.sdk.sources import named_paths, source_files

_MODULES = (".js", ".mjs", ".cjs", ".ts", ".mts", ".rb", ".lua", ".pl", ".php", ".jl", ".r", ".go")
_FOLLOWED = (*_MODULES, ".sh", ".bash", ".zsh", ".json", ".yaml", ".yml", ".toml", ".ini", ".cfg")
_LONGEST_SCRIPT = 256 << 10
_PATH = re.compile(r"[\w./-]+")
_QUOTED_PATH = re.compile(r"""["']([\w./ -]{1,200})(?=["'])""")
_MODULE_OPTION = re.compile(r"""(?<![\w-])-m["', ]+([A-Za-z_][\w.]*)""")
_IMPORT = re.compile(r"""(?:require\w*|import|from)[ (]+["']([\w./-]+)["']""")
_CONSTANT = re.compile(r"""\b([A-Z][A-Z_\d]*) ?= ?(?:Path\()?["']?([\w./-]+\.\w+)""")
_STARTS_PROCESS = re.compile(r"subprocess|os\.system|popen|check_output", re.IGNORECASE)
_WRITES = re.compile(
    r"""(?<![\w.-])([\w.-]+)["']
        (?:,\s*(?:mode=)?["'][wax][bt]?["']           # open("out.txt", "a")
          |\)?\.(?:write_|open\(["'][wax]))           # Path("out.txt").write_text
      |(?:(?:\s[12&]?>|>>)[ ]*|tee[ ](?:-a[ ])?       # date >> out.txt
          |(?:append|write)File\w*\()                 # appendFileSync("out.txt"
        ["']?(?:[\w.-]*/)*([\w.-]+)""",
    re.VERBOSE,
)


def given_files(words: Sequence[str]) -> list[Path]:
    """Return the files that are words of a command, or the values of its options."""
    paths = (os.path.expanduser(word.rpartition("=")[2]) for word in words)
    return [Path(os.path.abspath(path)) for path in paths if os.path.isfile(path)]


def reached_paths(words: Sequence[str]) -> list[Path]:
    """Return the paths that a command's scripts may read, there or not; a ``*`` makes one a glob.

    Left out are ``given_files`` with the Python modules that they import, installed files, and what
    is plainly output or holds keys.
    """
    given = given_files(words)
    modules = [Path(os.path.abspath(name)) for name in _modules_run(" ".join(words))]
    # A script may stand in the command itself, as after `sh -c`.
    inline = " ".join(word for word in words if " " in word and not given_files([word]))
    found = dict.fromkeys([*given, *modules, *_paths_in(inline, Path.cwd())])
    written = set(_written_names(inline))
    pending = list(found)
    while pending:
        script = pending.pop()
        if script.name in written or not (text := _read_script(script)):
            continue
        written.update(_written_names(text))
        new = dict.fromkeys(path for path in _named_by(script, text) if path not in found)
        found |= new
        pending += new
    started = [*given, *(modules if "-m" in words else ())]
    imported = (
        file for path in started if path.suffix == ".py" for file in source_files(str(path))
    )
    paths = found.keys() - {*started, *imported}
    return sorted(
        path
        for path in paths
        if path.name not in written and not path.name.endswith((".log", ".env"))
    )


def read_scripts(words: Sequence[str]) -> str:
    """Return a command with the texts of its scripts and settings, without comment lines."""
    started = [*given_files(words), *map(Path, _modules_run(" ".join(words)))]
    imported = (
        file for path in started if path.suffix == ".py" for file in source_files(str(path))
    )
    texts = map(_read_script, dict.fromkeys([*started, *imported, *reached_paths(words)]))
    return re.sub(r"(?m)^[ \t]*(?:#|//).*", "", "\n".join([" ".join(words), *texts]))


def _read_script(path: Path) -> str:
    """Return the text of a user's script or settings; empty for any other file."""
    if not os.path.isfile(path) or _is_installed(path) or not os.access(path, os.R_OK):
        return ""
    with path.open("rb") as file:
        data = file.read(_LONGEST_SCRIPT)
    is_settings = path.suffix.lower() in _FOLLOWED and len(data) < _LONGEST_SCRIPT
    is_script = path.suffix == ".py" or data.startswith(b"#!")
    return data.decode("utf-8", "replace") if is_script or is_settings else ""


def _is_installed(path: Path) -> bool:
    is_system = path.parts[1:2] in [("bin",), ("dev",), ("proc",), ("sys",), ("etc",)]
    is_interpreter = path.parent.name == "bin" and not path.suffix[1:].isalpha()
    return is_system or is_interpreter or "node_modules" in path.parts or is_library_file(str(path))


def _named_by(script: Path, text: str) -> Iterator[Path]:
    if script.suffix == ".py":
        yield from source_files(str(script))
        yield from map(Path, named_paths(str(script)))
        text = "\n".join(filter(_STARTS_PROCESS.search, text.splitlines()))
    yield from _paths_in(text, script.parent)


def _paths_in(text: str, folder: Path) -> Iterator[Path]:
    """Yield what the words of ``text`` would name, from ``folder`` and from the working folder."""
    text = re.sub(r"(?m)^[ \t]*(?:#|//).*|\$\w+", "", text)
    words = (*_PATH.findall(text), *_QUOTED_PATH.findall(text))
    names = {word for word in words if re.search(r"\w\.[A-Za-z]|/\w", word)}
    names |= {name.lstrip("/") for name in names}  # after a variable that holds the folder
    names.update(_modules_run(text))
    for module in _IMPORT.findall(text):
        names.update(module + end for end in (*_MODULES, ".json", "/index.js", "/index.ts"))
    for home, name in itertools.product({folder, Path.cwd()}, names):
        if not _is_installed(path := Path(os.path.abspath(home / name))):
            yield path


def _modules_run(text: str) -> Iterator[str]:
    """Yield the files that each ``python -m MODULE`` in ``text`` may start."""
    for module in _MODULE_OPTION.findall(text):
        yield from (module.replace(".", "/") + end for end in (".py", "/__main__.py"))


def _written_names(text: str) -> Iterator[str]:
    constants = dict(_CONSTANT.findall(text))
    text = re.sub(r"\$?\w+", lambda word: _inline(word[0], constants), text)
    return (first or second for first, second in _WRITES.findall(text))


def _inline(word: str, constants: Mapping[str, str]) -> str:
    """Return the file name that a variable holds, quoted unless it is a shell's; else ``word``."""
    name = constants.get(word.removeprefix("$"))
    return word if name is None else name if word.startswith("$") else f'"{name}"'
