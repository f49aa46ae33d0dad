"""Checks Triton kernels without a card: in Triton's interpreter, and by compiling them."""

import inspect
import os
import subprocess
import sys
from pathlib import Path

CAPABILITIES = (80, 90, 100)

_RUN = "import runpy, sys; runpy.run_path(sys.argv[1])[sys.argv[2]]()"


def run_interpreted(function):
    """Call a module's function in a new process, in which Triton's kernels run on the CPU."""
    paths = [str(Path(__file__).parent), *filter(None, [os.environ.get("PYTHONPATH")])]
    variables = {**os.environ, "TRITON_INTERPRET": "1", "PYTHONPATH": os.pathsep.join(paths)}
    command = [sys.executable, "-c", _RUN, inspect.getfile(function), function.__name__]
    done = subprocess.run(command, env=variables, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr


def compile_for_cards(kernel, types, constants):
    """Compile a kernel for A100, H100 and B200; ``types`` are such as ``*bf16`` and ``i32``."""
    import triton
    from triton.backends.compiler import GPUTarget

    signature = {name: types.get(name, "constexpr") for name in kernel.arg_names}
    source = triton.compiler.ASTSource(kernel, signature, constants)
    for capability in CAPABILITIES:
        assert triton.compile(source, target=GPUTarget("cuda", capability, 32)).asm["cubin"]
