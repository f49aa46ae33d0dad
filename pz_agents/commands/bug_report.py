"""Writes the doctor's findings as Markdown for a public bug report.

Paths, addresses, the names of the host and the user, and keys from the environment are taken out.
"""

import contextlib
import getpass
import os
import platform
import re
from collections.abc import Sequence
from pathlib import Path

from pz_agents.commands.doctor import Finding, find_version
from pz_agents.learner.memory import size_text
from pz_envs._version import VERSION
from pz_envs.errors import ConfigError
from pz_envs.files import check_output, write_atomic

_PACKAGES = ("torch", "transformers", "trl", "peft", "vllm", "ray", "numba", "numpy", "triton")
_SECRET_NAME = re.compile("KEY|TOKEN|SECRET|PASS|CREDENTIAL", re.IGNORECASE)
_SHORTEST_SECRET = 8
_PRIVATE = {
    "<url>": re.compile(r"\b[a-z][a-z0-9+]*://[^\s\"'<>]+"),
    "<path>": re.compile(r"(?<![\w>])(?!/dev/shm\b(?!/))~?(?:/[^\s/\"'`:,;()]+)+"),
    "<address>": re.compile(r"\b\d{1,3}(?:\.\d{1,3}){3}\b|\b(?:[\da-f]{0,4}:){4,7}[\da-f]+\b"),
    "<id>": re.compile(r"\b(?:GPU-)?[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}\b"),
}
_HEADING = re.compile(r"# pz \S+: `pz-agents doctor`\n")
_SOURCE_FILE = re.compile(r"/(?:site-packages/|(?=pz_(?:envs|agents|bench)/))(\S+\.py)$")


def redact(text: str) -> str:
    """Return ``text`` without what identifies a machine or a person, but for source files."""
    for name, value in os.environ.items():
        if _SECRET_NAME.search(name) and len(value) >= _SHORTEST_SECRET:
            text = text.replace(value, "<key>")
    for mark, pattern in _PRIVATE.items():

        def replace(match: re.Match[str], mark: str = mark) -> str:
            source = _SOURCE_FILE.search(match[0]) if mark == "<path>" else None
            return source[1] if source else mark

        text = pattern.sub(replace, text)
    names = {platform.node(): "<host>", platform.node().partition(".")[0]: "<host>"}
    with contextlib.suppress(KeyError, OSError):  # a container's user may have no name
        names[getpass.getuser()] = "<user>"
    for name, mark in names.items():
        text = re.sub(rf"\b{re.escape(name)}\b", mark, text) if name else text
    return text


def write_report(path: Path, findings: Sequence[Finding]) -> None:
    """Write the report; raises a ``ConfigError`` if ``path`` cannot be written."""
    check_output(path, lambda file: bool(_HEADING.match(file.read_text("utf-8"))))
    try:
        write_atomic(path, _to_markdown(findings))
    except OSError as error:
        raise ConfigError(f"--report {path} cannot be written: {error.strerror}") from error


def _to_markdown(findings: Sequence[Finding]) -> str:
    """Return a table of the findings, and the end of the logs of each part that is broken."""
    versions = ", ".join(filter(None, map(find_version, _PACKAGES)))
    system = f"{platform.system()} {platform.machine()}"
    lines = [
        f"# pz {VERSION}: `pz-agents doctor`",
        "",
        f"Python {platform.python_version()} on {system}; {versions}.",
        "",
        "| Part | Result | Seconds | Peak memory | Details |",
        "|---|---|---:|---:|---|",
    ]
    for finding in findings:
        detail = " ".join(redact(finding.detail).split()).replace("|", r"\|").replace("<", "&lt;")
        peak = size_text(finding.peak_bytes) if finding.peak_bytes else ""
        title = finding.part or finding.name
        lines.append(f"| {title} | {finding.state} | {finding.seconds:.0f} | {peak} | {detail} |")
    lines += ["", "Peak memory is that of a part's main process: on its GPU, else on the host."]
    for finding in findings:
        if finding.log:
            title = finding.part or finding.name
            lines += ["", f"## The logs of `{title}`", "", "````text", redact(finding.log), "````"]
    return "\n".join(lines) + "\n"
