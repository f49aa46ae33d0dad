# SmolLM2-135M on four BabyAI levels, three turns a task. Every learner plays 120 episodes.
# Only the top eight layers are trained. All take one rate, which GRPO tried on training tasks.
# First: pip install '.[babyai]'
name: pretrained
title: A pretrained model on BabyAI
question: What does SmolLM2-135M learn from 120 episodes?
answer: >-
  From rewards alone, GRPO's gain in score is {grpo - baselines @ BabyAI}. It wins {grpo won @ BabyAI} %
  where the start wins {start won @ BabyAI} %. It is level with GiGPO and the lookahead without
  a language model (scores of {grpo ~ gigpo ~ lookahead, no prior @ BabyAI} %). R3L could read
  no reflection and never retried, so its row has no rank. Distillation wins
  {distill won @ BabyAI} %, below its teacher ({teacher won @ BabyAI} %), which imitated the
  expert on these levels. Its gain in score is {distill - baselines @ BabyAI}. It takes four updates a step after a warm-up, which two trials on training
  tasks chose; the other learners take one. With SmolLM2 as its prior, the lookahead
  wins {lookahead won @ BabyAI} %: two seeds are above the start, and one wins almost nothing. The
  seeds of shuffled rewards differ so much that no lead over that control is clear.
seeds: [0, 1, 2]
defaults:
  episodes: 80
  max_turns: 3
  env_kwargs: {levels: [GoToLocalS8N7, GoToObjDoor, PickupDistDebug, ActionObjDoor]}
controls: [teacher]
rows:
  - &learners
    label: "{algorithm}"
    column_label: BabyAI
    algorithms: [grpo, gigpo, r3l, distill, grpo-shuffled]
    models: [HuggingFaceTB/SmolLM2-135M-Instruct]
    environments: [pz/BabyAI-v0]
    agent_kwargs: {choose: whole, template: brief, temperature: 0.0, max_new_tokens: 32}
    train: {choose: whole, template: brief, temperature: 2.0, max_new_tokens: 32, steps: 6,
            groups_per_step: 5, group_size: 4, learning_rate: 6.0e-5, trained_layers: 8,
            save_every: 100}
  - &start {<<: *learners, label: start, algorithms: [zeroshot], seeds: [0], train: {}}
  # The teacher of `distill` is a small model that imitated the expert on these levels.
  - {<<: *start, label: teacher, models: [&teacher "recipe:babyai-short"]}
  - <<: *learners
    label: lookahead
    algorithms: [priorzero]
    agent_kwargs: {}
    train: {preset: tasks, steps: 6, episodes_per_step: 20, language_learner: null,
            language: {kind: transcript, history: 2}, learner: {target_rate: 0.1},
            replay_ratio: 0.2, eval_episodes: 0, save_every: 100}
  - <<: *learners
    label: lookahead, no prior
    algorithms: [unizero]
    models: []
    agent_kwargs: {}
    train: {preset: tasks, steps: 6, episodes_per_step: 20, learner: {target_rate: 0.1},
            replay_ratio: 0.2, eval_episodes: 0, save_every: 100}
  - {<<: *learners, algorithms: [random, expert], models: [], agent_kwargs: {}, train: {}}
adjust:
  # Distillation needs no groups, and its loss is supervised: it takes four updates a step. Without
  # the warm-up its first updates overshoot towards the teacher's most frequent commands.
  - algorithm: distill
    train: {options: {teacher_model: *teacher}, groups_per_step: 10, group_size: 2,
            policy_update_steps: 4, warmup_updates: 8}
  - {algorithm: r3l, train: {options: {fill_groups: true, report: short, reflection_tokens: 24}}}
