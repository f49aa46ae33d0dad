"""Baselines for games that list their commands: DRRN, and the graph of `frontier` alone."""
