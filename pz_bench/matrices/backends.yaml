# Four methods with pz's learner and with `backend=trl`. Both rows of a method play the same tasks
# from the same start. It needs ALFWorld's games (pz-envs data get alfworld).
name: backends
title: pz's learner beside TRL's
question: Do GRPO, OPMD, RAFT and R3L learn alike with both backends?
answer: >-
  Yes. Each method ties with itself: GRPO at {grpo, pz ~ grpo, trl @ Math} % in Math, and at {grpo, pz
  ~ grpo, trl @ ALFWorld} % in ALFWorld.
tables:
  - title: Four methods with both backends
    columns: [Math, ALFWorld]
    training: true
    note: >-
      Both backends get the same rows and compute the same gradient, so their runs hardly part. In
      Math, TRL's forward pass computes the log-probs. In ALFWorld, whole commands are scored by
      pz's code on TRL's model, and the weights end up identical.
seeds: [0, 1, 2]
defaults:
  train: {preset: none, schedule: linear, warmup_updates: 2, save_every: 100, verdict_episodes: 0}
rows:
  - &math
    label: "{algorithm}, pz"
    column_label: Math
    algorithms: [grpo, opmd, raft, r3l]
    models: [mini-math]
    environments: [pz/Math-v0]
    env_kwargs: {level: 1}
    episodes: 300
    max_turns: 1
    agent_kwargs: {temperature: 0.0, max_new_tokens: 20}
    train: &sums {steps: 30, groups_per_step: 16, group_size: 8, max_turns: 1, max_new_tokens: 20,
                  learning_rate: 6.0e-4}
  - {<<: *math, label: "{algorithm}, trl", train: {<<: *sums, backend: trl}}
  # As in `study`. With `choose: whole`, TRL's model reads commands through pz's trie; the Math rows
  # use TRL's own forward pass.
  - &alfworld
    label: "{algorithm}, pz"
    column_label: ALFWorld
    algorithms: [grpo, opmd, raft, r3l]
    models: [mini]
    environments: [pz/ALFWorld-v0]
    episodes: all
    max_turns: 20
    max_repeats: 20
    agent_kwargs: {choose: whole, temperature: 0.0, max_new_tokens: 16}
    train: &house {choose: whole, steps: 16, groups_per_step: 5, group_size: 4, max_turns: 20,
                   max_new_tokens: 16, learning_rate: 2.5e-4}
  - {<<: *alfworld, label: "{algorithm}, trl", train: {<<: *house, backend: trl}}
  # The initial models play greedily, so one seed says all.
  - <<: [&untrained {label: zeroshot, algorithms: [zeroshot], seeds: [0], train: {}}, *math]
  - <<: [*untrained, *alfworld]
