# Does R3L gain from imitating its JSON reports on won attempts?
#   pz-bench run --matrix benchmarks/studies/win_reports.yaml
name: win-reports
seeds: [51, 52, 53]
by_success: &game ["pz_bench.word_games:Opposite"]
rows:
  - &r3l
    label: all reports
    algorithms: [r3l]
    models: [HuggingFaceTB/SmolLM2-135M-Instruct]
    environments: *game
    episodes: 100
    max_turns: 1
    agent_kwargs: {choose: true, template: brief, temperature: 0.0}
    train: &train
      {choose: true, template: brief, temperature: 1.5, steps: 6, groups_per_step: 4, group_size: 4,
       learning_rate: 1.0e-4, trained_layers: 8, verdict_episodes: 0,
       options: &options {fill_groups: true, retry_losses: true, reflection_tokens: 128}}
  - <<: *r3l
    label: no reports on wins
    train: {<<: *train, options: {<<: *options, train_win_reports: false}}
