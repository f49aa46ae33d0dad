"""Evaluation protocols as data: their keys in a matrix, and how a cell is played by them."""
