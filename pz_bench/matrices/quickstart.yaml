# The table of `make bench`, and then each kind of method on a small game, with its controls. It
# needs no data; Zork I joins where its story is here or can be fetched.
name: quickstart
title: Quickstart
include: small-grid
question: What do one or two minutes of training on a CPU change?
answer: >-
  From rewards alone, the planner with a warm start learns to win {? warm planner @ Sokoban 6×6} % of Sokoban levels in new
  rooms, and {? no search @ Sokoban 6×6} % with its search off. In the households, the small language
  model mini wins {zeroshot @ Generated households} % of the tasks.
  After training, PriorZero wins {priorzero @ Generated households} % with it, and GRPO {grpo @
  Generated households} %. This is a demonstration with one seed: games and steps were chosen after
  trials on the scored tasks.
seeds: [0]
controls: ["planner, search switched off", mini-prior alone, no search, 8 simulations]
tables:
  - title: Planning in a learned model
    columns: [Sokoban 6×6]
    training: true
    note: >-
      The planner has no demonstration and no language model. It learns a model of the game's
      text, and searches it with 64 simulations a move. A control plays the same run with less
      search, or none. No room of these levels was in the training.
  - title: PriorZero, GRPO and their initial model
    columns: [Generated households]
    training: true
    note: >-
      zeroshot is mini, a language model of 1 M parameters that has imitated an expert in other
      households. Both methods start from it. PriorZero learns heads
      on top of the model, and teaches it. Where it searched, its search steps are given.
      With so few tasks, a gap of 20 points is within noise.
      The table grid has ALFWorld's own games, and more controls.
  - title: PriorZero in Zork I
    columns: ["Zork1*"]
    note: >-
      The preset exploring trains for 1,500 turns, and is scored in the same fixed game.
      Its prior is mini-prior, which never saw Zork. The table priorzero
      has longer runs, and published scores.
  - title: The smallest game
    columns: [NumberLine]
    note: >-
      It has so few tasks that training meets them all. mini was not pretrained on it.
rows:
  - label: planner
    column_label: Sokoban 6×6
    algorithms: [planner]
    environments: [pz/Sokoban-v0]
    train: {warm_start: none, save_every: 100}
    players: [{agent_kwargs: {search: none}, label: "planner, search switched off"}]
  - &grpo
    algorithms: [grpo, zeroshot]
    models: [mini]
    environments: [pz/ALFWorld-v0, pz/NumberLine-v0]
    agent_kwargs: {max_new_tokens: 16, temperature: 0.0, choose: whole}
    train: {choose: whole, steps: 16, groups_per_step: 6, group_size: 4, learning_rate: 3.0e-4,
            schedule: linear, warmup_updates: 2, save_every: 100, max_new_tokens: 16}
  - algorithms: [priorzero]
    models: [mini]
    environments: [pz/NumberLine-v0]
    label: priorzero
    train: &improve {variant: improve, steps: 8, save_every: 100, verdict_episodes: 0}
  - algorithms: [unizero]
    environments: [pz/NumberLine-v0]
    train: {preset: cpu, steps: 4, turns_per_step: 300, slots: 20, replay_ratio: 0.2,
            read_room: false, read_instruction: true, eval_episodes: 0, save_every: 100}
  - {<<: *grpo, algorithms: [grpo-shuffled], environments: [pz/NumberLine-v0]}
  - {algorithms: [random, expert], environments: [pz/Sokoban-v0, pz/ALFWorld-v0, pz/NumberLine-v0]}
  - algorithms: [priorzero]
    environments: [pz/Zork1-v0]
    optional: true
    label: priorzero with mini-prior
    episodes: 1
    max_turns: 100
    env_kwargs: {admissible_mode: fast, isolated: false, fixed_seed: true}
    train: {preset: exploring, steps: 3, eval_episodes: 0, verdict_episodes: 0}
    players: [{agent_kwargs: {mode: llm}, label: mini-prior alone}]
  - algorithms: [priorzero]
    models: [mini]
    environments: [pz/ALFWorld-v0]
    label: priorzero
    train: *improve
  # The warm start cannot read a board, so it gets few of the steps.
  - label: warm planner
    algorithms: [planner]
    environments: [pz/Sokoban-v0]
    agent_kwargs: {simulations: 64}
    train: {steps: 24, warm_start: {steps: 4}, save_every: 100, verdict_episodes: 0}
    players:
      - {agent_kwargs: {simulations: 1}, label: no search}
      - {agent_kwargs: {simulations: 8}, label: 8 simulations}
adjust:
  - env: pz/Sokoban-v0
    env_kwargs: {size: 6, boxes: 1, split_by: room}
    episodes: 60
    max_turns: 15
  - env: pz/ALFWorld-v0
    env_kwargs: {source: generated, task_types: pick_and_place_simple}
    episodes: all
    max_turns: 12
  - {env: pz/NumberLine-v0, episodes: 40, max_turns: 6}
  - {algorithm: "grpo*", env: pz/NumberLine-v0, train: {steps: 30, groups_per_step: 12}}
