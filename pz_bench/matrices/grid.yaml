# The seven methods in the six environments, with their controls, in about three CPU-hours. The
# initial models come with pz; `--model M` puts your own in their place. A method's row sets only
# its game, its model and its budget. This tries every cell briefly:
#   pz-bench run --matrix grid --set train.steps=1 --set max_turns=4 --seeds 0 -n 2
# It needs jericho, ScienceWorld with Java, and: pz-envs data get zork_mit alfworld webshop
name: grid
title: Seven methods in six environments
question: Which method learns what, from a small language model?
answer: >-
  In the five games with new tasks, PriorZero with heads beats its untaught prior by {priorzero >
  prior alone @ PriorZero's parts} points on average. Its learned heads and its loop penalty earn most of that: MCTS
  adds {frozen prior - frozen prior, no tree @ PriorZero's parts}, and teaching {priorzero - frozen
  prior @ PriorZero's parts}. In Zork I exploration earns the points, and Go-Explore ties with
  UniZero and PriorZero, which both use it, at {unizero ~ priorzero ~ go-explore points @ Zork I (Zork1 r119)}.
  With returns to reached states, the four RL methods learn a route worth {grpo | opmd | raft | r3l
  points @ Zork I (Zork1 r119)} points.
display_names:
  zeroshot: initial model
  frozen prior, no tree: prior + heads
  Zork I (Zork1 r119): Zork I
  ALFWorld: ALFWorld seen
  ScienceWorld: ScienceWorld, 1 task of 30
  Countdown: Countdown, 3 numbers
  Math: Easy generated math
tables:
  - title: Seven methods in six environments
    columns: &six [Zork I, ALFWorld, WebShop, ScienceWorld, Countdown, Math]
    omit_rows: [go-explore, frozen prior, "frozen prior, no tree", prior alone, taught model alone,
                "grpo, 320 episodes", grpo-shuffled]
    training: true
    column_notes:
      "Zork I*": >-
        Release 119, fixed seed. Every method learns one route, and stops at training's best score.
        The searches train for 2,500 turns, with directed exploration and rules of thumb, and their
        routes may be longer than 100 turns. Of them, only priorzero-ppo trains its prior. RL takes
        over ten times the turns. Its archive of states finds the route, and the replay of the best
        episode teaches it.
      ALFWorld: >-
        New games in the rooms of training (valid_seen). Hand rule: the initial model with a bonus
        for the instruction's words, and a penalty on repeats.
      WebShop-1000: >-
        1,000 products, generated goals, partial credit. Hand rule: pz's webshop-rule, which also
        chooses the product's options.
      ScienceWorld: The task find-non-living-thing.
      Countdown: >-
        Numbers up to 20. RL is scored by sampling, with up to 256 tokens. Hand rule: a blind search
        of 20 tries.
      Math: Level 1. R3L spends part of its episodes on retries, and few of these win.
    note: >-
      Each heading names its model. The bundled ones have about a million weights and, except in
      Zork I, imitated a teacher in their game; the last three were built to leave room for RL.
      UniZero has no language model, and needs listed commands, which the first four games give every
      row. In the last two, PriorZero chooses among nine replies, and RL trains on 24 times the
      episodes. priorzero-ppo also tries commands outside its episodes. Ranks ignore the budgets.
  - title: PriorZero's parts
    columns: [ALFWorld, WebShop, ScienceWorld, Countdown, Math]
    rows: [priorzero, frozen prior, "frozen prior, no tree", prior alone, taught model alone]
    folded: true
    training: true
    note: >-
      The parts add up. "prior alone" plays the untaught model's likeliest command, or a vote
      of nine replies. "prior + heads" adds the learned heads and the loop penalty, "frozen prior"
      adds MCTS to the same run, and priorzero also teaches its model. In WebShop, Countdown and Math,
      the initial model decodes as GRPO does, so it differs from "prior alone".
  - title: Further controls
    columns: *six
    rows: [grpo, "grpo, 320 episodes", grpo-shuffled, go-explore, prior alone,
           "frozen prior, no tree"]
    folded: true
    training: true
    note: >-
      320 episodes are PriorZero's budget; GRPO keeps its default rate, which was tuned for larger
      batches. grpo-shuffled learns from shuffled rewards. go-explore has no network.
seeds: [81, 82, 83]
controls: [prior alone, hand rule, taught model alone, frozen prior, "frozen prior, no tree",
           "grpo, 320 episodes", go-explore]
defaults:
  train: {verdict_episodes: 0} # the table scores the run
rows:
  - <<: &zork
      label: "{algorithm}"
      column_label: Zork I
      models: [mini-prior]
      environments: [pz/Zork1-v0]
      env_kwargs: {admissible_mode: fast, fixed_seed: true, release: 119}
      episodes: 4
    algorithms: [unizero, priorzero, priorzero-ppo]
    train: &explore {steps: 5, turns_per_step: 500}
  - {<<: *zork, algorithms: [grpo, opmd, raft, r3l, grpo-shuffled, zeroshot, random]}
  - &all
    label: "{algorithm}"
    column_label: ALFWorld
    algorithms: [unizero, priorzero, priorzero-ppo, grpo, opmd, raft, r3l, grpo-shuffled, zeroshot,
                 random]
    models: [mini]
    environments: [pz/ALFWorld-v0]
    episodes: all
    max_turns: 30
  - &shop
    <<: *all
    column_label: WebShop
    models: [mini-shop]
    environments: [pz/WebShop-v0]
    env_kwargs: {source: products_1000, goals: synthetic}
    episodes: 200
    max_turns: 8
  - &science
    <<: *all
    column_label: ScienceWorld
    models: [mini-science]
    environments: [pz/ScienceWorld-FindNonLivingThing-v0]
    env_kwargs: {admissible_mode: short}
    episodes: 40
    max_turns: 12
  - &countdown
    <<: *all
    column_label: Countdown
    models: [mini-countdown]
    environments: [pz/Countdown-v0]
    env_kwargs: {numbers: 3, max_number: 20, operators: "+-*"}
    episodes: 300
    max_turns: 1
  - &math
    <<: *all
    column_label: Math
    models: [mini-math]
    environments: [pz/Math-v0]
    env_kwargs: {level: 1}
    episodes: 300
    max_turns: 1
  - {<<: *all, label: hand rule, algorithms: [hand-rule]}
  - {<<: *shop, label: hand rule, algorithms: [webshop-rule], models: []}
  - {<<: *countdown, label: hand rule, algorithms: [blind-search], models: [],
     agent_kwargs: {tries: 20}}
  # PriorZero's own runs again, for further players. They are trained once, and have no label here,
  # so that an override may change one of the rows above.
  - <<:
      - &taught
        label: ""
        algorithms: [priorzero]
        players: [{agent_kwargs: {mode: llm}, label: taught model alone}]
      - *all
  - <<: [*taught, *shop]
  - <<: [*taught, *science]
  - <<: [*taught, *countdown]
  - <<: [*taught, *math]
  # Each adds one part: prior alone, no tree (the heads), frozen prior (the tree), priorzero.
  - <<:
      - &frozen
        label: frozen prior
        algorithms: [priorzero]
        # The parts are those of UniZero's world model, also with a model that is new to the game.
        train: &frozen_prior {wm_llm_ratio: 1.0, world_model: latent}
        players: &parts
          - {agent_kwargs: {mode: llm}, label: prior alone}
          - {agent_kwargs: {simulations: 1}, label: "frozen prior, no tree"}
      - *all
  - <<: [*frozen, *shop]
  - <<: [*frozen, *science]
  - <<: [*frozen, *countdown]
  - <<: [*frozen, *math]
  # In the other columns, the row grpo has PriorZero's budget already.
  - <<:
      - &equal
        label: grpo, 320 episodes
        algorithms: [grpo]
        train: {steps: 16, groups_per_step: 5, group_size: 4}
      - *shop
  - <<: [*equal, *countdown]
  - <<: [*equal, *math]
  - {<<: *zork, algorithms: [go-explore], label: go-explore, models: [], train: *explore}
# This rule scores commands, which a chat API cannot do.
exclude: [{algorithm: hand-rule, model: "openai:*"}]
adjust:
  # In a fixed game, priorzero's prior is frozen.
  - {algorithm: priorzero, env: pz/Zork1-v0, players: *parts}
  # A served prior is frozen everywhere, so the rows priorzero and frozen prior become one.
  - algorithm: priorzero
    model: "openai:*"
    label: priorzero
    train: *frozen_prior
    players: *parts
  # UniZero gets PriorZero's 320 episodes. ScienceWorld's engine is slow.
  - {algorithm: unizero, env: pz/ALFWorld-v0, train: {steps: 16}}
  - {algorithm: unizero, env: pz/WebShop-v0, train: {steps: 16}}
  - {algorithm: "*zero*", env: "pz/ScienceWorld*", train: {steps: 12, episodes_per_step: 16}}
