"""Recognises a full disk or an exhausted quota, whichever library failed to write."""

import contextlib
import errno
import os
from collections.abc import Iterator
from pathlib import Path

from pz_envs.errors import InfraError, PzError

_NUMBERS = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG)

_WORDS = (
    *map(os.strerror, _NUMBERS),  # safetensors and shutil.copytree quote the system's error
    *("disk is full", "disk I/O error"),  # SQLite; the second is what it says under a quota
    *("unexpected pos", "PytorchStreamWriter failed"),  # torch.save
)


class FullDiskError(InfraError):
    """A write failed for want of room. Nothing else is wrong, so the work can go on later."""


def describe_full_disk(folder: Path | str, cause: str = "") -> str:
    """Return the sentence that says that a disk is full, and what to do."""
    detail = f" ({cause})" if cause else ""
    return (
        f"the disk of {folder} is full or over its quota{detail}. Free some room, and the "
        "same command goes on"
    )


@contextlib.contextmanager
def explain_full_disk(folder: Path | str) -> Iterator[None]:
    """Turn the failure of a write for want of room into an error that says so.

    Raises:
        FullDiskError: the disk of ``folder`` is full.
    """
    try:
        yield
    except PzError:
        raise
    except Exception as error:
        if getattr(error, "errno", None) not in _NUMBERS and not any(
            words in str(error) for words in _WORDS
        ):
            raise
        cause = str(error).partition("\n")[0][:200]
        raise FullDiskError(describe_full_disk(folder, cause)) from error
