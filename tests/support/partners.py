"""Other people's packages, each in an environment of its own beside this checkout's pz_envs."""

from __future__ import annotations

import os
import re
import subprocess
import sys
import sysconfig
from collections.abc import Sequence
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
HEAVY = ("torch", "numpy", "transformers", "datasets", "accelerate")
"""What TRL stands on; to install it anew would take gigabytes."""


def install_partner(folder: Path, *packages: str, ours: Sequence[str] = ()) -> Path:
    """Make an environment with packages from PyPI and what ``pz_envs`` needs; returns its Python.

    Args:
        folder: of the new environment.
        *packages: requirements; each gets the newest version that it allows.
        ours: dependencies that are not installed. If there are any, the new environment finds
            whatever it lacks in the one that is running.
    """
    uv = [sys.executable, "-m", "uv", "--quiet"]
    subprocess.run([*uv, "venv", "--python", sys.executable, str(folder)], check=True)
    left_out = folder / "left-out.txt"
    left_out.write_text("".join(f"{name} ; sys_platform == 'none'\n" for name in ours))
    if ours:
        (site,) = folder.glob("lib/*/site-packages")
        (site / "ours.pth").write_text(f"{ROOT}\n{sysconfig.get_path('purelib')}\n")
    else:
        packages += ("gymnasium", "numpy", "typer", "rich")
    python = folder / "bin" / "python"
    install = [*uv, "pip", "install", "--python", str(python), "--overrides", str(left_out)]
    subprocess.run([*install, *packages], check=True)
    return python


def run_tests(python: Path, file: Path, package: str) -> None:
    """Run a file's quick tests with a partner's Python, which must have its own ``package``."""
    script = (
        f"import sys, pytest, {package} as package; "
        "assert package.__file__.startswith(sys.prefix), package; "
        "print(package.__name__, package.__version__); "
        "sys.exit(pytest.main(['-q', '-p', 'no:cacheprovider', '-m', 'not slow', sys.argv[1]]))"
    )
    variables = {**os.environ, "PYTEST_ADDOPTS": ""}
    subprocess.run([python, "-c", script, file], env=variables, check=True)


def read_snippet(heading: str, language: str, env: str) -> str:
    """Return the first snippet under a heading of envs/foreign.md, for another environment."""
    page = (ROOT / "docs" / "envs" / "foreign.md").read_text("utf-8")
    text = page.split(f"\n### {heading}\n")[1].partition("\n##")[0]
    return text.split(f"```{language}\n")[1].partition("\n```")[0].replace("pz/ALFWorld-v0", env)


def move(text: str) -> str:
    """Return NumberLine's move towards the target in the newest observation of a text."""
    target, current = re.findall(r"Target: (\d+)\. Current: (\d+)", text)[-1]
    return "+" if int(target) > int(current) else "-"


def partner_environment(*folders: Path) -> dict[str, str]:
    """Return the variables with which a partner's Python finds ``pz_envs`` and ``folders``."""
    return {**os.environ, "PYTHONPATH": os.pathsep.join(map(str, (ROOT, *folders)))}
