# Five RL algorithms and two controls on five families, all starting from the model `mini`.
# In a family every algorithm plays the same number of episodes. The learning rates come from the
# matrix `study-rates`; both controls take GRPO's. In the shop all take the search's highest rate.
# It needs ALFWorld's games (pz-envs data get alfworld) and ScienceWorld.
name: study
title: RL algorithms on a model of one million weights
seeds: [0, 1, 2]
defaults:
  agent_kwargs: {max_new_tokens: 16, temperature: 0.4}
  train: {schedule: linear, warmup_updates: 2, save_every: 100, group_size: 4}
rows:
  - algorithms: [zeroshot, grpo, opmd, raft, opmd-reweight, r3l, grpo-shuffled, more-sft]
    models: [mini]
    environments:
      - pz/ALFWorld-v0
      - pz/WebShop-v0
      - pz/ScienceWorld-FindNonLivingThing-v0
      - pz/Math-v0
      - pz/Countdown-v0
adjust:
  - train: {learning_rate: 1.5e-4}
  - {algorithm: raft, train: {learning_rate: 5.0e-4}}
  - {algorithm: opmd-reweight, train: {learning_rate: 5.0e-4}}
  # A plain attempt takes the place of a retry that no report asks for.
  - {algorithm: r3l, train: {options: {fill_groups: true}}}

  - env: pz/ALFWorld-v0
    episodes: 140
    max_turns: 30
    train: {steps: 24, groups_per_step: 10, max_turns: 20, eval_every: 8, eval_episodes: 30}
  # `mini` cannot copy a product's id, so it chooses among the page's commands.
  - env: pz/WebShop-v0
    episodes: 200
    max_turns: 6
    agent_kwargs: {choose: true}
    train: {steps: 24, groups_per_step: 8, max_turns: 6, choose: true, learning_rate: 5.0e-4,
            eval_every: 8, eval_episodes: 20}
  - env: pz/ScienceWorld-FindNonLivingThing-v0
    episodes: 50
    max_turns: 10
    train: {steps: 10, groups_per_step: 4, max_turns: 10, eval_every: 5, eval_episodes: 10}
  - env: pz/Math-v0
    env_kwargs: {level: 1}
    <<: &one_turn
      episodes: 600
      max_turns: 1
      train: {steps: 16, groups_per_step: 32, max_turns: 1, learning_rate: 5.0e-5,
              eval_every: 4, eval_episodes: 100}
  - env: pz/Countdown-v0
    env_kwargs: {numbers: 3, max_number: 20, operators: "+-*"}
    <<: *one_turn

  # The expert plays each task once, so imitation gets four times as many tasks.
  - {algorithm: more-sft, train: {group_size: 1, groups_per_step: 128}}
  - {algorithm: more-sft, env: pz/ALFWorld-v0, train: {groups_per_step: 40}}
  - {algorithm: more-sft, env: pz/WebShop-v0, train: {groups_per_step: 32}}
  - {algorithm: more-sft, env: "pz/ScienceWorld*", train: {groups_per_step: 16}}
