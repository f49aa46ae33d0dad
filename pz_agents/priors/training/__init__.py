"""Trains the language model of a prior.

``targets.py`` turns stored turns into examples, ``rows.py`` turns these into rows of tokens, and
``loss.py`` learns from the rows. ``trainer.py`` holds the model, and publishes its weights.
"""
