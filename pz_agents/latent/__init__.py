"""What the methods with a latent world model share: the trainer, its settings and the agent.

``method.py`` says in what UniZero, the lookahead and `frontier` differ.
"""
