# The R3L study: 5 environments x 5 algorithms x 2 models = 50 cells, with the settings of the
# public runs. `pz-bench plan --matrix r3l --rehearse` checks and sizes it; `--models tiny`
# runs the same grid, with three seeds and small budgets, on two CPU cores as a machinery check.
name: r3l
title: R3L and its baselines
defaults:
  max_invalid_streak: 10
  max_repeats: 20
  train: {preset: none, learning_rate: 1.0e-6, eval_tasks: held_out}
rows:
  - environments: [pz/ALFWorld-v0]
    presets: r3l-study,r3l-alfworld
    <<: &players
      algorithms: [grpo, opmd, raft, opmd-reweight, r3l]
      models: [Qwen/Qwen2.5-1.5B-Instruct, Qwen/Qwen2.5-7B-Instruct]
    episodes: 140
  - environments: [pz/WebShop-v0]
    presets: r3l-study,r3l-webshop
    env_kwargs: {source: builtin}
    <<: *players
    episodes: 100
  - environments: [pz/ScienceWorld-v0]
    presets: r3l-study,r3l-scienceworld
    <<: *players
    episodes: 1308
  - environments: [pz/DAPOMath-v0]
    presets: r3l-study,r3l-math
    <<: *players
    episodes: 300
    agent_kwargs: {max_new_tokens: 4096}
  - environments: [pz/Countdown-v0]
    presets: r3l-study,r3l-countdown
    <<: *players
    episodes: 1024
    agent_kwargs: {max_new_tokens: 4096}
adjust:
  - {model: "Qwen/*", agent_kwargs: {temperature: 0.4}, best: true}
  - {model: "Qwen/*-1.5B*", train: {preset: "none,8x80gb-1.5b"}}
  - {model: "Qwen/*-7B*", train: {preset: "none,8x80gb-7b"}}
  - model: "Qwen/*"
    env: pz/DAPOMath-v0
    tests:
      - environments: [pz/AIME24-v0, pz/AMC23-v0, pz/GSM8K-v0, pz/MATH500-v0, pz/Minerva-v0,
                       pz/AIME25-v0, pz/OlympiadBench-v0]
        env_kwargs: {tries: 3, reply_format: tags}
  - model: tiny
    seeds: [0, 1, 2]
    episodes: 8
    max_turns: 4
    agent_kwargs: {max_new_tokens: 24}
    train: {steps: 2, groups_per_step: 2, group_size: 4, learning_rate: 1.5e-4, max_turns: 4,
            max_new_tokens: 24, template: compact, eval_episodes: 0}
  - model: tiny
    env: pz/Countdown-v0
    episodes: 64
    max_turns: 3
    env_kwargs: &small {numbers: 3, max_number: 20, operators: "+-*"}
    train: {steps: 8, groups_per_step: 8, group_size: 8, max_turns: 3}
  # A real model on a CPU. Untrained, it chats where an answer is wanted, so it imitates first.
  - model: smollm2
    env: pz/Countdown-v0
    seeds: [0, 1, 2]
    episodes: 128
    env_kwargs: *small
    agent_kwargs: {max_new_tokens: 16, temperature: 0.4}
    sft: {preset: "none,sft", steps: 40, groups_per_step: 8, learning_rate: 4.0e-4,
          max_tokens_per_microbatch: 2048}
    train: {steps: 10, groups_per_step: 6, group_size: 6, learning_rate: 5.0e-5, schedule: linear,
            warmup_updates: 2, max_new_tokens: 16, max_tokens_per_microbatch: 2048}
  # These write no readable report: the expert says where to retry, which the metrics tell apart.
  - model: tiny
    algorithm: r3l
    train: &advised
      options: {reflector: expert, guidance: system, outcome: report, meta_weight: 0.1,
                reflection_temperature: 0.7}
  - {model: smollm2, algorithm: r3l, train: *advised}
  # These reply with bare commands.
  - &bare {model: smollm2, env_kwargs: {reply_format: auto}, train: {template: brief, eval_episodes: 0}}
  - {<<: *bare, model: "mini*"}
  - {<<: *bare, model: "recipe:*"}
