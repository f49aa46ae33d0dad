# When R3L's reflection helps. Every learner plays 1,536 episodes of Vault from the same start.
# With k keys chance wins once in k^3. The matrix `reflection-rates` chose the learning rates.
name: reflection
title: What R3L's reflection is worth
question: When does reflecting on a lost episode beat learning from rewards alone?
answer: >-
  When wins are rare and the game states the correction. In the game Vault with six keys, R3L wins {r3l @ 6 keys,
  correction} %: {r3l > grpo @ 6 keys, correction} points more than GRPO. The best row that learns
  from wins alone has {opmd-reweight @ 6 keys, correction} %. R3L without advice, at a lower
  learning rate, has {r3l without advice @ 6 keys, correction} %. With ten keys R3L learns the game
  in three of five seeds and wins {r3l @ 10 keys, correction} %, and OPMD, RAFT and GRPO
  {opmd-reweight | opmd | raft | grpo @ 10 keys, correction} %. Partial rewards do about as well as
  reflection: with them GRPO wins {grpo with partial rewards @ 6 keys, correction} and {grpo with
  partial rewards @ 10 keys, correction} %. Where wins are frequent, R3L ties with R3L without
  advice ({r3l ~ r3l without advice @ 3 keys, correction} %); GRPO has {grpo @ 3 keys, correction}
  %, and its seeds differ widely. R3L ties with GRPO where the game only names the mistake ({r3l ~
  grpo @ 6 keys, mistake} %), and where it says nothing ({r3l ~ grpo @ 6 keys, no feedback} %). The
  game was built for this table and gives the answer away: it prints the right key, and the initial
  model was taught to copy that into its report. So the gain comes from reading, not from reasoning.
seeds: [0, 1, 2, 3, 4]
defaults:
  episodes: all
  max_turns: 3
  agent_kwargs: {choose: true, temperature: 0.0}
  train: {choose: true, steps: 48, groups_per_step: 4, group_size: 8, max_turns: 3,
          learning_rate: 1.0e-3, save_every: 100}
controls: [r3l without advice, grpo with partial rewards]
tables:
  - title: From frequent to rare wins
    columns: ["3 keys, correction", "6 keys, correction", "10 keys, correction"]
    note: >-
      The two controls have the learning rate 3e-4, and the other learners 1e-3. One other seed
      chose each rate, so a gap between rows of different rates may be due to the rate. The game and
      the budget were chosen in trials of R3L and GRPO.
  - title: With less feedback
    columns: ["6 keys, mistake", "6 keys, no feedback"]
    note: Only the two rows of R3L read the feedback. The others are the runs with six keys above.
rows:
  - &r3l
    label: "{algorithm}"
    algorithms: [r3l]
    models: ["recipe:vault"]
    environments: [pz/Vault-v0]
    <<: &three {column_label: "3 keys, correction", env_kwargs: {keys: 3}}
  - <<: [&six {column_label: "6 keys, correction", env_kwargs: {keys: 6}}, *r3l]
  - <<: [&ten {column_label: "10 keys, correction", env_kwargs: {keys: 10}}, *r3l]
  - <<:
      - &mistake {column_label: "6 keys, mistake", env_kwargs: &named {keys: 6, feedback: mistake}}
      - *r3l
  - <<:
      - &silent {column_label: "6 keys, no feedback", env_kwargs: &none {keys: 6, feedback: none}}
      - *r3l
  # The report gives only the turn to retry from.
  - &unadvised
    <<: *r3l
    label: r3l without advice
    train: {options: {guidance: none}, learning_rate: 3.0e-4}
  - <<: [*six, *unadvised]
  - <<: [*ten, *unadvised]
  - <<: [*mistake, *unadvised]
  - <<: [*silent, *unadvised]
  # The other learners never read an episode's last observation, which has the feedback. So with
  # six keys each is trained once, and plays in all three columns.
  - &plain {<<: *r3l, algorithms: [opmd-reweight, opmd, raft, grpo]}
  - <<: [*six, *plain]
    tests: &feedback
      - {environments: [pz/Vault-v0], env_kwargs: *named}
      - {environments: [pz/Vault-v0], env_kwargs: *none}
  - <<: [*ten, *plain]
  # Each right door pays a third in training.
  - &partial
    <<: *r3l
    label: grpo with partial rewards
    algorithms: [grpo]
    train: {env_kwargs: {keys: 3, partial_reward: true}, learning_rate: 3.0e-4}
  - <<: [*six, *partial]
    train: {env_kwargs: {keys: 6, partial_reward: true}, learning_rate: 3.0e-4}
    tests: *feedback
  - <<: [*ten, *partial]
    train: {env_kwargs: {keys: 10, partial_reward: true}, learning_rate: 3.0e-4}
  - &start {<<: *r3l, label: start, algorithms: [zeroshot], seeds: [0], train: {}}
  - <<: [*six, *start]
  - <<: [*ten, *start]
  - <<: [*mistake, *start]
  - <<: [*silent, *start]
adjust:
  # A plain attempt takes the place of a retry that no report asks for.
  - {algorithm: r3l, train: {options: {fill_groups: true}}}
