site_name: pz
site_description: One table for every way to play a text game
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
hooks: [tools/leaderboards.py]

plugins:
  - search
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
extra: {generator: false}
validation:
  links: {not_found: warn, anchors: warn, absolute_links: warn, unrecognized_links: warn}
nav:
  - Quick start: index.md
  - Coming from another tool: coming-from.md
  - 从其他工具迁移: coming-from.zh.md
  - Guides:
      - Installing on a GPU node: guides/gpu-node.md
      - An agent from anywhere: guides/agent.md
      - Your own environment: guides/new-environment.md
      - A new algorithm: guides/new-algorithm.md
      - Other trainers: guides/other-trainers.md
  - Environments:
      - Overview: environments.md
      - Countdown: envs/countdown.md
      - Jericho: envs/jericho.md
      - ALFWorld: envs/alfworld.md
      - WebShop: envs/webshop.md
      - ScienceWorld: envs/scienceworld.md
      - TextWorld: envs/textworld.md
      - Sokoban: envs/sokoban.md
      - Cards and numbers: envs/cards.md
      - Mathematics: envs/math.md
      - Other projects: envs/foreign.md
      - Play and check: envs/play.md
      - Vector environments: envs/vector.md
  - Players:
      - Prompted players: prompted.md
      - Engines and servers: engines.md
      - Models: models.md
  - Algorithms:
      - All algorithms: algorithms/index.md
      - R3L: algorithms/r3l.md
      - PPO: algorithms/ppo.md
      - Explore: algorithms/explore.md
      - UniZero: algorithms/unizero.md
      - PriorZero: algorithms/priorzero.md
      - PriorZero with PPO: algorithms/priorzero-ppo.md
      - The learner: algorithms/learner.md
      - Training runs: algorithms/training.md
  - Benchmark:
      - Running it: bench.md
      - Panels of held-out tasks: panels.md
      - Statistics: statistics.md
      - The R3L study: studies/r3l.md
  - Figures:
      - Performance: performance.md
      - Reliability: reliability.md
      - Several GPUs: scaling.md
      - The memory plan: memory.md
  - Reference:
      - Architecture: architecture.md
      - Upgrading: upgrading.md
      - pz_envs: api/envs.md
      - pz_agents: api/agents.md
      - pz_bench: api/bench.md
