name: ci
on: [push, pull_request]
permissions:
  contents: read
jobs:
  gate:
    runs-on: ubuntu-latest
    # .ci/install needs Debian. Some tests mount file systems, trace processes or create network namespaces.
    container:
      image: rust:1.95-bookworm
      options: --init --privileged
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
      - uses: ./.github/actions/install
      - run: .ci/run
