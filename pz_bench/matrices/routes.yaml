# RL with `return_to_states` in five adventures, in about 80 CPU-minutes. It needs jericho, and:
#   pz-envs data get zork_mit jericho
name: routes
title: RL in text adventures
question: Do GRPO, OPMD, RAFT and R3L learn a route through a text adventure?
answer: >-
  Yes. In Zork I, GRPO scores {grpo points @ Zork I (Zork1 r119)} points, and OPMD, RAFT and R3L {opmd
  | raft | r3l points @ Zork I (Zork1 r119)}. Plain GRPO has {plain grpo points @ Zork I (Zork1
  r119)} after as many turns. With the same settings, GRPO clearly beats random play in three of
  four other games. In Ludicorp its seeds are too far apart.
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
  - title: Four adventures that nothing was tuned on
    columns: [Deephome, Library, Ludicorp, Reverb]
    training: true
    note: The initial model, mini-prior, was taught on 30 other games.
seeds: [11, 12, 13] # the settings were tuned with seeds below 10
controls: [plain grpo]
defaults:
  episodes: 8
  max_turns: 100
  env_kwargs: {admissible_mode: fast, fixed_seed: true, isolated: false}
rows:
  - &zork
    label: "{algorithm}"
    column_label: Zork I
    algorithms: [grpo, opmd, raft, r3l]
    models: [mini-prior]
    environments: [pz/Zork1-v0]
    env_kwargs: {release: 119}
    train: &recommended {preset: recommended, verdict_episodes: 0}
  # The same settings from the game's start. Its episodes are long, so fewer give as many turns.
  - <<: *zork
    label: plain grpo
    algorithms: [grpo]
    agent_kwargs: {temperature: 0.1}
    train: {<<: *recommended, return_to_states: false, steps: 45, groups_per_step: 2, group_size: 4,
            template: recent, choose: true, max_new_tokens: 32, learning_rate: 1.0e-3,
            schedule: constant, warmup_updates: 2, policy_update_steps: 4, eval_temperature: 0.1,
            options: {scale: batch, entropy_coef: 0.05}}
  - &untuned
    label: "{algorithm}"
    algorithms: [grpo]
    models: [mini-prior]
    environments: [pz/Deephome-v0, pz/Library-v0, pz/Ludicorp-v0, pz/Reverb-v0]
    train: *recommended
  - {<<: [&untrained {algorithms: [zeroshot, random], plays_like: grpo}, *zork]}
  - {<<: [*untrained, *untuned]}
