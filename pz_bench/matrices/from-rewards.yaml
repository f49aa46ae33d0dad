# Learning from rewards alone: no row has seen a demonstration. About 90 CPU-minutes, most of them for
# SmolLM2 (a download of 270 MB). To leave it out: --set 'exclude=[{row_label: "SmolLM2*"}]'
# It needs: pz-envs data get alfworld alfred webshop
name: from-rewards
title: Learning from rewards alone
question: What does the planner learn without a demonstration?
answer: >-
  Its warm start, a linear policy, wins {warm start alone @ ALFWorld unseen} % of ALFWorld's unseen
  games with templated goals, and {warm start alone @ ALFWorld, human goals} % with human ones.
  SmolLM2-135M, which the planner has taught, wins {SmolLM2 taught @ ALFWorld unseen} % alone. In
  WebShop the planner wins {planner @ WebShop-1000} %, but {planner @ WebShop-1000, new products} % with
  new products, where a hand rule wins {hand rule @ WebShop-1000, new products} %. The search earns
  points only in Sokoban: {planner @ Sokoban 6×6} % won, and {no search @ Sokoban 6×6} % without it.
by_success: [pz/WebShop-v0]
tables:
  - title: ALFWorld
    columns: [ALFWorld unseen, "ALFWorld, human goals"]
    rows: [planner, warm start alone, random]
    training: true
    column_notes:
      ALFWorld unseen: >-
        134 games with templated goals, listed commands and 50 turns. The templates share the
        commands' words. The published figures are of the seen games. GiGPO's prompt shows two past
        turns, while the warm start counts over the whole episode.
      "ALFWorld, human goals": >-
        The same games and runs, with one goal for each game by ALFRED's crowd workers. Training saw
        only templates.
    note: >-
      The planner has no language model. "warm start alone" plays the same run. Its features were
      designed on ALFWorld and WebShop.
  - title: A pretrained model, taught without demonstrations
    columns: [ALFWorld unseen]
    rows: [SmolLM2 taught, "SmolLM2's teacher", SmolLM2 untaught]
    training: true
    note: >-
      SmolLM2-135M-Instruct plays alone, and sees no list of commands. Five invalid or repeated
      commands in a row end its episode. Its teacher is the planner without a language model, in the
      same run. Most lessons come from a tutor, a linear policy fitted to hindsight labels. The
      untaught model plays only the first 50 games.
  - title: WebShop
    columns: [WebShop-1000, "WebShop-1000, new products"]
    training: true
    column_notes:
      WebShop-1000: 500 test goals and 15 turns. Most of their products occur in training.
      "WebShop-1000, new products": One goal for each of 137 products. Training has only the others.
    note: >-
      pz's rows choose among the listed commands, while the published models write their own queries.
      The hand rule is pz's webshop-rule.
  - title: The search in Sokoban
    columns: [Sokoban 6×6]
    training: true
    note: >-
      200 episodes in new rooms, with one box and 15 turns. The controls play the planner's run, which
      is trained with best-first search. The number in a name is that of the simulations for a move.
      Blind search has no prior and no value. The planner's world model of text was designed on
      Sokoban and other small games; UniZero's latent model was not tuned for it. Ranks ignore the
      budgets.
published:
  - system: HiPER, Qwen2.5-7B
    source: &hiper HiPER from the README of its code (second-hand)
    scores: {ALFWorld unseen: 97.4, WebShop-1000: 83.3}
  - {system: "HiPER, Qwen2.5-1.5B", source: *hiper, scores: {ALFWorld unseen: 95.3, WebShop-1000: 71.4}}
  - system: GiGPO, Qwen2.5-1.5B
    source: &gigpo >-
      GiGPO and GRPO from arXiv:2505.10978 (second-hand; a pretrained model trains for about 19,000
      episodes, and writes its own commands)
    scores: {ALFWorld unseen: 86.7, WebShop-1000: 67.4}
  - {system: "GRPO, Qwen2.5-1.5B", source: *gigpo, scores: {ALFWorld unseen: 72.8, WebShop-1000: 56.8}}
seeds: [81, 82, 83]
controls: [warm start alone, "SmolLM2's teacher", SmolLM2 untaught, hand rule, no search, "MCTS, 16",
           "MCTS, 256", "blind, 16", "blind, 256"]
defaults:
  train: {verdict_episodes: 0} # the table scores the run
rows:
  - <<: &alfworld
      label: &label "{algorithm}"
      column_label: ALFWorld unseen
      environments: [pz/ALFWorld-v0]
      env_kwargs: {split: valid_unseen}
      train: {env_kwargs: {}}
      episodes: 134
      max_turns: 50
    algorithms: [planner, random]
    players: [&alone {agent_kwargs: {mode: prior}, label: warm start alone}]
    tests:
      - label: &human_goals ALFWorld, human goals
        environments: [pz/ALFWorld-v0]
        env_kwargs: &human {split: valid_unseen, goals: human}
        episodes: 134
  - {<<: *alfworld, algorithms: [random], column_label: *human_goals, env_kwargs: *human, train: {}}
  - <<:
      - &smol
        algorithms: [planner]
        models: [HuggingFaceTB/SmolLM2-135M-Instruct]
        # A language model's turn is slow, so its episode also ends once it is stuck.
        max_repeats: 5
        max_invalid_streak: 5
      - *alfworld
    label: SmolLM2 taught
    agent_kwargs: {mode: zeroshot}
    players: [{agent_kwargs: {mode: teacher}, label: "SmolLM2's teacher"}]
  # The model is frozen, so the run's one step changes nothing that plays. Its replies are greedy.
  - <<: [*smol, *alfworld]
    label: SmolLM2 untaught
    seeds: [81]
    episodes: 50
    agent_kwargs: {mode: zeroshot, template: brief, max_new_tokens: 48, temperature: 0}
    train: {env_kwargs: {}, steps: 1, language_learner: null, teaching: {trial: false}}
  - &shop
    label: *label
    column_label: WebShop-1000
    algorithms: [planner, random]
    environments: [pz/WebShop-v0]
    env_kwargs: &products {source: products_1000, goals: synthetic}
    episodes: 500
    max_turns: 15
  # The official split `train` has goals of these products, so this column has its own trainings.
  - &new_products
    <<: *shop
    column_label: WebShop-1000, new products
    env_kwargs: {<<: *products, split: product_test}
    train: {env_kwargs: {<<: *products, split: product_train}}
    episodes: 137
  - <<: [&shop_rule {label: hand rule, algorithms: [webshop-rule], train: {}}, *shop]
  - <<: [*shop_rule, *new_products]
  - label: *label
    column_label: Sokoban 6×6
    algorithms: [planner, unizero, random]
    environments: [pz/Sokoban-v0]
    env_kwargs: {size: 6, boxes: 1}
    episodes: 200
    max_turns: 15
adjust:
  - algorithm: planner
    env: pz/Sokoban-v0
    players:
      - *alone
      - {agent_kwargs: {search: none}, label: no search}
      - {agent_kwargs: {simulations: 16}, label: "MCTS, 16"}
      - {agent_kwargs: {simulations: 256}, label: "MCTS, 256"}
      - {agent_kwargs: {search: blind, simulations: 16}, label: "blind, 16"}
      - {agent_kwargs: {search: blind, simulations: 256}, label: "blind, 256"}
