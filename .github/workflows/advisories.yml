name: advisories
on:
  schedule:
    - cron: "43 5 * * *"
  pull_request:
    paths: [Cargo.lock, .cargo/deny.toml]
  workflow_dispatch:
permissions:
  contents: read
jobs:
  advisories:
    runs-on: ubuntu-latest
    container: rust:1.100-bookworm
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
      - uses: ./.github/actions/install
      - run: .tools/deny/bin/cargo-deny --workspace --locked check advisories
