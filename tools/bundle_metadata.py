"""Build hook: gives the root distribution `pz` the metadata of the three packages that it holds."""

from __future__ import annotations

import tomllib
from pathlib import Path
from typing import Any

from hatchling.metadata.plugin.interface import MetadataHookInterface
from packaging.requirements import Requirement

PACKAGES = ("pz_envs", "pz_agents", "pz_bench")


class BundleMetadata(MetadataHookInterface):
    """Joins the packages' dependencies, extras and commands."""

    def update(self, metadata: dict[str, Any]) -> None:
        """Fill in the dynamic fields of the root's pyproject.toml."""
        files = [Path(self.root, package, "pyproject.toml") for package in PACKAGES]
        projects = [tomllib.loads(file.read_text("utf-8"))["project"] for file in files]
        own_names = {project["name"] for project in projects}
        extras: dict[str, list[str]] = {}
        scripts: dict[str, str] = {}
        for project in projects:
            extras |= project.get("optional-dependencies", {})
            scripts |= project["scripts"]

        dependencies: set[str] = set()
        for line in (line for project in projects for line in project["dependencies"]):
            requirement = Requirement(line)
            if requirement.name in own_names:
                dependencies.update(*(extras[extra] for extra in requirement.extras))
            else:
                dependencies.add(line)

        metadata["version"] = projects[0]["version"]
        metadata["dependencies"] = sorted(dependencies)
        metadata["optional-dependencies"] = extras
        metadata["scripts"] = scripts
