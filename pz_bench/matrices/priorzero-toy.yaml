# Search with a learned world model, with and without a language model's prior, between random play
# and search in the true game; small games, small budgets: minutes a cell on one core.
name: priorzero-toy
title: World models and a toy prior
seeds: [0, 1, 2]
defaults: {episodes: 8, max_turns: 30}
rows:
  - environments: [pz/Detective-v0, pz/Pentari-v0]
    algorithms: [random, mcts]
  - environments: [pz/Detective-v0, pz/Pentari-v0]
    algorithms: [unizero]
    train: {preset: quick, steps: 20}
  - environments: [pz/Detective-v0, pz/Pentari-v0]
    algorithms: [priorzero]
    train: {preset: quick, steps: 40, episodes_per_step: 8, slots: 8}
