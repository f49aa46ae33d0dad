# The latent MCTS with and without a language model's prior, and Go-Explore, in Jericho games. The
# lists of commands use no walkthrough. The MCTS plays 7,200 environment steps, and Go-Explore
# 10,000. Every game is played with the fixed seed of the published scores, where one evaluation
# episode says all about a greedy player. Zork I is also played with a new seed in every episode.
# The preset `cpu` was tuned on Detective with seeds from 100, and `frontier` on Detective, Zork I
# and Pentari. Ztuu's story must be added by hand.
name: priorzero
title: MCTS, priors and Go-Explore in Jericho games
question: Does the papers' tree search learn a text adventure, and does a prior help?
answer: >-
  With a changed loss, it learns Detective, which it was tuned on. After 7,200 steps UniZero has
  {unizero @ Detective} points, {unizero > random @ Detective} more than random play. With the prior
  mini-prior, PriorZero has {priorzero @ Detective}, so the prior adds nothing clear; alone, that
  prior is level with random play. Go-Explore, which has no network, reaches {go-explore @
  Detective} after 10,000 steps. In Zork I, a network and a prior add nothing clear to it: all three
  have {go-explore ~ frontier ~ frontier with prior @ Zork1} points.
tables:
  - title: The papers' MCTS
    columns: [Detective]
    rows: [unizero, priorzero, "unizero, no search", mini-prior alone, "unizero (quick), 2,000 steps",
           random]
    note: >-
      unizero and priorzero have the preset cpu, which adds terms to the paper's loss and was tuned
      on this game with other seeds. The paper's loss has only the short run of the row quick.
      Training and scoring play the same fixed game. Their training episodes, and those of their
      curves, have 60 turns. The prior is frozen. It was taught on walkthroughs and short
      explorations of 30 other Jericho games. "no search" plays the policy head that the search has
      trained.
  - title: Go-Explore and frontier
    columns: ["*"]
    rows: [go-explore, frontier, "frontier, no search", frontier with prior, frontier's prior alone,
           "frontier+ppo, 2,000 steps", "drrn, 2,000 steps", first, random]
    note: >-
      frontier is Go-Explore with a network that imitates its best episodes. Both were tuned on
      Zork I, Detective and Pentari.
seeds: [0, 1, 2]
defaults:
  episodes: 1
  max_turns: 100
  env_kwargs: {admissible_mode: fast, isolated: false, fixed_seed: true}
  train: {save_every: 20, eval_every: 4, eval_episodes: 1}
rows:
  - &mcts
    algorithms: [unizero]
    environments: [pz/Detective-v0]
    label: unizero
    train: {preset: cpu, max_turns: 60, eval_every: 2, verdict_episodes: 0}
    players: [{agent_kwargs: {simulations: 1}, label: "unizero, no search"}]
  - <<: *mcts
    algorithms: [priorzero]
    label: priorzero
    players: [{agent_kwargs: {mode: llm}, label: mini-prior alone}]
  - {algorithms: [graph], label: go-explore, environments: [pz/Zork1-v0],
     seeds: &five [0, 1, 2, 3, 4]}
  - &frontier
    algorithms: [unizero]
    environments: [pz/Zork1-v0]
    seeds: *five
    label: frontier
    train: {preset: frontier}
    players: [{agent_kwargs: {simulations: 1}, label: "frontier, no search"}]
  - &new_seeds
    algorithms: [graph]
    label: go-explore
    environments: [pz/Zork1-v0]
    seeds: *five
    episodes: 20
    env_kwargs: {fixed_seed: false}
    column_label: Zork1, new seeds
  - {<<: [*frontier, *new_seeds]}
  - {<<: *new_seeds, algorithms: [random, first], label: "", seeds: [0]}
  - {algorithms: [random], environments: [pz/Zork1-v0], seeds: [0], episodes: 10}
  - {algorithms: [first], environments: [pz/Zork1-v0], seeds: [0]}
  - algorithms: [graph]
    label: go-explore
    environments: &others
      - pz/Detective-v0
      - pz/Pentari-v0
      - pz/Ludicorp-v0
      - pz/Ztuu-v0
      - pz/Omniquest-v0
      - pz/Acorncourt-v0
  - {algorithms: [random], environments: *others, seeds: [0], episodes: 10}
  - {algorithms: [first], environments: *others, seeds: [0]}
  - {<<: *frontier, environments: *others, seeds: [0]}
  - algorithms: [priorzero]
    environments: [pz/Zork1-v0]
    label: frontier with prior
    train: {preset: frontier}
    players: [{agent_kwargs: {mode: llm}, label: "frontier's prior alone"}]
  # The slow baselines have one game, one seed and 2,000 steps.
  - &slow
    algorithms: [drrn]
    environments: [pz/Detective-v0]
    seeds: [0]
    episodes: 10
    label: drrn, 2,000 steps
    train: {steps: 4}
  - <<: *slow
    algorithms: [unizero]
    episodes: 1
    label: unizero (quick), 2,000 steps
    train: {preset: quick, steps: 4, turns_per_step: 500, max_turns: 100, learner: {precision: fp32}}
  - <<: *slow
    algorithms: [priorzero-ppo]
    episodes: 1
    label: frontier+ppo, 2,000 steps
    train: {preset: frontier, steps: 4}
