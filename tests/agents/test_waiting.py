"""The spinner in a real terminal."""

import os
import pty
import subprocess
import sys

PROGRAM = """
import io, sys
from pz_agents.commands.waiting import show_wait

with show_wait("busy"):
    print(sys.stdout.encoding, sys.stderr.isatty())
    sys.stdout = own = io.TextIOWrapper(sys.stdout.buffer)
with show_wait("busy again"):
    pass
print("kept", sys.stdout is own, sys.stderr is sys.__stderr__)
"""


def test_users_code_keeps_its_streams():
    screen, terminal = pty.openpty()
    variables = os.environ | {"TERM": "xterm", "PYTHONIOENCODING": "utf-8"}
    command = [sys.executable, "-c", PROGRAM]
    subprocess.run(command, stdout=terminal, stderr=terminal, env=variables, check=True)
    shown = b""
    while not shown.partition(b"kept")[2].endswith(b"\n"):
        shown += os.read(screen, 4096).replace(b"\x1b[K", b"")
    os.close(terminal)
    os.close(screen)
    assert b"busy again | " in shown
    assert b"utf-8 True" in shown
    assert b"kept True True" in shown
