"""PriorZero whose language model learns by PPO or GRPO, on replies that are tried in the game."""
