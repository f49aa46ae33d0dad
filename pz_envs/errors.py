"""The error tree, by boundary, and the sentence helpers every error uses.

An error says what failed, the value it got, what is allowed, and the next command.
"""

import difflib
import importlib
import re
import shlex
from collections.abc import Iterable
from types import ModuleType


class PzError(Exception):
    """Base of every error that pz raises on purpose."""


class ConfigError(PzError):
    """A setting, name or command-line value is wrong."""


class DataError(PzError):
    """A data file is missing, corrupt, or not the file it should be."""


class EnvError(PzError):
    """An environment was used wrongly or its engine failed."""


class InfraError(PzError):
    """The machine failed: a process died, a lock is held, a disk is full."""


class LostError(InfraError):
    """A process died, or was killed because it took too long; its call can be made again."""


def did_you_mean(name: str, choices: Iterable[str]) -> str:
    """Return `` Did you mean `x`?`` for the choice nearest to ``name``, or an empty string."""
    nearest = difflib.get_close_matches(name, list(choices), n=1, cutoff=0.6)
    return f" Did you mean `{nearest[0]}`?" if nearest else ""


def require(module: str, install: str) -> ModuleType:
    """Import an optional dependency where it is used.

    Args:
        module: dotted module name, e.g. ``"jericho"``.
        install: a package, or an extra of pz such as ``"pz-envs[jericho]"``.

    Raises:
        ConfigError: the module is not installed; the message is the command that installs it.
    """
    try:
        return importlib.import_module(module)
    except ModuleNotFoundError as error:
        if error.name is None or error.name.split(".")[0] != module.split(".")[0]:
            raise
        message = f"`{module}` is not installed. Install it: {install_command(install)}"
        raise ConfigError(message) from error


def install_command(requirement: str) -> str:
    """Return a pip command that installs a package, or an extra such as ``"pz-envs[jericho]"``.

    pz is not on PyPI, so an extra is spelled out as the packages that it stands for.
    """
    package, _, extra = requirement.removesuffix("]").partition("[")
    if not package.startswith("pz-") or not extra:
        return f"pip install {shlex.quote(requirement)}"
    needs = _requirements_of_extra(package, extra) or _requirements_of_extra("pz", extra)
    if not needs:
        return f"pip install '.[{extra}]' (in your clone of pz)"
    return f"pip install {shlex.join(needs)}"


def _requirements_of_extra(distribution: str, extra: str) -> list[str]:
    from importlib import metadata

    try:
        lines = metadata.requires(distribution) or []
    except metadata.PackageNotFoundError:
        return []
    marker = re.compile(rf"""extra == ['"]{re.escape(extra)}['"]""")
    return [line.partition(";")[0].strip() for line in lines if marker.search(line)]
