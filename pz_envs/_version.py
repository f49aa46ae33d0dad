"""The release number that the three packages share."""

from __future__ import annotations

from pz_envs._formats import FORMAT_VERSION

VERSION = "0.8.0"
PACKAGES = ("pz-envs", "pz-agents", "pz-bench")


def version_line(program: str) -> str:
    """Return what ``program --version`` prints."""
    return f"{program} {VERSION} (writes format {FORMAT_VERSION})"
