site_name: pz
site_description: Train and compare agents on text environments
docs_dir: docs
site_dir: site
use_directory_urls: false
strict: true
theme:
  name: material
  font: false
  features: [navigation.sections, navigation.top, content.code.copy, search.highlight]
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      primary: indigo
      toggle: {icon: material/weather-night, name: Dark}
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      primary: indigo
      toggle: {icon: material/weather-sunny, name: Light}
hooks: [tools/outside_pages.py, tools/leaderboards.py]

plugins:
  - search
  - offline
  - mkdocstrings:
      handlers:
        python:
          paths: [.]
          options:
            docstring_style: google
            docstring_options: {warnings: false}
            docstring_section_style: list
            show_root_heading: true
            show_root_full_path: true
            heading_level: 3
            show_source: false
            show_signature_annotations: true
            separate_signature: true
            show_labels: false
            members_order: source
            merge_init_into_class: true
            filters: ["!^_"]
markdown_extensions:
  - tables
  - toc: {permalink: true}
  - pymdownx.highlight: {anchor_linenums: false}
  - pymdownx.superfences
extra: {generator: false, polyfills: [assets/iframe-worker.js]}
validation:
  links: {not_found: warn, anchors: warn, absolute_links: warn, unrecognized_links: warn}
nav:
  - Home: index.md
  - Tutorial: tutorial.md
  - Coming from another tool: coming-from.md
  - 从其他工具迁移: coming-from.zh.md
  - Guides:
      - Your own agent: guides/agent.md
      - API models: guides/api-models.md
      - Published leaderboards: guides/leaderboards.md
      - An agent that learns: guides/learning-agent.md
      - Train your own agent: guides/train-agent.md
      - Constrained decoding: guides/constrained-decoding.md
      - Programs and frameworks: guides/programs.md
      - Your own environment: guides/new-environment.md
      - Your own data and reward: guides/own-data.md
      - A small model: guides/small-model.md
      - PriorZero on your own game: guides/priorzero.md
      - Other trainers: guides/other-trainers.md
  - Environments:
      - Overview: environments.md
      - Countdown: envs/countdown.md
      - Jericho: envs/jericho.md
      - ALFWorld: envs/alfworld.md
      - WebShop: envs/webshop.md
      - ScienceWorld: envs/scienceworld.md
      - TextWorld: envs/textworld.md
      - TextWorldExpress: envs/twx.md
      - TextArena: envs/textarena.md
      - FrozenLake: envs/frozenlake.md
      - Vault: envs/vault.md
      - Sokoban: envs/sokoban.md
      - BabyAI: envs/babyai.md
      - Cards and numbers: envs/cards.md
      - Mathematics: envs/math.md
      - Other projects: envs/foreign.md
      - Vector environments: envs/vector.md
  - Agents and models:
      - Prompted agents: prompted.md
      - Models: models.md
  - Methods:
      - Choosing a method: algorithms/index.md
      - Training runs: algorithms/training.md
      - The planner: algorithms/planner.md
      - Go-Explore: algorithms/go-explore.md
      - PriorZero: algorithms/priorzero.md
      - Priors: algorithms/priors.md
      - RL for language models: algorithms/language-models.md
  - Running at scale:
      - Scaling and memory: scaling.md
  - Benchmarks:
      - Running benchmarks: bench.md
      - Statistics: statistics.md
      - Results: results.md
      - Measurements: benchmarks/README.md
  - Reference:
      - Settings: reference/settings.md
      - Algorithm options: reference/algorithm-options.md
      - World-model settings: reference/world-model-settings.md
      - Presets: reference/presets.md
      - Matrix keys: reference/matrix.md
      - Commands: reference/commands.md
      - Glossary: glossary.md
      - Limits: limits.md
      - Upgrading: upgrading.md
      - Changelog: CHANGELOG.md
      - How to cite: cite.md
      - pz_envs: api/envs.md
      - pz_agents: api/agents.md
      - pz_bench: api/bench.md
  - Development:
      - Contributing: contributing.md
      - Architecture: architecture.md
