"""Reinforcement learning of language models. The training step is in ``trainer.py``."""
