# The table of `make bench`, and then each kind of method on a small game, with its controls. These
# games need no data.
name: quickstart
title: Quickstart
include: small-grid
question: What do one or two minutes of training on a CPU change?
answer: >-
  From rewards alone, the planner learns to win {? planner @ Sokoban 6×6} % of Sokoban levels in new
  rooms, and {? no search @ Sokoban 6×6} % with its search off. In the households, the small language
  model mini wins {zeroshot @ Generated households} % of the tasks.
  After training, PriorZero wins {priorzero @ Generated households} % with it, and GRPO {grpo @
  Generated households} %. This is a demonstration with one seed.
seeds: [0]
controls: [no search]
tables:
  - title: Planning in a learned model
    columns: [Sokoban 6×6]
    training: true
    note: >-
      The planner has no demonstration and no language model. It learns a model of the game's
      text, and searches it. The control plays the same run without search. No room of these levels
      was in the training.
  - title: PriorZero, GRPO and their initial model
    columns: [Generated households]
    training: true
    note: >-
      zeroshot is mini, a language model of 1 M parameters that has imitated an expert in other
      households. Both methods start from it. With so few tasks, a gap of 20 points is within noise.
      The table grid has ALFWorld's own games, and more controls.
  - title: The smallest game
    columns: [NumberLine]
    note: >-
      It has so few tasks that training meets them all. mini was not pretrained on it.
defaults:
  train: {verdict_episodes: 0} # the table scores the run
rows:
  - label: &label "{algorithm}"
    column_label: Sokoban 6×6
    algorithms: [planner, random, expert]
    environments: [pz/Sokoban-v0]
    env_kwargs: {size: 6, boxes: 1}
    episodes: 60
    max_turns: 15
  - label: *label
    algorithms: [priorzero, grpo, zeroshot, random, expert]
    models: [mini]
    environments: [pz/ALFWorld-v0]
    env_kwargs: {source: generated, task_types: pick_and_place_simple}
    episodes: all
    max_turns: 12
  - label: *label
    algorithms: [unizero, priorzero, grpo, grpo-shuffled, zeroshot, random, expert]
    models: [mini]
    environments: [pz/NumberLine-v0]
    episodes: 40
    max_turns: 6
adjust:
  - {algorithm: planner, players: [{agent_kwargs: {search: none}, label: no search}]}
  - {algorithm: unizero, train: {steps: 32}}
  - {algorithm: "grpo*", env: pz/NumberLine-v0, train: {steps: 30}}
