# Chooses each row's learning rate for the matrix `reflection`, on another hidden table and another
# seed. A row takes the rate with which it wins more of its training episodes over both columns.
name: reflection-rates
title: Learning rates for the table `reflection`
question: Which of two learning rates should each row of `reflection` take?
seeds: [100]
defaults:
  episodes: all
  max_turns: 3
  agent_kwargs: {choose: true, temperature: 0.0}
  train: {choose: true, steps: 48, groups_per_step: 4, group_size: 8, max_turns: 3, save_every: 100}
rows:
  - &slow
    label: "{algorithm}, 3e-4"
    algorithms: [r3l, opmd-reweight, opmd, raft, grpo]
    models: ["recipe:vault"]
    environments: [pz/Vault-v0]
    column_label: 3 keys
    env_kwargs: {table: 1, keys: 3}
    train: {learning_rate: 3.0e-4}
  - &fast {<<: *slow, label: "{algorithm}, 1e-3", train: {learning_rate: 1.0e-3}}
  - &slow-unadvised
    <<: *slow
    label: r3l without advice, 3e-4
    algorithms: [r3l]
    train: {learning_rate: 3.0e-4, options: {guidance: none}}
  - &fast-unadvised
    <<: *slow-unadvised
    label: r3l without advice, 1e-3
    train: {learning_rate: 1.0e-3, options: {guidance: none}}
  - <<: [&six {column_label: 6 keys, env_kwargs: {table: 1, keys: 6}}, *slow]
  - <<: [*six, *fast]
  - <<: [*six, *slow-unadvised]
  - <<: [*six, *fast-unadvised]
  - &slow-partial
    <<: *slow
    label: grpo with partial rewards, 3e-4
    algorithms: [grpo]
    train: {learning_rate: 3.0e-4, env_kwargs: &three {table: 1, keys: 3, partial_reward: true}}
  - &fast-partial
    <<: *slow-partial
    label: grpo with partial rewards, 1e-3
    train: {learning_rate: 1.0e-3, env_kwargs: *three}
  - <<: [*six, *slow-partial]
    train: {learning_rate: 3.0e-4, env_kwargs: {<<: *three, keys: 6}}
  - <<: [*six, *fast-partial]
    train: {learning_rate: 1.0e-3, env_kwargs: {<<: *three, keys: 6}}
adjust:
  - {algorithm: r3l, train: {options: {fill_groups: true}}}
