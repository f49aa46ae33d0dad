"""UniZero: MCTS in a latent world model, with its trainer, settings, root policies and agent.

Other methods share the trainer; ``base_method.py`` says in what they may differ.
"""
