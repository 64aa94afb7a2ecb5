# Tests and builds Chronik on Linux, macOS and Windows. It has never run: it is only checked with actionlint (tests/packaging/test_distribution.py).
name: ci

on:
  push:
    branches: [main]
    tags: ["*"]
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

defaults:
  run:
    shell: bash

jobs:
  linux:
    name: the gate for a change; all tests daily, on request and for a tag
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0  # the tests of upgrades run earlier releases
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - uses: actions/setup-node@v6
        with:
          node-version-file: web/package.json
      - uses: mamba-org/setup-micromamba@v2
      - run: sudo apt-get update && sudo apt-get install -y kcat
      - run: .ci/run ${{ (github.event_name == 'schedule' || github.event_name == 'workflow_dispatch' || github.ref_type == 'tag') && 'all' || '' }}
      - uses: actions/upload-artifact@v5
        if: always()
        with:
          name: durations
          path: build/durations/

  quick:
    name: quick tests, Python ${{ matrix.python }} of uv
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    strategy:
      fail-fast: false
      matrix:
        python: ["3.14", "3.15"]
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
      - uses: astral-sh/setup-uv@v7
      - run: uv venv --managed-python --python ${{ matrix.python }} && uv pip install --editable '.[dev]'
      - run: .venv/bin/python -m tests.run -m quick
        env:
          TEST_EXAMPLES: few

  systems:
    name: tests on ${{ matrix.system }}, Python ${{ matrix.python }}
    runs-on: ${{ matrix.system }}
    timeout-minutes: 30
    strategy:
      fail-fast: false
      matrix:
        system: [macos-15, windows-2025]
        python: ["3.14", "3.15"]
    steps:
      - uses: actions/checkout@v5
      - uses: astral-sh/setup-uv@v7
      - run: uv venv --managed-python --python ${{ matrix.python }} && uv pip install . pytest pytest-timeout confluent-kafka kafka-python
      - run: uv run --no-sync python -m pytest tests/systems

  pure:
    name: source distribution and pure wheel
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - run: pip install -c constraints.txt uv && python -m tools.wheels --pure
      - uses: actions/upload-artifact@v5
        with:
          name: dist-pure
          path: dist/

  compiled:
    name: compiled wheels on ${{ matrix.system }}
    runs-on: ${{ matrix.system }}
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        system: [ubuntu-24.04, ubuntu-24.04-arm, macos-15, macos-15-intel, windows-2025]
    steps:
      - uses: actions/checkout@v5
      - uses: astral-sh/setup-uv@v7
      - run: uv tool run cibuildwheel==4.4.0 --output-dir dist
      - uses: actions/upload-artifact@v5
        with:
          name: dist-${{ matrix.system }}
          path: dist/
