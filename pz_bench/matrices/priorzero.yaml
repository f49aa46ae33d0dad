# The latent MCTS with and without a language model's prior, and Go-Explore, in two Jericho games, in
# about 40 CPU-minutes. Both have the fixed seed of the published scores. `-e` adds other games.
# It needs jericho, and: pz-envs data get jericho
name: priorzero
title: "Jericho: PriorZero, UniZero and Go-Explore"
question: Does MCTS in a learned model learn a text adventure, and does a prior help?
answer: >-
  After 10,000 turns, PriorZero scores {priorzero @ Zork1} points in Zork I, and {priorzero @ Detective}
  in Detective. Exploration earns them: in Zork I, UniZero without a prior has {unizero @ Zork1}, the
  same PriorZero without its search {no search @ Zork1}, and Go-Explore without a network
  {go-explore @ Zork1}.
published:
  - system: UniZero
    source: >-
      UniZero's scores are second-hand, with an unknown number of turns.
      LightZero's settings have Jericho's valid actions,
      the fixed seed and 100 turns. With 500 turns, UniZero has 44 in Zork I
    scores: {Detective: 295}
display_names: {Zork1: Zork I}
tables:
  - title: Two games
    games: true
    training: true
    columns: [Zork1, Detective]
    note: >-
      Zork I is release 88. The defaults were tuned on both games, with other seeds. Episodes may grow
      from 100 to 400 turns, and evaluation stops at the best score of training. The prior is
      mini-prior, frozen, which saw neither game. "no search" and "prior alone" play PriorZero's run.
      XTX's score is the mean of its last training episodes, which grow from 50 turns. MC-DML searches
      with snapshots, for 100 turns.
seeds: [81, 82, 83]
controls: [no search, prior alone]
defaults:
  episodes: 4
  env_kwargs: {fixed_seed: true}
  train: {verdict_episodes: 0} # the table scores the run
rows:
  - label: "{algorithm}"
    algorithms: [priorzero, unizero, go-explore, random]
    environments: [pz/Zork1-v0, pz/Detective-v0]
adjust:
  - algorithm: priorzero
    players:
      - {agent_kwargs: {simulations: 1, mode: wm}, label: no search}
      - {agent_kwargs: {mode: llm}, label: prior alone}
