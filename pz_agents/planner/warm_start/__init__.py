"""The warm start: a prior that learns from rewards alone, in the first phase of a run.

``features`` reads a turn, ``policy`` scores its commands, and ``learner`` updates the weights. None
needs torch. ``phases`` has the steps of a run, and ``state`` decides whether the search plays.
"""
