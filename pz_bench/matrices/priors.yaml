# A pretrained model guides the planner, and the planner teaches a language model.
# First: pip install '.[twx]' && hf download HuggingFaceTB/SmolLM2-135M-Instruct
name: priors
title: A pretrained model as the planner's prior
question: Does a pretrained model help the planner, and can the planner teach a language model?
answer: >-
  With a learned prior on SmolLM2-135M, the planner scores {pretrained prior @ TWC, one object} % on
  unseen objects. The same prior on random weights reaches {random weights @ TWC, one object} %, so
  pretraining saves only turns and mistakes. Without a prior the planner scores {no prior @ TWC, one
  object} %, after fewer episodes and with other code. Where words tell nothing, in Sokoban, the
  prior changes the score by {pretrained prior - no prior @ Sokoban 6×6, new rooms} points. Taught
  by the planner, the small model mini gains {taught > start @ NumberLine} points over its start on
  NumberLine's training tasks, and nothing clear in FrozenLake. That teacher did not search.
seeds: [0, 1, 2]
defaults: {episodes: 100, max_turns: 20, max_repeats: 20, max_invalid_streak: 20}
controls: [random weights, no prior]
tables:
  - title: Unseen objects
    columns: ["TWC, one object"]
    note: >-
      256 episodes, no demonstrations and no search. The row without a prior has 192 episodes and
      four times the updates a step. It has three seeds and the other trained rows ten; its gap to
      them is not clear after correction for several tests. The random weights are one draw for all
      seeds.
  - title: A game where words tell nothing
    columns: ["Sokoban 6×6, new rooms"]
  - title: The language model alone
    columns: [NumberLine, FrozenLake]
    note: >-
      256 episodes of a planner with a quarter of its usual updates, too few for it to search. These
      two games were chosen after trials in three others.
published:
  - {system: DRRN, source: &wang "Wang et al. 2023 (arXiv 2210.07382), table 2", scores: {"TWC, one object": 57}}
  - {system: "T5-base, 100 demonstrations", source: *wang, scores: {"TWC, one object": 90}}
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
  - <<: *pretrained
    label: random weights
    train: {<<: *short, language: {kind: learned-random}}
    players: []
  # These two rows are cells of the table `public-games`.
  - &alone
    label: no prior
    column_label: TWC, one object
    algorithms: [planner]
    environments: [pz/TWX-TWC1-v0]
    max_repeats: 100
    max_invalid_streak: 100
    train: {steps: 6, save_every: 100, verdict_episodes: 0}
  - {<<: *alone, label: random, algorithms: [random], seeds: [0], train: {}}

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
    train: {save_every: 100}
  - <<: *rooms
    label: pretrained prior
    algorithms: [priorzero-planner]
    models: [HuggingFaceTB/SmolLM2-135M-Instruct]
    train: {save_every: 100, language: {kind: learned}}

  - label: teacher
    algorithms: [priorzero-planner]
    models: [mini]
    environments: &small [pz/NumberLine-v0, pz/FrozenLake-v0]
    train:
      <<: *short
      language: {kind: learned}
      language_learner:
        {learning_rate: 1.0e-3, first_step: 4, updates: 16, microbatch: 16, accumulate: 1}
    players: [{label: taught, agent_kwargs: {mode: llm}}]
  - label: start
    algorithms: [zeroshot]
    models: [mini]
    environments: *small
    seeds: [0]
    agent_kwargs: {choose: whole, temperature: 0.0, max_new_tokens: 32}
  - {label: random, algorithms: [random], environments: *small, seeds: [0]}
adjust:
  - {env: pz/NumberLine-v0, episodes: 50, max_turns: 6}
  - {env: pz/FrozenLake-v0, max_turns: 10}
