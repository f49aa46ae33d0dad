# One configuration in many games: the planner with its defaults and up to 960 episodes.
# From the repository's root: pz-bench run --matrix any-game
name: any-game
title: One configuration in many games
question: Does one configuration learn different games, and where does its search help?
answer: >-
  The planner wins {planner @ Sokoban 6×6, new rooms} % of Sokoban levels in rooms that it never
  saw. Its search adds {planner > planner without search @ Sokoban 6×6, new rooms} points. The
  learned model makes that gain: a breadth-first search in it wins {breadth-first search @ Sokoban
  6×6, new rooms} %. In nine of the other columns the planner does not search. They have no row
  without search, and neither has Rule.
tables:
  - title: Sokoban in new rooms
    columns: ["Sokoban 6×6, new rooms"]
    note: >-
      No training level has the walls and targets of a test level. The planner was tuned on Sokoban.
      The row without search is also trained without it. The breadth-first search plays with the
      planner's world model and without its critic, for up to 1024 edges an episode.
  - title: Games that others designed
    columns: [Sokoban 5×5, Sokoban 6×6, "Sokoban, two boxes", NumberLine, EZPoints, Blackjack,
              BabyAI, ALFWorld with mini]
    note: >-
      The planner's cells are of release 0.5, and the other rows of releases 0.3 and 0.4. So a gap
      to the controls may come from more than the search. ALFWorld has the seen games, and its prior
      mini has imitated an expert there. The row tasks is the lookahead. The tiny
      latent model has one layer, two steps of context and little tuning; it is no result about
      UniZero.
  - title: Tests of abilities
    columns: [Rule, Memory, Prose, Chain, Planning, Chance, Numbers, LateReward]
    note: >-
      These small games were written for pz, and the planner was tuned on most of them. The rows
      are of the same releases as above.
seeds: [0, 1, 2]
defaults: {episodes: 200, max_turns: 50, max_repeats: 50}
controls: [planner without search, breadth-first search, search in the true game]
rows:
  - &random
    algorithms: [random]
    environments:
      - ./benchmarks/games/rule.py:Rule
      - ./benchmarks/games/memory.py:Memory
      - ./benchmarks/games/prose.py:Prose
      - ./benchmarks/games/planning.py:Planning
      - ./benchmarks/games/chance.py:Chance
      - ./benchmarks/games/amounts.py:Numbers
      - ./benchmarks/games/late_reward.py:LateReward
      - pz/NumberLine-v0
      - pz/EZPoints-v0
      - pz/Blackjack-v0
      - pz/BabyAI-v0
  - &planner
    <<: *random
    label: planner
    algorithms: [planner]
    train: {warm_start: none, save_every: 100}
  - &control
    <<: *planner
    label: planner without search
    environments:  # those that the planner searches
      - ./benchmarks/games/planning.py:Planning
      - pz/NumberLine-v0
      - pz/EZPoints-v0
    train: {warm_start: none, save_every: 100, search: none}
  - &tasks
    <<: *random
    label: tasks
    algorithms: [unizero]
    train: {preset: tasks, eval_episodes: 0, save_every: 100}
  - &latent
    <<: *tasks
    label: tiny latent model
    train: {preset: reader, eval_episodes: 0, save_every: 100}
  - &reference
    <<: *planner
    label: search in the true game
    environments: [pz/NumberLine-v0, pz/EZPoints-v0]
    train: {warm_start: none, save_every: 100, search: environment}

  # Here and in ALFWorld, only the instruction has the goal.
  - <<: [&chain {environments: ["./benchmarks/games/chain.py:Chain"]}, *random]
  - <<: [*chain, *planner]
  - <<: [*chain, *tasks]
  - &instructed
    <<: [*chain, *latent]
    train: {preset: reader, read_instruction: true, eval_episodes: 0, save_every: 100}

  - <<:
      - &small
        environments: [pz/Sokoban-v0]
        column_label: Sokoban 5×5
        env_kwargs: {size: 5, boxes: 1, min_pushes: 1, split_by: position}
        max_turns: 8
      - *random
  - <<: [*small, *planner]
  - <<: [*small, *control]
  - <<: [*small, *tasks]
  - <<: [*small, *latent]
  - <<: [*small, *reference]

  - <<:
      - &large
        environments: [pz/Sokoban-v0]
        column_label: Sokoban 6×6
        env_kwargs: {size: 6, boxes: 1, split_by: position}
        max_turns: 15
      - *random
  - <<: [*large, *planner]
  - <<: [*large, *control]
  - <<: [*large, *tasks]
  - <<: [*large, *latent]
  - <<: [*large, *reference]

  - <<:
      - &boxes
        environments: [pz/Sokoban-v0]
        column_label: Sokoban, two boxes
        env_kwargs: {size: 6, boxes: 2, split_by: position}
        max_turns: 25
      - *random
  - <<: [*boxes, *planner]
  - <<: [*boxes, *control]
  - <<: [*boxes, *tasks]
  - <<: [*boxes, *latent]
  - <<: [*boxes, *reference]

  # With a language model as the prior. It needs ALFWorld's games (pz-envs data get alfworld).
  - <<:
      - &house
        environments: [pz/ALFWorld-v0]
        column_label: ALFWorld with mini
        episodes: all
        max_turns: 30
        max_repeats: 30
      - *random
  - <<: [{algorithms: [priorzero-planner], models: [mini], train: {save_every: 100}}, *house, *planner]
  - <<: [&prior {algorithms: [priorzero], models: [mini]}, *house, *tasks]
  - <<: [*prior, *house, *instructed]

  # The test levels have walls and targets that no training level has.
  - <<:
      - &rooms
        environments: [pz/Sokoban-v0]
        column_label: Sokoban 6×6, new rooms
        env_kwargs: {size: 6, boxes: 1, split_by: room}
        max_turns: 15
      - *random
  - <<: [*rooms, *planner]
    train: {warm_start: none, save_every: 100, search: model}
    players:
      - label: breadth-first search
        agent_kwargs: {search: breadth-first, expansions: 1024}
  - <<: [*rooms, *control]
adjust:
  - {algorithm: priorzero, train: {language_learner: null}}
  - {env: pz/NumberLine-v0, max_turns: 6}
  - {env: pz/EZPoints-v0, max_turns: 6}
  - {env: pz/Blackjack-v0, episodes: 1000}
  - {env: pz/BabyAI-v0, episodes: 180, max_turns: 20, max_repeats: 30}
