"""Agents that learn by themselves: the trainer `learn`, and its baseline `own-examples`."""
