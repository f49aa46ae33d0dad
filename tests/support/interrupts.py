"""Interrupts a run of a searching method while it collects."""

import pytest

from pz_agents.acting import collector
from pz_agents.training.run import train


def train_until_turn(settings, folder, count):
    turns = iter(range(count))

    def interrupt():
        if next(turns, None) is None:
            raise KeyboardInterrupt

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(collector, "count_turn", interrupt)
        with pytest.raises(KeyboardInterrupt):
            train(settings, folder)
