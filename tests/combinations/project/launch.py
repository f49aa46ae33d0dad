"""Runs a command of pz. With STOP_AFTER=N, SIGTERM arrives when step N has been learned."""

import importlib
import os
import signal
import sys

from pz_agents.training.steps import Steps

learn = Steps._learn


def learn_and_stop(steps, step):
    metrics = learn(steps, step)
    if str(step) == os.environ.get("STOP_AFTER"):
        signal.raise_signal(signal.SIGTERM)
    return metrics


Steps._learn = learn_and_stop
sys.argv = sys.argv[1:]
sys.exit(importlib.import_module(sys.argv[0].replace("-", "_") + ".cli").main())
