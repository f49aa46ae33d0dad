# The search for the learning rates of the matrix `study`. Every algorithm tries the same two rates,
# on half of the study's budget, and is scored on training tasks, which the study never scores.
# ALFWorld decides the rate for games of several turns, Countdown for tasks of one turn.
name: study-rates
title: Learning rates for the study
seeds: [99]
defaults:
  agent_kwargs: {max_new_tokens: 16, temperature: 0.4}
  train: {schedule: linear, warmup_updates: 2, save_every: 100}
rows:
  - &alfworld
    algorithms: &five [grpo, opmd, raft, opmd-reweight, r3l]
    models: [mini]
    environments: [pz/ALFWorld-v0]
    env_kwargs: {split: train}
    episodes: 100
    max_turns: 30
    train: &games {steps: 12, groups_per_step: 10, group_size: 4, max_turns: 20, learning_rate: 1.5e-4}
  - {<<: *alfworld, train: {<<: *games, learning_rate: 5.0e-4}}
  - &countdown
    algorithms: *five
    models: [mini]
    environments: [pz/Countdown-v0]
    env_kwargs: {split: train, numbers: 3, max_number: 20, operators: "+-*"}
    episodes: 500
    max_turns: 1
    train: &puzzles {steps: 8, groups_per_step: 32, group_size: 4, max_turns: 1, learning_rate: 5.0e-5}
  - {<<: *countdown, train: {<<: *puzzles, learning_rate: 1.5e-4}}
