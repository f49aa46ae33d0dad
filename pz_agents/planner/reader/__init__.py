"""The reader: a graph neural network over the tokens of a text.

The planner's networks are built on it, and UniZero can take it as its observation encoder.
"""
