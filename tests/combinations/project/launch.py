"""Runs a command of pz. With STOP_AFTER=N, SIGTERM arrives when step N has been learned."""

import atexit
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
try:
    code = importlib.import_module(sys.argv[0].replace("-", "_") + ".cli").main()
except SystemExit as end:
    code = end.code
# Taking the imported modules apart would double the time of a short command.
atexit._run_exitfuncs()
sys.stdout.flush()
sys.stderr.flush()
os._exit(code or 0)
