"""Writes the folders of ``init`` commands from templates. Nothing is overwritten."""

import re
import sys
from collections.abc import Collection, Mapping
from importlib import resources
from importlib.metadata import packages_distributions
from importlib.resources.abc import Traversable
from pathlib import Path
from string import Template

from pz_envs.errors import ConfigError
from pz_envs.files import write_atomic

_NAME = re.compile(r"[a-z][a-z0-9]*([-_][a-z0-9]+)*", re.ASCII)


def write_algorithm(name: str, parent: Path) -> list[Path]:
    """Write the folder ``parent / name``; returns the files, the algorithm's first.

    Raises:
        ConfigError: the name cannot be one, is taken, or the folder is there.
    """
    module = module_name("algorithm", name)
    files = {f"{module}.py": "algorithm", f"test_{module}.py": "test", "matrix.yaml": "matrix"}
    words = {"name": name, "module": module, "constant": module.upper()}
    templates = resources.files("pz_agents.sdk") / "templates" / "algorithm"
    return write_folder(parent / name, templates, files, words)


def module_name(kind: str, name: str, taken: Collection[str] = ()) -> str:
    """Return the module for the name of a new agent or algorithm; ``kind`` says which.

    Raises:
        ConfigError: the name cannot be one, is among ``taken``, or would hide another module.
    """
    module = name.replace("-", "_")
    if _NAME.fullmatch(name) is None:
        raise ConfigError(
            f"init {kind} {name!r}: a name has small letters, digits and single hyphens and begins "
            f"with a letter, for example my-{kind}"
        )
    if name in taken or module in sys.stdlib_module_names | packages_distributions().keys():
        raise ConfigError(
            f"init {kind} {name}: there is an {kind} or a module of that name already"
        )
    return module


def write_folder(
    folder: Path, templates: Traversable, files: Mapping[str, str], words: Mapping[str, str]
) -> list[Path]:
    """Write a new folder and return its files.

    Args:
        folder: where to write.
        templates: the folder of the ``.txt`` templates.
        files: the template of each file, by the file's name.
        words: the value of each ``$word`` in the templates.

    Raises:
        ConfigError: the folder is there, or cannot be made.
    """
    if folder.exists():
        raise ConfigError(f"{folder} is there already; choose another name, or another --in")
    try:
        folder.mkdir(parents=True)
    except OSError as error:
        raise ConfigError(
            f"{folder} cannot be made ({error.strerror}); give another --in"
        ) from None
    for file, source in files.items():
        text = Template((templates / f"{source}.txt").read_text("utf-8")).substitute(words)
        write_atomic(folder / file, text)
    return [folder / file for file in files]
