# Each part has a machine of its own here, so there is time for the deep form.
name: Nightly

on:
  schedule:
    - cron: "17 1 * * *"
  workflow_dispatch:
    inputs:
      seed:
        description: The seed of an earlier run to repeat. Leave it empty for a fresh one.

permissions:
  contents: read

env:
  SEED: ${{ inputs.seed || github.run_id }}

jobs:
  list:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    outputs:
      parts: ${{ steps.list.outputs.parts }}
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/actions/setup
      - id: list
        shell: bash
        run: |
          parts=$(.venv/bin/python -m tests.nightly --deep --names | jq -c '. - ["fuzz-total"]')
          echo "parts=$parts" >> "$GITHUB_OUTPUT"

  part:
    name: ${{ matrix.part }}
    needs: list
    runs-on: ubuntu-24.04
    timeout-minutes: 70
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(needs.list.outputs.parts) }}
    env:
      PART: ${{ matrix.part }}
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0 # The upgrades start from earlier commits.
      - uses: ./.github/actions/setup
      - if: matrix.part == 'clients' || matrix.part == 'kubernetes' || startsWith(matrix.part, 'tests-')
        uses: mamba-org/setup-micromamba@v2
      - if: matrix.part == 'kubernetes'
        run: make .drivers/kubernetes/bin/kube-apiserver
      - if: matrix.part == 'applications'
        run: make application-tools PYTHON=python
      - if: matrix.part == 'clients'
        run: make client-tools PYTHON=python
      - if: startsWith(matrix.part, 'tests-')
        run: |
          make drivers postgres-versions
          chmod o+x "$HOME" # The user postgres runs those programs.
          sudo apt-get install -qy --no-install-recommends prometheus prometheus-alertmanager victoria-metrics
          sudo systemctl stop prometheus prometheus-alertmanager victoria-metrics # The tests start their own servers.
      - if: startsWith(matrix.part, 'fuzz')
        run: sudo apt-get install -qy sqlsmith
      # Network namespaces and small file systems need root. Docker's rules would drop the packets between the nodes.
      - run: |
          sudo iptables -P FORWARD ACCEPT
          sudo env "PATH=$PATH" .venv/bin/python -m tests.nightly "$PART" --deep --seed "$SEED"
      - if: always()
        uses: actions/upload-artifact@v7
        with:
          name: part-${{ matrix.part }}
          path: build/nightly/deep/${{ env.SEED }}/${{ matrix.part }}.*
          overwrite: true

  report:
    needs: part
    if: ${{ !cancelled() }}
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/actions/setup
      - uses: actions/download-artifact@v8
        with:
          pattern: part-*
          merge-multiple: true
          path: build/nightly/deep/${{ env.SEED }}
      # This part adds up the results of others. The report shows whether it has failed.
      - run: .venv/bin/python -m tests.nightly fuzz-total --deep --seed "$SEED" || true
      - shell: bash
        run: .venv/bin/python -m tests.nightly --deep --report --seed "$SEED" | sed 's/^/    /' | tee "$GITHUB_STEP_SUMMARY"

  coverage:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/actions/setup
      - run: make coverage
      - uses: actions/upload-artifact@v7
        with:
          name: coverage
          path: |
            build/coverage/html
            build/coverage/report.txt
