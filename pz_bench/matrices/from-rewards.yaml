# Learning from rewards alone: no row has seen a demonstration. About five CPU-hours. One column:
#   pz-bench run --matrix from-rewards -a planner,random -e pz/BabyAI-v0 --seeds 31
# The rows of SmolLM2 download it (270 MB), and add about five CPU-hours. To leave them out:
#   --set 'exclude=[{row_label: "SmolLM2*"}, {row_label: "*taught"}]'
# It needs minigrid, ScienceWorld with Java, and: pz-envs data get alfworld alfred webshop
# benchmarks/studies/restated_goals.py adds the rows "restated".
name: from-rewards
title: Learning from rewards alone
question: What do the methods learn without a demonstration?
answer: >-
  The planner's warm start, a linear policy, wins {warm start alone @ ALFWorld unseen} % of ALFWorld's
  unseen games with templated goals, and {warm start alone @ ALFWorld, human goals} % with human ones.
  In WebShop it wins {warm start alone @ WebShop-1000} %, but {warm start alone @ WebShop-1000, new
  products} % with new products, where a hand rule wins {WebShop's rule @ WebShop-1000, new
  products} %. With commands for experiments and the simplifications "easy", the planner scores
  {planner @ ScienceWorld, experiments} % in ScienceWorld. The search earns
  points only in Sokoban: {planner @ Sokoban 6×6} % won, and {no search @ Sokoban 6×6} % without it.
display_names:
  "WebShop's rule": hand rule
  ScienceWorld: ScienceWorld, short list
by_success: [pz/WebShop-v0, pz/BabyAI-v0]
tables:
  - title: Learning from rewards alone
    columns: [ALFWorld unseen, pz/WebShop-v0, ScienceWorld, Sokoban 6×6, BabyAI]
    rows: [planner, no search, warm start alone, unizero, drrn, word-overlap rule, "WebShop's rule",
           random]
    training: true
    column_notes:
      ALFWorld unseen: >-
        134 games with templated goals, listed commands and 50 turns. The templates share the
        commands' words. The published figures are of the seen games. GiGPO's prompt shows two past
        turns, while the warm start counts over the whole episode.
      WebShop-1000: >-
        500 test goals, 15 turns. Most of their products occur in training, and the warm start's lead
        over the hand rule is almost all memorised product ids. The hand rule is pz's webshop-rule.
      "WebShop-1000, new products": One goal for each of 137 products. Training has only the others.
      ScienceWorld: >-
        Two test variations of each of the 30 tasks, 30 turns. The short lists of commands have no
        verbs for experiments.
      Sokoban 6×6: 200 episodes in new rooms, one box, 15 turns.
      BabyAI: 180 missions of 18 levels, 20 turns.
    note: >-
      Every pz row chooses among the listed commands. The planner has its defaults, and no
      language model; its warm start and its world model of text are pz's additions to the paper.
      "no search" and "warm start alone" play the same run. The word-overlap rule is the warm start
      before it learns. Its features were designed on ALFWorld and WebShop, and the world model on
      Sokoban and other small games. ScienceWorld gets fewer episodes. So do DRRN and the paper's
      UniZero, in a size for CPUs; they were not tuned for these games. Ranks ignore the budgets.
  - title: The search in Sokoban
    folded: true
    columns: [Sokoban 6×6]
    rows: [no search, "MCTS, 4", "MCTS, 16", "MCTS, 64", "MCTS, 256", one-step lookahead, "blind, 4",
           "blind, 16", "blind, 64", "blind, 256", best-first, latent model]
    note: >-
      The number in a name is that of the simulations for a move. Blind search has no prior and no
      value. All rows play the run planner, which is trained with best-first search. Only "latent
      model" has its own run, with UniZero's world model.
  - title: A pretrained model, taught without demonstrations
    columns: [ALFWorld unseen, WebShop-1000]
    rows: ["SmolLM2's teacher", "SmolLM2's run", SmolLM2 taught, "SmolLM2 taught, with list",
           SmolLM2 untaught, "SmolLM2 untaught, with list", random weights taught, SmolLM2 by GRPO]
    folded: true
    training: true
    note: >-
      SmolLM2-135M-Instruct plays alone, and sees no list of commands. "With list", and in GRPO, its
      reply is restricted to the list. Its teacher is planner without a language model, in the
      same run. Most lessons come from a tutor, a linear policy fitted to hindsight labels.
      "SmolLM2's run" is the player that this run has chosen.
      Five invalid or repeated commands in a row end an episode. WebShop and the rows untaught, random
      weights and GRPO play only the first 50 tasks, so they have no rank. Their published cells
      have one seed, and no tutor.
      Random weights are all trained, and pretrained ones through LoRA.
      In WebShop the model copies its teacher's listed search for the whole instruction.
  - title: Human goals in ALFWorld
    columns: ["ALFWorld, human goals"]
    omit_rows: [no search]
    note: >-
      The same games and runs, with one goal for each game by ALFRED's crowd workers. Training saw
      only templates. The rows "restated" are examples/restating_agent.py: it gives the planner's run
      the nearest instruction of training, by a pretrained encoder or by letter trigrams. They have
      no rank, since each seed's agent is given another run as its setting. SmolLM2 plays the first
      50 games, and sees no list.
  - title: Experiments in ScienceWorld
    columns: ["ScienceWorld, experiments"]
    training: true
    note: >-
      The same variations and turns, with admissible_mode=experiments and simplifications=easy.
      Training draws all tasks equally. The warm start plays alone in each seed. Over half of its
      score is partial credit, and nearly all wins are in tasks that a guess can win.
      Published figures have other protocols.
published:
  - system: HiPER, Qwen2.5-7B
    source: &hiper HiPER from the README of its code (second-hand)
    scores: {ALFWorld unseen: 97.4, WebShop-1000: 83.3}
  - {system: "HiPER, Qwen2.5-1.5B", source: *hiper, scores: {ALFWorld unseen: 95.3, WebShop-1000: 71.4}}
  - system: GiGPO, Qwen2.5-1.5B
    source: &gigpo >-
      GiGPO and GRPO from arXiv:2505.10978 (second-hand; a pretrained model trains for about 19,000
      episodes, and writes its own commands and queries)
    scores: {ALFWorld unseen: 86.7, WebShop-1000: 67.4}
  - {system: "GRPO, Qwen2.5-1.5B", source: *gigpo, scores: {ALFWorld unseen: 72.8, WebShop-1000: 56.8}}
  - system: DRRN
    source: >-
      DRRN from arXiv:2203.07540 (second-hand; full lists of commands, and 100 turns)
    scores: {ScienceWorld: 17}
  - system: SwiftSage, GPT-4
    source: SwiftSage from arXiv:2305.17390 (second-hand; it also imitates the gold paths)
    scores: {"ScienceWorld, experiments": 85}
  - system: BEACON, Qwen2.5-7B
    source: &beacon >-
      BEACON, and GRPO in ScienceWorld, from the README of ZJU-REAL/BEACON (its code draws dev
      variations of 29 tasks, most of them with two possible answers)
    scores: {"ScienceWorld, experiments": 83.7}
  - {system: "BEACON, Qwen2.5-1.5B", source: *beacon, scores: {"ScienceWorld, experiments": 58.9}}
  - {system: "GRPO, Qwen2.5-1.5B", source: *beacon, scores: {"ScienceWorld, experiments": 31.7}}
seeds: [31, 32, 33]
controls: ["SmolLM2's teacher", "SmolLM2's run", "SmolLM2 taught, with list", SmolLM2 untaught,
           "SmolLM2 untaught, with list", random weights taught, SmolLM2 by GRPO,
           no search, warm start alone, word-overlap rule, "WebShop's rule", "MCTS, 4", "MCTS, 16",
           "MCTS, 64", "MCTS, 256", one-step lookahead, "blind, 4", "blind, 16", "blind, 64",
           "blind, 256", best-first, latent model, restated by spelling]
defaults:
  # Only the turn limit ends an episode.
  max_repeats: 50
  max_invalid_streak: 50
  train: {verdict_episodes: 0}
rows:
  - <<:
      - &methods {label: "{algorithm}", algorithms: [planner, unizero, drrn, random]}
      - &alfworld
        column_label: ALFWorld unseen
        environments: [pz/ALFWorld-v0]
        env_kwargs: {split: valid_unseen}
        train: {env_kwargs: {}}
        episodes: 134
        max_turns: 50
  - <<:
      - *methods
      - &shop
        column_label: WebShop-1000
        environments: [pz/WebShop-v0]
        env_kwargs: &products {source: products_1000, goals: synthetic}
        episodes: 500
        max_turns: 15
  # The official split `train` has goals of these products, so this column has its own trainings.
  - <<:
      - *methods
      - &new_products
        <<: *shop
        column_label: WebShop-1000, new products
        env_kwargs: {<<: *products, split: product_test}
        train: {env_kwargs: {<<: *products, split: product_train}}
        episodes: 137
  - <<:
      - *methods
      - &science
        column_label: ScienceWorld
        environments: [pz/ScienceWorld-v0]
        env_kwargs: {admissible_mode: short}
        # Each task's first and middle test variation, so that all tasks have the same weight.
        tasks: [0, 4, 9, 13, 18, 22, 27, 31, 36, 103, 171, 225, 280, 317, 355, 357, 360, 362, 365,
                477, 590, 665, 740, 777, 815, 852, 890, 927, 965, 1002, 1040, 1056, 1073, 1089,
                1106, 1110, 1114, 1118, 1123, 1127, 1132, 1148, 1164, 1180, 1196, 1212, 1228, 1230,
                1233, 1235, 1237, 1258, 1279, 1453, 1627, 1648, 1669, 1684, 1699, 1759]
        max_turns: 30
  - <<:
      - *methods
      - &sokoban
        column_label: Sokoban 6×6
        environments: [pz/Sokoban-v0]
        env_kwargs: {size: 6, boxes: 1, split_by: room}
        episodes: 200
        max_turns: 15
  - <<:
      - *methods
      - &babyai {column_label: BabyAI, environments: [pz/BabyAI-v0], episodes: 180, max_turns: 20}
  - <<: [&shop_rule {label: "WebShop's rule", algorithms: [webshop-rule]}, *shop]
  - {<<: [*shop_rule, *new_products], train: {}}
  - <<: [&overlap {label: word-overlap rule, algorithms: [planner]}, *alfworld]
  - <<: [*overlap, *shop]
  - <<: [*overlap, *new_products]
  - <<: [*overlap, *science]
  - <<: [*overlap, *sokoban]
  - <<: [*overlap, *babyai]
  - <<: *sokoban
    label: latent model
    algorithms: [priorzero]
    agent_kwargs: {simulations: 16}
    train: {variant: improve, improve: {tree_share: 1.0}}
  # A language model's turn is slow, so its episode also ends once it is stuck.
  - <<:
      - &smol
        label: SmolLM2 taught
        algorithms: [planner]
        models: [HuggingFaceTB/SmolLM2-135M-Instruct]
        max_repeats: 5
        max_invalid_streak: 5
      - *alfworld
    seeds: [32, 33]
    players:
      - &teacher {agent_kwargs: {mode: teacher}, label: "SmolLM2's teacher"}
      - &whole {agent_kwargs: {mode: both}, label: "SmolLM2's run"}
  - {<<: [&short {episodes: 50, seeds: [31]}, *smol, *shop], players: [*teacher]}
  - {<<: [*short, *smol, *alfworld], label: SmolLM2 untaught}
  - {<<: [*short, *smol, *alfworld], label: random weights taught}
  - {<<: [*short, *smol, *alfworld], label: SmolLM2 by GRPO, algorithms: [grpo]}
  - <<: [*smol, *alfworld]
    seeds: [31]
    players: [*teacher, {agent_kwargs: {choose: true}, label: "SmolLM2 taught, with list"}, *whole]
  # The runs above, which have seen only templates, play the human goals.
  - <<: [*methods, *alfworld]
    algorithms: [planner]
    is_copy: true
    tests:
      - &human_test
        label: ALFWorld, human goals
        environments: [pz/ALFWorld-v0]
        env_kwargs: &human {split: valid_unseen, goals: human}
        episodes: 134
  - {<<: [*smol, *alfworld], seeds: [31], is_copy: true, tests: [{<<: *human_test, episodes: 50}]}
  - <<: [&human_goals {column_label: "ALFWorld, human goals", env_kwargs: *human}, *overlap, *alfworld]
  - {<<: [*human_goals, *methods, *alfworld], algorithms: [random]}
  - <<:
      - *methods
      - &experiments
        <<: *science
        column_label: ScienceWorld, experiments
        env_kwargs: {admissible_mode: experiments, simplifications: easy}
    algorithms: [planner, random]
    skip_adjust: true
    # The engine is slow. Returns differ so much by task that a short run may see a false plateau.
    train: {steps: 30, episodes_per_step: 30,
            warm_start: {steps: 29, stop_early: false}}
  - <<: [*overlap, *experiments]
adjust:
  - {row_label: "*taught", train: {language: {model: HuggingFaceTB/SmolLM2-135M-Instruct}}}
  - {row_label: SmolLM2 taught, agent_kwargs: {mode: zeroshot}}
  # The model is frozen, so the run's one step changes nothing that plays.
  - row_label: SmolLM2 untaught
    agent_kwargs: {mode: zeroshot, template: brief, max_new_tokens: 48, temperature: 0}
    train: {steps: 1, language_learner: null, teaching: {trial: false}}
    players: [{agent_kwargs: {choose: true}, label: "SmolLM2 untaught, with list"}]
  - row_label: random weights taught
    agent_kwargs: {mode: zeroshot}
    train: {teaching: {random_weights: true, guided_steps: 0}}
  # Without a reward it makes no update, and takes 60 % of a taught run's CPU time.
  - row_label: SmolLM2 by GRPO
    agent_kwargs: {temperature: 0}
    train: {template: brief, choose: true, steps: 12, groups_per_step: 2, group_size: 4}
  - <<: &planner {algorithm: planner, row_label: "{algorithm}"}
    players:
      - &alone {agent_kwargs: {mode: prior}, label: warm start alone}
      - &no_search {agent_kwargs: {simulations: 1}, label: no search}
  - <<: *planner
    env: pz/Sokoban-v0
    players:
      - *alone
      - *no_search
      - {agent_kwargs: {simulations: 4}, label: "MCTS, 4"}
      - {agent_kwargs: {simulations: 16}, label: "MCTS, 16"}
      - {agent_kwargs: {simulations: 64}, label: "MCTS, 64"}
      - {agent_kwargs: {simulations: 256}, label: "MCTS, 256"}
      - {agent_kwargs: {search: blind, simulations: 4}, label: "blind, 4"}
      - {agent_kwargs: {search: blind, simulations: 16}, label: "blind, 16"}
      - {agent_kwargs: {search: blind, simulations: 64}, label: "blind, 64"}
      - {agent_kwargs: {search: blind, simulations: 256}, label: "blind, 256"}
      - {agent_kwargs: {search: one-step}, label: one-step lookahead}
      - {agent_kwargs: {search: model}, label: best-first}
  # The warm start takes no step, so the run's one episode changes nothing that plays.
  - row_label: word-overlap rule
    agent_kwargs: {mode: prior}
    train: {steps: 1, episodes_per_step: 1, warm_start: {steps: 0}}
  # The budgets of the slow cells.
  - algorithm: drrn
    train: &budget {steps: 32, episodes_per_step: 20, turns_per_step: 0, eval_episodes: 0,
                    save_every: 16}
  - {algorithm: unizero, train: *budget}
  - {algorithm: drrn, env: pz/ALFWorld-v0, train: {steps: 16}}
  - {algorithm: unizero, env: pz/ALFWorld-v0, train: {steps: 16}}
  - {row_label: "{algorithm}", env: pz/ScienceWorld-v0, train: {steps: 8}}
  - <<: *planner
    env: pz/ScienceWorld-v0
    train: {steps: 32, episodes_per_step: 20, warm_start: {steps: 26}}
