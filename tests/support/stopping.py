"""Stops a run between two steps, for the tests of resuming."""

import pytest


class StopHereError(Exception):
    """Stands for SIGKILL: unlike other errors, it saves nothing (see ``agents/conftest.py``)."""


def stop_at(last, error=StopHereError):
    """Return an ``on_progress`` that raises ``error`` after the step ``last``."""

    def on_progress(step, steps, metrics):
        if step == last:
            raise error

    return on_progress


def check_resuming(settings, folder, *, stop, error=StopHereError):
    """Assert that a run which is stopped after a step and resumed ends as one that is not.

    The runs are ``straight`` and ``cut`` in ``folder``. Returns their policies.
    """
    from pz_agents.training.run import train

    straight = train(settings, folder / "straight")
    with pytest.raises(error):
        train(settings, folder / "cut", on_progress=stop_at(stop, error))
    cut = train(settings, folder / "cut")
    weights = [path for path in straight.rglob("*") if path.suffix in (".safetensors", ".pt")]
    assert weights
    for name in ("../metrics.jsonl", *(path.relative_to(straight) for path in weights)):
        assert (cut / name).read_bytes() == (straight / name).read_bytes(), name
    return straight, cut
