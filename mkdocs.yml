site_name: pz
site_description: Train and compare agents on text environments
docs_dir: docs
site_dir: site
use_directory_urls: false
strict: true
theme:
  name: material
  font: false
  features: [navigation.sections, navigation.top, navigation.footer, content.code.copy, search.highlight]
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
  - redirects:
      redirect_maps:  # a page that is removed keeps its address here
        glossary.md: concepts.md#glossary
        envs/jericho.md: envs/adventures.md#jericho
        envs/alfworld.md: envs/adventures.md#alfworld
        envs/webshop.md: envs/adventures.md#webshop
        envs/scienceworld.md: envs/adventures.md#scienceworld
        envs/textworld.md: envs/adventures.md#textworld
        envs/twx.md: envs/adventures.md#textworldexpress
        envs/babyai.md: envs/adventures.md#babyai
        envs/sokoban.md: envs/puzzles.md#sokoban
        envs/frozenlake.md: envs/puzzles.md#frozenlake
        envs/cards.md: envs/puzzles.md#cards-and-numbers
        envs/textarena.md: envs/puzzles.md#textarena
        envs/vault.md: envs/puzzles.md#vault
        envs/countdown.md: envs/puzzles.md#countdown
        envs/math.md: envs/puzzles.md#mathematics
        envs/vector.md: environments.md#vector-environments
        guides/other-trainers.md: envs/foreign.md#pzs-environments-in-other-trainers
        guides/train-agent.md: guides/programs.md
        guides/api-models.md: models.md#api-models
        guides/small-model.md: models.md#a-small-model-for-your-environment
        guides/constrained-decoding.md: prompted.md#constrained-decoding
        algorithms/unizero.md: algorithms/priorzero.md#unizero
        algorithms/exploring.md: algorithms/go-explore.md#directed-exploration
        algorithms/r3l.md: algorithms/language-models.md#r3l
        algorithms/distill.md: algorithms/language-models.md#distillation
        guides/new-algorithm.md: guides/own-algorithm.md
        algorithms/lookahead.md: reference/baselines.md#lookahead
        algorithms/older.md: reference/baselines.md#older-methods
        algorithms/priors.md: reference/priorzero.md#kinds-of-prior
        reliability.md: algorithms/training.md#stopping-and-resuming
        guides/trained-model.md: algorithms/training.md#using-a-trained-run
        guides/gpu-node.md: scaling.md
        guides/priorzero-gpus.md: scaling.md#priorzero-on-gpus
        guides/rehearsal.md: scaling.md#rehearse
        guides/python.md: bench.md#from-python
        speeds.md: benchmarks/README.md#speeds
        studies/priors.md: results.md
        studies/planner-ablation.md: results.md
        studies/small-models.md: results.md
        studies/r3l.md: benchmarks/README.md#the-r3l-study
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
  - Start:
      - Home and install: index.md
      - Concepts: concepts.md
      - Tutorial: tutorial.md
      - Coming from another tool: coming-from.md
      - 从其他工具迁移: coming-from.zh.md
      - Troubleshooting: troubleshooting.md
  - Environments:
      - The contract and data: environments.md
      - Adventures and households: envs/adventures.md
      - Puzzles and questions: envs/puzzles.md
      - Your own environment: guides/new-environment.md
      - Other projects, both ways: envs/foreign.md
  - Agents:
      - The agent SDK: guides/agent.md
      - An agent that learns: guides/learning-agent.md
      - Programs and frameworks: guides/programs.md
      - Local and API models: models.md
      - Prompted agents and grammars: prompted.md
  - Methods:
      - Choosing a method: algorithms/index.md
      - UniZero and PriorZero: algorithms/priorzero.md
      - The warm start: algorithms/warm-start.md
      - PriorZero on your own game: guides/priorzero.md
      - The planner: algorithms/planner.md
      - RL for language models: algorithms/language-models.md
      - Learning from attempts: algorithms/attempts.md
      - Your own data and reward: guides/own-data.md
      - Your own algorithm: guides/own-algorithm.md
      - Go-Explore and directed exploration: algorithms/go-explore.md
  - Runs:
      - Training runs: algorithms/training.md
      - Running on GPUs: scaling.md
  - Benchmarks:
      - Running benchmarks: bench.md
      - Published leaderboards: guides/leaderboards.md
      - Reading a table: statistics.md
      - Results: results.md
  - Project:
      - Limits: limits.md
      - Architecture: architecture.md
      - Contributing: contributing.md
      - Upgrading: upgrading.md
      - How to cite: cite.md
  - Reference:
      - Commands: reference/commands.md
      - Settings:
          - Language models: reference/settings.md
          - Algorithm options: reference/algorithm-options.md
          - World models: reference/world-model-settings.md
          - Presets: reference/presets.md
          - Matrix keys: reference/matrix.md
          - Names in other tools: reference/other-tools.md
      - Rules: reference/rules.md
      - PriorZero's details: reference/priorzero.md
      - Baselines and older methods: reference/baselines.md
      - Environments: reference/environments.md
      - Requests to a model: reference/requests.md
      - Model architectures: reference/architectures.md
      - Python API:
          - pz_envs: api/envs.md
          - pz_agents: api/agents.md
          - pz_bench: api/bench.md
      - Measurements: benchmarks/README.md
      - Changelog: CHANGELOG.md
