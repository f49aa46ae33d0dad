"""UniZero: MCTS in a latent world model. ``latent/`` has the trainer and the settings."""
