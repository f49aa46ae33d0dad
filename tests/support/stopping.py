"""Stops a run between two steps, for the tests of resuming."""


class StopHereError(Exception):
    """Stands for SIGKILL: unlike other errors, it saves nothing (see ``agents/conftest.py``)."""


def stop_at(last, error=StopHereError):
    """Return an ``on_progress`` that raises ``error`` after the step ``last``."""

    def on_progress(step, steps, metrics):
        if step == last:
            raise error

    return on_progress
