# Chooses the settings of the matrix `study`, on training tasks, which it never scores.
# Every algorithm tries the same two learning rates on the study's budget. In ALFWorld, GRPO also
# trains with `choose: true`, on as many episodes and on three times as many.
name: study-rates
title: Learning rates for the study
question: Which of two learning rates should each algorithm of the study take?
answer: >-
  On ALFWorld's training games, nine RL algorithms win {grpo, 2.5e-4 | gigpo, 2.5e-4 |
  dapo, 2.5e-4 | rloo, 2.5e-4 | ppo, 2.5e-4 | opmd, 2.5e-4 | opmd-reweight,
  2.5e-4 | raft, 2.5e-4 | r3l, 2.5e-4 @ ALFWorld} % at the lower rate and {grpo, 7e-4 | gigpo,
  7e-4 | dapo, 7e-4 | rloo, 7e-4 | ppo, 7e-4 | opmd, 7e-4 | opmd-reweight, 7e-4 |
  raft, 7e-4 | r3l, 7e-4 @ ALFWorld} % at the higher, from {mini @ ALFWorld} % before training.
  Each row has one seed, so the gaps say little about the algorithms. The study takes the lower
  rate, which is the edge of this grid: still lower ones are untested.
tables:
  - {title: ALFWorld, columns: [ALFWorld]}
  - {title: Countdown, columns: [Countdown], note: The study's Countdown has another start.}
seeds: [99]
defaults:
  episodes: 140
  max_turns: 30
  max_repeats: 30
  env_kwargs: {split: train}
  agent_kwargs: {choose: whole, temperature: 0.0, max_new_tokens: 16}
  train: {choose: whole, steps: 16, groups_per_step: 5, group_size: 4, max_turns: 20,
          schedule: linear, warmup_updates: 2, save_every: 100, max_new_tokens: 256}
rows:
  - &slow
    label: "{algorithm}, 2.5e-4"
    algorithms: [grpo, gigpo, graphgpo, dapo, rloo, ppo, opmd, opmd-reweight, raft, r3l, dagger,
                 more-sft]
    models: [mini]
    environments: [pz/ALFWorld-v0]
    train: {learning_rate: 2.5e-4}
  - {<<: *slow, label: "{algorithm}, 7e-4", train: {learning_rate: 7.0e-4}}
  - {<<: *slow, label: mini, algorithms: [zeroshot]}
  - <<: *slow
    label: grpo by token, 2.5e-4
    algorithms: [grpo]
    train: {choose: true, learning_rate: 2.5e-4}
  - <<: *slow
    label: grpo by token, 2.5e-4, 960 episodes
    algorithms: [grpo]
    train: {choose: true, learning_rate: 2.5e-4, groups_per_step: 15}
  - &countdown
    label: "{algorithm}, 5e-5"
    algorithms: [grpo, opmd, opmd-reweight, raft, r3l]
    models: [mini]
    environments: [pz/Countdown-v0]
    env_kwargs: {split: train, numbers: 3, max_number: 20, operators: "+-*"}
    episodes: 500
    max_turns: 1
    agent_kwargs: {choose: false, temperature: 0.4}
    train: &puzzles {choose: false, steps: 40, groups_per_step: 32, group_size: 8, max_turns: 1,
                     max_new_tokens: 16, learning_rate: 5.0e-5}
  - {<<: *countdown, label: "{algorithm}, 1.5e-4", train: {<<: *puzzles, learning_rate: 1.5e-4}}
  - {<<: *countdown, label: mini, algorithms: [zeroshot]}
adjust:
  - {algorithm: dapo, train: {groups_per_step: 3, options: {max_rounds: 2}}}
  - algorithm: ppo
    train:
      options: {lam: 1.0, bootstrap: false, critic_learning_rate: 1.0e-3, critic_update_steps: 2}
  - {algorithm: r3l, train: {options: {fill_groups: true}}}
  - {algorithm: dagger, train: &alone {group_size: 1, groups_per_step: 20}}
  - {algorithm: more-sft, train: *alone}
