"""Measures cells without starting a process."""

import contextlib

from pz_agents.errors import ModelError
from pz_bench.runner import cell_process


class InProcess:
    """A ``launch`` for ``run_jobs``; the cell has ended when it returns."""

    def __init__(self, folder, job):
        self.code = cell_process.FAILED
        with contextlib.suppress(ModelError):
            self.code = cell_process.measure(folder)

    def poll(self):
        return self.code

    def kill(self):
        pass
