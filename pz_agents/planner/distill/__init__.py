"""Distils a planner that has learned from rewards into a language model; begin at ``phases.py``."""
