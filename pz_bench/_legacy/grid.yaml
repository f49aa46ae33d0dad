# The matrix grid of 0.7.0, for stores that began with it and overrides that only it takes.
name: grid
title: Seven methods in six environments
question: Which method learns what, from the same small model?
answer: >-
  No method learns everything. The tree search leads in Zork I: UniZero scores {unizero points @
  Zork I} points, and PriorZero {priorzero points @ Zork I}. RL on the language model leads in
  ALFWorld, ScienceWorld, Countdown and Math, where GRPO gains {grpo > baselines @ Math}. It beats
  no hand rule, and gains nothing clear in WebShop. Over its prior alone, PriorZero has {priorzero -
  prior alone @ ALFWorld} in ALFWorld. In the other columns of new tasks it is behind at these
  budgets: in Math it has {priorzero @ Math} %, and the prior alone {prior alone @ Math} %.
tables:
  - title: Seven methods in six environments
    columns: [Zork I, ALFWorld, WebShop, ScienceWorld, Countdown, Math]
    note: >-
      Each column is a reduction. Jericho is Zork I alone, with its fixed seed, and is scored on the
      game that was trained. ALFWorld is scored on valid_seen. WebShop has 1,000 products and
      generated goals. ScienceWorld has one task. Countdown has three numbers up to 20. Math has
      generated problems of level 1, not DAPO's.
      The four games give every row the admissible commands. In Countdown and Math, PriorZero's
      model proposes eight answers, and the search merely chooses among them. Proposals use the
      game's state key.
      Training has about 2,500 turns in Zork I, where the search has the preset exploring. It has
      320 episodes in ALFWorld and 192 in ScienceWorld. Elsewhere the three searching methods have
      320, and the others 768 in WebShop and 7,680 in Countdown and Math.
      The prior of priorzero is frozen. In Zork I it is mini-prior; the rows without search start
      from mini, which has never seen an adventure, so that its episodes nearly all earn the same 0,
      and one seed makes no update.
      In Math and Zork I, R3L can read no reflection and never retries.
      The hand rules are the study's: the initial model with a bonus for the instruction's words,
      pz's rule for WebShop, and a blind search of 20 tries.
  - title: PriorZero writes the shop's query
    columns: ["WebShop, own queries"]
    note: >-
      The model above, mini-shop, always sends the template that searches for the whole instruction.
      This smaller one was pretrained to write the query.
seeds: [0, 1, 2]
controls: [prior alone, hand rule]
defaults:
  train: {preset: grid}
rows:
  - &zork
    label: "{algorithm}"
    column_label: Zork I
    algorithms: [unizero, priorzero, priorzero-ppo]
    models: [mini-prior]
    environments: [pz/Zork1-v0]
    env_kwargs: {admissible_mode: fast, fixed_seed: true}
    episodes: 4
    max_turns: 100
  - {<<: *zork, algorithms: [grpo, opmd, raft, r3l, grpo-shuffled, zeroshot, random], models: [mini]}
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
  - <<: *all
    column_label: ScienceWorld
    models: ["recipe:scienceworld"]
    environments: [pz/ScienceWorld-FindNonLivingThing-v0]
    env_kwargs: {admissible_mode: short}
    episodes: 40
    max_turns: 12
  - &countdown
    <<: *all
    column_label: Countdown
    models: ["recipe:countdown"]
    environments: [pz/Countdown-v0]
    env_kwargs: {numbers: 3, max_number: 20, operators: "+-*"}
    episodes: 300
    max_turns: 1
  - <<: *all
    column_label: Math
    models: ["recipe:math"]
    environments: [pz/Math-v0]
    env_kwargs: {level: 1}
    episodes: 300
    max_turns: 1
  - <<: *shop
    column_label: WebShop, own queries
    algorithms: [priorzero]
    models: ["recipe:shop-query"]
  - {<<: *all, label: hand rule, algorithms: [hand-rule]}
  - {<<: *shop, label: hand rule, algorithms: [webshop-rule], models: []}
  - {<<: *countdown, label: hand rule, algorithms: [blind-search], models: [],
     agent_kwargs: {tries: 20}}
# This rule scores commands, which a chat API cannot do.
exclude: [{algorithm: hand-rule, model: "openai:*"}]
adjust:
  - {algorithm: "*zero", train: {preset: "cpu,grid", read_instruction: true}}
  - {algorithm: priorzero-ppo, train: {preset: "small,grid", read_instruction: true}}
  - {algorithm: "*zero", env: pz/Zork1-v0, train: &exploring {preset: "exploring,grid", read_instruction: false}}
  - {algorithm: priorzero-ppo, env: pz/Zork1-v0, train: *exploring}
  - {algorithm: priorzero, players: [{agent_kwargs: {mode: llm}, label: prior alone}]}
  # A plain attempt takes the place of a retry that no report asks for.
  - {algorithm: r3l, train: {options: {fill_groups: true}}}
  # How each start plays and learns in `study`. The glob names the rows that do not search.
  - &whole
    algorithm: "[gorz]*"
    model: mini
    agent_kwargs: {choose: whole, temperature: 0.0, max_new_tokens: 16}
    train: {choose: whole, max_new_tokens: 256, learning_rate: 2.5e-4}
  - <<: *whole
    model: mini-shop
    agent_kwargs: {choose: true, temperature: 0.4, max_new_tokens: 32}
    train: {choose: true, max_new_tokens: 32, learning_rate: 3.0e-4}
  - <<: *whole
    model: "recipe:scienceworld"
    train: {choose: whole, max_new_tokens: 16, learning_rate: 6.0e-4}
  - <<: *whole
    model: "recipe:countdown"
    agent_kwargs: {choose: false, temperature: 1.0, max_new_tokens: 256}
    train: {choose: false, max_new_tokens: 112, learning_rate: 1.5e-4}
  - <<: *whole
    model: "recipe:math"
    agent_kwargs: {choose: false, temperature: 0.0, max_new_tokens: 20}
    train: {choose: false, max_new_tokens: 20, learning_rate: 6.0e-4}
