name: ci
on: [push, pull_request]
permissions:
  contents: read
jobs:
  gate:
    runs-on: ubuntu-latest
    # .ci/install needs Debian. Some tests mount file systems, trace processes or create network namespaces.
    container:
      image: rust:1.100-bookworm
      options: --init --privileged
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        job: [lints, checkers, faults, quick, gate]
    steps:
      - uses: actions/checkout@v4
      - uses: ./.github/actions/install
      # The jobs build different things, so each has its own cache. Only main writes them, or the caches of branches
      # would evict those that every branch can read.
      - uses: Swatinem/rust-cache@v2
        with:
          key: ${{ matrix.job }}
          save-if: ${{ github.ref == 'refs/heads/main' }}
          cache-on-failure: true
      - run: .ci/run ${{ matrix.job }}
