# RL with `return_to_states` in three adventures, in about an hour of CPU time. It needs jericho, and:
#   pz-envs data get zork_mit jericho
name: routes
title: RL in text adventures
question: Do GRPO, OPMD, RAFT and R3L learn a route through a text adventure?
answer: >-
  Yes. In Zork I, GRPO scores {grpo points @ Zork I (Zork1 r119)} points, and OPMD, RAFT and R3L {opmd
  | raft | r3l points @ Zork I (Zork1 r119)}. Plain GRPO has {plain grpo points @ Zork I (Zork1
  r119)}. With the same settings, GRPO scores {? grpo points @ Library} in Library, and {? grpo points @
  Ludicorp} in Ludicorp.
display_names: {Zork I (Zork1 r119): Zork I, zeroshot: initial model}
tables:
  - title: Zork I
    columns: [Zork I*]
    training: true
    note: >-
      Release 119. The settings were tuned on this game and on Detective, with other seeds. Each run
      learns one route, and stops at training's best score. The archive of states finds that route,
      and the replay of the best episode teaches it. "plain grpo" has neither, and does not stop.
      Evaluation begins at the game's start, without the archive.
      Turns of training include those that return to a state or shorten a route.
  - title: Two adventures that nothing was tuned on
    columns: [Library, Ludicorp]
    training: true
    note: The initial model, mini-prior, was taught on 30 other games.
seeds: [81, 82, 83]
controls: [plain grpo]
defaults:
  episodes: 4
  env_kwargs: {admissible_mode: fast, fixed_seed: true}
  train: {verdict_episodes: 0} # the table scores the run
rows:
  - &zork
    label: "{algorithm}"
    column_label: Zork I
    algorithms: [grpo, opmd, raft, r3l, zeroshot, random]
    models: [mini-prior]
    environments: [pz/Zork1-v0]
    env_kwargs: {release: 119}
  - label: "{algorithm}"
    algorithms: [grpo, zeroshot, random]
    models: [mini-prior]
    environments: [pz/Library-v0, pz/Ludicorp-v0]
  # The control begins each episode at the game's start. Its episodes are longer, so it gets fewer.
  - <<: *zork
    label: plain grpo
    algorithms: [grpo]
    train: {return_to_states: false, steps: 45, groups_per_step: 2, group_size: 4}
