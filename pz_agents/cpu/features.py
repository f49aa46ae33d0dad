"""Which number formats are fast on this CPU with this build of torch.

The answers come from the instruction set, never from timing, so a machine always computes alike.
"""

import torch


def has_bfloat16() -> bool:
    """Return whether torch multiplies bfloat16 with the CPU's own instructions.

    That needs oneDNN, which torch for macOS lacks.
    """
    if not torch.backends.mkldnn.is_available():  # type: ignore[no-untyped-call]
        return False
    if torch.backends.cpu.get_cpu_capability() == "AVX512":  # there oneDNN accepts emulation too
        return bool(torch.cpu._is_avx512_bf16_supported())
    return bool(torch.ops.mkldnn._is_mkldnn_bf16_supported())


def has_fast_integers() -> bool:
    """Return whether pz's 16-bit integer products beat float32.

    They rely on x86's ``vpmaddwd``. On ARM they compile to twice the instructions of float32.
    """
    return torch.backends.cpu.get_cpu_capability().startswith("AVX")
