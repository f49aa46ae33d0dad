"""Lets a command and its processes read and check a file of rows once between them.

What was read lies in a temporary folder of the command. A process that cannot use that folder, as
on another node, reads the file itself.
"""

import contextlib
import functools
import hashlib
import os
import pickle
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, cast

from pz_envs._caching import locked_cache
from pz_envs._file_journal import pause_journal
from pz_envs._records.sources import Source
from pz_envs.files import write_atomic

_FOLDER_VARIABLE = "_PZ_SHARED_ROWS"
_KEPT_IN_MEMORY = 16


@contextlib.contextmanager
def share_rows() -> Iterator[None]:
    """Share what ``read_once`` reads between this block and the processes that it starts."""
    if _FOLDER_VARIABLE in os.environ:
        yield
        return
    with tempfile.TemporaryDirectory(prefix="pz-rows-", ignore_cleanup_errors=True) as folder:
        os.environ[_FOLDER_VARIABLE] = folder
        try:
            yield
        finally:
            os.environ.pop(_FOLDER_VARIABLE, None)


def read_once[Reader: Callable[..., Any]](read: Reader) -> Reader:
    """Cache a function of a ``Source`` and of further values, whose ``repr`` decides its result."""

    def find_file(*args: object) -> Path | None:
        folder = os.environ.get(_FOLDER_VARIABLE, "")
        if not os.path.isdir(folder):
            return None
        key = ascii((read.__module__, read.__name__, args))
        return Path(folder, hashlib.sha256(key.encode()).hexdigest())

    @locked_cache(_KEPT_IN_MEMORY)
    def load(source: Source, *args: Any, **options: Any) -> Any:
        file = find_file(source, *args, options)
        if file is None or not file.exists():
            return read(source, *args, **options)
        for part in source.parts:
            if isinstance(part, Path):  # a cell's journal must show that it depends on the file
                part.open("rb").close()
        with pause_journal():
            return pickle.loads(file.read_bytes())  # only this user can write in the folder

    @functools.wraps(read)
    def call(*args: Any, **options: Any) -> Any:
        rows = load(*args, **options)
        if (file := find_file(*args, options)) and not file.exists():
            with contextlib.suppress(OSError), pause_journal():
                write_atomic(file, pickle.dumps(rows))
        return rows

    return cast(Reader, call)
