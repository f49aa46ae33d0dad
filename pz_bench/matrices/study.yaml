# Eleven algorithms and their controls. In a column, every row trains on as many episodes. The
# matrix `study-rates` chose ALFWorld's learning rate. Models named `recipe:` are built once.
# It needs ALFWorld's games, WebShop's 1,000 products (pz-envs data get), and ScienceWorld.
name: study
title: RL algorithms on models of one million weights
question: Which RL algorithm trains a small agent best, and does RL beat imitation?
answer: >-
  No algorithm is clearly best. On ALFWorld's unseen games, nine RL algorithms tie at {grpo ~ gigpo
  ~ dapo ~ rloo ~ ppo ~ opmd ~ opmd-reweight ~ raft ~ r3l @ ALFWorld unseen} %, and GRPO gains {grpo
  > baselines @ ALFWorld unseen}. RL does not beat imitation there ({more-sft | dagger @ ALFWorld
  unseen} %), or a hand rule ({hand rule @ ALFWorld unseen} %). The other initial models imitated
  weak teachers, to leave room for RL. From these, GRPO gains {grpo > baselines @ Math (level 1)} in
  Math, and {grpo > baselines @ Sokoban (5 x 5)} in Sokoban, on levels that training mostly had.
  Models that imitated solutions come close in both. The leaderboard grid has more methods and games,
  with later code and other builds of three initial models.
tables:
  - title: ALFWorld
    columns: [ALFWorld unseen, ALFWorld seen]
    note: >-
      The initial model, mini, imitated the expert. All rows choose among the admissible commands.
      The unseen games informed the design. The nine algorithms, the initial model and shuffled
      rewards are of the same code; the other rows are not. R3L retried only 12 to 24 times in a run
      of about 320 episodes.
  - title: Countdown
    columns: [Countdown (3 numbers)]
    rows: [grpo, zeroshot, grpo-shuffled, imitated solutions, "blind search, 7 tries",
           "blind search, 20 tries", random]
    note: >-
      The initial model imitated a blind search that gives up early. GRPO mostly learns not to give
      up: its replies have about seven tries on average, and room for over twenty. Only GRPO, the
      initial model and shuffled rewards are of the same code.
  - title: Math
    columns: [Math (level 1)]
    rows: [grpo, zeroshot, grpo-shuffled, imitated solutions]
    note: >-
      The initial model imitated random operations. Shuffled rewards damage it. GRPO has its best of
      four rates. The row imitated solutions is of other code.
  - title: Sokoban
    columns: [Sokoban (5 x 5)]
    note: >-
      The initial model imitated random moves. Most test levels occur in its pretraining, because the
      split by position does not hold rooms out. The rows are of different code of release 0.3.
seeds: [0, 1, 2, 3, 4, 5, 6, 7, 8, 9]
defaults:
  episodes: all
  max_turns: 30
  max_repeats: 30
  train: {choose: whole, steps: 16, groups_per_step: 5, group_size: 4, max_turns: 20,
          learning_rate: 2.5e-4, schedule: linear, warmup_updates: 2, save_every: 100,
          max_new_tokens: 256}
controls: [r3l without advice, dagger, hand rule, imitated solutions, webshop-rule,
           "blind search, 7 tries", "blind search, 20 tries"]
rows:
  # The starting model plays greedily, so one seed says all.
  - &start
    label: "{algorithm}"
    column_label: ALFWorld seen
    algorithms: [zeroshot]
    models: [mini]
    environments: [pz/ALFWorld-v0]
    agent_kwargs: &whole {choose: whole, temperature: 0.0, max_new_tokens: 16}
    seeds: [0]
  - {<<: *start, column_label: ALFWorld unseen, env_kwargs: &unseen {split: valid_unseen}}
  - <<: *start
    column_label: &writing Seen (free replies)
    agent_kwargs: &free {choose: false, temperature: 0.4, max_new_tokens: 16}
    seeds: [0, 1, 2]
  - &alfworld
    label: "{algorithm}"
    column_label: ALFWorld seen
    algorithms: [grpo, gigpo, graphgpo, dapo, rloo, ppo, opmd, opmd-reweight, raft, dagger, more-sft,
                 grpo-shuffled]
    models: [mini]
    environments: [pz/ALFWorld-v0]
    agent_kwargs: *whole
    tests: [{environments: [pz/ALFWorld-v0], env_kwargs: *unseen}]
  # A plain attempt takes the place of a retry that no report asks for.
  - &advised {<<: *alfworld, algorithms: [r3l], train: {options: {fill_groups: true}}}
  - &unadvised
    <<: *advised
    label: r3l without advice
    train: {options: {fill_groups: true, guidance: none}}
  # With one update a step the importance ratio is 1, so clipping is tested with four.
  - &updates
    <<: *alfworld
    label: grpo, 4 updates
    algorithms: [grpo]
    seeds: &five [0, 1, 2, 3, 4]
    train: {policy_update_steps: 4}
  - <<: *updates
    label: grpo, 4 updates, no clip
    train: {policy_update_steps: 4, options: {clip_low: 1.0, clip_high: 1000.0}}
  # The runs of three seeds also write their replies freely.
  - <<:
      - &written
        seeds: [0, 1, 2]
        tests: [{environments: [pz/ALFWorld-v0], agent_kwargs: *free, label: *writing}]
      - *alfworld
  - <<: [*written, *advised]
  - <<: [*written, *unadvised]
  # The next columns have fewer rows and seeds. In each, all rows take GRPO's learning rate.
  - &shop
    label: "{algorithm}"
    column_label: WebShop-1000
    algorithms: [zeroshot, grpo, gigpo, opmd, opmd-reweight, raft, r3l, more-sft, grpo-shuffled]
    models: [mini-shop]
    environments: [pz/WebShop-v0]
    env_kwargs: {source: products_1000, goals: synthetic}
    seeds: *five
    episodes: 500
    max_turns: 15
    agent_kwargs: {choose: true, temperature: 0.4, max_new_tokens: 32}
    train: {choose: true, steps: 30, groups_per_step: 8, group_size: 8, max_turns: 8,
            max_new_tokens: 32, learning_rate: 3.0e-4}
  - {<<: *shop, algorithms: [webshop-rule], models: [], agent_kwargs: {}, train: {}, seeds: [0]}
  # The other columns start from a recipe whose teacher solves tasks only by chance.
  # `imitated solutions` is a model that was pretrained on the expert's episodes instead.
  - &math
    label: "{algorithm}"
    column_label: Math (level 1)
    algorithms: [grpo, opmd, opmd-reweight, raft, r3l, more-sft, grpo-shuffled]
    models: ["recipe:math"]
    environments: [pz/Math-v0]
    env_kwargs: {level: 1}
    seeds: *five
    episodes: 1000
    max_turns: 1
    agent_kwargs: {choose: false, temperature: 0.0, max_new_tokens: 20}
    train: {choose: false, steps: 60, groups_per_step: 16, group_size: 8, max_turns: 1,
            max_new_tokens: 20, learning_rate: 6.0e-4, save_every: 200}
  - <<: [&untrained {algorithms: [zeroshot], seeds: [0]}, *math]
  - <<: [&imitated {label: imitated solutions, models: [mini]}, *untrained, *math]
  # This start searches by sampling: greedy decoding would repeat one try.
  - &countdown
    <<: *math
    column_label: Countdown (3 numbers)
    models: ["recipe:countdown"]
    environments: [pz/Countdown-v0]
    env_kwargs: {numbers: 3, max_number: 20, operators: "+-*"}
    episodes: 600
    agent_kwargs: {choose: false, temperature: 1.0, max_new_tokens: 256}
    train: {choose: false, steps: 80, groups_per_step: 16, group_size: 8, max_turns: 1,
            max_new_tokens: 112, learning_rate: 1.5e-4}
  - {<<: *countdown, algorithms: [zeroshot]}
  - <<: [*imitated, *untrained, *countdown]
    agent_kwargs: {choose: false, temperature: 0.0, max_new_tokens: 256}
  - &sokoban
    <<: *math
    column_label: Sokoban (5 x 5)
    algorithms: [grpo, grpo-shuffled]
    models: ["recipe:sokoban"]
    environments: [pz/Sokoban-v0]
    env_kwargs: {size: 5, boxes: 1, min_pushes: 1, split_by: position}
    episodes: 400
    max_turns: 8
    agent_kwargs: {choose: true, temperature: 0.0, max_new_tokens: 4}
    train: {choose: true, steps: 100, groups_per_step: 8, group_size: 8, max_turns: 8,
            max_new_tokens: 4, learning_rate: 2.0e-4}
  - <<: [*untrained, *sokoban]
  - <<: [{models: ["recipe:sokoban-expert"]}, *imitated, *untrained, *sokoban]
  - <<: [&random {algorithms: [random], models: [], agent_kwargs: {}, train: {}}, *sokoban]
  - <<: [*random, *countdown]
  - &scienceworld
    <<: *math
    column_label: ScienceWorld (one task)
    models: ["recipe:scienceworld"]
    environments: [pz/ScienceWorld-FindNonLivingThing-v0]
    env_kwargs: {admissible_mode: short}
    episodes: 75
    max_turns: 12
    agent_kwargs: *whole
    train: {steps: 14, groups_per_step: 4, group_size: 4, max_turns: 12, max_new_tokens: 16}
  - <<: [*untrained, *scienceworld]
  - <<: [*imitated, *untrained, *scienceworld]
  - <<: [{seeds: [0]}, *random, *scienceworld]
  # The starting model, with a bonus for the instruction's words and a penalty on repeats.
  - &rule {<<: *start, label: hand rule, algorithms: [hand-rule], agent_kwargs: {}}
  - {<<: *rule, column_label: ALFWorld unseen, env_kwargs: *unseen}
  # The teacher of Countdown's start, without giving up.
  - <<: [{label: "blind search, 7 tries", algorithms: [blind-search]}, *random, *countdown]
  - <<:
      - {label: "blind search, 20 tries", algorithms: [blind-search], agent_kwargs: {tries: 20}}
      - *random
      - *countdown
# The papers' gaps are not shown: they have other turn limits, and models that write their commands.
claims:
  - &gigpo
    row: gigpo
    against: grpo
    columns: [ALFWorld seen, ALFWorld unseen]
    source: arXiv 2505.10978, second-hand
  - {<<: *gigpo, against: rloo}
  - {<<: *gigpo, against: ppo}
  - {<<: *gigpo, row: rloo, relation: near}
  - {<<: *gigpo, row: graphgpo, relation: at least, against: gigpo,
     source: "arXiv 2605.26684, second-hand"}
  - {<<: *gigpo, row: dapo, source: "arXiv 2509.09265, second-hand"}
  - &r3l {<<: *gigpo, row: r3l, against: opmd, source: arXiv 2601.03715}
  - {<<: *r3l, against: raft}
  - {<<: *r3l, against: r3l without advice, source: ""}
  - {<<: *r3l, row: opmd-reweight}
  - {<<: *gigpo, row: "grpo, 4 updates", relation: differs from,
     against: "grpo, 4 updates, no clip", source: ""}
adjust:
  # DAPO replaces tasks whose rollouts all earn the same; two rounds of 3 come to about 5 tasks.
  - {algorithm: dapo, env: pz/ALFWorld-v0, train: {groups_per_step: 3, options: {max_rounds: 2}}}
  - algorithm: ppo
    train:
      options: {lam: 1.0, bootstrap: false, critic_learning_rate: 1.0e-3, critic_update_steps: 2}
  - {algorithm: r3l, model: mini-shop, train: &filled {options: {fill_groups: true}}}
  - {algorithm: r3l, model: "recipe:*", train: *filled}
  # The expert plays each task once, so imitation gets a task for each episode.
  - {algorithm: more-sft, env: pz/ALFWorld-v0, train: &alone {group_size: 1, groups_per_step: 20}}
  - {algorithm: dagger, env: pz/ALFWorld-v0, train: {<<: *alone, options: {label_own: true}}}
  - {algorithm: more-sft, env: pz/WebShop-v0, train: {group_size: 1, groups_per_step: 64}}
  - {algorithm: more-sft, env: "pz/ScienceWorld*", train: {group_size: 1, groups_per_step: 16}}
  - {algorithm: more-sft, env: pz/Math-v0, train: &singly {group_size: 1, groups_per_step: 128}}
  - {algorithm: more-sft, env: pz/Countdown-v0, train: *singly}
