# `frontier` with ten times the steps of the matrix `priorzero`, and room for longer episodes.
name: frontier-long
title: The preset frontier over 100,000 steps
seeds: [0]
rows:
  - algorithms: [graph, unizero]
    environments: [pz/Zork1-v0, pz/Ludicorp-v0]
    episodes: 1
    max_turns: 400
    env_kwargs: {admissible_mode: fast, isolated: false, fixed_seed: true}
    train: {steps: 50, turns_per_step: 2000, max_turns: 400, eval_every: 5, eval_episodes: 1,
            save_every: 10}
adjust:
  - {algorithm: graph, train: {preset: none}}
  - {algorithm: unizero, train: {preset: frontier}}
