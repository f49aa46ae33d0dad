# The row `unizero` with `frontier` of the matrix `priorzero`, with ten times the steps.
name: frontier-long
title: The preset frontier over 100,000 steps (survey lists)
seeds: [0]
rows:
  - algorithms: [unizero]
    environments: [pz/Zork1-v0, pz/Ludicorp-v0]
    episodes: 20
    max_turns: 100
    env_kwargs: {admissible_mode: survey, isolated: false}
    train: {preset: frontier, steps: 200, eval_every: 10, eval_episodes: 4, save_every: 50}
