"""Processes beside a run: their placement, workers, engines and the transfer of weights."""
