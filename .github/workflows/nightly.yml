name: nightly
on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  nightly:
    runs-on: ubuntu-latest
    timeout-minutes: 360
    strategy:
      fail-fast: false
      matrix:
        step: [deep, bugs, simulation, simulation-conformance, torture, planted, mutants]
    steps:
      - uses: actions/checkout@v4
        with:
          # The mutants step compares with an earlier commit.
          fetch-depth: 0
      - run: sudo .ci/install
      - run: .ci/nightly ${{ matrix.step }}
