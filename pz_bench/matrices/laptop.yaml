# A real chat model as it is, after imitating the expert, and after RL on top of that.
# It downloads smollm2 (270 MB). With `--models tiny` it checks the machinery.
# On a CPU without instructions for bfloat16, add: --set train.precision=float32
name: laptop
title: A small chat model, imitation, then RL
question: What do imitation and then RL add to a chat model of 135 million weights?
answer: >-
  On NumberLine, imitating an expert (sft) takes the model from {zeroshot @ NumberLine} to {sft @
  NumberLine} %; six RL algorithms then reach {sft+raft | sft+opmd | sft+grpo | sft+r3l |
  sft+opmd-reweight | sft+dapo @ NumberLine} %, and shuffled rewards {sft+grpo-shuffled @
  NumberLine} %. The other columns have one training seed; on ALFWorld, more imitation
  ({sft+more-sft @ ALFWorld seen} %) scored above RL with GiGPO ({sft+gigpo @ ALFWorld seen} %).
defaults:
  episodes: 100
  max_turns: 30
  agent_kwargs: {max_new_tokens: 32, temperature: 0.4}
  sft: {preset: sft, steps: 100, groups_per_step: 3, max_turns: 50, max_tokens_per_microbatch: 2048}
  train: {steps: 18, groups_per_step: 4, group_size: 4, learning_rate: 5.0e-5, schedule: linear,
          warmup_updates: 2, max_turns: 20, max_new_tokens: 32, max_tokens_per_microbatch: 2048,
          save_every: 6}
rows:
  - environments: [pz/ALFWorld-v0]
    algorithms: [zeroshot, sft, more-sft, gigpo, r3l]
    models: [smollm2]
  - environments: [pz/TextWorldCoin-v0]
    algorithms: [zeroshot, sft, grpo, gigpo]
    models: [smollm2]
  - environments: [pz/ScienceWorld-FindNonLivingThing-v0, pz/EZPoints-v0]
    algorithms: [zeroshot, sft, grpo]
    models: [smollm2]
  - environments: [pz/WebShop-v0]
    algorithms: [zeroshot, sft, grpo, grpo-shuffled]
    models: [smollm2]
  - environments: [pz/Countdown-v0]
    algorithms: [zeroshot, sft, grpo, raft, grpo-shuffled]
    models: [smollm2]
  - environments: [pz/Detective-v0]
    algorithms: [zeroshot, sft, gigpo]
    models: [smollm2]
  - environments: [pz/NumberLine-v0]
    algorithms: [zeroshot, sft, grpo, dapo, opmd, opmd-reweight, raft, r3l, grpo-shuffled]
    models: [smollm2]
    seeds: [0, 1, 2]
adjust:
  - env: pz/ALFWorld-v0
    episodes: 140
    train: {steps: 32, groups_per_step: 6, group_size: 3, max_turns: 16, learning_rate: 8.0e-5,
            save_every: 8, precision: bfloat16}
  # A search repeats the instruction, which takes more tokens than other commands.
  - env: pz/WebShop-v0
    env_kwargs: {source: builtin}
    max_turns: 6
    agent_kwargs: {max_new_tokens: 64}
    sft: {steps: 24, max_turns: 6, learning_rate: 2.0e-4}
    train: {steps: 12, groups_per_step: 3, group_size: 4, max_turns: 4, max_new_tokens: 64,
            temperature: 0.7, learning_rate: 5.0e-5, save_every: 6, precision: bfloat16}
  # One of the thirty tasks: many of the others take the expert more than 50 turns.
  - env: pz/ScienceWorld-FindNonLivingThing-v0
    episodes: 75
    max_turns: 12
    agent_kwargs: {max_new_tokens: 12}
    sft: {steps: 14, groups_per_step: 3, max_turns: 12, learning_rate: 2.0e-4, warmup_updates: 2}
    train: {steps: 16, groups_per_step: 3, group_size: 4, max_turns: 10, max_new_tokens: 12,
            learning_rate: 3.0e-5, save_every: 8, precision: bfloat16}
  # There is one game, so imitation sees only its opening: the whole walkthrough would be the test.
  - env: pz/Detective-v0
    episodes: 40
    max_turns: 24
    agent_kwargs: {max_new_tokens: 8}
    sft: {steps: 12, groups_per_step: 1, max_turns: 12, learning_rate: 1.0e-4, warmup_updates: 2}
    train: {steps: 20, groups_per_step: 1, group_size: 8, max_turns: 24, max_new_tokens: 8,
            learning_rate: 3.0e-5, save_every: 20, precision: bfloat16}
  - env: pz/Countdown-v0
    env_kwargs: {numbers: 3, max_number: 20, operators: "+-*"}
    episodes: 600
    max_turns: 1
    agent_kwargs: {max_new_tokens: 16}
    sft: {steps: 40, groups_per_step: 8, max_turns: 1}
    train: {steps: 30, groups_per_step: 12, group_size: 8, max_turns: 1, max_new_tokens: 16,
            save_every: 15}
  - env: pz/EZPoints-v0
    episodes: 200
    max_turns: 6
    agent_kwargs: {max_new_tokens: 4}
    sft: {steps: 16, groups_per_step: 3, max_turns: 6}
    train: {steps: 20, groups_per_step: 6, group_size: 8, max_turns: 6, max_new_tokens: 4,
            learning_rate: 3.0e-5, save_every: 20}
  - env: pz/NumberLine-v0
    env_kwargs: {max_position: 9}
    episodes: 180
    max_turns: 9
    agent_kwargs: {max_new_tokens: 4}
    sft: {steps: 8, groups_per_step: 8, max_turns: 2, learning_rate: 1.0e-4, warmup_updates: 2}
    train: {steps: 40, groups_per_step: 16, group_size: 8, max_turns: 1, max_new_tokens: 4,
            learning_rate: 3.0e-5, warmup_updates: 4, save_every: 40, precision: bfloat16}
  - env: pz/TextWorldCoin-v0
    env_kwargs: {level: [2, 4]}
    max_turns: 6
    agent_kwargs: {max_new_tokens: 8}
    sft: {steps: 8, groups_per_step: 3, max_turns: 6, learning_rate: 1.0e-4, warmup_updates: 2}
    train: {steps: 20, groups_per_step: 3, group_size: 4, max_turns: 5, max_new_tokens: 8,
            learning_rate: 3.0e-5, warmup_updates: 4, save_every: 20, precision: bfloat16}
  # More of the expert's episodes in place of RL, with about as many tokens of replies.
  - algorithm: more-sft
    env: pz/ALFWorld-v0
    train: {groups_per_step: 23, group_size: 1, max_turns: 50, learning_rate: 1.0e-4}
  - {algorithm: gigpo, env: pz/ALFWorld-v0, train: {steps: 26, learning_rate: 6.0e-5}}
  - {algorithm: gigpo, env: pz/TextWorldCoin-v0, train: {steps: 26, learning_rate: 6.0e-5}}
  - {algorithm: gigpo, train: {options: {revisit_penalty: 0.5, scale: none}}}
  # Imitation teaches commands and no reports, so the expert says where to retry.
  - algorithm: r3l
    train:
      options: {reflector: expert, guidance: system, outcome: report, meta_weight: 0.1,
                reflection_temperature: 0.7}
  - algorithm: r3l
    env: pz/ALFWorld-v0
    train: {steps: 24, groups_per_step: 5, group_size: 4, learning_rate: 6.0e-5}
  - model: tiny
    episodes: 8
    max_turns: 4
    sft: {steps: 2, groups_per_step: 2, max_turns: 4}
    train: {steps: 2, groups_per_step: 2, group_size: 4, max_turns: 4}
