# A real chat model as it is, after imitating the expert, and after RL on top of that.
# docs/bench.md says which cells have been run; the budgets of the others are first guesses.
# First: pz-agents models get smollm2. With `--models tiny` it checks the machinery.
name: laptop
title: A small chat model, imitation, then RL
seeds: [0, 1, 2]
defaults:
  episodes: 100
  max_turns: 30
  agent_kwargs: {max_new_tokens: 32, temperature: 0.4}
  sft: {preset: sft, steps: 100, groups_per_step: 3, max_turns: 50, max_tokens_per_microbatch: 2048}
  train: {max_turns: 30, max_new_tokens: 32, max_tokens_per_microbatch: 2048}
rows:
  - algorithms: [zeroshot, sft, dagger]
    models: [smollm2]
    environments: &environments
      - pz/ALFWorld-v0
      - pz/TextWorldCoin-v0
      - pz/ScienceWorld-v0
      - pz/WebShop-v0
      - pz/Countdown-v0
      - pz/Detective-v0
      - pz/EZPoints-v0
      - pz/Math-v0
      - pz/Sokoban-v0
  - algorithms: [grpo, dapo, opmd, opmd-reweight, raft, r3l, gigpo, grpo-shuffled]
    models: [smollm2]
    environments: *environments
    train: &rl {steps: 18, groups_per_step: 4, group_size: 4, learning_rate: 5.0e-5,
                schedule: linear, warmup_updates: 2, max_turns: 20, save_every: 6}
  # As many episodes as RL plays, all of them the expert's.
  - algorithms: [more-sft]
    models: [smollm2]
    environments: [pz/ALFWorld-v0, pz/Countdown-v0]
    train: {<<: *rl, groups_per_step: 16, group_size: 1, learning_rate: 1.0e-4}
adjust:
  - {env: pz/ALFWorld-v0, episodes: 140}
  - {env: pz/WebShop-v0, max_turns: 15, sft: {max_turns: 15}, train: {max_turns: 15}}
  - {env: pz/Detective-v0, episodes: 8, max_turns: 60, sft: {steps: 10}, train: {max_turns: 60}}
  - env: pz/Countdown-v0
    env_kwargs: {numbers: 3, max_number: 20, operators: "+-*"}
    episodes: 600
    max_turns: 1
    agent_kwargs: {max_new_tokens: 16}
    sft: {steps: 40, groups_per_step: 8, max_turns: 1}
    train: {steps: 30, groups_per_step: 12, group_size: 8, max_turns: 1, max_new_tokens: 16,
            save_every: 15}
  - env: pz/Math-v0
    env_kwargs: {level: 1}
    episodes: 400
    max_turns: 1
    agent_kwargs: {max_new_tokens: 16}
    sft: {steps: 40, groups_per_step: 8, max_turns: 1}
    train: {steps: 24, groups_per_step: 12, group_size: 8, max_turns: 1, max_new_tokens: 16,
            save_every: 12}
  - env: pz/EZPoints-v0
    episodes: 200
    max_turns: 6
    agent_kwargs: {max_new_tokens: 4}
    sft: {steps: 16, groups_per_step: 3, max_turns: 6}
    train: {steps: 20, groups_per_step: 6, group_size: 8, max_turns: 6, max_new_tokens: 4,
            learning_rate: 3.0e-5, save_every: 20}
  - env: pz/Sokoban-v0
    env_kwargs: {size: 5, boxes: 1, min_pushes: 1}
    episodes: 200
    max_turns: 6
    agent_kwargs: {max_new_tokens: 4}
    sft: {steps: 30, groups_per_step: 6}
    train: {steps: 20, groups_per_step: 4, group_size: 6, max_turns: 6, max_new_tokens: 4,
            save_every: 10}
  - algorithm: dagger
    train: {preset: sft, steps: 32, groups_per_step: 3, group_size: 1, learning_rate: 1.0e-4,
            save_every: 20, options: {own_share: 0.5}}
  - {algorithm: more-sft, env: pz/Countdown-v0, train: {groups_per_step: 96, group_size: 1}}
  - {algorithm: gigpo, train: {options: {invalid_penalty: 0.1}}}
  # Imitation teaches commands and no reports, so the expert says where to retry.
  - {algorithm: r3l, train: {options: {reflector: expert}}}
  - model: tiny
    episodes: 8
    max_turns: 4
    sft: {steps: 2, groups_per_step: 2, max_turns: 4}
    train: {steps: 2, groups_per_step: 2, group_size: 4, max_turns: 4}
