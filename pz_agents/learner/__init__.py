"""Trains networks: the optimizer step, batching, policy, critic, ranks and the memory plan."""
