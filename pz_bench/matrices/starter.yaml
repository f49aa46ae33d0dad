# What `--matrix` runs without a name: the table of `make bench`, and then every kind of player on
# games of several turns. It needs no data. Zork I joins where its free release can be fetched. The
# preset `tasks` is the lookahead.
name: starter
title: Starter
include: small-grid
question: What does a short training change?
answer: >-
  From rewards alone, the planner with a warm start learns to win {? warm planner @ Sokoban 5×5} % of 5×5 Sokoban levels,
  and UniZero {? unizero @ Sokoban 5×5} %. The planner wins {planner @ Sokoban 6×6} % of 6×6 levels,
  and {planner without search @ Sokoban 6×6} % without its search.
  GRPO takes the small language model mini from {zeroshot @ Generated
  households} to {grpo @ Generated households} % of the household tasks; with shuffled rewards it
  has {grpo-shuffled @ Generated households} %.
seeds: [0]
defaults: {episodes: 40}
controls: [planner without search, warm planner without search]
rows:
  # `mini` never saw Sokoban, and GRPO cannot teach it. The matrix `study` has a start for that.
  - &language
    algorithms: [grpo, zeroshot]
    models: [mini]
    environments: &games [pz/ALFWorld-v0, pz/WebShop-v0, pz/NumberLine-v0]
    agent_kwargs: {max_new_tokens: 16, temperature: 0.0, choose: whole}
    train: {choose: whole, steps: 8, groups_per_step: 6, group_size: 4, learning_rate: 3.0e-4,
            schedule: linear, warmup_updates: 2, save_every: 100, max_new_tokens: 256}
  - {<<: *language, algorithms: [grpo-shuffled], environments: [pz/ALFWorld-v0]}
  - &tasks
    algorithms: [unizero, priorzero]
    environments: *games
    train: {preset: tasks, steps: 4, episodes_per_step: 16, learner: {target_rate: 0.1},
            eval_episodes: 0, save_every: 100}
  - &references {algorithms: [random, expert], environments: *games}
  - algorithms: [random, expert, unizero]
    environments: [pz/Zork1-v0]
    optional: true
    env_kwargs: {admissible_mode: fast}
    episodes: 3
    max_turns: 60
    train: {preset: frontier, steps: 3, max_turns: 60, eval_episodes: 0}
  - &planner
    label: planner
    algorithms: [planner]
    environments: [pz/NumberLine-v0]
    train: {warm_start: none, steps: 8, save_every: 100}
  - <<:
      - &small
        column_label: Sokoban 5×5
        environments: [pz/Sokoban-v0]
        env_kwargs: {size: 5, boxes: 1, min_pushes: 1}
        episodes: 100
        max_turns: 8
      - *planner
  - <<: [*small, *tasks]
  - <<: [*small, *references]
  - <<:
      - &large
        column_label: Sokoban 6×6
        environments: [pz/Sokoban-v0]
        env_kwargs: {size: 6, boxes: 1}
        max_turns: 15
      - *references
  - {<<: [*large, *planner], train: &planning {warm_start: none, steps: 12, save_every: 100}}
  - {<<: [*large, *planner], label: planner without search, train: {<<: *planning, search: none}}
  - <<: *small
    label: warm planner
    skip_adjust: true
    algorithms: [planner]
    train: {preset: recommended, steps: 10, warm_start: {steps: 2},
            verdict_episodes: 0}
    players: [{agent_kwargs: {simulations: 1}, label: warm planner without search}]
  - <<: *small
    label: unizero
    skip_adjust: true
    algorithms: [unizero]
    train: {preset: recommended, steps: 20, save_every: 100, verdict_episodes: 0}
adjust:
  - env: pz/ALFWorld-v0
    env_kwargs: {source: generated, task_types: pick_and_place_simple}
    episodes: all
    max_turns: 12
    train: {max_turns: 12}
  - {env: pz/WebShop-v0, env_kwargs: {source: builtin}, max_turns: 6, train: {max_turns: 6}}
  - {env: pz/NumberLine-v0, max_turns: 6, train: {max_turns: 6}}
  - {algorithm: "*zero", env: pz/Sokoban-v0, train: &longer {steps: 10, episodes_per_step: 32}}
  - {model: mini, env: pz/ALFWorld-v0, train: {steps: 16}}
  - {model: mini, env: pz/NumberLine-v0, train: {steps: 30, groups_per_step: 12}}
  - {algorithm: "*zero", env: pz/NumberLine-v0, train: *longer}
  # By their summed log-probabilities, the products' long ids would never be clicked.
  - {model: mini, env: pz/WebShop-v0, agent_kwargs: {choose: true}, train: {choose: true}}
  - {algorithm: priorzero, train: {replay_ratio: 0.2, language_learner: null}}
