"""Baselines for games that list their commands: DRRN, the first entry and a hand rule."""
