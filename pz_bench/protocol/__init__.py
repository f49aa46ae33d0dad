"""Evaluation protocols as data: their keys in a matrix. ``runner/protocol_env.py`` plays them."""
