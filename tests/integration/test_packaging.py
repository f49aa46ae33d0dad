"""The wheels that users build: whole, licensed and described; the root's has all three."""

import subprocess
import sys
import tomllib
import zipfile
from email import message_from_bytes
from importlib import metadata
from pathlib import Path

import pytest
from packaging.requirements import Requirement

from pz_envs._version import VERSION
from pz_envs.errors import install_command

ROOT = Path(__file__).parents[2]
PACKAGES = ("pz_envs", "pz_agents", "pz_bench")


@pytest.fixture(scope="module")
def wheels(tmp_path_factory):
    """Return the wheel of each package, and that of the root as ``pz``."""
    out = tmp_path_factory.mktemp("wheels")
    build = [sys.executable, "-P", "-m", "hatchling", "build", "-t", "wheel", "-d", out]
    for folder in (".", *PACKAGES):
        subprocess.run(build, cwd=ROOT / folder, check=True, capture_output=True)
    return {path.name.partition("-")[0]: zipfile.Path(path) for path in out.glob("*.whl")}


def metadata_of(wheels, name):
    return message_from_bytes((wheels[name] / f"{name}-{VERSION}.dist-info/METADATA").read_bytes())


def files_of(wheel):
    return {name for name in wheel.root.namelist() if ".dist-info" not in name and name[-1] != "/"}


@pytest.mark.parametrize("name", ["pz", *PACKAGES])
def test_a_wheel_has_the_licence_and_a_description(wheels, name):
    licence = wheels[name] / f"{name}-{VERSION}.dist-info/licenses/LICENSE"
    assert licence.read_bytes() == (ROOT / "LICENSE").read_bytes()
    assert metadata_of(wheels, name)["License-Expression"] == "Apache-2.0"
    assert "pip install" in metadata_of(wheels, name).get_payload()


def test_the_root_wheel_holds_the_three_packages_and_their_commands(wheels):
    files = files_of(wheels["pz"])
    assert files == set().union(*(files_of(wheels[name]) for name in PACKAGES))
    assert {"pz_bench/matrices/starter.yaml", "pz_agents/models/tiny_model/config.json"} <= files
    for table in ("grid.tar.xz", "from-rewards.tar.xz"):
        packed = (wheels["pz_bench"] / "pz_bench/matrices" / table).read_bytes()
        assert packed == (ROOT / "leaderboards" / table).read_bytes()
    assert not [name for name in files if name.endswith(("pyproject.toml", ".gitignore", ".pyc"))]
    commands = (wheels["pz"] / f"pz-{VERSION}.dist-info/entry_points.txt").read_text()
    assert all(f"{name.replace('_', '-')} = {name}.cli:main" in commands for name in PACKAGES)


def required_names(wheels, name):
    requirements = map(Requirement, metadata_of(wheels, name).get_all("Requires-Dist"))
    return {requirement.name for requirement in requirements if requirement.marker is None}


def test_the_root_wheel_asks_for_all_that_the_default_matrix_needs_and_for_no_part_of_pz(wheels):
    names = required_names(wheels, "pz")
    assert {"torch", "trl", "numba", "matplotlib", "openai"} <= names
    assert not [name for name in names if name.startswith("pz")]
    assert "jericho" not in names, "it is under the GPL, so it stays optional"


def test_pz_envs_alone_asks_for_no_torch(wheels):
    names = {"gymnasium", "numpy", "typer", "rich", "ijson", "math-verify"}
    assert required_names(wheels, "pz_envs") == names


@pytest.mark.parametrize("package", PACKAGES)
def test_the_packages_have_one_version_and_ask_for_it(package):
    project = tomllib.loads((ROOT / package / "pyproject.toml").read_text())["project"]
    assert project["version"] == VERSION
    own = [line for line in project["dependencies"] if line.startswith("pz-")]
    assert all(line.endswith(f"=={VERSION}") for line in own)


def test_an_install_hint_names_the_packages_of_an_extra():
    assert install_command("pz-envs[jericho]") == "pip install 'jericho<4,>=3.3.1'"
    assert install_command("verifiers") == "pip install verifiers"


@pytest.mark.parametrize(
    ("installed", "command"),
    [
        ({"pz": ["torch", "numba>=0.61; extra == 'search'"]}, "pip install 'numba>=0.61'"),
        ({}, "pip install '.[search]' (in your clone of pz)"),
    ],
)
def test_an_install_hint_works_with_the_root_wheel_and_without_any(monkeypatch, installed, command):
    def requires(name):
        if name not in installed:
            raise metadata.PackageNotFoundError(name)
        return installed[name]

    monkeypatch.setattr(metadata, "requires", requires)
    assert install_command("pz-agents[search]") == command


def test_no_message_or_page_sends_users_to_pypi_for_pz():
    pages = [*ROOT.glob("README*.md"), *ROOT.glob("docs/**/*.md"), *ROOT.glob("examples/*.*")]
    sources = [path for package in PACKAGES for path in (ROOT / package).rglob("*.py")]
    wrong = ("pip install pz", "pip install 'pz", 'pip install "pz')
    assert not [
        str(path.relative_to(ROOT))
        for path in (*pages, *sources)
        if any(words in path.read_text("utf-8") for words in wrong)
    ]
