"""The release number that the three packages share, and the hash of their sources."""

import glob
import hashlib
import importlib.util
import re
from pathlib import Path

from pz_envs._formats import FORMAT_VERSION

VERSION = "0.15.0"
PACKAGES = ("pz-envs", "pz-agents", "pz-bench")


def version_line(program: str) -> str:
    """Return what ``program --version`` prints."""
    return f"{program} {VERSION} (writes format {FORMAT_VERSION})"


def version_key(version: str) -> tuple[list[int], str]:
    """Return what sorts versions by their numbers, so that 0.9.0 precedes 0.10.0."""
    return [int(number) for number in re.findall(r"\d+", version)[:3]], version


def hash_packages(*packages: str) -> str:
    """Return the hash of these packages' sources as they lie here: 16 hex digits."""
    digest = hashlib.blake2b(digest_size=8)
    for package in packages:
        spec = importlib.util.find_spec(package)
        for folder in (spec.submodule_search_locations if spec else None) or ():
            names = glob.glob("**/*.py", root_dir=folder, recursive=True)
            for name in sorted(names):
                content = hashlib.sha256(Path(folder, name).read_bytes()).hexdigest()
                digest.update(f"{package}/{name} {content}\n".encode())
    return digest.hexdigest()
