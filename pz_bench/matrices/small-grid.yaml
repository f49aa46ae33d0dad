# The matrix grid in small, with one seed: what `make bench` runs. quickstart and starter include it.
# Countdown and math need nothing, and ScienceWorld needs Java. Zork I joins where it can be
# fetched, and ALFWorld after: pz-envs data get alfworld
name: small-grid
title: &title Six methods after a short training
answer: >-
  On average the initial model scores {? zeroshot @ Six methods after a short training} %, PriorZero
  {? priorzero @ Six methods after a short training} %, and GRPO, OPMD, RAFT and R3L {? grpo | opmd |
  raft | r3l @ Six methods after a short training} %.
display_names:
  unizero, short: UniZero
  priorzero, short: PriorZero
  grpo, short: GRPO
  opmd, short: OPMD
  raft, short: RAFT
  r3l, short: R3L
  zeroshot, short: initial model
  random, short: random play
  Zork I (Zork1 r119): Zork I
tables:
  - title: *title
    # The globs name the optional columns.
    columns: ["Zork I*", "ALFWorld seen*", "ScienceWorld, 1 task*", "Countdown, 3 numbers",
              Easy generated math]
    training: true
    note: >-
      A demonstration with one seed, models of 1 M weights and unequal budgets: in Countdown and
      math, PriorZero chooses among nine replies. UniZero needs listed commands, and is ranked
      only in the games that list them.
seeds: [0]
rows:
  - <<:
      - &rl
        label: &label "{algorithm}, short" # the including matrices have the plain names
        skip_adjust: true
        algorithms: [grpo, opmd, raft, r3l, zeroshot]
      - &countdown
        column_label: Countdown, 3 numbers
        models: [mini-countdown]
        environments: [pz/Countdown-v0]
        env_kwargs: {numbers: 3, max_number: 20, operators: "+-*"}
        episodes: 100
        max_turns: 1
    train: {<<: &short {verdict_episodes: 0, eval_episodes: 0}, steps: 6}
  # UniZero needs a list of commands, which Countdown and math lack.
  - <<:
      - &priorzero {label: *label, skip_adjust: true, algorithms: [priorzero, random]}
      - *countdown
    train: {<<: *short, steps: 3}
  - <<:
      - *rl
      - &math
        column_label: Easy generated math
        models: [mini-math]
        environments: [pz/Math-v0]
        env_kwargs: {level: 1}
        episodes: 200
        max_turns: 1
    train: {<<: *short, steps: 12}
  - {<<: [*priorzero, *math], train: {<<: *short, steps: 3}}
  - <<:
      - *rl
      - &science
        column_label: ScienceWorld, 1 task of 30
        optional: true
        models: [mini-science]
        environments: [pz/ScienceWorld-FindNonLivingThing-v0]
        env_kwargs: {admissible_mode: short}
        episodes: 16
        max_turns: 12
    train: {<<: *short, steps: 3, groups_per_step: 2}
  - <<: [*priorzero, *science]
    train: &few {<<: *short, steps: 2, episodes_per_step: 12, slots: 12}
  - <<: [&unizero {algorithms: [unizero], models: []}, *priorzero, *science]
    train: *few
  - <<:
      - *rl
      - &alfworld
        column_label: ALFWorld seen
        optional: true
        models: [mini]
        environments: [pz/ALFWorld-v0]
        episodes: 40
        max_turns: 30
    train: {<<: *short, steps: 3, groups_per_step: 3}
  - {<<: [*priorzero, *alfworld], train: *few}
  - {<<: [*unizero, *priorzero, *alfworld], train: *few}
  - <<:
      - *rl
      - &zork
        column_label: Zork I
        optional: true
        models: [mini-prior]
        environments: [pz/Zork1-v0]
        env_kwargs: {admissible_mode: fast, fixed_seed: true, release: 119}
        episodes: 1
    train: {<<: *short, steps: 1, groups_per_step: 1}
  - <<: [{algorithms: [unizero, priorzero, random]}, *priorzero, *zork]
    train: {<<: *short, steps: 2, turns_per_step: 300}
