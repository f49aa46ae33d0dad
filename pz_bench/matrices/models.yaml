# Five methods, two pretrained models and two games whose test tasks have new words.
# It downloads SmolLM2-135M and 360M (1 GB). The trained weights take about 50 GB. One small part:
#   pz-bench run --matrix models -a grpo,zeroshot --model '*135M*' --seeds 51
# The cells of ALFWorld are those of from-rewards. They need: pz-envs data get alfworld
name: models
title: Five methods on two pretrained models
question: Which methods turn a pretrained model's knowledge into wins on new words?
answer: >-
  With SmolLM2-135M, the planner wins {? planner · 135M @ Crates} % of Crates and {? planner · 135M
  @ Opposite} % of Opposite. The planner without a model wins {planner · no model @ Crates} % of
  Crates and {planner · no model @ Opposite} % of Opposite.
  GRPO, OPMD, RAFT and R3L, with fewer episodes, win {grpo · 135M | opmd ·
  135M | raft · 135M | r3l · 135M @ Crates} and {grpo · 135M | opmd · 135M | raft · 135M | r3l · 135M
  @ Opposite} %, and the untrained model {untrained · 135M @ Crates} and {untrained · 135M @ Opposite}
  %. Both games were written for pz. In ALFWorld's unseen games the taught model wins {? SmolLM2
  taught @ ALFWorld unseen} %, and its teacher {? SmolLM2's teacher @ ALFWorld unseen} %.
by_success: &games ["pz_bench.word_games:Crates", "pz_bench.word_games:Opposite"]
tables:
  - title: Two games with new words
    columns: [Crates, Opposite]
    rows: [planner · 135M, grpo · 135M, opmd · 135M, raft · 135M, r3l · 135M, untrained · 135M,
           planner · 360M, grpo · 360M, opmd · 360M, raft · 360M, r3l · 360M, untrained · 360M,
           planner · no model, planner · random weights, random]
    training: true
    column_notes:
      Crates: >-
        Put a thing into one of six crates, by its category. Only rewards show which crate takes
        what. Training has 60 words, and the test 36 others.
      Opposite: >-
        Choose a word's antonym among four. Training has 36 words, and the test 22 others. The
        untrained 360M already won all of the planner's trial tasks, so the planner did not teach it.
    note: >-
      The games were written for pz, and have one turn. A seed plays 100 test episodes, so words
      recur, and the intervals hold only for these words. The models are SmolLM2-Instruct; 135M has
      three seeds, and 360M one. The budgets are small and unequal, and ranks ignore them. The planner
      has its defaults: its warm start learns the training words, and then teaches the
      model. The other four train the top eight layers, without a KL term, and choose among the
      listed commands. They take 32 steps of 48 episodes in Crates, and eight in Opposite. Their
      rate and temperature were chosen on the dev words, at 135M; the teaching was tuned on both
      games. R3L writes short reports, and retries every loss. A CPU time may include about 15
      seconds of start-up.
  - title: A taught model in ALFWorld
    columns: [ALFWorld unseen]
    training: true
    note: >-
      These are the cells of from-rewards: 134 games, 50 turns, and no demonstration. SmolLM2-135M
      plays alone, and sees no list of commands. Its teacher is the planner without a language model,
      in the same run. Most lessons come from a tutor, a linear policy fitted to hindsight labels.
  - title: The players of the planner's runs
    folded: true
    columns: [Crates, Opposite]
    rows: [planner · 135M, taught model · 135M, teacher · 135M,
           planner · 360M, taught model · 360M, teacher · 360M,
           planner · random weights, taught model · random weights]
    note: >-
      A run chooses its agent on training tasks. Here its taught model and its teacher also play
      alone. The random weights are those of a 135M network, taught for two steps.
seeds: [51, 52, 53]
controls: [planner · no model, planner · random weights, taught model · 135M, teacher · 135M,
           taught model · 360M, teacher · 360M, taught model · random weights, "SmolLM2's teacher"]
rows:
  - &learners
    <<: &words {environments: *games, episodes: 100, max_turns: 1}
    label: "{algorithm} · 135M"
    algorithms: [grpo, opmd, raft, r3l]
    models: &small [HuggingFaceTB/SmolLM2-135M-Instruct]
    agent_kwargs: {choose: true, template: brief, temperature: 0.0}
    train: {choose: true, template: brief, temperature: 3.0, steps: 32, groups_per_step: 8,
            group_size: 6, learning_rate: 1.0e-4, warmup_updates: 5, trained_layers: 8,
            options: {beta: 0.0}, verdict_episodes: 0}
  - <<: [&large {models: [HuggingFaceTB/SmolLM2-360M-Instruct], seeds: [51]}, *learners]
    label: "{algorithm} · 360M"
  - &untrained {<<: *learners, label: untrained · 135M, algorithms: [zeroshot], train: {}}
  - {<<: [*large, *untrained], label: untrained · 360M}
  - &planner
    <<: *words
    label: planner · 135M
    algorithms: [planner]
    models: *small
    train: &taught {verdict_episodes: 0}
    players:
      - {agent_kwargs: {mode: llm}, label: taught model · 135M}
      - {agent_kwargs: {mode: teacher}, label: teacher · 135M}
  - <<: [*large, *planner]
    label: planner · 360M
    train: {<<: *taught, language_learner: {learning_rate: 1.0e-3}} # that of 135M
    players:
      - {agent_kwargs: {mode: llm}, label: taught model · 360M}
      - {agent_kwargs: {mode: teacher}, label: teacher · 360M}
  - <<: *planner
    label: planner · random weights
    train: {<<: *taught, teaching: {random_weights: true, steps: 2}}
    players: [{agent_kwargs: {mode: llm}, label: taught model · random weights}]
  - <<: *words
    label: planner · no model
    algorithms: [planner]
    train: *taught
  - {<<: *words, label: random, algorithms: [random]}
  - label: SmolLM2 taught
    column_label: ALFWorld unseen
    algorithms: [planner]
    models: *small
    environments: [pz/ALFWorld-v0]
    env_kwargs: {split: valid_unseen}
    seeds: [31, 32, 33]
    episodes: 134
    max_turns: 50
    max_repeats: 5
    max_invalid_streak: 5
    agent_kwargs: {mode: zeroshot}
    train: {<<: *taught, env_kwargs: {}}
    players: [{agent_kwargs: {mode: teacher}, label: "SmolLM2's teacher"}]
adjust:
  - {row_label: planner · 135M, train: &pupil {language: {model: HuggingFaceTB/SmolLM2-135M-Instruct}}}
  - {row_label: planner · random weights, train: *pupil}
  - {row_label: SmolLM2 taught, train: *pupil}
  - {row_label: planner · 360M, train: {language: {model: HuggingFaceTB/SmolLM2-360M-Instruct}}}
  - {env: "*:Crates", column_label: Crates}
  - {env: "*:Opposite", column_label: Opposite}
  # Reports in JSON would take most of the matrix's CPU time.
  - algorithm: r3l
    train: {options: {fill_groups: true, retry_losses: true, report: short, reflection_tokens: 64}}
  # The untrained models win most of Opposite, so a short run is enough.
  - algorithm: "[gor]*"
    env: "*:Opposite"
    train: {temperature: 1.5, steps: 8, learning_rate: 3.0e-4, warmup_updates: 0}
