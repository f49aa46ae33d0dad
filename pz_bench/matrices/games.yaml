# The planner, PriorZero and GRPO with their defaults, in all games of benchmarks/games/. Most runs
# take a few CPU-minutes. `make games` measures the cells that the published table lacks.
name: games
title: Three methods in small new games
question: Do the planner, PriorZero and GRPO learn a user's game with their defaults?
answer: >-
  The planner and PriorZero come near the best score in every game, and GRPO in about half of them.
  MCTS earns clear points only in Courier, where PriorZero wins {priorzero @ Courier} %, and {no search @ Courier} % without it.
  The language model earns nothing: a uniform prior wins as often.
tables:
  - title: Five games, with PriorZero's controls
    columns: [MergeQueue, Clinic, Mechanic, Courier, Sandwich]
    training: true
    note: >-
      The defaults were tuned on these games, with other seeds but for one correction in MergeQueue.
      CPU-seconds are from several machines, of which some take twice as long.
      "uniform prior" is trained with the prior's weight 0, and "no search" plays PriorZero's run
      without MCTS. Clinic and Mechanic have hidden facts, so they are never searched. Only
      MergeQueue and Clinic hold tasks out. Ranks ignore the budgets.
  - title: Further games
    columns: [Boxes, Pharmacy, Library, Wires, PostOffice, Taxi, Rule, Memory, Prose, Chain,
              Planning, Chance, Numbers, LateReward]
    training: true
    note: One seed each. GRPO's replay was tried in Pharmacy, with another seed.
published:
  - system: best possible
    source: Exact, from the rules
    scores: {MergeQueue: 100, Clinic: 100, Mechanic: 100, Courier: 100, Sandwich: 100, Boxes: 100,
             Pharmacy: 100, Library: 100, Wires: 100, PostOffice: 100, Taxi: 100, Rule: 100,
             Memory: 100, Prose: 100, Chain: 100, Planning: 100, Chance: 72.9, Numbers: 100,
             LateReward: 100}
seeds: [71, 72, 73]
controls: [uniform prior, no search]
defaults:
  episodes: 200
  train: {verdict_episodes: 0} # the table scores the run
rows:
  - &five
    label: "{algorithm}"
    algorithms: [planner, random]
    environments:
      - ./benchmarks/games/merge_queue.py:MergeQueue
      - ./benchmarks/games/clinic.py:Clinic
      - ./benchmarks/games/first_win/mechanic.py:MechanicEnv
      - ./benchmarks/games/first_win/courier.py:CourierEnv
      - ./benchmarks/games/first_win/sandwich.py:SandwichEnv
  # The models are those that `pz-agents train` takes in these games.
  - {<<: [&grpo {algorithms: [grpo], models: ["recipe:fresh"]}, *five]}
  - <<: [&priorzero {algorithms: [priorzero], models: [mini]}, *five]
    players: [{agent_kwargs: {search: none}, label: no search}]
  - {<<: [*priorzero, *five], label: uniform prior, train: {prior_weights: [0]}}
  - &further
    <<: *five
    seeds: [71]
    environments:
      - ./benchmarks/games/boxes.py:Boxes
      - ./benchmarks/games/look_up.py:Pharmacy
      - ./benchmarks/games/look_up.py:Library
      - ./benchmarks/games/look_up.py:Wires
      - ./benchmarks/games/look_up.py:PostOffice
      - ./benchmarks/games/first_win/taxi.py:Taxi
      - ./benchmarks/games/rule.py:Rule
      - ./benchmarks/games/memory.py:Memory
      - ./benchmarks/games/prose.py:Prose
      - ./benchmarks/games/chain.py:Chain
      - ./benchmarks/games/planning.py:Planning
      - ./benchmarks/games/chance.py:Chance
      - ./benchmarks/games/amounts.py:Numbers
      - ./benchmarks/games/late_reward.py:LateReward
  - {<<: [*grpo, *further]}
  - {<<: [*priorzero, *further]}
adjust:
  - {env: "*MechanicEnv", column_label: Mechanic}
  - {env: "*CourierEnv", column_label: Courier}
  - {env: "*SandwichEnv", column_label: Sandwich}
