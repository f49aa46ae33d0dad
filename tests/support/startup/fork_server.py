"""Starts the Python processes of tests as forks of one that has imported torch and transformers.

These imports take six seconds, and tests start hundreds of such processes. The server also imports
the parts of pz that most of them need. A fork has the command line, variables, folder and
descriptors that it was asked to have. It can be waited for and killed like any child, because the
caller adopts it. Only ``/proc/PID/cmdline`` shows the server's command.

While ``VARIABLE`` is set, ``subprocess.Popen`` and the workers of Ray use the server. Every command
that it cannot imitate starts as usual. This needs Linux and a machine without a GPU.
"""

import atexit
import contextlib
import ctypes
import fcntl
import gc
import importlib
import inspect
import marshal
import os
import re
import runpy
import select
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
import types

VARIABLE = "PZ_TEST_FORK_SERVER"
"""Holds the path of the server's socket."""

NESTED = "PZ_TEST_NESTED_FORKS"
"""If it is set, the processes that pz's own workers start are forks too."""

_LIBRARIES = (
    "gymnasium",
    "pydantic",
    "torch._dynamo",
    "torch.distributed.fsdp",
    "transformers.models.auto.modeling_auto",
    "transformers.models.auto.tokenization_auto",
    "transformers.models.qwen2.modeling_qwen2",
    "peft",
    "openai",
    "numba",
    "pz_agents.llm_rl.modes",
    "pz_agents.models.transformers",
    "pz_bench.runner.cell_process",
    "pz_bench.report.plots",
)
_READ_AT_IMPORT = (
    *("PYTHON", "HF_", "TRANSFORMERS_", "TRITON_", "NUMBA_", "OMP_", "MPL", "HOME"),
    "PZ_TEST_AS_",
)
"""Beginnings of the variables that a fork must have as the server has them."""
_READ_LATER = ("PYTHONPATH", "PYTHONBREAKPOINT")
_HEAVY_CHILDREN = (
    "pz_agents.runtime.local:serve_object",
    "pz_bench.runner.cell_process:run",
    "pz_bench.runner.fork_server:serve",
)
"""The functions of ``pz_envs.process.Child`` that are forked. Some others have a memory limit."""
_MOST_BYTES, _MOST_DESCRIPTORS = 1 << 20, 32
_SET_CHILD_SUBREAPER = 36

_execute_child = subprocess.Popen._execute_child
_adoption = threading.Lock()


# The caller's side.


def is_available():
    """Return whether forks work here, and PZ_TEST_FORKS=0 has not turned them off."""
    has_gpu = any(map(os.path.exists, ("/dev/nvidiactl", "/dev/dxg", "/dev/kfd")))
    return sys.platform == "linux" and not has_gpu and os.environ.get("PZ_TEST_FORKS") != "0"


@contextlib.contextmanager
def run_server(preload=""):
    """Start a server for this process and yield the path of its socket.

    The server first runs the script ``preload``, whose imports every fork then has.
    """
    with tempfile.TemporaryDirectory(prefix="pz-forks-", dir="/tmp") as folder:
        path = os.path.join(folder, str(os.getpid()))
        with _listen(path) as listener:
            server = subprocess.Popen(
                [sys.executable, "-P", __file__, str(listener.fileno()), str(preload)],
                stdin=subprocess.PIPE,  # it also ends when this is closed
                stdout=subprocess.DEVNULL,
                pass_fds=[listener.fileno()],
            )
        subprocess.Popen._execute_child = _execute_or_fork
        try:
            yield path
        finally:
            subprocess.Popen._execute_child = _execute_child
            server.kill()
            server.communicate()


def _listen(path):
    with contextlib.suppress(FileNotFoundError):
        os.unlink(path)  # of an earlier process with this id
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    listener.bind(path)
    listener.listen(64)
    return listener


def _is_child(words):
    return any(word.endswith("process_child.py") for word in words)


def _can_fork(words):
    """Return whether a command runs a module, a script or code that gains from the server."""
    if len(words) < 2 or words[0] != sys.executable:
        return False
    if _is_child(words):
        return words[-1] in _HEAVY_CHILDREN
    if words[1] == "-c":
        return not re.search(r"sys\.modules(?!\[)", words[2])  # it looks at what was imported
    return words[1] == "-m" or words[1].endswith(".py")


def _execute_or_fork(popen, *arguments):
    """Take the place of ``Popen._execute_child``."""
    call = inspect.signature(_execute_child).bind(popen, *arguments).arguments
    pid = _fork_for_popen(types.SimpleNamespace(**call)) if VARIABLE in os.environ else None
    if pid is None:
        _execute_child(popen, *arguments)
        return
    popen.pid, popen._child_created = pid, True
    ends = ("p2cread", "p2cwrite", "c2pread", "c2pwrite", "errread", "errwrite")
    popen._close_pipe_fds(*(call[name] for name in ends))


def _fork_for_popen(call):
    """Return the id of a fork that is now this process's child, or None."""
    if call.shell or call.executable or call.preexec_fn or not isinstance(call.args, list | tuple):
        return None
    words = [os.fsdecode(word) for word in call.args]
    # Only an ancestor of a fork can adopt it, so each caller has a server of its own.
    path = os.path.join(os.path.dirname(os.environ[VARIABLE]), str(os.getpid()))
    if not (_can_fork(words) and os.path.exists(path)) or call.process_group != -1:
        return None
    streams = enumerate((call.p2cread, call.c2pwrite, call.errwrite))
    descriptors = {number: number if given == -1 else given for number, given in streams}
    descriptors |= {number: number for number in call.pass_fds}
    request = {
        "words": words,
        "environment": os.environ if call.env is None else call.env,
        "folder": os.path.abspath(call.cwd or "."),
        "new_session": call.start_new_session,
        "adopted": True,
    }
    prctl = ctypes.CDLL(None).prctl
    with _adoption, socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as connection:
        if prctl(_SET_CHILD_SUBREAPER, 1, 0, 0, 0):
            return None
        try:
            return _ask(connection, path, request, descriptors)
        finally:
            prctl(_SET_CHILD_SUBREAPER, 0, 0, 0, 0)


def replace_ray_worker():
    """Let a fork be the Ray worker that this process was started as, and end when it ends.

    Ray knows a worker by the process id that the worker reports. Returns if there is no fork.
    """
    request = {
        "words": [word for word in sys.orig_argv if word != "-u"],
        "environment": os.environ,
        "folder": os.getcwd(),
        "new_session": True,
        "adopted": False,
    }
    lifeline, held = os.pipe()  # the fork's input: it dies with this process
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as connection:
        if _ask(connection, os.environ[VARIABLE], request, {0: lifeline, 1: 1, 2: 2}):
            with contextlib.suppress(OSError):
                connection.recv(1)
            os._exit(0)
    os.close(lifeline)
    os.close(held)


def _ask(connection, path, request, descriptors):
    """Return the process id of a new fork; None if the server refuses or is gone."""
    environment = {name: os.fsdecode(value) for name, value in request["environment"].items()}
    message = marshal.dumps({**request, "environment": environment, "numbers": list(descriptors)})
    try:
        connection.connect(path)
        socket.send_fds(connection, [message], list(descriptors.values()))
        return int(connection.recv(32) or 0) or None
    except OSError:
        return None


# The server's side.


def _die_with(descriptor):
    """Have the kernel kill this process when the writing end of a pipe is closed."""
    fcntl.fcntl(descriptor, fcntl.F_SETOWN, os.getpid())
    fcntl.fcntl(descriptor, fcntl.F_SETSIG, signal.SIGKILL)
    fcntl.fcntl(descriptor, fcntl.F_SETFL, os.O_ASYNC)
    poll = select.poll()
    poll.register(descriptor, select.POLLHUP)
    if poll.poll(0):
        os._exit(1)


def import_settings(environment):
    """Return the variables that a fork shares with its server, as a set of pairs."""
    names = [name for name in environment if name.startswith(_READ_AT_IMPORT)]
    return frozenset((name, environment[name]) for name in names if name not in _READ_LATER)


def _reap(*_):
    with contextlib.suppress(ChildProcessError):
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass


def _serve(listener, lifeline):
    """Fork for each request. Only forks return: with the request, descriptors and connection."""
    signal.signal(signal.SIGCHLD, _reap)
    for number in (signal.SIGINT, signal.SIGTERM):  # they are meant for others of its group
        signal.signal(number, signal.SIG_IGN)
    while True:
        connection, _ = listener.accept()
        message, descriptors, _, _ = socket.recv_fds(connection, _MOST_BYTES, _MOST_DESCRIPTORS)
        request = marshal.loads(message) if message else None
        if (
            request
            and os.path.isdir(request["folder"])
            and import_settings(request["environment"]) == import_settings(os.environ)
            and os.fork() == 0
        ):
            listener.close()
            os.close(lifeline)
            signal.signal(signal.SIGCHLD, signal.SIG_DFL)
            return request, descriptors, connection.detach()
        for descriptor in (*descriptors, connection.detach()):
            os.close(descriptor)


def _become_orphan():
    """Go on in a fork whose parent has ended, so that the caller adopts it."""
    parent = os.getpid()
    if os.fork():
        os._exit(0)
    while os.getppid() == parent:
        time.sleep(0.001)


def _move_above(descriptor, numbers):
    moved = fcntl.fcntl(descriptor, fcntl.F_DUPFD_CLOEXEC, max(numbers) + 1)
    os.close(descriptor)
    return moved


def _fork_request(listener, lifeline):
    """Serve, and return in each fork with its request when its descriptors are in place."""
    folder = os.path.dirname(listener.getsockname())
    request, descriptors, connection = _serve(listener, lifeline)
    numbers = request["numbers"]
    if request["adopted"]:
        _become_orphan()
    if request["new_session"]:
        os.setsid()
    if request["adopted"] and (NESTED in request["environment"] or not _is_child(request["words"])):
        # A program may start workers, so it gets a server too.
        lifeline, held = os.pipe()
        with _listen(os.path.join(folder, str(os.getpid()))) as listener:
            if os.fork() == 0:
                for descriptor in (*descriptors, connection, held):
                    os.close(descriptor)
                _die_with(lifeline)
                return _fork_request(listener, lifeline)
        os.close(lifeline)
        _move_above(held, numbers)
        subprocess.Popen._execute_child = _execute_or_fork
    signal.signal(signal.SIGINT, signal.default_int_handler)
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    connection = _move_above(connection, numbers)
    moved = [_move_above(descriptor, numbers) for descriptor in descriptors]
    for descriptor, number in zip(moved, numbers, strict=True):
        os.dup2(descriptor, number)
        os.close(descriptor)
    if not request["adopted"]:
        _die_with(0)
    os.write(connection, str(os.getpid()).encode())
    if request["adopted"]:
        os.close(connection)
    return request


def _python_path():
    entries = os.environ.get("PYTHONPATH", "").split(os.pathsep)
    return [os.path.abspath(entry) for entry in entries if entry]


def _run(request, installed_path):
    """Do what a new Python does with the request's command line."""
    os.environ.clear()
    os.environ.update(request["environment"])
    os.chdir(request["folder"])
    tempfile.tempdir = None
    sys.modules["numpy"].random.seed()
    sys.modules["torch"].default_generator.seed()
    sys.orig_argv = request["words"]
    first, *rest = request["words"][1:]
    beside = {"-P": [], "-c": [""], "-m": [os.getcwd()]}.get(first)
    if beside is None:
        beside = [os.path.dirname(os.path.realpath(first))]
    sys.path[:] = [*beside, *_python_path(), *installed_path]
    sys.path_importer_cache.clear()
    if first == "-P":
        first, *rest = rest
    main = sys.modules["__main__"] = types.ModuleType("__main__")
    if first == "-c":
        sys.argv[:] = [first, *rest[1:]]
        exec(compile(rest[0], "<string>", "exec"), vars(main))
    elif first == "-m":
        sys.argv[:] = rest
        runpy.run_module(rest[0], run_name="__main__", alter_sys=True)
    else:
        sys.argv[:] = [first, *rest]
        runpy.run_path(first, run_name="__main__")


def _exit_quickly(code, preloaded):
    """End as Python does, but leave the libraries whole: taking them apart takes a second."""
    threading._shutdown()
    atexit._run_exitfuncs()
    streams = (sys.stdout, sys.stderr, sys.__stdout__, sys.__stderr__)
    for name, module in reversed(list(sys.modules.items())):
        if name in preloaded or name.startswith(("pz_envs.", "pz_agents.", "pz_bench.")):
            continue
        variables = getattr(module, "__dict__", {})
        file = variables.get("__file__")
        if name == "__main__" or (file and not file.startswith((sys.prefix, sys.base_prefix))):
            variables.clear()  # closes the files that the user's code has left open
    for stream in streams:
        if stream is not None and not getattr(stream, "closed", False):
            stream.flush()
    ctypes.CDLL(None).fflush(None)
    os._exit(code & 0xFF)


def _main():
    lifeline = os.dup(0)
    _die_with(lifeline)
    installed_path = [entry for entry in sys.path if entry not in _python_path()]
    gc.disable()
    for name in _LIBRARIES:
        with contextlib.suppress(ImportError):
            importlib.import_module(name)
    if numba := sys.modules.get("numba"):
        numba.njit(lambda: 0)()  # the first kernel fills numba's tables
    if preload := sys.argv[2]:
        runpy.run_path(preload)
    gc.freeze()
    gc.enable()
    preloaded, code = sys.modules.keys() - {"__main__"}, 0
    try:
        _run(_fork_request(socket.socket(fileno=int(sys.argv[1])), lifeline), installed_path)
    except SystemExit as end:
        if not isinstance(end.code, int | None):
            raise
        code = end.code or 0
    _exit_quickly(code, preloaded)


if __name__ == "__main__":
    _main()
