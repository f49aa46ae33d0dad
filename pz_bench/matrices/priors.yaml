# A pretrained model guides the planner, and the planner teaches a language model.
# First: pip install '.[twx]'
name: priors
title: A pretrained model as the planner's prior
question: Does a pretrained model help the planner, and can the planner teach a language model?
answer: >-
  A learned prior helps, but pretraining adds little to it. After 256 episodes of TextWorld
  Commonsense (TWC) with one object,
  the planner scores {pretrained prior @ TWC, one object} % with a prior on SmolLM2-135M, {random
  weights @ TWC, one object} % with one on random weights, and {no prior @ TWC, one object} %
  without. The planner does not search TWC, and adds
  nothing to the prior alone. Where words tell nothing, in Sokoban, the prior changes the score by
  {pretrained prior - no prior @ Sokoban 6×6, new rooms} points. The taught rows have no rank,
  because pz has since corrected the teaching.
seeds: [0, 1, 2]
defaults: {episodes: 100, max_turns: 20, max_repeats: 20, max_invalid_streak: 20}
controls: [random weights, no prior]
tables:
  - title: Unseen objects
    columns: ["TWC, one object", "TWC, three objects"]
    note: >-
      256 episodes, no demonstrations and no search. An episode has 20 turns with one object, and 30
      with three. The row without a prior takes four times the updates a step. The trained rows have
      ten seeds with one object, and three with three. The random weights are one draw for all seeds.
  - title: A game where words tell nothing
    columns: ["Sokoban 6×6, new rooms"]
  - title: The language model alone
    columns: [FrozenLake, TicTacToe, NumberLine]
    note: >-
      The teacher is the planner, with a learned prior on mini. It plays 512 episodes; in NumberLine
      320. The row taught is mini alone, after SFT and a policy gradient on these episodes. A teacher
      with its student takes about 57, 144 and 14 CPU-seconds, and GRPO about 63, 96 and 18. The
      note below on gains over the start counts only GRPO's rows. The games were chosen after trials,
      and GRPO's settings were not tuned for them.
rows:
  - &pretrained
    label: pretrained prior
    column_label: TWC, one object
    algorithms: [priorzero-planner]
    models: [HuggingFaceTB/SmolLM2-135M-Instruct]
    environments: [pz/TWX-TWC1-v0]
    seeds: [0, 1, 2, 3, 4, 5, 6, 7, 8, 9]
    train: {<<: &short {steps: 8, updates: 8, save_every: 100}, language: {kind: learned}}
    players: [{label: prior alone, agent_kwargs: {mode: prior}}]
  - &untrained
    <<: *pretrained
    label: random weights
    train: {<<: *short, language: {kind: learned-random}}
    players: []
  # Alone, the planner does better with its default updates.
  - &alone
    <<: *untrained
    label: no prior
    algorithms: [planner]
    models: []
    train: {warm_start: none, steps: 8, save_every: 100}
  - &random {<<: *alone, label: random, algorithms: [random], seeds: [0, 1, 2], train: {}}

  - <<:
      - &three
        column_label: TWC, three objects
        environments: [pz/TWX-TWC3-v0]
        seeds: [0, 1, 2]
        max_turns: 30
      - *pretrained
  - <<: [*three, *untrained]
  - <<: [*three, *alone]
  - <<: [*three, *random]

  - &rooms
    label: no prior
    column_label: Sokoban 6×6, new rooms
    algorithms: [planner]
    environments: [pz/Sokoban-v0]
    env_kwargs: {size: 6, boxes: 1, split_by: room}
    episodes: 200
    max_turns: 15
    max_repeats: 50
    max_invalid_streak: 10
    train: {warm_start: none, save_every: 100}
  - <<: *rooms
    label: pretrained prior
    algorithms: [priorzero-planner]
    models: [HuggingFaceTB/SmolLM2-135M-Instruct]
    train: {save_every: 100, language: {kind: learned}}

  - label: teacher
    algorithms: [priorzero-planner]
    models: [mini]
    environments: &small [pz/FrozenLake-v0, pz/TicTacToe-v0, pz/NumberLine-v0]
    train:
      steps: 16
      save_every: 100
      language: {kind: learned}
      language_learner:
        {learning_rate: 1.0e-3, first_step: 8, updates: 32, microbatch: 16, accumulate: 1}
    players: [{label: taught, agent_kwargs: {mode: llm}}]
  - &start
    label: start
    algorithms: [zeroshot]
    models: [mini]
    environments: *small
    seeds: [0]
    agent_kwargs: {choose: whole, temperature: 0.0, max_new_tokens: 32}
  # The rate and the schedule are those of `quickstart`. The steps aim at the teacher's CPU time.
  - <<: *start
    label: GRPO
    algorithms: [grpo]
    seeds: [0, 1, 2]
    train: {choose: whole, groups_per_step: 8, group_size: 4, learning_rate: 3.0e-4,
            schedule: linear, warmup_updates: 2, save_every: 1000, max_new_tokens: 32}
  - {label: random, algorithms: [random], environments: *small}
adjust:
  - {env: pz/NumberLine-v0, episodes: 50, max_turns: 6}
  - {env: pz/FrozenLake-v0, max_turns: 12}
  - {env: pz/TicTacToe-v0, episodes: 200}
  - {algorithm: priorzero-planner, env: pz/NumberLine-v0,
     train: {steps: 10, language_learner: {first_step: 6, updates: 16}}}
  - {algorithm: grpo, env: pz/FrozenLake-v0, train: {steps: 160}}
  - {algorithm: grpo, env: pz/TicTacToe-v0, train: {steps: 160}}
  - {algorithm: grpo, env: pz/NumberLine-v0, train: {steps: 110}}
