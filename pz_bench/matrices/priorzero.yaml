# World models, with and without a language model's prior, on six Jericho games. Every learner plays
# 10,000 environment steps and is scored on held-out episodes of 100 turns.
# `frontier` was tuned on Detective, Zork I and Pentari alone.
name: priorzero
title: World models and priors on six games (survey lists)
seeds: [0, 1, 2]
defaults:
  episodes: 5
  max_turns: 100
  env_kwargs: {admissible_mode: survey, isolated: false}
rows:
  - algorithms: [graph, drrn]
    environments: &games
      - pz/Detective-v0
      - pz/Zork1-v0
      - pz/Pentari-v0
      - pz/Ludicorp-v0
      - pz/Omniquest-v0
      - pz/Acorncourt-v0
    train: {save_every: 20}
  - {algorithms: [random], environments: *games, episodes: 7}
  - {algorithms: [unizero, priorzero], environments: *games, train: {preset: frontier, save_every: 20}}
  - algorithms: [unizero]
    environments: *games
    train: {preset: quick, steps: 10, turns_per_step: 1000, max_turns: 100, eval_every: 1,
            eval_episodes: 2, save_every: 2, learner: {precision: fp32}}
  - algorithms: [priorzero-ppo]
    environments: &two [pz/Detective-v0, pz/Zork1-v0]
    seeds: [0]
    train: {preset: frontier, save_every: 20}
  # The larger prior stays as it was taught: training it would cost more than all else.
  - algorithms: [priorzero]
    models: [smollm2-prior]
    environments: *two
    seeds: [0]
    train: {preset: frontier, language_learner: null}
