name: Gate

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: gate-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  test:
    name: Share ${{ matrix.share }}
    runs-on: ubuntu-24.04
    timeout-minutes: 25
    strategy:
      fail-fast: false
      matrix:
        share: ["1/4", "2/4", "3/4", "4/4"] # tests/test_shares.py checks that none is missing.
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/actions/setup
      - run: make gate ARGS="--share ${{ matrix.share }}"

  check:
    name: Lint, types and imports
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/actions/setup
      - run: make --keep-going check

  site:
    name: The manual as a site
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/actions/setup
      - run: make docs
      - uses: actions/upload-artifact@v7
        with:
          name: site
          path: build/docs
          if-no-files-found: error

  macos:
    name: macOS
    runs-on: macos-15
    timeout-minutes: 40
    steps:
      - uses: actions/checkout@v6
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - run: make setup PYTHON=python
      - run: make demo-check
      # Other tests read /proc or need Debian's servers.
      - run: >-
          make test-portable ARGS="tests/processes/cluster/test_portable_forms.py
          tests/processes/clients/test_library.py tests/processes/clients/test_sessions.py
          tests/processes/cluster/test_failover.py tests/processes/agents/test_agents.py"
