# A pretrained model in a game whose test tasks have new words, in about ten CPU-minutes. It downloads
# SmolLM2-135M (270 MB). `--model`, `-a raft` and `-e pz_bench.word_games:Opposite` add to it.
name: models
title: A pretrained model in a game with new words
question: Do the planner and GRPO turn a pretrained model's knowledge into wins on new words?
answer: >-
  Yes. With SmolLM2-135M, the planner wins {planner @ Crates} % of Crates and GRPO {grpo @ Crates} %.
  The untrained model wins {zeroshot @ Crates} %, and the planner without a model {planner without a
  model @ Crates} %.
by_success: &games ["pz_bench.word_games:Crates"]
display_names: {zeroshot: untrained}
tables:
  - title: Crates
    columns: [Crates]
    training: true
    note: >-
      Put a thing into one of six crates, by its category. Only rewards show which crate takes what.
      Training has 60 words, and the test 36 others. The game was written for pz, and has one turn. A
      seed plays 100 test episodes, so words recur, and the intervals hold only for these words. The
      planner's warm start learns the training words, and then teaches the model. Ranks ignore the
      budgets.
seeds: [81, 82, 83]
controls: [planner without a model]
defaults:
  episodes: 100
  max_turns: 1
  train: {verdict_episodes: 0} # the table scores the run
rows:
  - &game
    label: "{algorithm}"
    column_label: Crates
    algorithms: [planner, grpo, zeroshot, random]
    models: [HuggingFaceTB/SmolLM2-135M-Instruct]
    environments: *games
  - {<<: *game, label: planner without a model, algorithms: [planner], models: []}
