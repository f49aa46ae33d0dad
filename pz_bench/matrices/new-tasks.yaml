# What the prior, the features, the search and fine-tuning each add on tasks that are new in every
# episode. Every learner plays 960 episodes. Nothing was tuned on evaluated tasks.
# The generated households are played by the runs that learned on ALFWorld, and BabyAI's 18 fixed
# layouts by those that learned on other seeds.
# `unizero` and `priorzero` with the preset `tasks` are the lookahead, without and with a prior.
# It needs ALFWorld's games and WebShop's 1,000 products (pz-envs data get). The priors for
# WebShop and BabyAI are built once from their recipes.
name: new-tasks
title: The lookahead and its parts on new tasks
question: What do the lookahead's parts add on tasks that are new in every episode?
answer: >-
  The lookahead, a short search over hand-made features with a language model as its prior,
  wins {lookahead @ ALFWorld unseen} % of ALFWorld's unseen games, which informed its design. Its
  prior alone wins {prior alone @ ALFWorld unseen} %, and {prior and hand rule @ ALFWorld unseen} %
  with a hand rule. GRPO wins {grpo, as in the study @ ALFWorld unseen} % after as many episodes,
  with other code. The lead over these two is not clear after correction for several tests. In
  WebShop the search adds {lookahead > lookahead, no search @ WebShop-1000} points of partial
  credit, but the lookahead wins only {lookahead won @ WebShop-1000} %. The search adds nothing
  clear in ALFWorld ({lookahead ~ lookahead, no search @ ALFWorld unseen} %). With a fine-tuned
  prior in the search, the lookahead wins {lookahead, tuned prior in the search @ ALFWorld unseen} %
  there.
seeds: [0, 1, 2, 3, 4]
defaults:
  episodes: all
  max_turns: 30
  max_repeats: 30
controls: [prior and hand rule, "lookahead, while a copy of its prior is tuned"]
tables:
  - title: All tasks
    columns: ["*"]
    rows: [lookahead, "lookahead, no search", "lookahead, no prior", lookahead+ppo, grpo,
           "lookahead, tuned prior in the search", "prior alone, tuned in the search", prior alone,
           prior and hand rule]
  - title: Training the language model in ALFWorld
    columns: [ALFWorld seen, ALFWorld unseen]
    rows: [lookahead, "prior alone, fine-tuned", "grpo, as in the study", prior alone]
    note: >-
      The fine-tuned prior is a copy that learned from the lookahead's search. That search kept the
      frozen prior. GRPO has the rate 2.5e-4 here, and 1.5e-4 with one seed in the first table.
rows:
  # ALFWorld.
  - &prior
    label: prior alone
    algorithms: [zeroshot]
    models: [mini]
    environments: [pz/ALFWorld-v0]
    seeds: [0]
    agent_kwargs: &greedy {choose: whole, temperature: 0.0, max_new_tokens: 16}
  - {<<: *prior, env_kwargs: {split: valid_unseen}}
  - {<<: *prior, env_kwargs: {source: generated}}
  # The prior plays alone here, so the one training episode changes nothing.
  - &rule
    label: prior and hand rule
    algorithms: [priorzero]
    models: [mini]
    environments: [pz/ALFWorld-v0]
    seeds: [0]
    agent_kwargs: {mode: llm}
    train: {preset: "tasks,hand-rule", language_learner: null, steps: 1, episodes_per_step: 1,
            eval_episodes: 0}
    tests: &households
      - {environments: [pz/ALFWorld-v0], env_kwargs: {split: valid_unseen}}
      - {environments: [pz/ALFWorld-v0], env_kwargs: {source: generated}}
  - &unizero
    label: lookahead, no prior
    algorithms: [unizero]
    environments: [pz/ALFWorld-v0]
    train: &tasks {preset: tasks, eval_episodes: 0, save_every: 100}
    tests: *households
  - &frozen
    label: lookahead
    algorithms: [priorzero]
    models: [mini]
    environments: [pz/ALFWorld-v0]
    train: {<<: *tasks, language_learner: null}
    tests: *households
  - &no_search
    <<: *frozen
    label: lookahead, no search
    train: {<<: *tasks, preset: "tasks,no-search", language_learner: null}
  - &tuned
    <<: *frozen
    label: lookahead, tuned prior in the search
    train: {<<: *tasks, search_prior: trained}
    players: [{agent_kwargs: {mode: llm}, label: "prior alone, tuned in the search"}]
  - &ppo
    <<: *frozen
    label: lookahead+ppo
    algorithms: [priorzero-ppo]
    train: *tasks
  - &grpo
    <<: *frozen
    label: grpo
    algorithms: [grpo]
    seeds: [0]
    agent_kwargs: *greedy
    train: {choose: true, steps: 24, groups_per_step: 10, group_size: 4, max_turns: 24,
            learning_rate: 1.5e-4, schedule: linear, warmup_updates: 2, save_every: 100,
            max_new_tokens: 256}

  # The real shop.
  - <<:
      - &shop
        environments: [pz/WebShop-v0]
        env_kwargs: {source: products_1000, goals: synthetic}
        models: ["recipe:shop"]
        episodes: 500
        tests: []
      - *prior
  - <<: [*shop, *rule]
  - <<: [{models: []}, *shop, *unizero]
  - <<: [*shop, *frozen]
  - <<: [*shop, *no_search]
  - <<: [*shop, *tuned]
  - <<: [*shop, *ppo]
  - <<: [*shop, *grpo]

  # BabyAI.
  - <<:
      - &babyai
        environments: [pz/BabyAI-v0]
        models: ["recipe:babyai"]
        episodes: 180
      - *prior
  - {<<: [*babyai, *prior], env_kwargs: {split: fixed}, episodes: all}
  - <<:
      - &fixed
        <<: *babyai
        tests: [{environments: [pz/BabyAI-v0], env_kwargs: {split: fixed}}]
      - *rule
  - <<: [{models: []}, *fixed, *unizero]
  - <<: [*fixed, *frozen]
  - <<: [*fixed, *no_search]
  - <<: [*fixed, *tuned]
  - <<: [*fixed, *ppo]
  - <<: [*fixed, *grpo]

  # ALFWorld again. The search keeps the frozen prior, and a copy of it is fine-tuned.
  - <<: *frozen
    label: lookahead, while a copy of its prior is tuned
    train: *tasks
    tests: [{environments: [pz/ALFWorld-v0], env_kwargs: {split: valid_unseen}}]
    players: [{agent_kwargs: {mode: llm}, label: "prior alone, fine-tuned"}]
  # GRPO with the settings of the matrix `study`, for as many episodes as the other learners.
  - <<: *grpo
    label: &fair_grpo grpo, as in the study
    seeds: [0, 1, 2, 3, 4]
    train: {choose: whole, steps: 48, groups_per_step: 5, group_size: 4, max_turns: 20,
            learning_rate: 2.5e-4, schedule: linear, warmup_updates: 2, save_every: 100,
            max_new_tokens: 256}
    tests: [{environments: [pz/ALFWorld-v0], env_kwargs: {split: valid_unseen}}]
adjust:
  - {env: pz/WebShop-v0, max_turns: 8, train: {max_turns: 8}}
  # Choosing an option costs a turn, and adds little to the score.
  - {env: pz/WebShop-v0, algorithm: unizero, train: &patient {learner: {discount: 0.98}}}
  - {env: pz/WebShop-v0, algorithm: "priorzero*", train: *patient}
  - {env: pz/BabyAI-v0, max_turns: 20, train: {max_turns: 20}}
  # Fewer seeds for what is far behind, and for the two baselines.
  - {env: pz/ALFWorld-v0, algorithm: unizero, seeds: [0, 1, 2]}
  - {algorithm: priorzero-ppo, seeds: [0]}
claims:
  - {row: lookahead, against: "lookahead, no prior", source: What the prior adds}
  - {row: "lookahead, no search", against: prior alone, source: What the features add}
  - {row: lookahead, against: "lookahead, no search", source: What the search adds}
  - {row: "lookahead, tuned prior in the search", against: lookahead,
     source: What fine-tuning adds}
  - {row: "prior alone, fine-tuned", against: prior alone}
  - {row: lookahead, against: prior alone}
  - {row: lookahead, against: prior and hand rule}
  - {row: lookahead, against: grpo}
  - {row: lookahead, against: *fair_grpo}
