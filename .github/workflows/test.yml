name: test

on:
  push:
    branches: [main]
  pull_request:
  # New versions and moved downloads break pz without a commit.
  schedule:
    - cron: "17 4 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-latest
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        part: [lint, envs, bench, search, language, cluster, rest]
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - uses: actions/setup-java@v5
        with:
          distribution: temurin
          java-version: "17"
      - run: .ci/run ${{ matrix.part }}

  macos:
    runs-on: macos-latest
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - uses: actions/setup-java@v5
        with:
          distribution: temurin
          java-version: "17"
      - run: python -m venv .venv
      - run: make bench
      - run: make test-fast

  versions:
    runs-on: ubuntu-latest
    timeout-minutes: 30
    strategy:
      fail-fast: false
      matrix:
        versions: [lowest, newest]
    env:
      TORCH_INDEX: https://download.pytorch.org/whl/cpu
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - run: bash tools/test-versions.sh ${{ matrix.versions }}

  downloads:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-latest
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - uses: actions/setup-java@v5
        with:
          distribution: temurin
          java-version: "17"
      - run: make install && echo "$PWD/.venv/bin" >> "$GITHUB_PATH"
      - run: pz-envs data get zork_mit jericho alfworld alfred webshop math
      - run: pz-bench plan --matrix grid
      - name: Play the downloaded games
        run: |
          pz-bench run --matrix grid --agent random --seeds 0 --episodes 2
          pz-bench run --agent random --env pz/Detective-v0,pz/GSM8K-v0 --episodes 2
      - name: Play with a model of the hub
        run: >-
          pz-bench run --agent zeroshot --model HuggingFaceTB/SmolLM2-135M-Instruct
          --env pz/NumberLine-v0 --episodes 1
