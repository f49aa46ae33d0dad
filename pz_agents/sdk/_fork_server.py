"""Runs a Python script many times, and imports ``openai`` and the given modules only once.

``python _fork_server.py MODULE...`` reads a JSON line for each run, ``{"argv", "variables",
"folder"}``, and forks a child that runs the script as ``__main__``, with its streams in the folder.
It answers ``{"folder", "pid"}`` at the start and ``{"folder", "code"}`` at the end. When its input
ends, it kills all children. It runs in the user's interpreter, so it imports nothing of pz.
"""

import atexit
import contextlib
import gc
import importlib
import json
import os
import runpy
import select
import signal
import sys
import threading
import traceback
from typing import Any, NoReturn


def main() -> None:
    """Serve runs until the input ends."""
    del sys.path[0]  # pz's own folder
    with contextlib.suppress(Exception):  # a script that needs it reports what is wrong
        _preload()
    failure = _import_modules(sys.argv[1:])
    gc.freeze()
    woken, wake = os.pipe()
    os.set_blocking(wake, False)
    signal.signal(signal.SIGCHLD, lambda *_: None)
    signal.set_wakeup_fd(wake, warn_on_full_buffer=False)
    children: dict[int, str] = {}
    unread = b""
    try:
        while True:
            ready = select.select([0, woken], [], [])[0]
            if woken in ready:
                os.read(woken, 4096)
            if 0 in ready:
                data = os.read(0, 1 << 16)
                if not data:
                    return
                *lines, unread = (unread + data).split(b"\n")
                for run in map(json.loads, lines):
                    children[_start({**run, "failure": failure})] = run["folder"]
            _reap(children)
    finally:
        for pid in children:
            _kill(pid)


def _preload() -> None:
    """Import all that a client of ``openai`` imports at its first use; nothing is sent.

    The script's other modules are left to it: they might read the address when they are imported.
    """
    import openai

    with openai.OpenAI(api_key="none") as client:
        client.chat.completions  # noqa: B018
        client.responses  # noqa: B018


def _import_modules(names: list[str]) -> str:
    """Import the modules of the option ``preload``; return what went wrong, if anything."""
    for name in names:
        try:
            with contextlib.redirect_stdout(sys.stderr):
                importlib.import_module(name)
        except Exception as error:  # every run reports it
            return f"preload: `{name}` cannot be imported: {error!r}"
    return ""


def _start(run: dict[str, Any]) -> int:
    pid = os.fork()
    if pid == 0:
        _run(run)
    with contextlib.suppress(OSError):  # the child does the same, whichever is first
        os.setpgid(pid, pid)
    _tell(folder=run["folder"], pid=pid)
    return pid


def _reap(children: dict[int, str]) -> None:
    while children and (ended := os.waitpid(-1, os.WNOHANG))[0]:
        _kill(ended[0])
        _tell(folder=children.pop(ended[0]), code=os.waitstatus_to_exitcode(ended[1]))


def _kill(group: int) -> None:
    with contextlib.suppress(OSError):
        os.killpg(group, signal.SIGKILL)


def _tell(**message: object) -> None:
    os.write(1, json.dumps(message).encode() + b"\n")


def _run(run: dict[str, Any]) -> NoReturn:
    """Be the script's process, and end as Python would but without freeing every module."""
    code = 1
    try:
        os.setpgid(0, 0)
        signal.set_wakeup_fd(-1)
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)
        for number, name in enumerate(("stdin", "stdout", "stderr")):
            flags = os.O_WRONLY if number else os.O_RDONLY
            os.dup2(os.open(os.path.join(run["folder"], name), flags), number)
        if run["failure"]:
            os.write(2, run["failure"].encode())
            os._exit(1)
        os.environ.update(run["variables"])
        if "numpy.random" in sys.modules:  # unlike `random`, it is not seeded anew by a fork
            sys.modules["numpy.random"].seed()
        sys.argv = run["argv"]
        sys.path.insert(0, os.path.dirname(os.path.realpath(sys.argv[0])))
        code = _run_script(os.path.abspath(sys.argv[0]))
        threading._shutdown()  # type: ignore[attr-defined]
        atexit._run_exitfuncs()
        gc.collect()  # closes the files that the script has left open
        sys.stdout.flush()
        sys.stderr.flush()
    finally:
        os._exit(code)


def _run_script(path: str) -> int:
    try:
        runpy.run_path(path, run_name="__main__")
    except SystemExit as error:
        if error.code is None or isinstance(error.code, int):
            return error.code or 0
        sys.stderr.write(f"{error.code}\n")
        return 1
    except BaseException as error:
        frames = error.__traceback__
        while frames is not None and frames.tb_frame.f_code.co_filename != path:
            frames = frames.tb_next
        traceback.print_exception(type(error), error, frames)
        return 1
    return 0


if __name__ == "__main__":
    main()
