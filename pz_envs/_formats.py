"""The version number of everything that pz stores, and the check that every reader makes.

Release 0.N.0 writes format N. Formats 0 (release 0.1.0a1) and 1 wrote no number.
A change to any stored format takes the next number, a migration and a stored sample in the tests.
The number is part of no path and no id: what is stored under one must be found again.
"""

from pathlib import Path

from pz_envs.errors import DataError

FORMAT_VERSION = 14
"""The format that this release writes."""
CACHE_FORMAT = 3
"""The format in which caches last changed. They keep it, so that releases can share them."""
FORMAT_KEY = "format_version"
"""The key under which a file with named fields holds its number."""


class NewerFormatError(DataError):
    """A file was written by a later release. It is not damaged, so it must never be replaced."""


def check_format(version: object, source: Path | str) -> None:
    """Refuse a file that this release cannot read. Call it before anything is written.

    Args:
        version: the number that the file holds, None if it holds none (formats 0 and 1).
        source: names the file in the error.

    Raises:
        NewerFormatError: the file is from a later release.
        DataError: ``version`` is not a version number.
    """
    if version is None:
        return
    if not isinstance(version, int) or isinstance(version, bool) or version < 0:
        raise DataError(f"{source}: `{FORMAT_KEY}` must be a whole number; got {version!r:.40}")
    if version > FORMAT_VERSION:
        raise NewerFormatError(
            f"{source} has format version {version}, and this pz reads up to {FORMAT_VERSION}. "
            "Nothing was changed. Upgrade pz to open it."
        )
