"""Names of hub models, and the commits that they stand for.

A name without a commit follows a reference in the hub's cache, which any program's download may
move. So a run keeps its commits: in the environment for its processes, and in its policy for later.
Nothing here sends a request.
"""

import contextlib
import json
import os
import re
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, NamedTuple

from pz_agents.errors import WrongModelError
from pz_agents.models.files.folders import read_config
from pz_envs._formats import FORMAT_KEY, FORMAT_VERSION, check_format
from pz_envs.files import write_atomic

HUB_ID = re.compile(r"[A-Za-z0-9][\w.-]*/[A-Za-z0-9][\w.-]*")
HUB_SPEC = re.compile(rf"{HUB_ID.pattern}(?:@\w[\w.-]*(?:/\w[\w.-]*)*)?")
COMMIT = re.compile("[0-9a-f]{40}")
COMMITS_FILE = "pz_commits.json"

_KEPT_VARIABLE = "PZ_HUB_COMMITS"


class HubModel(NamedTuple):
    """A model's id on the hub, and a commit, branch or tag. None means ``main``."""

    name: str
    revision: str | None = None

    @classmethod
    def parse(cls, spec: str) -> HubModel:
        """Read ``ORG/NAME`` or ``ORG/NAME@REVISION``; template arguments are left out."""
        name, _, revision = spec.partition("?")[0].partition("@")
        return cls(name, revision or None)

    def __str__(self) -> str:
        return f"{self.name}@{self.revision}" if self.revision else self.name

    @property
    def download_command(self) -> str:
        """The command of the hub's client that gets it."""
        revision = _read_kept().get(str(self), self.revision)
        return f"hf download {self.name}" + (f" --revision {revision}" if revision else "")


def strip_backend(spec: str) -> str:
    """Return ``spec`` without ``vllm:``, ``supervised:`` and all that follows a question mark."""
    return re.sub(r"^(?:vllm:|supervised:)+", "", spec.partition("?")[0])


def repository_folder(name: str) -> Path:
    """Return the folder of all revisions of a model in the user's hub cache."""
    from huggingface_hub import constants

    return Path(constants.HF_HUB_CACHE) / f"models--{name.replace('/', '--')}"


def find_commit(model: HubModel) -> str:
    """Return the commit that is named, kept, or in the cache; empty if only the hub knows it."""
    revision = _read_kept().get(str(model)) or model.revision or "main"
    if COMMIT.fullmatch(revision):
        return revision
    reference = repository_folder(model.name) / "refs" / revision
    return reference.read_text("ascii").strip() if reference.is_file() else ""


@contextlib.contextmanager
def keep_commits(commits: Mapping[str, str]) -> Iterator[None]:
    """Let these models mean these commits, here and in the processes that the block starts."""
    if not commits:
        yield
        return
    before = _read_kept()
    os.environ[_KEPT_VARIABLE] = json.dumps({**before, **commits})
    try:
        yield
    finally:
        if before:
            os.environ[_KEPT_VARIABLE] = json.dumps(before)
        else:
            os.environ.pop(_KEPT_VARIABLE, None)


def _read_kept() -> dict[str, str]:
    return dict(json.loads(os.environ.get(_KEPT_VARIABLE) or "{}"))


def write_commits(policy: Path, commits: Mapping[str, str]) -> None:
    """Record in a policy's folder the commits of the hub models that its run has loaded."""
    if commits:
        record = {FORMAT_KEY: FORMAT_VERSION, "commits": dict(commits)}
        write_atomic(policy / COMMITS_FILE, json.dumps(record, indent=1) + "\n")
    else:  # the starting model's record may have been copied with its other files
        (policy / COMMITS_FILE).unlink(missing_ok=True)


def read_commits(policy: Path) -> dict[str, str]:
    """Return what ``write_commits`` recorded; releases before 0.9.0 recorded nothing.

    Raises:
        WrongModelError: the record is damaged.
        DataError: a later release wrote it.
    """
    path = policy / COMMITS_FILE
    if not path.is_file():
        return {}
    record = read_config(path)
    check_format(record.get(FORMAT_KEY), path)
    commits = record.get("commits")
    if not (isinstance(commits, dict) and all(map(COMMIT.fullmatch, map(str, commits.values())))):
        raise WrongModelError(f"{path} needs `commits`, which maps hub models to commits")
    return commits


def name_commits(settings: Any, commits: Mapping[str, str]) -> Any:
    """Return stored settings with ``@COMMIT`` behind each model that now means another commit."""
    if isinstance(settings, dict):
        return {key: name_commits(value, commits) for key, value in settings.items()}
    if isinstance(settings, str):
        spec = strip_backend(settings)
        model = HubModel.parse(spec)
        if spec in commits and find_commit(model) != commits[spec]:
            return settings.replace(spec, f"{model.name}@{commits[spec]}", 1)
    return settings
