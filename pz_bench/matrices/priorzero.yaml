# The latent MCTS with and without a language model's prior, and Go-Explore, in Jericho games. The
# lists of commands use no walkthrough. Every game is played with the fixed seed of the published
# scores, where one evaluation episode says all about a greedy player. Zork I is also played with a
# new seed in every episode. Presets were tuned with seeds from 100. Ztuu's story must be added by
# hand.
name: priorzero
title: "Jericho: PriorZero, UniZero and Go-Explore"
question: Does MCTS in a learned model learn a text adventure, and does a prior help?
answer: >-
  With the preset adventure, PriorZero scores {priorzero adventure @ Zork1} points in Zork I after
  10,000 turns, and {priorzero adventure @ Ludicorp} in Ludicorp. It stalls early in Deephome and
  Temple. The gain comes from exploration: Go-Explore without a network has
  {go-explore adventure @ Zork1} in Zork I. With the preset exploring, neither the search nor the
  small prior adds anything clear.
published:
  - system: UniZero
    source: >-
      UniZero's scores are second-hand, with an unknown number of turns.
      LightZero's settings have Jericho's valid actions,
      the fixed seed and 100 turns. With other turn limits, UniZero has 44 in Zork I (500 turns) and
      10 in Acorncourt (50 turns)
    scores: {Detective: 295, Omniquest: 10}
display_names:
  Zork1: Zork I
  Temple (the prior knows it): Temple†
  Balances (the prior knows it): Balances†
  Murdac (the prior knows it): Murdac†
  its policy head alone: priorzero exploring, no search
  its prior alone: priorzero exploring, prior alone
tables:
  - title: Seven games
    games: true
    columns: &seven [Zork1, Deephome, Ludicorp, "Temple*", "Balances*", Pentari, Detective]
    rows: [priorzero adventure, go-explore adventure, go-explore, random]
    note: >-
      Zork I is release 88.
      Rows train for 10,000 turns. With the preset adventure, an episode may grow to 400 turns, and
      evaluation stops at the best score of training. The other rows have 100 turns and fast lists
      of commands. The preset was tuned on Zork I, Pentari and Inhumane, and builds on methods that
      were tuned on Detective. Its lists were checked along the walkthroughs of all seven games.
      The prior is mini-prior, frozen; † marks a game whose walkthrough it was taught.
      XTX's scores are means of its last training episodes, which grow from 50 turns. MC-DML searches
      with snapshots, for 100 turns. Wiki-Evolve has 110 turns in Temple.
  - title: Two games that need hidden effects
    folded: true
    columns: [Inhumane, "Murdac*"]
    rows: ["priorzero adventure, 3,000 steps", random]
    note: >-
      Fast lists lack commands that these games need early. Random play has fast lists and 100 turns.
      The preset was tuned on Inhumane, with
      other seeds. Its lists and its reading of rooms were corrected for both games.
  - title: Search and prior, after 10,000 steps
    folded: true
    columns: [Zork1, Detective]
    rows: [priorzero exploring, its policy head alone, unizero exploring, no fitting or safe ending,
           its prior alone, go-explore, random]
    note: >-
      Unlike in the paper, training episodes return to recorded states (these turns count), novelty
      shapes the root, and the policy learns from graph backups and the best episodes, not from
      visits. The search chooses every scored command, without a graph or a stored route. go-explore
      replays its best route and stops there. The prior is mini-prior, frozen.
      unizero has none, and four seeds in Zork I where the other trained rows have five.
      Fitting takes updates until the policy plays the best episode. A safe ending teaches it to
      survive after that.
  - title: Search and prior, after 2,500 steps
    folded: true
    columns: [Zork1]
    rows: ["priorzero exploring, 2,500 steps", trained without search, no prior, trains its prior,
           the trained prior alone, its prior alone, "go-explore, 2,500 steps"]
    note: >-
      "trained without search" has one simulation, so the root's bonus has no effect either. "trains
      its prior" updates the language model in every training step, and searches with the new weights.
  - title: The papers' MCTS
    folded: true
    columns: [Detective]
    rows: [unizero, priorzero, "unizero, no search", mini-prior alone, "unizero (quick), 2,000 steps",
           random]
    note: >-
      unizero and priorzero play 7,200 turns with the preset cpu, which adds terms to the paper's
      loss and was tuned on this game with other seeds.
      The paper's loss has only the short run of the row quick.
      Training and scoring play the same fixed game. Their training episodes, and those of their
      curves, have 60 turns. The prior is frozen. It was taught on walkthroughs and short
      explorations of 30 other Jericho games. "no search" plays the policy head that the search has
      trained.
  - title: The seven games after 1,000 steps
    folded: true
    columns: *seven
    rows: ["priorzero adventure, 1,000 steps", "go-explore adventure, 1,000 steps", random]
    note: A step in a label is a turn of training.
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
  - &exploring
    algorithms: [priorzero]
    environments: [pz/Zork1-v0]
    seeds: *five
    label: priorzero exploring
    train: &long {preset: exploring, eval_every: 5, verdict_episodes: 0}
    players:
      - {agent_kwargs: {simulations: 1, mode: wm}, label: its policy head alone}
      - {agent_kwargs: {mode: llm}, label: its prior alone}
  - {<<: *exploring, environments: [pz/Detective-v0], seeds: [0, 1, 2]}
  - {<<: *exploring, algorithms: [unizero], label: unizero exploring, players: [], seeds: [0, 1, 2, 3],
     train: {<<: *long, eval_episodes: 0}}
  # Short runs: four games whose lists of commands are slow, and the controls.
  - algorithms: [priorzero]
    environments: [pz/Zork1-v0, pz/Acorncourt-v0, pz/Omniquest-v0, pz/Pentari-v0, pz/Ludicorp-v0]
    label: priorzero exploring, 2,500 steps
    train: &short {<<: *long, steps: 5, eval_episodes: 0}
  - &control
    algorithms: [priorzero]
    environments: [pz/Zork1-v0]
    label: trained without search
    train: {<<: *short, search: {simulations: 1}}
  - <<: *control
    label: trains its prior
    train: {<<: *short, wm_llm_ratio: 0.5, language_learner: {learning_rate: 5.0e-4}}
    players: [{agent_kwargs: {mode: llm}, label: the trained prior alone}]
  - {<<: *control, algorithms: [graph], label: "go-explore, 2,500 steps",
     train: {steps: 5, eval_episodes: 0, verdict_episodes: 0}}
  - &no_prior {<<: *control, algorithms: [unizero], label: no prior, train: *short}
  - <<: *control
    label: no fitting or safe ending
    seeds: *five
    train: {<<: *long, exploring: &plain {fit_updates: 0, safe_ending: false}}
  - {<<: *no_prior, label: all four parts, train: {<<: *short, exploring: *plain}}
  - {<<: *no_prior, label: no returns,
     train: {<<: *short, exploring: {<<: *plain, returns: false}}}
  - {<<: *no_prior, label: no novelty,
     train: {<<: *short, exploring: {<<: *plain, novelty: false}}}
  - {<<: *no_prior, label: no graph backups,
     train: {<<: *short, exploring: {<<: *plain, backups: false}}}
  - {<<: *no_prior, label: no self-imitation,
     train: {<<: *short, exploring: {<<: *plain, best_share: 0}}}
  # The eight games that recent papers share. A training episode starts with 100 turns, and may grow.
  - &adventure
    algorithms: [priorzero]
    label: priorzero adventure, 1,000 steps
    environments:
      - pz/Zork1-v0
      - pz/Deephome-v0
      - pz/Ludicorp-v0
      - pz/Temple-v0
      - pz/Balances-v0
      - pz/Ztuu-v0
      - pz/Pentari-v0
      - pz/Detective-v0
    env_kwargs: {admissible_mode: wide}
    max_turns: 400
    train: &thousand {preset: adventure, steps: 1, max_turns: 100, eval_episodes: 0, verdict_episodes: 0}
  - {<<: *adventure, algorithms: [graph], label: "go-explore adventure, 1,000 steps"}
  - <<: *adventure
    label: priorzero adventure
    train: &ten_thousand {<<: *thousand, steps: 10, eval_every: 5, eval_episodes: 1}
  - {<<: *adventure, algorithms: [graph], label: go-explore adventure, train: *ten_thousand}
  - <<: *adventure
    label: priorzero adventure, 3,000 steps
    environments: [pz/Inhumane-v0, pz/Murdac-v0]
    train: {<<: *thousand, steps: 3}
  - &random {algorithms: [random], environments: [pz/Deephome-v0, pz/Inhumane-v0], seeds: [0],
             episodes: 10}
  - {<<: *random, environments: [pz/Temple-v0], column_label: Temple (the prior knows it)}
  - {<<: *random, environments: [pz/Balances-v0], column_label: Balances (the prior knows it)}
  - {<<: *random, environments: [pz/Murdac-v0], column_label: Murdac (the prior knows it)}
adjust:
  # These controls lack the rules for adventures.
  - {row_label: go-explore, train: {preset: none}}
  - {row_label: "go-explore, *", train: {preset: none}}
